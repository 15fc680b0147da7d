//! The task that sends the calls of a client to one group, in batches, and retries them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use jraft_spi::env::{BoxFuture, Env, MonoTime};
use jraft_spi::rpc::{RaftClientService, RpcError, UserMessage};
use jraft_spi::{Endpoint, GroupId, RaftError, Status};
use tokio::sync::mpsc;

use super::call::{Category, Kind, PendingCall, error_of, retry_reason};
use super::local::LocalMembers;
use super::protocol::{self, CALL_OVERHEAD, GroupInfo, MAX_CALLS, MAX_ERROR_BYTES, RequestHeader};
use super::route::Route;
use crate::command::{Backoff, CommandResult, RequestId, WakeTimer};

/// The maximum number of requests in flight per category. Calls that are made meanwhile form the
/// next batch.
const MAX_REQUESTS_IN_FLIGHT: usize = 4;
/// The payload of one request. A larger call is sent on its own.
const MAX_REQUEST_BYTES: usize = 256 << 10;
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
/// How long the client stays away from a member that has not responded to calls. Such a member may
/// still respond to probes.
const AVOID_MEMBER_FOR: Duration = Duration::from_secs(10);
/// How long a member may wait for a leader or retry, at most. It covers a short election.
const MAX_MEMBER_WAIT_MS: u8 = 100;

/// A request in flight. A request without calls is a *probe*.
struct Attempt {
    to: Endpoint,
    sent_at: MonoTime,
    cluster_id: u64,
    calls: Vec<PendingCall>,
    first_sequence: Option<u64>,
}

impl Attempt {
    fn category(&self) -> Option<Category> {
        self.calls.first().map(PendingCall::category)
    }
}

/// A pause after failures.
#[derive(Default)]
struct Pause {
    until: MonoTime,
    backoff: Backoff,
}

impl Pause {
    fn start(&mut self, now: MonoTime, random: u64) {
        let jitter = 0.5 + (random % 512) as f64 / 1024.0;
        self.until = now + self.backoff.next_delay().mul_f64(jitter);
    }
}

/// The state of the task.
pub(super) struct Sender {
    env: Env,
    transport: Arc<dyn RaftClientService>,
    local: Option<LocalMembers>,
    group: GroupId,
    /// The timeout of each call.
    timeout: Duration,
    route: Route,
    /// Calls that are not in flight, indexed by [`Category`] and ordered by deadline.
    waiting: [VecDeque<PendingCall>; 2],
    /// Calls in the last tenth of their timeout, ordered by deadline. They are not sent, because a
    /// command would probably end with an unknown outcome instead of a definite rejection.
    expiring: VecDeque<PendingCall>,
    attempts: BTreeMap<u64, Attempt>,
    last_attempt_number: u64,
    responses: FuturesUnordered<BoxFuture<'static, (u64, Result<UserMessage, RpcError>)>>,
    /// The ID for new commands, and when it was requested.
    session: Option<(RequestId, MonoTime)>,
    /// The ID of the cluster that this client calls, or 0 until a member has named it.
    cluster_id: u64,
    /// The maximum size of the calls in a request, once a member has named it.
    max_bytes: Option<usize>,
    /// The last member that did not respond to calls, and when it may be probed again.
    unresponsive: Option<(Endpoint, MonoTime)>,
    /// Sequence numbers continue across sessions.
    next_sequence: u64,
    /// The number of consecutive failures, and the reason for the most informative one.
    failures: Option<(usize, Status)>,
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
        timeout: Duration,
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
            last_attempt_number: 0,
            responses: FuturesUnordered::new(),
            session: None,
            cluster_id: 0,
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

    /// Runs until all handles are dropped. No caller can be waiting by then.
    pub(super) async fn run(mut self, mut receivers: [mpsc::Receiver<PendingCall>; 2]) {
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
                self.waiting[category].extend(received.drain(..));
            }
            self.step();
            let can_receive = |category: usize| {
                may_have_more[category] && self.waiting[category].len() < MAX_CALLS
            };
            if (0..2).any(can_receive) | self.poll_events(context) {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }

    /// Handles responses and the timer. Returns whether there were any events.
    fn poll_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_events = false;
        while let Poll::Ready(Some((number, response))) = self.responses.poll_next_unpin(context) {
            let attempt = self.attempts.remove(&number).expect("each response has an attempt");
            self.on_response(attempt, response);
            has_events = true;
        }
        has_events | self.timer.poll_fired(context)
    }

    fn step(&mut self) {
        let now = self.env.clock.now();
        self.session.take_if(|(_, requested_at)| now.since(*requested_at) > SESSION_LIFETIME);
        let mut wake_at = self.expire(now);
        let mut wake_by = |time| wake_at = wake_at.into_iter().chain([time]).min();
        if self.pause.until <= now {
            while self.send_batch(Category::Queries, now) {}
        }
        if self.pause.until > now {
            wake_by(self.pause.until);
        } else if self.command_pause.until > now {
            // A probe would move the route back to a leader that has just failed.
            wake_by(self.command_pause.until);
        } else {
            while self.send_batch(Category::Commands, now) {}
            match self.next_probe() {
                Some((at, to)) if at <= now => self.send(to, Vec::new(), now),
                Some((at, _)) => wake_by(at),
                None => {}
            }
        }
        if let Some(wake_at) = wake_at {
            self.timer.wake_by(wake_at, &*self.env.clock);
        }
    }

    /// Fails the calls that have timed out, and returns the next deadline.
    ///
    /// Calls time out one by one. If a request ended at the deadline of its oldest call, a backlog
    /// would leave every request too little time, and would never clear.
    fn expire(&mut self, now: MonoTime) -> Option<MonoTime> {
        let send_deadline = |call: &PendingCall| call.deadline - self.timeout / 10;
        for waiting in &mut self.waiting {
            while let Some(call) = waiting.pop_front_if(|call| send_deadline(call) <= now) {
                let position = self.expiring.partition_point(|it| it.deadline <= call.deadline);
                self.expiring.insert(position, call);
            }
        }
        while let Some(call) = self.expiring.pop_front_if(|call| call.deadline <= now) {
            let status = self.timeout_status(&call);
            call.complete(CommandResult::Rejected(status));
        }
        let next_deadline = |attempt: &mut Attempt| {
            let expired = attempt.calls.iter().take_while(|call| call.deadline <= now).count();
            let pending =
                attempt.calls[..expired].iter_mut().filter(|call| !call.result.is_closed());
            pending.for_each(|call| call.time_out_in_flight(&attempt.to));
            attempt.calls.get(expired).map(|call| call.deadline)
        };
        let in_flight = self.attempts.values_mut().filter_map(next_deadline);
        let expiring = self.expiring.front().map(|call| call.deadline);
        let waiting = self.waiting.iter().filter_map(VecDeque::front).map(send_deadline);
        in_flight.chain(expiring).chain(waiting).min()
    }

    /// Returns when and where to send the next probe: for a session ID, to move to the preferred
    /// member, or to follow membership changes while idle.
    fn next_probe(&self) -> Option<(MonoTime, Endpoint)> {
        let target = &self.route.target;
        let is_probing = |address: &Endpoint| {
            self.attempts.values().any(|attempt| attempt.calls.is_empty() && attempt.to == *address)
        };
        if self.session.is_none() && self.oldest_waiting().is_some() {
            return (!is_probing(target)).then(|| (MonoTime::ZERO, target.clone()));
        }
        let last_request_at = self.last_request_at?;
        if let Some(preferred) = self.route.preferred().filter(|member| *member != target)
            && self.last_probe_at < Some(last_request_at)
            && !is_probing(preferred)
        {
            let at = self.last_probe_at.map_or(MonoTime::ZERO, |at| at + PROBE_INTERVAL);
            let avoided = self.unresponsive.as_ref().filter(|(member, _)| member == preferred);
            if avoided.is_none_or(|(_, until)| *until <= last_request_at) {
                return Some((at, preferred.clone()));
            }
        }
        // After a failure, try the other addresses at once.
        let has_untried_address =
            self.failures.as_ref().is_some_and(|(count, _)| *count < self.route.address_count());
        let delay = if has_untried_address { Duration::ZERO } else { REFRESH_INTERVAL };
        self.attempts.is_empty().then(|| (last_request_at + delay, target.clone()))
    }

    fn oldest_waiting(&self) -> Option<&PendingCall> {
        self.waiting.iter().filter_map(VecDeque::front).min_by_key(|call| call.deadline)
    }

    /// Sends the next batch of waiting calls. Returns `false` if no call can be sent.
    fn send_batch(&mut self, category: Category, now: MonoTime) -> bool {
        let Some(max_bytes) = self.max_bytes else { return false };
        let in_flight =
            self.attempts.values().filter(|attempt| attempt.category() == Some(category));
        if self.waiting[category as usize].is_empty() || in_flight.count() >= MAX_REQUESTS_IN_FLIGHT
        {
            return false;
        }
        // The response must also fit into a frame if every call fails.
        let max_calls = (max_bytes / MAX_ERROR_BYTES).clamp(1, MAX_CALLS);
        let (first_pending, mut calls, mut bytes) = (self.first_pending(), Vec::new(), 0);
        let waiting = &mut self.waiting[category as usize];
        while let Some(call) = waiting.front_mut().filter(|_| calls.len() < max_calls) {
            if call.result.is_closed() {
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
            if bytes > MAX_REQUEST_BYTES.min(max_bytes) && !calls.is_empty() {
                break;
            }
            if matches!(call.kind, Kind::NewCommand) {
                let has_room = self.next_sequence - first_pending < MAX_SEQUENCE_SPAN;
                let Some((session, _)) = self.session.filter(|_| has_room) else { break };
                call.kind = Kind::SessionCommand { session, sequence: self.next_sequence };
                self.next_sequence += 1;
            }
            calls.extend(waiting.pop_front());
        }
        let has_calls = !calls.is_empty();
        if has_calls {
            self.send(self.route.target.clone(), calls, now);
        }
        has_calls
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
        let first_pending = self.first_pending().min(first_sequence.unwrap_or(u64::MAX));
        let (cluster_id, encoded) =
            (self.cluster_id, calls.iter().map(|call| call.to_call(first_pending)));
        let body = protocol::encode_request(self.request_header(&to), encoded);
        let request = UserMessage::new(protocol::request_name(&self.group), body);
        let timeout = self.attempt_timeout(&calls, now);
        let response = self.local.as_ref().and_then(|local| local.invoke(&to, &request, timeout));
        let response = response.unwrap_or_else(|| self.transport.invoke(&to, request, timeout));
        self.last_attempt_number += 1;
        let number = self.last_attempt_number;
        self.responses.push(response.map(move |response| (number, response)).boxed());
        if to == self.route.target {
            self.last_request_at = Some(now);
        } else {
            self.last_probe_at = Some(now);
        }
        self.attempts
            .insert(number, Attempt { to, sent_at: now, cluster_id, calls, first_sequence });
    }

    fn request_header(&self, to: &Endpoint) -> RequestHeader {
        let cluster_id =
            if self.cluster_id == 0 { self.route.expected_cluster_id(to) } else { self.cluster_id };
        // A call is sent only while a tenth of its timeout remains.
        let max_wait_ms = u8::try_from((self.timeout / 20).as_millis()).unwrap_or(u8::MAX);
        RequestHeader { cluster_id, max_wait_ms: max_wait_ms.min(MAX_MEMBER_WAIT_MS) }
    }

    fn min_attempt_timeout(&self) -> Duration {
        self.timeout / 20 * 3
    }

    /// Returns the timeout of a request with `calls`. It grows with the age of the oldest call, so
    /// that a group that is merely slow still completes calls.
    fn attempt_timeout(&self, calls: &[PendingCall], now: MonoTime) -> Duration {
        let minimum = self.min_attempt_timeout();
        let Some(oldest) = calls.first().or_else(|| self.oldest_waiting()) else { return minimum };
        let remaining = oldest.deadline.since(now);
        minimum.max(self.timeout.saturating_sub(remaining))
    }

    fn on_response(&mut self, attempt: Attempt, response: Result<UserMessage, RpcError>) {
        let category = attempt.category();
        let Attempt { to, sent_at, cluster_id, calls, .. } = attempt;
        if matches!(response, Err(RpcError::TimedOut { .. })) && !calls.is_empty() {
            self.unresponsive = Some((to.clone(), self.env.clock.now() + AVOID_MEMBER_FOR));
        }
        let decoded = response.map_err(|error| self.classify(&to, error)).and_then(|response| {
            protocol::decode_response(&response.body, calls.len()).map_err(|error| {
                let message = format!("malformed response from {to}: {error}");
                CommandResult::Unknown(Status::new(RaftError::EINTERNAL, message))
            })
        });
        let is_leader_disk_full = decoded.as_ref().is_ok_and(|(info, _)| info.is_leader_disk_full);
        let (request_failure, results) = match decoded {
            // The cluster ID has changed since the request was sent, so ignore its information.
            Ok((_, results)) if cluster_id != self.cluster_id => (None, results),
            Ok((info, results)) => (self.on_group_info(&to, info, sent_at), results),
            Err(result) => (error_of(&result).cloned(), vec![result; calls.len()]),
        };
        let call_failure = self.on_results(calls, results);
        let (now, is_command) = (self.env.clock.now(), category == Some(Category::Commands));
        match (request_failure, call_failure) {
            // Another member would only forward the commands to this one.
            (None, Some(status)) if is_command && is_leader_disk_full => {
                self.command_pause.start(now, (self.random)());
                self.give_up(Category::Commands, &status);
            }
            (None, Some(status)) if is_command => {
                if self.on_failure(&to, status) {
                    self.command_pause.start(now, (self.random)());
                }
            }
            (_, Some(status)) | (Some(status), None) => {
                if self.on_failure(&to, status.clone()) {
                    self.pause.start(now, (self.random)());
                    if category.is_none() {
                        self.on_probe_failure(&status);
                    }
                }
            }
            (None, None) if to == self.route.target => {
                (self.failures, self.pause.backoff) = (None, Backoff::default());
                if is_command {
                    self.command_pause.backoff = Backoff::default();
                }
            }
            (None, None) => {}
        }
    }

    /// Completes or requeues the calls of a request. Returns why the member has failed, if it has.
    fn on_results(
        &mut self,
        calls: Vec<PendingCall>,
        results: Vec<CommandResult>,
    ) -> Option<Status> {
        let retries = results.iter().filter_map(retry_reason).count();
        // A member that has room for only a part of the batch has not failed.
        let has_progress = retries < results.len();
        let mut failure = None;
        for (call, result) in calls.into_iter().zip(results) {
            let reason = self.on_result(call, result);
            failure = reason.filter(|it| !(has_progress && it.is(RaftError::EBUSY))).or(failure);
        }
        if retries > 0 || failure.is_some() {
            for waiting in &mut self.waiting {
                waiting.make_contiguous().sort_by_key(|call| call.deadline);
            }
        }
        failure
    }

    /// Fails the waiting calls if the error of a probe shows that they cannot succeed.
    fn on_probe_failure(&mut self, status: &Status) {
        if status.is(RaftError::EACCES) {
            for call in self.waiting.iter_mut().flat_map(|waiting| waiting.drain(..)) {
                call.complete(CommandResult::Rejected(status.clone()));
            }
        }
        // A group that has responded before is probably restarting.
        let has_never_responded = self.max_bytes.is_none();
        let has_tried_all =
            self.failures.as_ref().is_some_and(|(count, _)| *count >= self.route.address_count());
        if status.is(RaftError::ENOENT) && has_never_responded && has_tried_all {
            self.give_up(Category::Commands, status);
            self.give_up(Category::Queries, status);
        }
    }

    /// Rejects waiting calls for a reason that is unlikely to end soon. Calls that are younger than
    /// one attempt remain, because the group may be starting or changing its leader. So do calls
    /// that may have been applied, because a retry may still find their result.
    fn give_up(&mut self, category: Category, status: &Status) {
        let latest_deadline = self.env.clock.now() + (self.timeout - self.min_attempt_timeout());
        let waiting = &mut self.waiting[category as usize];
        for call in std::mem::take(waiting) {
            if call.deadline <= latest_deadline && call.uncertainty.is_none() {
                call.complete(CommandResult::Rejected(status.clone()));
            } else {
                waiting.push_back(call);
            }
        }
    }

    /// Returns an error if the member cannot serve commands.
    fn on_group_info(&mut self, from: &Endpoint, info: GroupInfo, at: MonoTime) -> Option<Status> {
        let session = info.session;
        self.max_bytes = Some(info.max_bytes as usize);
        if session.is_some() && info.cluster_id != 0 {
            self.cluster_id = info.cluster_id;
        }
        self.route.on_response(
            from,
            info,
            self.local.as_ref().and_then(LocalMembers::ready_member),
        );
        let Some(session) = session else {
            let message = format!("{from} knows no leader of group {}", self.group);
            return Some(Status::new(RaftError::EPERM, message));
        };
        // Replace the session before it expires, so that no command waits for a probe.
        if self.session.is_none_or(|(_, since)| at.since(since) > SESSION_LIFETIME / 2) {
            self.session = Some((session, at));
        }
        None
    }

    /// Completes a call, or returns why it must be retried.
    fn on_result(&mut self, mut call: PendingCall, result: CommandResult) -> Option<Status> {
        let category = call.category() as usize;
        // A member with a database loses its latest replies in a crash, so ask one other member.
        if let CommandResult::ReplyEvicted(index) = result
            && self.route.address_count() > 1
            && call.evicted_at.replace(index).is_none()
        {
            let status = Status::new(RaftError::ENOENT, "the member does not have the reply");
            return self.on_result(call, CommandResult::Unknown(status));
        }
        let Some(status) = retry_reason(&result).cloned() else {
            // The group may have evicted the session, or its time may have changed in a restore.
            if error_of(&result).is_some_and(|status| status.is(RaftError::ESTALE))
                && let Kind::SessionCommand { session, .. } = call.kind
            {
                self.session.take_if(|(current, _)| *current == session);
                // If no attempt has applied the command, it can move to a new session.
                if let (CommandResult::Rejected(status), None) = (&result, &call.uncertainty) {
                    self.waiting[category]
                        .push_front(PendingCall { kind: Kind::NewCommand, ..call });
                    return Some(status.clone());
                }
            }
            call.complete(result);
            return None;
        };
        call.last_error = Some(status.clone());
        if call.is_command() && matches!(result, CommandResult::Unknown(_)) {
            call.uncertainty = Some(status.clone());
        }
        self.waiting[category].push_back(call);
        Some(status)
    }

    /// Moves to the next address if the current one has failed, and returns whether it did.
    fn on_failure(&mut self, failed: &Endpoint, status: Status) -> bool {
        if !self.route.on_failure(failed) {
            return false;
        }
        // The error of a member that responds says more than that another address is down.
        self.failures = Some(match self.failures.take() {
            Some((count, last)) if status.is(RaftError::EHOSTDOWN) => (count + 1, last),
            failures => (failures.map_or(1, |(count, _)| count + 1), status),
        });
        true
    }

    /// Converts a transport error to the result of each call in the request.
    fn classify(&self, to: &Endpoint, error: RpcError) -> CommandResult {
        let status = |code| Status::new(code, error.to_string());
        match &error {
            RpcError::Certificate { maybe_sent: false, .. } => {
                CommandResult::Rejected(status(RaftError::EBADNODE))
            }
            _ if error.is_not_sent() => CommandResult::Rejected(status(RaftError::EHOSTDOWN)),
            RpcError::Remote(remote) => match remote.error() {
                RaftError::ENOENT => {
                    let message = format!(
                        "{to} serves no clients of group {}: check the group name, and that the \
                         member calls `serve`",
                        self.group
                    );
                    CommandResult::Rejected(Status::new(RaftError::ENOENT, message))
                }
                // With these errors, the member has not started any call of the request.
                RaftError::EBUSY | RaftError::EACCES | RaftError::EINVAL | RaftError::EPERM => {
                    CommandResult::Rejected(remote.clone())
                }
                _ => CommandResult::Unknown(remote.clone()),
            },
            _ => CommandResult::Unknown(status(RaftError::ETIMEDOUT)),
        }
    }

    fn timeout_status(&self, call: &PendingCall) -> Status {
        let error = self.failures.as_ref().map(|(_, status)| status).or(call.last_error.as_ref());
        let reason = error.map_or("earlier calls are still in flight", Status::message);
        let message = format!("the call to group {} timed out: {reason}", self.group);
        Status::new(RaftError::ETIMEDOUT, message)
    }
}
