//! The typed handle that proposes commands to an application.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};

use super::Application;
use super::codec::{InvalidCommand, decode_reply, encode_command_into, requirements_of};
use super::read::Reader;
use crate::command::watch::Watches;
use crate::command::{
    AppliedReply, RawHandle, ReplyFuture, RequestId, RequestKey, Requirements, envelope_header,
};
use crate::error::Error;
use crate::node::Node;

/// Proposes commands to an [`App`](crate::App) or a `StoredApp` and reads its state, on any member.
///
/// Cloning is cheap. Dropping a handle does not stop the node.
///
/// ```
#[doc = include_str!("example.txt")]
/// assert_eq!(counter.propose(5).await?, 5); // the result of `apply`
/// assert_eq!(counter.read(|counter| counter.0).await?, 5); // linearizable
/// println!("leader: {:?}", counter.node().status().leader);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
pub struct AppHandle<A: Application> {
    pub(super) raw: RawHandle,
    pub(super) reader: Reader<A::View>,
    pub(super) watches: Arc<Watches<A::View>>,
}

impl<A: Application> Clone for AppHandle<A> {
    fn clone(&self) -> Self {
        Self {
            raw: self.raw.clone(),
            reader: self.reader.clone(),
            watches: Arc::clone(&self.watches),
        }
    }
}

impl<A: Application> fmt::Debug for AppHandle<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppHandle({:?})", self.node())
    }
}

impl<A: Application> AppHandle<A> {
    pub(super) fn new(raw: RawHandle, reader: Reader<A::View>) -> Self {
        if let Reader::Memory(state) = &reader {
            state.report_to(raw.node().inner().calls());
        }
        Self { raw, reader, watches: Arc::default() }
    }

    pub(crate) const fn raw(&self) -> &RawHandle {
        &self.raw
    }

    /// Returns the underlying node. Do not propose commands through it: [`Node::apply`] and
    /// [`Node::propose`] always fail. Use [`propose`](Self::propose) instead.
    pub const fn node(&self) -> &Node {
        self.raw.node()
    }

    /// Proposes a command from any member. The returned future resolves to the result of
    /// `apply`.
    ///
    /// The command is queued before this method returns, and a follower forwards it to the leader.
    /// The commands of one member are applied in the order of the calls, also across leader
    /// changes, except for those that fail. Rejected commands are retried until
    /// `request_timeout_ms` expires. If the leader fails, this member determines from the log
    /// whether a command can still commit, and retries only if it cannot, so the command is applied
    /// at most once.
    ///
    /// The reply comes from this member's own state machine. Once this member knows that the
    /// command is committed, it waits for that state machine without a timeout. A follower may not
    /// know that before it applies the command, for example if the leader's response is lost.
    ///
    /// A member holds at most `disruptor_buffer_size` pending commands (default 16,384), and at
    /// most 64 MiB of them. While the group is overloaded, it holds only as many as complete in
    /// about a second. Further commands are rejected immediately with
    /// [`Busy`](crate::Rejection::Busy). If `apply_task_mode` is `Blocking`, their futures wait for
    /// room instead, and keep their order.
    ///
    /// The command is encoded on the calling thread, and then decoded again as a check, because a
    /// committed command that cannot be decoded would halt every member. The check costs about as
    /// much as the encoding.
    ///
    /// # Errors
    /// - [`Error::Rejected`]: the command was not applied. The queue is full (`EBUSY`), the
    ///   timeout expired, or a retry cannot help: the node is shut down (`ENODESHUTDOWN`), has
    ///   failed or halted, or is [not a member](Rejection::NotMember), or the command is invalid
    ///   (`EINVAL`). A command is invalid
    ///   if it is too large or too deep, or if decoding would not
    ///   [restore it](crate::App::Command).
    ///   It is also invalid if it is proposed from within `apply` or a read closure, because that
    ///   could deadlock. During a rolling upgrade, a command fails with `EVERSION` if the leader
    ///   cannot decode it, or if it requires a `VERSION` or an encoding that some member lacks.
    ///   A `StoredApp` also rejects commands while its disks are [almost full](Rejection::NoSpace).
    /// - [`Error::Unknown`]: the command may have been applied. This node stopped, its state
    ///   machine [halted](crate::status::NodeStatus::halted), it installed a snapshot that may
    ///   include the command, or it could not reach a quorum before the timeout.
    /// - [`Error::Command`]: the `apply` of a `StoredApp` has failed, and changed nothing.
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable): the command was applied, but its
    ///   reply would not have [arrived unchanged](crate::App::Reply).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the command only if it still waits for room in the queue.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// assert_eq!(counter.propose(5).await?, 5);
    /// let first = counter.propose(1);
    /// let second = counter.propose(2); // both are in flight
    /// assert_eq!(first.await?, 6);
    /// assert_eq!(second.await?, 8);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn propose(&self, cmd: A::Command) -> AppProposal<A> {
        self.send(None, &cmd)
    }

    /// Proposes a command with an idempotency key.
    ///
    /// The command is applied at most once. A retry with the same `id`, on any member and after any
    /// restart, returns the original reply. The group keeps an ID for ten minutes from its creation
    /// time, unless 262,144 newer IDs arrive first. It keeps replies of up to 64 KiB.
    ///
    /// # Errors
    /// In addition to the errors of [`propose`](Self::propose):
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable) with `ENOENT`: the command was
    ///   applied earlier, but its reply is no longer stored.
    /// - [`RequestIdReused`](crate::Rejection::RequestIdReused): a different command has used `id`.
    ///   This one is not applied.
    /// - [`Error::Unknown`] with `ESTALE`: `id` is older than every ID that the group keeps.
    /// - [`Error::Rejected`] with `EINVAL`: `id` is too far ahead of the group time.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let id = counter.new_request_id(); // or parse the ID that a client sent
    /// assert_eq!(counter.propose_once(id, 5).await?, 5);
    /// assert_eq!(counter.propose_once(id, 5).await?, 5); // the retry is not applied
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn propose_once(&self, id: RequestId, cmd: A::Command) -> AppProposal<A> {
        self.send(Some(id), &cmd)
    }

    fn send(&self, id: Option<RequestId>, cmd: &A::Command) -> AppProposal<A> {
        AppProposal::new(match self.encode(id, cmd) {
            Ok((command, requirements)) => self.raw.submit_encoded(id, command, requirements),
            Err(error) => self.raw.reject(error),
        })
    }

    /// Generates a request ID from this member's estimate of the group time.
    ///
    /// A member that is not ready may have no estimate yet, and then uses its wall clock.
    pub fn new_request_id(&self) -> RequestId {
        self.raw.new_request_id()
    }

    /// Returns the highest `VERSION` that all members support, as recorded in the entries
    /// that this member has applied.
    ///
    /// Commands that require a higher version are rejected. The value never decreases. For a
    /// `StoredApp`, it is the version of the schema, and 0 until a new group has been migrated.
    pub fn common_version(&self) -> u32 {
        self.raw.common_version()
    }

    /// Returns the command in its envelope, and what it requires.
    fn encode(
        &self,
        id: Option<RequestId>,
        cmd: &A::Command,
    ) -> Result<(Vec<u8>, Requirements), Rejection> {
        self.reader.check_not_reentrant().map_err(Rejection::Invalid)?;
        let invalid = |message| Rejection::Invalid(Status::new(RaftError::EINVAL, message));

        let required = A::requirements(cmd).version;
        let own = A::version();
        if required > own {
            let message = format!("the command needs version {required}, but `VERSION` is {own}");
            return Err(invalid(message));
        }

        let mut command = envelope_header(id.map(RequestKey::Id));
        let start = command.len();
        let node = self.node().inner();
        let limit = node.max_payload_bytes();
        match encode_command_into(&mut command, cmd, limit) {
            Ok(()) => {
                let requirements = requirements_of::<A>(cmd, &command[start..]);
                Ok((command, requirements))
            }
            Err(InvalidCommand::TooLarge) => Err(node.too_large(format_args!("more than {limit}"))),
            Err(error) => Err(invalid(error.to_string())),
        }
    }
}

/// The future of a proposed command. See [`AppHandle::propose`].
#[must_use = "dropping the future loses the result of the command"]
pub struct AppProposal<A: Application> {
    reply_future: ReplyFuture,
    app: PhantomData<fn() -> A>,
}

impl<A: Application> fmt::Debug for AppProposal<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppProposal({:?})", self.reply_future)
    }
}

impl<A: Application> AppProposal<A> {
    const fn new(reply_future: ReplyFuture) -> Self {
        Self { reply_future, app: PhantomData }
    }

    /// Waits for the reply and also returns the command's log index.
    ///
    /// Pass the index to [`AppHandle::read_after`] on any member to read a state that includes the
    /// command.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let (total, index) = counter.propose(5).with_index().await?;
    /// assert_eq!(counter.read_after(index, |counter| counter.0).await?, total);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns the [`Error`] described at [`AppHandle::propose`].
    pub async fn with_index(self) -> Result<(A::Reply, LogIndex), Error> {
        let AppliedReply { index, reply } = self.reply_future.await?;
        Ok((decode_reply(&reply, index)?, index))
    }
}

impl<A: Application> Future for AppProposal<A> {
    type Output = Result<A::Reply, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let AppliedReply { index, reply } = ready!(Pin::new(&mut self.reply_future).poll(context))?;
        Poll::Ready(decode_reply(&reply, index))
    }
}
