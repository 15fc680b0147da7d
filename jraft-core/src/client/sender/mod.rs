//! The task that sends the calls of a client to one group, in batches, and retries them.
//!
//! Each call ends by its deadline, and is reported as rejected only if no attempt can have applied
//! it. The tests `calls_end_at_their_timeout` and
//! `call_is_never_rejected_after_attempt_with_unknown_outcome` check this.
//!
//! This file decides what is sent, when and where. [`responses`] handles what comes back.

mod responses;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use jraft_consensus::replication::window::RequestWindow;
use jraft_spi::env::{BoxFuture, Env, MonoTime};
use jraft_spi::rpc::{RaftClientService, RpcError, UserMessage};
use jraft_spi::{Endpoint, GroupId, RaftError, Status};
use tokio::sync::mpsc;

use super::call::{Category, Kind, MAX_REQUEST_BYTES, PendingCall};
use super::load::{CommandCount, LoadMeter};
use super::local::LocalMembers;
use super::protocol::{
    self, CALL_OVERHEAD, MAX_CALLS, MAX_ERROR_BYTES, Parts, RequestHeader, Ticket,
};
use super::queued_requests::LastResponse;
use super::route::Route;
use super::timeout::CallTimeout;
use crate::command::{Backoff, CommandResult, RequestId, WakeTimer};

/// The number of requests per category that are sent without a pause. Calls that are made meanwhile
/// form the next batch.
const REQUESTS_PER_BURST: usize = 4;
/// The maximum distance between the first pending and the latest sequence number. The group stores
/// a result for each number in between.
const MAX_SEQUENCE_SPAN: u64 = 8192;
/// The age at which a session is discarded, because the group evicts the oldest session first. A
/// response replaces the session after half this time.
const SESSION_LIFETIME: Duration = Duration::from_secs(10);
/// How often an idle client fetches the members and a session ID.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum interval between probes of the preferred member while it is not the target.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member may wait for a leader or retry, at most. It covers a short election.
const MAX_MEMBER_WAIT_MS: u8 = 100;
/// How long a member has to respond to commands, unless that is more than half of their timeout. An
/// overload takes this long to detect, and a retry meanwhile would double the queue.
const MIN_COMMAND_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an answer may wait for the others of its request, unless a round trip takes longer.
const MIN_COLLECTION_TIME: Duration = Duration::from_millis(3);
/// The number of requests for further parts that do not count towards the window.
const MAX_UNCOUNTED_PART_REQUESTS: usize = 256;

/// A request in flight. A request without calls is a *probe*.
struct Attempt {
    to: Endpoint,
    sent_at: MonoTime,
    /// The sender's history ID at that time.
    history_id: Option<NonZeroU64>,
    calls: Vec<PendingCall>,
    /// The size of the request.
    bytes: usize,
    first_sequence: Option<u64>,
    /// When the calls were sent, if this request only fetches a further part of their response.
    calls_sent_at: Option<MonoTime>,
}

impl Attempt {
    fn category(&self) -> Option<Category> {
        self.calls.first().map(PendingCall::category)
    }

    /// Returns whether the response may have several parts.
    fn has_parts(&self) -> bool {
        self.category() == Some(Category::Queries)
    }

    /// Fails the calls whose deadline has passed. The request continues for the others.
    fn time_out_calls(&mut self, now: MonoTime) {
        let problem = match self.calls_sent_at {
            Some(_) => "did not complete the query within the timeout (`Client::timeout`)",
            None => "did not respond in time",
        };
        for call in self.calls.iter_mut().take_while(|call| call.deadline <= now) {
            if call.is_awaited() {
                call.time_out_in_flight(format!("{} {problem}", self.to));
            }
        }
    }

    fn next_deadline(&self, now: MonoTime) -> Option<MonoTime> {
        self.calls.iter().map(|call| call.deadline).find(|deadline| *deadline > now)
    }
}

/// The response to the attempt with this number.
struct Response {
    attempt_number: u64,
    result: Result<UserMessage, RpcError>,
}

/// When and where to send a probe.
struct Probe {
    at: MonoTime,
    to: Endpoint,
}

/// The session for new commands.
#[derive(Clone, Copy)]
struct Session {
    id: RequestId,
    requested_at: MonoTime,
}

/// A member that did not respond to calls.
struct Unresponsive {
    member: Endpoint,
    /// When it may be probed again.
    avoid_until: MonoTime,
}

/// Consecutive failures.
struct Failures {
    count: usize,
    /// The reason for the most informative one.
    reason: Status,
}

/// A pause after failures.
#[derive(Default)]
struct Pause {
    until: Option<MonoTime>,
    backoff: Backoff,
}

impl Pause {
    fn start(&mut self, now: MonoTime, random: u64) {
        let jitter = 0.5 + (random % 512) as f64 / 1024.0;
        self.until = Some(now + self.backoff.next_delay().mul_f64(jitter));
    }

    /// Returns the end of the pause, unless it is over.
    fn active_until(&self, now: MonoTime) -> Option<MonoTime> {
        self.until.filter(|until| *until > now)
    }

    fn reset_backoff(&mut self) {
        self.backoff = Backoff::default();
    }
}

/// The state of the task.
pub(super) struct Sender {
    env: Env,
    transport: Arc<dyn RaftClientService>,
    local: Option<LocalMembers>,
    group: GroupId,
    /// The timeout of each call.
    timeout: CallTimeout,
    route: Route,
    /// Calls that are not in flight, indexed by [`Category`] and ordered by deadline.
    waiting: [VecDeque<PendingCall>; 2],
    /// Calls in the last tenth of their timeout, ordered by deadline. They are not sent, because a
    /// command would probably end with an unknown outcome instead of a definite rejection.
    expiring: VecDeque<PendingCall>,
    attempts: BTreeMap<u64, Attempt>,
    /// Indexed by [`Category`].
    windows: [RequestWindow; 2],
    load: LoadMeter,
    last_response: LastResponse,
    /// When a member last completed a query.
    last_answer_at: MonoTime,
    /// When members first and last reported the current or the previous overload.
    overload: Option<(MonoTime, MonoTime)>,
    last_attempt_number: u64,
    /// One for each of the `attempts`.
    responses: FuturesUnordered<BoxFuture<'static, Response>>,
    session: Option<Session>,
    /// The history ID of the group that this client calls, once a member has named it.
    history_id: Option<NonZeroU64>,
    /// The maximum size of the calls in a request, once a member has named it.
    max_bytes: Option<usize>,
    /// The last member that did not respond to calls.
    unresponsive: Option<Unresponsive>,
    /// Sequence numbers continue across sessions.
    next_sequence: u64,
    failures: Option<Failures>,
    /// Delays all requests.
    pause: Pause,
    /// Delays commands and probes, after a member that could serve queries has failed some.
    command_pause: Pause,
    random: Box<dyn FnMut() -> u64 + Send>,
    /// When the last request and the last probe were sent. `None` until the first call.
    last_request_at: Option<MonoTime>,
    last_probe_at: Option<MonoTime>,
    timer: WakeTimer,
}

impl Sender {
    pub(super) fn new(
        env: Env,
        transport: Arc<dyn RaftClientService>,
        local: Option<LocalMembers>,
        group: GroupId,
        route: Route,
        timeout: CallTimeout,
    ) -> Self {
        let purpose = format!("client of {group} at {}", env.clock.now().as_nanos());
        Self {
            random: env.rng.stream(&purpose),
            env,
            transport,
            local,
            group,
            timeout,
            route,
            waiting: Default::default(),
            expiring: VecDeque::new(),
            attempts: BTreeMap::new(),
            windows: [RequestWindow::new(REQUESTS_PER_BURST); 2],
            load: LoadMeter::new(timeout.current()),
            last_response: LastResponse::default(),
            last_answer_at: MonoTime::ZERO,
            overload: None,
            last_attempt_number: 0,
            responses: FuturesUnordered::new(),
            session: None,
            history_id: None,
            max_bytes: None,
            unresponsive: None,
            next_sequence: 0,
            failures: None,
            pause: Pause::default(),
            command_pause: Pause::default(),
            last_request_at: None,
            last_probe_at: None,
            timer: WakeTimer::default(),
        }
    }

    /// Returns the count through which callers must admit their commands.
    pub(super) const fn command_count(&self) -> &Arc<CommandCount> {
        &self.load.count
    }

    /// Runs until all handles are dropped. No caller can be waiting by then.
    /// Each message in `cutoffs` is a time by which the pending calls must end.
    pub(super) async fn run(
        mut self,
        mut receivers: [mpsc::Receiver<PendingCall>; 2],
        mut cutoffs: mpsc::Receiver<MonoTime>,
    ) {
        let mut received = Vec::new();
        poll_fn(|context| {
            self.poll_events(context);

            // Whether a channel may have calls for which it will not wake this task.
            let mut may_have_more = [true; 2];
            for (category, calls) in receivers.iter_mut().enumerate() {
                // Calls beyond one batch stay in the channel, whose capacity provides backpressure.
                let room = MAX_CALLS.saturating_sub(self.waiting[category].len());
                if room > 0 {
                    match calls.poll_recv_many(context, &mut received, room) {
                        Poll::Ready(0) => return Poll::Ready(()),
                        poll => may_have_more[category] = poll.is_ready(),
                    }
                }
                for mut call in received.drain(..) {
                    call.deadline = call.deadline + self.timeout.growth();
                    self.waiting[category].push_back(call);
                }
            }
            while let Poll::Ready(Some(deadline)) = cutoffs.poll_recv(context) {
                self.limit_deadlines(deadline);
            }

            self.step();

            let can_receive = may_have_more
                .iter()
                .zip(&self.waiting)
                .any(|(has_more, waiting)| *has_more && waiting.len() < MAX_CALLS);
            let has_events = self.poll_events(context);
            if can_receive || has_events {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }

    /// Handles responses and the timer. Returns whether there were any events.
    fn poll_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_events = false;
        while let Poll::Ready(Some(response)) = self.responses.poll_next_unpin(context) {
            let attempt = self.attempts.remove(&response.attempt_number);
            self.on_response(attempt.expect("each response has an attempt"), response.result);
            has_events = true;
        }
        let has_fired = self.timer.poll_fired(context);
        has_events || has_fired
    }

    fn step(&mut self) {
        let now = self.env.clock.now();
        if self.session.is_some_and(|session| now.since(session.requested_at) > SESSION_LIFETIME) {
            self.session = None;
        }

        self.load.update(!self.waiting[Category::Commands as usize].is_empty(), now);
        let next_deadline = self.expire(now);
        let next_request_at = self.send_due_requests(now);
        if let Some(wake_at) = next_deadline.into_iter().chain(next_request_at).min() {
            self.timer.wake_by(wake_at, &*self.env.clock);
        }
    }

    /// Makes all pending calls time out by `deadline`. They stay in the order of their deadlines.
    fn limit_deadlines(&mut self, deadline: MonoTime) {
        self.pending_calls().for_each(|call| call.deadline = call.deadline.min(deadline));
    }

    /// Lets a default timeout grow with `request_timeout` of a member, also for the pending calls.
    fn follow_request_timeout(&mut self, request_timeout: Duration) {
        let increase = self.timeout.follow(request_timeout);
        if !increase.is_zero() {
            self.pending_calls().for_each(|call| call.deadline = call.deadline + increase);
        }
    }

    fn pending_calls(&mut self) -> impl Iterator<Item = &mut PendingCall> {
        let in_flight = self.attempts.values_mut().flat_map(|attempt| &mut attempt.calls);
        self.waiting.iter_mut().flatten().chain(&mut self.expiring).chain(in_flight)
    }

    /// Sends the batches and the probe that are due. Returns when the next request is due.
    fn send_due_requests(&mut self, now: MonoTime) -> Option<MonoTime> {
        if let Some(until) = self.pause.active_until(now) {
            return Some(until);
        }
        let queries_at = self.send_batches(Category::Queries, now);

        // This also delays probes, which would move the route back to a leader that has failed.
        if let Some(until) = self.command_pause.active_until(now) {
            return queries_at.into_iter().chain([until]).min();
        }
        let commands_at = self.send_batches(Category::Commands, now);
        let probe_at = self.send_probe(now);
        [queries_at, commands_at, probe_at].into_iter().flatten().min()
    }

    /// Sends the next probe if it is due. Otherwise returns when it is.
    fn send_probe(&mut self, now: MonoTime) -> Option<MonoTime> {
        let probe = self.next_probe(now)?;
        if probe.at > now {
            return Some(probe.at);
        }
        self.send(probe.to, Vec::new(), now);
        None
    }

    /// Fails the calls that have timed out, and returns the next deadline.
    ///
    /// Calls time out one by one. If a request ended at the deadline of its oldest call, a backlog
    /// would leave every request too little time, and would never clear.
    fn expire(&mut self, now: MonoTime) -> Option<MonoTime> {
        let send_deadline = |call: &PendingCall| call.deadline - self.timeout.current() / 10;
        for waiting in &mut self.waiting {
            while let Some(call) = waiting.pop_front_if(|call| send_deadline(call) <= now) {
                let position =
                    self.expiring.partition_point(|queued| queued.deadline <= call.deadline);
                self.expiring.insert(position, call);
            }
        }
        while let Some(call) = self.expiring.pop_front_if(|call| call.deadline <= now) {
            let status = self.timeout_status(&call);
            call.complete(CommandResult::Rejected(status));
        }
        for attempt in self.attempts.values_mut() {
            attempt.time_out_calls(now);
        }

        let in_flight = self.attempts.values().filter_map(|attempt| attempt.next_deadline(now));
        let expiring = self.expiring.front().map(|call| call.deadline);
        let waiting = self.waiting.iter().filter_map(VecDeque::front).map(send_deadline);
        in_flight.chain(expiring).chain(waiting).min()
    }

    /// Returns when and where to send the next probe: for a session ID, to move to the preferred
    /// member, or to follow membership changes while idle.
    fn next_probe(&self, now: MonoTime) -> Option<Probe> {
        let target = &self.route.target;
        if self.session.is_none() && self.oldest_waiting().is_some() {
            if self.is_probing(target) {
                return None;
            }
            return Some(Probe { at: now, to: target.clone() });
        }

        let last_request_at = self.last_request_at?;
        if let Some(preferred) = self.route.preferred()
            && preferred != target
            && self.last_probe_at < Some(last_request_at)
            && !self.is_probing(preferred)
            && !self.is_avoided(preferred, last_request_at)
        {
            let at = self.last_probe_at.map_or(now, |at| at + PROBE_INTERVAL);
            return Some(Probe { at, to: preferred.clone() });
        }

        if !self.attempts.is_empty() {
            return None;
        }
        // After a failure, try the other addresses at once.
        let has_untried_address = self.failures.is_some() && !self.has_tried_all_addresses();
        let delay = if has_untried_address { Duration::ZERO } else { REFRESH_INTERVAL };
        Some(Probe { at: last_request_at + delay, to: target.clone() })
    }

    fn is_probing(&self, address: &Endpoint) -> bool {
        self.attempts.values().any(|attempt| attempt.calls.is_empty() && attempt.to == *address)
    }

    fn is_avoided(&self, member: &Endpoint, at: MonoTime) -> bool {
        let Some(unresponsive) = &self.unresponsive else { return false };
        unresponsive.member == *member && at < unresponsive.avoid_until
    }

    /// Returns whether there have been as many consecutive failures as there are addresses.
    fn has_tried_all_addresses(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| failures.count >= self.route.address_count())
    }

    fn oldest_waiting(&self) -> Option<&PendingCall> {
        self.waiting.iter().filter_map(VecDeque::front).min_by_key(|call| call.deadline)
    }

    /// Sends as many waiting calls as the window has room for. Returns when it has room for more.
    fn send_batches(&mut self, category: Category, now: MonoTime) -> Option<MonoTime> {
        let max_bytes = self.max_bytes?;
        while !self.waiting[category as usize].is_empty() {
            let next_batch_at = self.next_batch_at(category)?;
            if next_batch_at > now {
                return Some(next_batch_at);
            }
            let calls = self.take_batch(category, max_bytes);
            if calls.is_empty() {
                break;
            }
            self.windows[category as usize].record_sent(now);
            self.send(self.route.target.clone(), calls, now);
        }
        None
    }

    /// Returns the earliest time of the next batch, or `None` if it must wait for a response.
    ///
    /// The requests after a burst spread its work over the round trip. They must not add to that
    /// work, which would only lengthen the queue of an overloaded group.
    fn next_batch_at(&self, category: Category) -> Option<MonoTime> {
        let is_of_category = |attempt: &&Attempt| attempt.category() == Some(category);
        let in_flight = || self.attempts.values().filter(is_of_category);
        let calls: usize = in_flight().map(|attempt| attempt.calls.len()).sum();
        let bytes: usize = in_flight().map(|attempt| attempt.bytes.min(MAX_REQUEST_BYTES)).sum();
        let has_room = calls < REQUESTS_PER_BURST * MAX_CALLS
            && bytes < REQUESTS_PER_BURST * MAX_REQUEST_BYTES;
        // Slow queries must not keep the window closed.
        let for_parts = in_flight().filter(|attempt| attempt.calls_sent_at.is_some()).count();
        let requests = in_flight().count() - for_parts.min(MAX_UNCOUNTED_PART_REQUESTS);
        self.windows[category as usize].opens_at(requests).filter(|_| has_room)
    }

    /// Takes the waiting calls that fit into one request, and numbers the new commands among them.
    fn take_batch(&mut self, category: Category, max_bytes: usize) -> Vec<PendingCall> {
        // The response must also fit into a frame if every call fails.
        let max_calls = (max_bytes / MAX_ERROR_BYTES).clamp(1, category.max_calls());
        let first_pending = self.first_pending();
        let waiting = &mut self.waiting[category as usize];

        let mut calls = Vec::new();
        let mut bytes = 0;
        while calls.len() < max_calls
            && let Some(call) = waiting.front_mut()
        {
            if !call.is_awaited() {
                waiting.pop_front();
                continue;
            }
            if call.body.len() > max_bytes {
                if let Some(call) = waiting.pop_front() {
                    call.reject_size(max_bytes);
                }
                continue;
            }
            bytes += CALL_OVERHEAD + call.body.len();
            if bytes > category.max_bytes().min(max_bytes) && !calls.is_empty() {
                break;
            }
            if matches!(call.kind, Kind::NewCommand) {
                let Some(session) = self.session else { break };
                if self.next_sequence - first_pending >= MAX_SEQUENCE_SPAN {
                    break;
                }
                call.kind =
                    Kind::SessionCommand { session: session.id, sequence: self.next_sequence };
                self.next_sequence += 1;
            }
            calls.extend(waiting.pop_front());
        }

        assert!(
            self.next_sequence - first_pending <= MAX_SEQUENCE_SPAN,
            "the pending commands must span at most `MAX_SEQUENCE_SPAN` sequence numbers"
        );
        calls
    }

    /// Returns the lowest sequence number that is waiting or in flight.
    fn first_pending(&self) -> u64 {
        let waiting =
            self.waiting[Category::Commands as usize].iter().filter_map(PendingCall::sequence);
        let in_flight = self.attempts.values().filter_map(|attempt| attempt.first_sequence);
        waiting.chain(in_flight).min().unwrap_or(self.next_sequence)
    }

    fn send(&mut self, to: Endpoint, calls: Vec<PendingCall>, now: MonoTime) {
        let first_sequence = calls.iter().filter_map(PendingCall::sequence).min();
        let first_of_others = self.first_pending();
        let first_pending = first_sequence.map_or(first_of_others, |own| own.min(first_of_others));
        let encoded = calls.iter().map(|call| call.to_call(first_pending));
        let has_parts = calls.first().is_some_and(|call| !call.is_command());
        let parts = has_parts.then(|| self.parts(/* ticket */ None));
        let body = protocol::encode_request(self.request_header(&to, parts), encoded);

        if to == self.route.target {
            self.last_request_at = Some(now);
        } else {
            self.last_probe_at = Some(now);
        }
        let attempt = Attempt {
            to,
            sent_at: now,
            history_id: self.history_id,
            calls,
            bytes: body.len(),
            first_sequence,
            calls_sent_at: None,
        };
        self.start_attempt(attempt, body, Duration::ZERO);
    }

    /// Asks `to` for the results of `calls`, which it has been running since `calls_sent_at`.
    fn request_next_part(
        &mut self,
        to: Endpoint,
        ticket: Ticket,
        announced_bytes: usize,
        calls: Vec<PendingCall>,
        calls_sent_at: MonoTime,
    ) {
        let header = self.request_header(&to, Some(self.parts(Some(ticket))));
        let body = protocol::encode_request(header, std::iter::empty());
        let attempt = Attempt {
            to,
            sent_at: self.env.clock.now(),
            history_id: self.history_id,
            calls,
            bytes: body.len(),
            first_sequence: None,
            calls_sent_at: Some(calls_sent_at),
        };
        self.start_attempt(attempt, body, protocol::max_transfer_time(announced_bytes));
    }

    /// Sends a request, whose response may take `transfer_time` longer than usual.
    fn start_attempt(&mut self, attempt: Attempt, body: Vec<u8>, transfer_time: Duration) {
        let request = UserMessage::new(protocol::request_name(&self.group), body);
        let timeout = self.attempt_timeout(&attempt.calls, attempt.sent_at) + transfer_time;
        let response = self.invoke(&attempt, request, timeout);
        self.last_attempt_number += 1;
        let attempt_number = self.last_attempt_number;
        self.responses
            .push(response.map(move |result| Response { attempt_number, result }).boxed());
        self.attempts.insert(attempt_number, attempt);
        assert_eq!(self.attempts.len(), self.responses.len(), "each attempt awaits one response");
    }

    fn invoke(
        &self,
        attempt: &Attempt,
        request: UserMessage,
        attempt_timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let to = &attempt.to;
        let has_commands = attempt.category() == Some(Category::Commands);
        let timeout = if has_commands {
            attempt_timeout.max(self.timeout.current())
        } else {
            attempt_timeout
        };
        let response = self.local.as_ref().and_then(|local| local.invoke(to, &request, timeout));
        let response = response.unwrap_or_else(|| self.transport.invoke(to, request, timeout));
        if !has_commands {
            return response;
        }
        self.last_response.limit_wait(response, to.clone(), attempt_timeout, &self.env)
    }

    fn parts(&self, ticket: Option<Ticket>) -> Parts {
        let collection_time = self.load.round_trip().max(MIN_COLLECTION_TIME);
        // The member may already have waited this long for the barrier.
        let collection_ms = collection_time.as_millis().min(self.max_wait_ms().into());
        Parts { collection_ms: collection_ms as u8, ticket }
    }

    fn request_header(&self, to: &Endpoint, parts: Option<Parts>) -> RequestHeader {
        let history_id = self.history_id.or_else(|| self.route.expected_history_id(to));
        RequestHeader { history_id, max_wait_ms: self.max_wait_ms(), parts }
    }

    fn max_wait_ms(&self) -> u8 {
        // A call is sent only while a tenth of its timeout remains.
        let max_wait_ms =
            u8::try_from((self.timeout.current() / 20).as_millis()).unwrap_or(u8::MAX);
        max_wait_ms.min(MAX_MEMBER_WAIT_MS)
    }

    /// Returns the timeout of a request with `calls`. It grows with the age of the oldest call, so
    /// that a group that is merely slow still completes calls.
    fn attempt_timeout(&self, calls: &[PendingCall], now: MonoTime) -> Duration {
        let mut minimum = self.timeout.first_attempt() + self.load.queue_allowance(now);
        if calls.first().is_some_and(PendingCall::is_command) {
            minimum = minimum.max(MIN_COMMAND_ATTEMPT_TIMEOUT.min(self.timeout.current() / 2));
        }
        let Some(oldest) = calls.first().or_else(|| self.oldest_waiting()) else { return minimum };
        let remaining = oldest.deadline.since(now);
        minimum.max(self.timeout.current().saturating_sub(remaining))
    }

    fn timeout_status(&self, call: &PendingCall) -> Status {
        let failure = self.failures.as_ref().map(|failures| &failures.reason);
        let error = failure.or(call.last_error.as_ref());
        let reason = error.map_or("earlier calls are still in flight", Status::message);
        let message = format!("the call to group {} timed out: {reason}", self.group);
        Status::new(RaftError::ETIMEDOUT, message)
    }
}
