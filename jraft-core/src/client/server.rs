//! Serves the requests of remote clients on a member.

use std::any::type_name;
use std::future::Future;
use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use jraft_consensus::Rejection;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::env::{Env, MonoTime, SpawnTarget};
use jraft_spi::identity::{Access, Identity};
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::sim::threshold;
use jraft_spi::{LogIndex, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::api::{Api, Request};
use super::protocol::{
    self, CALL_OVERHEAD, Call, GroupInfo, MAX_QUERY_BATCH_BYTES, RequestHeader, Response,
};
use super::queries::{Answer, Queries};
use super::results::Results;
use super::tickets::Tickets;
use crate::app::codec::{decode, encode_reply, requirements_of};
use crate::app::variant::call_name;
use crate::app::{AppHandle, Application};
use crate::command::wire::truncated_message;
use crate::command::{
    CommandResult, Owner, RandomIds, RawHandle, RemoteWait, ReplyFuture, RequestId, RequestKey,
    Requirements,
};
use crate::error::Error;
use crate::service::{RaftGroupService, StartError};
use crate::state_machine::GroupTime;

/// The bytes of calls that the event loop decodes before it runs other tasks. A larger request is
/// decoded in the worker pool.
const MAX_INLINE_BYTES: usize = 128 << 10;
/// The encoded size of the queries that may be in memory in decoded form, which can be much larger.
/// Requests above [`MAX_QUERY_BATCH_BYTES`] share a separate limit of this size, because one of
/// them could otherwise delay all others for as long as it runs.
const MAX_DECODED_QUERY_BYTES: usize = 1 << 20;

impl<A: Application> RaftGroupService<AppHandle<A>> {
    /// Accepts the commands and queries of remote [clients](crate::client) on this node's port.
    /// Call it once on every member. Without it, the member serves no client.
    ///
    /// - `allow` is the access check. It receives the sender's identity, which is `None` without
    ///   TLS: first with [`Request::Connect`], before anything is read or decoded, and then with
    ///   each decoded call. If it returns `false`, the client gets `EACCES`.
    /// - `query` answers a query from the state. The read is linearizable.
    ///
    /// The closures usually run on the node's event loop, so they must be short and must not block.
    /// Only the `query` of a `StoredApp` may block, because it runs on a worker thread.
    ///
    /// If one panics, only that call fails, with `EINVAL`. A client that may connect learns
    /// the addresses of the members and the group time. A call may have up to `max_call_bytes`.
    ///
    /// # Errors
    /// Returns [`StartError::Duplicate`] if this listener already serves clients of the group.
    pub fn serve<P: Api<Command = A::Command, Reply = A::Reply>>(
        &self,
        allow: impl Fn(Option<&Identity>, Request<'_, P>) -> bool + Send + Sync + 'static,
        query: impl Fn(&A::View, P::Query) -> P::Answer + Send + Sync + 'static,
    ) -> Result<(), StartError> {
        let app = self.handle().clone();
        let query = Arc::new(query);
        let answer = move |request| {
            let app = app.clone();
            let query = Arc::clone(&query);
            let name = call_name(&request);
            let read = move |state: &A::View| query(state, request);
            async move { app.read_current_state(LogIndex::ZERO, name, read).await }
        };
        self.serve_async::<P, _>(allow, answer)
    }

    /// Like [`serve`](Self::serve), for queries that must await something, such as a proposal.
    ///
    /// `query` is called once this member has applied every command that was acknowledged before
    /// the query was sent, so [`read_local`](AppHandle::read_local) is linearizable in it. Its
    /// future is polled on the event loop, and must not block. The queries of a client run
    /// concurrently, and a slow one does not delay the others.
    ///
    /// The future is dropped within a few seconds after the client has disconnected, or has stopped
    /// waiting for the queries that it sent together. That also interrupts a read of a database.
    ///
    /// # Errors
    /// Returns [`StartError::Duplicate`] if this listener already serves clients of the group.
    pub fn serve_async<P: Api<Command = A::Command, Reply = A::Reply>, F>(
        &self,
        allow: impl Fn(Option<&Identity>, Request<'_, P>) -> bool + Send + Sync + 'static,
        query: impl Fn(P::Query) -> F + Send + Sync + 'static,
    ) -> Result<(), StartError>
    where
        F: Future<Output = Result<P::Answer, Rejection>> + Send + 'static,
    {
        self.add_client_server::<P, F>(
            self.handle().raw().clone(),
            |_, command, bytes| Ok(requirements_of::<A>(command, bytes)),
            Box::new(allow),
            Box::new(query),
        )
    }
}

#[cfg(feature = "sim")]
#[doc(hidden)]
impl RaftGroupService<RawHandle> {
    /// Like `serve_async`. The state machine's commands and replies are MessagePack.
    pub fn serve<P: Api, F>(
        &self,
        allow: impl Fn(Option<&Identity>, Request<'_, P>) -> bool + Send + Sync + 'static,
        query: impl Fn(P::Query) -> F + Send + Sync + 'static,
    ) -> Result<(), StartError>
    where
        F: Future<Output = Result<P::Answer, Rejection>> + Send + 'static,
    {
        let requirements: RequirementsOf<P> = |member, _, bytes| {
            member.requirements(bytes).map_err(|error| Status::new(RaftError::EINVAL, error))
        };
        self.add_client_server::<P, F>(
            self.handle().clone(),
            requirements,
            Box::new(allow),
            Box::new(query),
        )
    }
}

impl<H> RaftGroupService<H> {
    fn add_client_server<P: Api, F>(
        &self,
        member: RawHandle,
        requirements: RequirementsOf<P>,
        allow: AccessCheck<P>,
        query: Box<dyn Fn(P::Query) -> F + Send + Sync>,
    ) -> Result<(), StartError>
    where
        F: Future<Output = Result<P::Answer, Rejection>> + Send + 'static,
    {
        let node = member.node().inner();
        let purpose = format!("client IDs of {} at {}", node.id, node.env.clock.now().as_nanos());
        let server = Server::<P, F> {
            name: protocol::request_name(member.node().group()),
            ids: RandomIds::new(node.env.rng.stream(&purpose)),
            member,
            requirements,
            allow,
            query,
            inline_bytes: Mutex::new(0),
            pool_permit: Semaphore::new(1),
            small_query_bytes: Semaphore::new(MAX_DECODED_QUERY_BYTES),
            large_query_bytes: Semaphore::new(MAX_DECODED_QUERY_BYTES),
            tickets: Tickets::default(),
        };
        let processor: Arc<dyn UserProcessor> = Arc::new(ClientProcessor(Arc::new(server)));
        self.add_processor(Arc::clone(&processor))?;
        *self.node().inner().client_server.lock() = Some(Arc::downgrade(&processor));
        Ok(())
    }
}

type AccessCheck<P> = Box<dyn Fn(Option<&Identity>, Request<'_, P>) -> bool + Send + Sync>;

/// Returns what a command requires. Only a state machine without types needs its encoding.
type RequirementsOf<P> =
    fn(&RawHandle, &<P as Api>::Command, &[u8]) -> Result<Requirements, Status>;

struct Server<P: Api, F> {
    name: String,
    member: RawHandle,
    requirements: RequirementsOf<P>,
    allow: AccessCheck<P>,
    query: Box<dyn Fn(P::Query) -> F + Send + Sync>,
    ids: RandomIds,
    /// The bytes that were decoded on the event loop since other tasks last had a chance to run.
    inline_bytes: Mutex<usize>,
    /// Lets the worker pool decode one request at a time.
    pool_permit: Semaphore,
    /// A permit for each encoded byte of the pending queries.
    small_query_bytes: Semaphore,
    large_query_bytes: Semaphore,
    tickets: Tickets,
}

struct ClientProcessor<P: Api, F>(Arc<Server<P, F>>);

/// A call that has been checked.
enum Started<Q> {
    Command(ReplyFuture),
    Query(Q),
    Done(CommandResult),
}

/// A request whose commands have completed.
struct Accepted<'a, Q> {
    results: Results,
    /// Each query with its position, the oldest first.
    queries: Vec<(usize, Q)>,
    /// The index that this member has applied for the queries.
    read_index: LogIndex,
    query_permits: SemaphorePermit<'a>,
}

impl<P: Api, F> UserProcessor for ClientProcessor<P, F>
where
    F: Future<Output = Result<P::Answer, Rejection>> + Send + 'static,
{
    fn request_name(&self) -> &str {
        &self.0.name
    }

    /// Admits any client, because `authorize` runs the application's access check.
    fn access(&self) -> Access {
        Access::Anyone
    }

    fn authorize(&self, sender: Option<&Identity>) -> Result<(), Status> {
        self.0.authorize_sender(sender)
    }

    fn max_body_bytes(&self) -> usize {
        self.0.max_call_bytes() as usize + 2 * CALL_OVERHEAD
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let task = Arc::clone(&self.0).handle(request, reply);
        self.0.member.node().inner().event_loop.spawn(task);
    }
}

impl<P: Api, F> Server<P, F>
where
    F: Future<Output = Result<P::Answer, Rejection>> + Send + 'static,
{
    async fn handle(self: Arc<Self>, request: UserRequest, replier: Replier) {
        // A custom transport may not have checked, and a local client does not.
        let authorized = self.authorize_sender(request.identity.as_deref());
        let (header, calls) = match authorized.and_then(|()| self.decode_request(&request)) {
            Ok(decoded) => decoded,
            Err(status) => return replier.send(Err(status)),
        };
        if let Some(ticket) = header.parts.and_then(|parts| parts.ticket) {
            return self.tickets.redeem(ticket, replier);
        }
        let arrived_at = self.env().clock.now();
        match self.accept(&request, header, &calls, arrived_at).await {
            Ok(accepted) => self.respond(accepted, header, &calls, arrived_at, replier).await,
            Err(status) => replier.send(Err(status)),
        }
    }

    /// Checks the calls, completes the commands, and waits until the queries may run.
    async fn accept(
        self: &Arc<Self>,
        request: &UserRequest,
        header: RequestHeader,
        calls: &[Call<'_>],
        arrived_at: MonoTime,
    ) -> Result<Accepted<'_, P::Query>, Status> {
        let retry_until = arrived_at + header.max_wait();
        let wait = RemoteWait { retry_until, max_queue_time: header.max_queue_time() };
        if !calls.is_empty() {
            self.wait_for_leader(header.max_wait()).await?;
        }
        self.check_history_id(header.history_id)?;

        let query_permits = self.reserve_query_bytes(calls).await;
        let cost = request.body.len() + CALL_OVERHEAD * calls.len();
        let started = if cost <= threshold("inline_call_bytes", MAX_INLINE_BYTES) {
            self.limit_inline_work(cost).await;
            self.start_all(calls, request.identity.as_deref(), wait)
        } else {
            self.start_in_pool(request.clone(), wait).await?
        };

        Ok(self.complete_commands(started, retry_until, query_permits).await)
    }

    async fn reserve_query_bytes(&self, calls: &[Call<'_>]) -> SemaphorePermit<'_> {
        let bytes = query_bytes(calls);
        let is_large = bytes > MAX_QUERY_BATCH_BYTES;
        let available = if is_large { &self.large_query_bytes } else { &self.small_query_bytes };
        let permits = available.acquire_many(bytes.min(MAX_DECODED_QUERY_BYTES) as u32).await;
        permits.expect("the semaphore is never closed")
    }

    fn decode_request<'a>(
        &self,
        request: &'a UserRequest,
    ) -> Result<(RequestHeader, Vec<Call<'a>>), Status> {
        protocol::decode_request(&request.body).map_err(|error| {
            let message = format!("{} cannot decode the request: {error}", self.member.node().id());
            Status::new(RaftError::EINVAL, message)
        })
    }

    /// Waits until the event loop has time to decode `bytes` bytes.
    async fn limit_inline_work(&self, bytes: usize) {
        let mut inline_bytes = self.inline_bytes.lock().await;
        *inline_bytes += bytes;
        if *inline_bytes > MAX_INLINE_BYTES {
            *inline_bytes = bytes;
            // The lock stays held, so that other requests wait too.
            tokio::task::yield_now().await;
        }
    }

    async fn start_in_pool(
        self: &Arc<Self>,
        request: UserRequest,
        wait: RemoteWait,
    ) -> Result<Vec<Started<P::Query>>, Status> {
        let _permit = self.pool_permit.acquire().await;
        let server = Arc::clone(self);
        let (reply, started) = Replier::channel();
        let task = async move {
            match server.decode_request(&request) {
                Ok((_, calls)) => {
                    let sender = request.identity.as_deref();
                    reply.send(Ok(server.start_all(&calls, sender, wait)));
                }
                Err(status) => reply.send(Err(status)),
            }
        };
        self.env().spawn.spawn("client calls", &SpawnTarget::Pool, Box::pin(task));
        started.await
    }

    fn start_all(
        &self,
        calls: &[Call<'_>],
        sender: Option<&Identity>,
        wait: RemoteWait,
    ) -> Vec<Started<P::Query>> {
        let owner = Owner::of(sender);
        let disk_full =
            self.member.node().inner().view.with_status(|status| status.disk_full.clone());
        // A member with a full disk could forward a command, but would not learn its result.
        let submit = |key, command: &[u8], requirements| match &disk_full {
            Some(status) => Started::Done(CommandResult::Rejected(status.clone())),
            None => {
                Started::Command(self.member.submit_remote(key, owner, command, requirements, wait))
            }
        };

        let mut started = Vec::with_capacity(calls.len());
        for &call in calls {
            let start = AssertUnwindSafe(|| self.start(call, sender, submit));
            let result = catch_unwind(start).unwrap_or_else(|_| Err(self.panic_error()));
            started.push(match result {
                Ok(call) => call,
                Err(status) => Started::Done(CommandResult::Rejected(status)),
            });
        }
        started
    }

    /// Waits for the commands, and for the barrier of the queries.
    async fn complete_commands<'a>(
        &self,
        started: Vec<Started<P::Query>>,
        retry_until: MonoTime,
        query_permits: SemaphorePermit<'a>,
    ) -> Accepted<'a, P::Query> {
        let has_queries = started.iter().any(|call| matches!(call, Started::Query(_)));
        // All queries of the request share one barrier.
        let barrier = if has_queries {
            self.member.read_index_until(retry_until).await
        } else {
            Ok(LogIndex::ZERO)
        };

        let mut results = Vec::with_capacity(started.len());
        let mut queries = Vec::new();
        // Commands complete in order, so waiting for the last one first takes only one wake-up.
        for (position, call) in started.into_iter().enumerate().rev() {
            results.push(match call {
                Started::Done(result) => Some(result),
                Started::Command(reply) => Some(match reply.await {
                    Ok(applied) => CommandResult::Committed(applied.index, applied.reply),
                    Err(error) => to_result(error),
                }),
                Started::Query(query) => {
                    queries.push((position, query));
                    None
                }
            });
        }
        results.reverse();
        queries.reverse();

        let mut results = Results::new(results, self.member.node().options().runtime.frame_limit());
        let read_index = barrier.unwrap_or_else(|error| {
            results.reject_pending(&error.into());
            queries.clear();
            LogIndex::ZERO
        });
        Accepted { results, queries, read_index, query_permits }
    }

    /// Runs the queries, and sends the response or each of its parts.
    async fn respond(
        &self,
        accepted: Accepted<'_, P::Query>,
        header: RequestHeader,
        calls: &[Call<'_>],
        arrived_at: MonoTime,
        mut replier: Replier,
    ) {
        let Accepted { mut results, queries, read_index, mut query_permits } = accepted;
        let env = self.env();
        let buffer = crate::sync::Mutex::new(BytesMut::new());
        let answer = |(position, query)| self.answer(position, query, read_index, &buffer);
        let mut queries = Queries::new(queries.into_iter().map(answer));
        loop {
            tokio::select! {
                biased;
                () = queries.collect(&mut results, header, env) => {}
                () = replier.abandoned() => return,
            }
            let part = results.take_response();
            let ticket = part.contains(&None).then(|| self.ids.next(GroupTime(0)));
            let info = self.group_info(arrived_at);
            let announced_bytes = queries.announced_bytes();
            let body = protocol::encode_response(&Response {
                info,
                results: part,
                ticket,
                announced_bytes,
            });
            let transfer_time = protocol::max_transfer_time(body.len());
            let next_request = ticket.map(|ticket| self.tickets.issue(ticket, transfer_time, env));
            replier.send(Ok(UserMessage::new(&*self.name, body)));

            let Some(next_request) = next_request else { return };
            release_answered(&mut query_permits, calls, &results);
            let Some(next_replier) = next_request.await else { return };
            replier = next_replier;
            // A part without answers shows the client that this member is still there.
            tokio::select! {
                biased;
                () = queries.wait_for_answer(&results, header.max_wait(), env) => {}
                () = replier.abandoned() => return,
            }
        }
    }

    /// Runs a query. Small answers share the allocation of `buffer`.
    async fn answer(
        &self,
        position: usize,
        query: P::Query,
        read_index: LogIndex,
        buffer: &crate::sync::Mutex<BytesMut>,
    ) -> Answer {
        let run = async {
            let answer = (self.query)(query).await?;
            let mut own_buffer = std::mem::take(&mut *buffer.lock());
            // An answer reaches neither the log nor another member, so the group's version is no
            // limit.
            let encoded = encode_reply(&mut own_buffer, &answer, PROTOCOL_VERSION);
            *buffer.lock() = own_buffer;
            Ok(encoded)
        };
        let result = match AssertUnwindSafe(run).catch_unwind().await {
            Ok(Ok(answer)) => CommandResult::Committed(read_index, answer),
            Ok(Err(status)) => CommandResult::Rejected(status),
            Err(_) => CommandResult::Rejected(self.panic_error()),
        };
        (position, result)
    }

    /// Returns the result of a call on which application code has panicked. It is final, because a
    /// retry would panic again. The panic message is not for clients.
    fn panic_error(&self) -> Status {
        let message =
            format!("the application on {} panicked on this call", self.member.node().id());
        Status::new(RaftError::EINVAL, message)
    }

    async fn wait_for_leader(&self, max_wait: Duration) -> Result<(), Status> {
        let node = self.member.node();
        if node.leader().is_none() && node.wait_for_leader(max_wait).await.is_err() {
            let rejection = node.inner().rejection(Status::new(RaftError::EPERM, "no leader"));
            return Err(rejection_status(&rejection));
        }
        Ok(())
    }

    /// Rejects a client of another group with the same name. Accepts the current history ID and
    /// its parent, so that a client can follow one recovery between two requests.
    fn check_history_id(&self, expected: Option<NonZeroU64>) -> Result<(), Status> {
        let Some(expected) = expected else { return Ok(()) };
        let node = self.member.node();
        let own = node.inner().view.with_status(|status| status.history_id);
        if own.includes(expected.get()) {
            return Ok(());
        }
        if own.latest() == 0 {
            let message = format!("{} has not received the log of its group yet", node.id());
            return Err(Status::new(RaftError::EPERM, message));
        }
        let message = format!(
            "{} belongs to another group named {} than the one that this client has called; to \
             call it, open the group again",
            node.id(),
            node.group()
        );
        Err(Status::new(RaftError::EPERM, message))
    }

    /// Returns a new request ID if this member knows the group time.
    fn new_request_id(&self) -> Option<RequestId> {
        self.member.node().inner().group_time().map(|time| self.ids.next(time))
    }

    /// Decodes and authorizes a call, and submits it if it is a command.
    fn start(
        &self,
        call: Call<'_>,
        sender: Option<&Identity>,
        submit: impl Fn(RequestKey, &[u8], Requirements) -> Started<P::Query>,
    ) -> Result<Started<P::Query>, Status> {
        match call {
            Call::Command(key, bytes) => {
                let command = self.decode(bytes, "command")?;
                self.authorize(sender, Request::Command(&command), "this command")?;
                let requirements = (self.requirements)(&self.member, &command, bytes)?;
                drop(command);
                Ok(submit(key, bytes, requirements))
            }
            Call::Query(bytes) => {
                let query = self.decode(bytes, "query")?;
                self.authorize(sender, Request::Query(&query), "this query")?;
                Ok(Started::Query(query))
            }
            Call::NewRequestId => {
                let Some(id) = self.new_request_id() else {
                    let message =
                        format!("{} does not know the group time", self.member.node().id());
                    return Err(Status::new(RaftError::EBUSY, message));
                };
                let reply = Bytes::copy_from_slice(&id.to_bytes());
                Ok(Started::Done(CommandResult::Committed(LogIndex::ZERO, reply)))
            }
        }
    }

    fn authorize_sender(&self, sender: Option<&Identity>) -> Result<(), Status> {
        let authorize = AssertUnwindSafe(|| self.authorize(sender, Request::Connect, "calls"));
        catch_unwind(authorize).unwrap_or_else(|_| Err(self.panic_error()))
    }

    fn authorize(
        &self,
        sender: Option<&Identity>,
        request: Request<'_, P>,
        kind: &str,
    ) -> Result<(), Status> {
        if (self.allow)(sender, request) {
            return Ok(());
        }
        let sender = sender.map_or_else(|| "a client without TLS".to_owned(), Identity::to_string);
        let message = format!("{} does not allow {kind} from {sender}", self.member.node().id());
        Err(Status::new(RaftError::EACCES, message))
    }

    fn decode<T: Serialize + DeserializeOwned>(
        &self,
        bytes: &[u8],
        kind: &str,
    ) -> Result<T, Status> {
        let invalid = |message| Status::new(RaftError::EINVAL, message);
        let limit = self.max_call_bytes() as usize;
        if bytes.len() > limit {
            return Err(invalid(protocol::too_large_message(bytes.len(), limit)));
        }
        decode(bytes).map_err(|error| {
            let id = self.member.node().id();
            let group = self.member.node().group();
            let name = type_name::<T>();
            let problem =
                format!("{id} of group {group} cannot decode the {kind} as `{name}`: {error}");
            if !error.is_unknown_name() {
                return invalid(problem);
            }
            let message = format!(
                "the client and the member run different versions: {problem}; if the client is \
                 newer, upgrade {id} first"
            );
            Status::new(RaftError::EVERSION, message)
        })
    }

    fn max_call_bytes(&self) -> u32 {
        let options = self.member.node().options();
        options.max_call_bytes.min(options.runtime.frame_limit() as u32 / 2)
    }

    fn env(&self) -> &Env {
        &self.member.node().inner().env
    }

    fn group_info(&self, request_arrived_at: MonoTime) -> GroupInfo {
        let session = self.new_request_id();
        let is_overloaded = self.member.has_shed_since(request_arrived_at);
        let request_timeout = self.member.node().inner().request_timeout();
        let view = &self.member.node().inner().view;
        view.with_status(|status| GroupInfo {
            history_id: NonZeroU64::new(status.history_id.current),
            max_bytes: self.max_call_bytes(),
            session: session.filter(|_| status.leader.is_some()),
            is_leader_disk_full: status.role.is_leader_like() && status.disk_full.is_some(),
            is_overloaded,
            request_timeout_ms: request_timeout.as_millis().try_into().unwrap_or(u32::MAX),
            commit_latency_ms: view.commit_latency().as_millis() as u32,
            leader: status.leader.as_ref().map(|leader| leader.to_string().into()),
            members: status.conf.to_string().into(),
            halt_reason: status
                .halted
                .as_ref()
                .map(|halted| Bytes::copy_from_slice(truncated_message(&halted.reason))),
        })
    }
}

/// Returns the encoded size of the queries among `calls`.
fn query_bytes<'a>(calls: impl IntoIterator<Item = &'a Call<'a>>) -> usize {
    let mut total = 0;
    for call in calls {
        if let Call::Query(bytes) = call {
            total += CALL_OVERHEAD + bytes.len();
        }
    }
    total
}

/// Keeps only the permits of the queries that are pending.
fn release_answered(permits: &mut SemaphorePermit<'_>, calls: &[Call<'_>], results: &Results) {
    let pending = (0..calls.len()).filter(|position| results.is_pending(*position));
    let pending_bytes = query_bytes(pending.map(|position| &calls[position]));
    drop(permits.split(permits.num_permits().saturating_sub(pending_bytes)));
}

/// Returns the status of a rejection with its most specific message.
fn rejection_status(rejection: &Rejection) -> Status {
    match rejection {
        Rejection::NotLeader { message, status, .. } => Status::new(status.error(), &**message),
        other => other.status().clone(),
    }
}

fn to_result(error: Error) -> CommandResult {
    match error {
        Error::Command(_) => unreachable!("the error of a command is sent as its encoded reply"),
        Error::Rejected(Rejection::RequestIdReused { index, .. }) => CommandResult::IdReused(index),
        Error::Rejected(rejection) => CommandResult::Rejected(rejection_status(&rejection)),
        Error::Unknown(status) => CommandResult::Unknown(status),
        Error::ReplyUnavailable { index, reason } if reason.is(RaftError::ENOENT) => {
            CommandResult::ReplyEvicted(index)
        }
        Error::ReplyUnavailable { index, .. } => CommandResult::InvalidReply(index),
    }
}
