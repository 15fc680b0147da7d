//! `AppHandle`: proposes to an `App` and reads it, on any member.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use jraft_spi::{LogIndex, RaftError, Status};

use super::App;
use super::codec::{read_reply, write_command};
use super::state::State;
use crate::closure::Rejection;
use crate::forwarding::{AppliedReply, Delivery, RawHandle, RequestId, begin};
use crate::node::{Node, ProposeError};

/// A typed handle. Cheap to clone; dropping it stops nothing.
///
/// ```
#[doc = include_str!("example.txt")]
/// assert_eq!(counter.propose(5).await?, 5);                       // what `apply` returns
/// assert_eq!(counter.read(|counter| counter.0).await?, 5);        // sees everything that was acknowledged before
/// println!("{} leads", counter.node().status().leader.expect("it has just answered"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
pub struct AppHandle<A: App> {
    pub(super) raw: RawHandle,
    pub(super) state: State<A>,
}

impl<A: App> Clone for AppHandle<A> {
    fn clone(&self) -> Self {
        Self { raw: self.raw.clone(), state: self.state.clone() }
    }
}

impl<A: App> fmt::Debug for AppHandle<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppHandle({:?})", self.node())
    }
}

impl<A: App> AppHandle<A> {
    pub(super) const fn new(raw: RawHandle, state: State<A>) -> Self {
        Self { raw, state }
    }

    /// Returns the underlying node. Its `apply` and `propose` are rejected in this group.
    pub const fn node(&self) -> &Node {
        self.raw.node()
    }

    /// Proposes a command through the leader, from any member. Queued when this returns, with the exception that
    /// [`Node::propose`] names.
    ///
    /// A *refused* command is sent again until `rpc_default_timeout` is over, unless it is the command that is wrong
    /// (EINVAL: too large, unreadable, or newer than the program of a member), this node is shut down (ENODESHUTDOWN), or it is no member of the
    /// group ([`Rejection::NotMember`]). If the leader dies with a command, this member finds out whether anybody will apply it, and sends it again if
    /// not. The outcome is *unknown* only if this node ends, its state has [halted](crate::status::NodeStatus::halted), it has loaded a snapshot that may hold
    /// the command, or for so long it hears of no majority, or is not heard.
    ///
    /// The command is encoded here, and decoded once to see that it can be read: on the caller's thread, at about the
    /// price of a second encoding. What cannot be read, more than 128 lists and maps within each
    /// other for example, is refused with EINVAL, for it would halt every member that has to apply it. So is a proposal from within
    /// [`App::apply`] or a read, which could wait for itself.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// assert_eq!(counter.propose(5).await?, 5);
    /// let (first, second) = (counter.propose(1), counter.propose(2));    // both are under way
    /// assert_eq!((first.await?, second.await?), (6, 8));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn propose(&self, cmd: A::Cmd) -> AppProposal<A> {
        self.send(None, &cmd)
    }

    /// The same for a request that its sender may repeat: with the same `id`, at any member, after any restart. It counts once, and each attempt
    /// gets the reply of the first one.
    ///
    /// The group remembers the last 262,144 ids, and no reply above 64 KiB. A repetition whose reply is gone ends with
    /// [`ReplyEvicted`](ProposeError::ReplyEvicted), one that is older than all remembered ids with `Unknown` (ESTALE).
    ///
    /// Each command needs an id of its own: a second one with the same id is not applied, and ends as [`ProposeError::RequestIdReused`].
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let id = counter.new_request_id();        // or the id that a client has sent: "..".parse()?
    /// assert_eq!(counter.propose_once(id, 5).await?, 5);
    /// assert_eq!(counter.propose_once(id, 5).await?, 5);    // a repetition changes nothing
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn propose_once(&self, id: RequestId, cmd: A::Cmd) -> AppProposal<A> {
        self.send(Some(id), &cmd)
    }

    fn send(&self, id: Option<RequestId>, cmd: &A::Cmd) -> AppProposal<A> {
        AppProposal::new(match self.encode(id, cmd) {
            Ok(command) => self.raw.deliver(id, command, A::required_version(cmd)),
            Err(error) => self.raw.reject(error),
        })
    }

    /// An id for a request, from the clock of this member.
    pub fn new_request_id(&self) -> RequestId {
        self.raw.new_request_id()
    }

    /// The [`App::VERSION`] that all members run, as far as this member has applied the log. Commands that need a higher one are refused. It never falls.
    pub fn common_version(&self) -> u32 {
        self.raw.common_version()
    }

    fn encode(&self, id: Option<RequestId>, cmd: &A::Cmd) -> Result<Vec<u8>, Rejection> {
        self.state.check_caller().map_err(Rejection::Invalid)?;
        let mut command = begin(id);
        write_command(&mut command, cmd).map_err(|error| {
            Rejection::Invalid(Status::new(RaftError::EINVAL, error.to_string()))
        })?;
        Ok(command)
    }
}

/// A command under way.
#[must_use = "dropping it loses the result of the command"]
pub struct AppProposal<A: App> {
    delivery: Delivery,
    app: PhantomData<fn() -> A>,
}

impl<A: App> fmt::Debug for AppProposal<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppProposal({:?})", self.delivery)
    }
}

impl<A: App> AppProposal<A> {
    const fn new(delivery: Delivery) -> Self {
        Self { delivery, app: PhantomData }
    }

    /// The reply, and the index of the entry: give it to [`AppHandle::read_after`] on any member, and that read sees the command.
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
    /// See [`ProposeError`].
    pub async fn with_index(self) -> Result<(A::Out, LogIndex), ProposeError> {
        let AppliedReply { at, reply } = self.delivery.await?;
        Ok((decode_reply::<A>(&reply, at)?, at))
    }
}

impl<A: App> Future for AppProposal<A> {
    type Output = Result<A::Out, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.delivery).poll(context));
        Poll::Ready(response.and_then(|AppliedReply { at, reply }| decode_reply::<A>(&reply, at)))
    }
}

fn decode_reply<A: App>(reply: &[u8], at: LogIndex) -> Result<A::Out, ProposeError> {
    read_reply(reply).map_err(|status| ProposeError::InvalidReply { at, status })
}
