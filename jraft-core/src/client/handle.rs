//! The public handles of the client.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use jraft_consensus::Rejection;
use jraft_spi::env::{Env, MonoTime};
use jraft_spi::rpc::RaftClientService;
use jraft_spi::{Configuration, Endpoint, GroupId, ParseError, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::api::Api;
use super::call::{Category, Kind, PendingCall};
use super::load::CommandCount;
use super::local::LocalMembers;
use super::route::{Route, endpoints};
use super::sender::Sender;
use super::timeout::CallTimeout;
use crate::app::codec::{InvalidCommand, decode_reply, encode_command_into};
use crate::command::{AppliedReply, CommandResult, RequestId};
use crate::error::Error;
use crate::rejection;
use crate::service::Runtime;

/// The number of calls in each category that can wait for the sender task. Further callers wait
/// for room.
const QUEUE_CAPACITY: usize = 4096;

/// A connection to the processes that host one or more groups.
///
/// Cloning is cheap. All clients of a [`Runtime`] share one connection to each process. The
/// [module documentation](super) has an example.
#[derive(Clone)]
pub struct Client {
    runtime: Runtime,
    transport: Arc<dyn RaftClientService>,
    seeds: Vec<Endpoint>,
    has_discovery: bool,
    /// Whether members in `runtime` are called directly instead of through `transport`.
    calls_local_members: bool,
    timeout: CallTimeout,
}

impl Client {
    /// Creates a client that uses the transport and TLS settings of `runtime`. It connects on the
    /// first call.
    ///
    /// `addresses` is a comma-separated list of `host:port`. One running member is enough, because
    /// the client learns the others from it.
    ///
    /// # Errors
    /// Returns a [`ParseError`] if `addresses` is empty or malformed.
    pub fn new(runtime: &Runtime, addresses: &str) -> Result<Self, ParseError> {
        let transport = Arc::clone(runtime.user_client().transport());
        Ok(Self {
            calls_local_members: true,
            ..Self::with_rpc_client(runtime, transport, addresses)?
        })
    }

    /// Creates a client whose requests a test can observe and drop.
    pub(crate) fn with_rpc_client(
        runtime: &Runtime,
        transport: Arc<dyn RaftClientService>,
        addresses: &str,
    ) -> Result<Self, ParseError> {
        let mut seeds = endpoints(&addresses.parse::<Configuration>()?.validate_ports()?);
        if seeds.is_empty() {
            // An empty list is a valid configuration, but not a valid address.
            seeds.push(addresses.parse()?);
        }
        let runtime = runtime.clone();
        Ok(Self {
            runtime,
            transport,
            seeds,
            has_discovery: true,
            calls_local_members: false,
            timeout: CallTimeout::default(),
        })
    }

    /// Sets how long a call may take, including all retries, for the groups that are opened
    /// afterwards. Default: 10 s, or twice the members' `request_timeout_ms` if that is longer.
    /// Maximum: 24 hours.
    ///
    /// The client waits for one member for 15 % of this time (by default 1.5 s), or for the age of
    /// the oldest call in the request if that is longer, before it tries the next one. It waits on
    /// while that member completes earlier commands. After the same 15 %, it gives up on a group
    /// that no address serves, and on a command for a leader whose disk is full.
    #[must_use = "this returns the modified client"]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = CallTimeout::fixed(timeout);
        self
    }

    /// Sets whether the client uses the addresses that it learns from members, for the groups that
    /// are opened afterwards. Default: `true`.
    ///
    /// Without discovery, it contacts only its initial addresses and does not move to the leader.
    /// Use this behind a proxy or NAT, or to call one particular member.
    #[must_use = "this returns the modified client"]
    pub const fn discovery(mut self, enabled: bool) -> Self {
        self.has_discovery = enabled;
        self
    }

    /// Returns a handle for the group `name`, whose members [serve](crate::RaftGroupService::serve)
    /// the API `P`.
    ///
    /// Keep the handle and clone it, because only the clones of one handle share their batches and
    /// what they know about the members.
    ///
    /// # Errors
    /// Returns a [`ParseError`] if `name` is not a valid group name.
    pub fn group<P: Api>(&self, name: &str) -> Result<GroupClient<P>, ParseError> {
        Ok(GroupClient { shared: self.start_sender(name.parse()?), api: PhantomData })
    }

    /// Starts the task that sends the calls of one group. It does not depend on the group's `Api`,
    /// so it is compiled only once.
    #[inline(never)]
    fn start_sender(&self, group: GroupId) -> Arc<Shared> {
        let env = self.runtime.env();
        let (commands, command_receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (queries, query_receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (cutoffs, cutoff_receiver) = mpsc::channel(1);
        let transport = Arc::clone(&self.transport);
        let route = Route::new(self.seeds.clone(), self.has_discovery);
        let local = if self.calls_local_members {
            Some(LocalMembers { runtime: self.runtime.clone(), group: group.clone() })
        } else {
            None
        };
        let sender = Sender::new(env.clone(), transport, local, group.clone(), route, self.timeout);
        let command_count = Arc::clone(sender.command_count());
        self.runtime
            .first_loop()
            .spawn(sender.run([command_receiver, query_receiver], cutoff_receiver));

        Arc::new(Shared {
            group,
            env,
            calls: [commands, queries],
            cutoffs,
            command_count,
            timeout: self.timeout.current(),
            max_call_bytes: self.runtime.options().frame_limit() / 2,
            _runtime: self.runtime.clone(),
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.seeds).finish()
    }
}

/// Proposes commands to one group and queries it, from outside the group.
///
/// Cloning is cheap. Concurrent calls are sent in batches, and may be applied in any order. If
/// thousands of calls are pending, further calls wait for room. While the group is overloaded,
/// the commands that it could not complete in about a second are rejected.
///
/// The handle learns the members from each response. After its first call, it also asks for them
/// every 2 s while it is idle. It loses the group only if all members and all initial addresses are
/// gone within that time.
pub struct GroupClient<P> {
    shared: Arc<Shared>,
    api: PhantomData<fn() -> P>,
}

struct Shared {
    group: GroupId,
    env: Env,
    /// Indexed by `Category`.
    calls: [mpsc::Sender<PendingCall>; 2],
    cutoffs: mpsc::Sender<MonoTime>,
    command_count: Arc<CommandCount>,
    /// The sender task adds what a default timeout has grown by.
    timeout: Duration,
    max_call_bytes: usize,
    /// Keeps alive the event loop that runs the sender task.
    _runtime: Runtime,
}

impl<P: Api> GroupClient<P> {
    /// Proposes a command, and returns the reply once a quorum has persisted the command.
    ///
    /// If a member fails, the client retries on another one until the [timeout](Client::timeout).
    /// The group applies the command at most once.
    ///
    /// # Errors
    /// - [`Error::Rejected`]: the command was not applied. It is invalid or too large
    ///   (`EINVAL`), the access check denied it (`EACCES`), no address serves the group (`ENOENT`),
    ///   the group is overloaded or the leader's disk is full (`EBUSY`), or no member accepted it
    ///   before the timeout (`ETIMEDOUT`, with the reason in the message).
    /// - [`Error::Unknown`]: the command may have been applied. A member received it, but no
    ///   result arrived before the timeout.
    /// - [`Error::Command`]: the `apply` of a `StoredApp` has failed, and changed nothing. The
    ///   error is committed like a reply, so the client does not retry the command.
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable) with `ENOENT`: the command was
    ///   applied, but its reply was lost or did not fit into the response, and the group does not
    ///   store it. The replies in one response may fill half of `max_frame_bytes`. Replies of more
    ///   than 64 KiB are not stored.
    /// - [`ReplyUnavailable`](crate::Error::ReplyUnavailable): the command was applied, but its
    ///   reply would not have [arrived unchanged](crate::App::Reply).
    ///
    /// # Cancel safety
    /// Nothing is sent until the future is polled. If it is dropped later, the command is no longer
    /// retried, but may still be applied.
    pub async fn propose(&self, cmd: P::Command) -> Result<P::Reply, Error> {
        let body = self.shared.encode(cmd)?;
        decode(self.shared.call(Kind::NewCommand, body).await?)
    }

    /// Proposes a command with an idempotency key, for retries that outlive this call: after an
    /// unknown outcome, or after a restart of this program.
    ///
    /// See [`AppHandle::propose_once`](crate::AppHandle::propose_once) for how long the group keeps
    /// an ID.
    ///
    /// # Errors
    /// Returns the errors of [`propose`](Self::propose), and those that
    /// [`AppHandle::propose_once`](crate::AppHandle::propose_once) adds.
    ///
    /// # Cancel safety
    /// As for [`propose`](Self::propose).
    pub async fn propose_once(&self, id: RequestId, cmd: P::Command) -> Result<P::Reply, Error> {
        let body = self.shared.encode(cmd)?;
        decode(self.shared.call(Kind::CommandWithId(id), body).await?)
    }

    /// Fetches a new request ID from a member, which derives it from the group time.
    ///
    /// # Errors
    /// Returns [`Rejection::Timeout`] if no member that knows the leader responds in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn new_request_id(&self) -> Result<RequestId, Rejection> {
        let applied = self.shared.call(Kind::NewRequestId, Vec::new()).await;
        let number = applied.map_err(to_rejection)?.reply.try_get_u128().unwrap_or_default();
        RequestId::try_from(number).map_err(|error| {
            Rejection::Failed(Status::new(RaftError::EINTERNAL, error.to_string()))
        })
    }

    /// Runs a linearizable query. The answer reflects every command that was acknowledged before
    /// the call.
    ///
    /// # Errors
    /// Returns [`Rejection::Invalid`] if a member cannot decode the query or the answer is too
    /// large, [`Rejection::Timeout`] if no member answers in time, and [`Rejection::Failed`] if the
    /// access check denies the query (`EACCES`), no address serves the group (`ENOENT`), or the
    /// answer cannot be decoded.
    ///
    /// # Cancel safety
    /// Cancel safe. A member stops running the query once the current attempt has timed out.
    pub async fn query(&self, query: P::Query) -> Result<P::Answer, Rejection> {
        let body = self.shared.encode(query)?;
        self.shared.call(Kind::Query, body).await.and_then(decode).map_err(to_rejection)
    }
}

impl<P> GroupClient<P> {
    /// Makes the calls that are pending now time out within `time`.
    pub(crate) fn time_out_calls(&self, time: Duration) {
        // If the channel is full, the calls already have an earlier deadline.
        let _ = self.shared.cutoffs.try_send(self.shared.env.clock.now() + time);
    }
}

impl Shared {
    fn encode<T: Serialize + DeserializeOwned>(&self, value: T) -> Result<Vec<u8>, Rejection> {
        let invalid = |message| Status::new(RaftError::EINVAL, message);
        let mut body = Vec::with_capacity(64);
        let limit = self.max_call_bytes;
        match encode_command_into(&mut body, &value, limit) {
            Ok(()) => Ok(body),
            Err(InvalidCommand::TooLarge) => {
                let message =
                    format!("request is too large: more than {limit} bytes, limit {limit}");
                Err(Rejection::TooLarge(invalid(message)))
            }
            Err(error) => Err(Rejection::Invalid(invalid(error.to_string()))),
        }
    }

    async fn call(&self, kind: Kind, body: Vec<u8>) -> Result<AppliedReply, Error> {
        let stopped = || Status::new(RaftError::ESHUTDOWN, "the client's event loop has stopped");
        let (result, receiver) = oneshot::channel();
        let deadline = self.env.clock.now() + self.timeout;
        let call = PendingCall::new(kind, body, deadline, result);

        let admission = (call.category() == Category::Commands).then(|| self.command_count.admit());
        let overloaded = |pending| rejection::overloaded("this client", pending);
        let _admitted = admission.transpose().map_err(overloaded)?;

        let queue = &self.calls[call.category() as usize];
        queue.send(call).await.map_err(|_| Rejection::ShuttingDown(stopped()))?;
        let result = receiver.await.unwrap_or_else(|_| CommandResult::Unknown(stopped()));
        result.into_result(rejection::from_remote_status)
    }
}

fn decode<T: DeserializeOwned>(applied: AppliedReply) -> Result<T, Error> {
    let AppliedReply { index, reply } = applied;
    decode_reply(&reply, index)
}

/// Converts the error of a call that has no effect, and therefore no unknown outcome.
fn to_rejection(error: Error) -> Rejection {
    match error {
        Error::Rejected(rejection) => rejection,
        other => Rejection::Failed(other.status().clone()),
    }
}

impl<P> Clone for GroupClient<P> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), api: PhantomData }
    }
}

impl<P> fmt::Debug for GroupClient<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupClient({})", self.shared.group)
    }
}
