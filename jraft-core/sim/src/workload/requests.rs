//! Tracks the requests of a group whose members forward proposals. Each request must be applied at
//! most once (`at_most_once`), must not be applied if it was rejected (`rejection`), and must
//! return the same reply to every attempt (`same_reply`). An unknown outcome must have a documented
//! reason (`definite_outcome`). The commands of one member must be applied in the order of the
//! calls (`call_order`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_core::{GroupTime, LogId, LogIndex, RaftError, RequestId, Status};
use parking_lot::Mutex;

use super::command::Output;
use crate::checks::coverage::Coverage;
use crate::executor::ProcessId;
use crate::plan::options::DEDUP_CAPACITY;

/// The age at which the deduplication table may evict an ID even if the table is not full.
const DEDUP_RETENTION: Duration = Duration::from_secs(600);

/// The attempts and results of all requests of a run. A request is identified by its operation
/// number, which is the `request` argument of the methods.
#[derive(Default)]
pub struct RequestTracker(Mutex<TrackerState>);

#[derive(Default)]
struct TrackerState {
    by_number: BTreeMap<u64, Request>,
    /// Maps each client-supplied request ID to its operation number, which is the key in
    /// `by_number`.
    by_id: BTreeMap<RequestId, u64>,
    /// The number of distinct request IDs used.
    id_count: usize,
    /// The process and the operation number of each attempt in flight, by attempt number.
    attempts_in_flight: BTreeMap<u64, (ProcessId, u64)>,
    last_attempt_number: u64,
    /// The time of the last snapshot load, by node.
    snapshot_loaded_at: BTreeMap<usize, u64>,
    /// The time since which the group has been healthy. From then on, a member must be able to
    /// determine the outcome of every new attempt.
    healthy_since: Option<u64>,
    /// The highest group time that a state machine may have received.
    max_group_time: GroupTime,
    /// The last applied call of each instance of a member, by node and [`Attempt::instance`].
    last_applied: BTreeMap<(usize, u64), AppliedCall>,
    /// How often the member on each node has stopped.
    stop_counts: BTreeMap<usize, u64>,
    /// Whether the members may evict request IDs and replies for lack of memory.
    is_memory_limited: bool,
    /// The number of commands that remote clients have proposed in sessions.
    session_commands: usize,
    /// The counters that concern forwarding and remote clients.
    coverage: Coverage,
}

/// An attempt that is known to have caused the application of its request.
#[derive(Clone, Copy)]
struct AppliedCall {
    attempt: Attempt,
    entry: LogId,
    applied_at: u64,
}

/// One client operation, over all of its attempts.
#[derive(Debug, Default)]
struct Request {
    id: Option<RequestId>,
    /// When the first attempt started.
    sent_at: Option<u64>,
    attempts: u32,
    rejections: u32,
    /// The hashes of the commands that the client code under test has proposed as this request.
    command_hashes: BTreeSet<u64>,
    /// The attempts on members that have not been rejected.
    candidates: Vec<Attempt>,
    /// The node that last received the request from a remote client.
    received_by: Option<usize>,
    /// Whether a node received the request from a remote client after it had been applied.
    is_duplicated: bool,
    /// The ID of the log entry at which the request was applied.
    applied_entry: Option<LogId>,
    /// The output of the state machine, and the time at which the request was first applied.
    output: Option<(Output, u64)>,
    /// The log index and output that the first successful attempt returned.
    reply: Option<(LogIndex, Output)>,
    /// The indexes for which a leader has evaluated the request with [`Output::Failed`]. Such an
    /// entry has no writes, so no state machine reports whether it has committed.
    failed_at: BTreeSet<LogIndex>,
    /// Whether a client has received [`Output::Failed`].
    has_returned_failure: bool,
}

/// One submission of a request to a member.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    request: u64,
    /// The attempt number, which is unique across all requests.
    number: u64,
    pid: ProcessId,
    /// How often the member had stopped before.
    instance: u64,
    pub(super) started_at: u64,
}

type CheckResult = Result<(), String>;

impl RequestTracker {
    /// Creates a tracker. With `is_memory_limited`, any request ID or reply may be evicted.
    pub fn new(is_memory_limited: bool) -> Self {
        Self(Mutex::new(TrackerState { is_memory_limited, ..TrackerState::default() }))
    }

    /// Records that the member on `node` has stopped. Its next instance has an order of its own.
    pub fn record_stop(&self, node: usize) {
        *self.0.lock().stop_counts.entry(node).or_default() += 1;
    }

    /// Returns the operation number for `id`, calling `assign_number` on the first use of the ID.
    pub fn operation_number(&self, id: RequestId, assign_number: impl FnOnce() -> u64) -> u64 {
        *self.0.lock().by_id.entry(id).or_insert_with(assign_number)
    }

    /// Records the start of an attempt. The command must be proposed before the next attempt
    /// begins, because the attempt numbers define the order of the calls.
    pub fn begin(&self, request: u64, id: Option<RequestId>, pid: ProcessId, now: u64) -> Attempt {
        let state = &mut *self.0.lock();
        state.last_attempt_number += 1;
        state.attempts_in_flight.insert(state.last_attempt_number, (pid, request));
        let number = state.last_attempt_number;
        let instance = state.stop_counts.get(&pid.node).copied().unwrap_or(0);
        let attempt = Attempt { request, number, pid, instance, started_at: now };
        state.begin(request, id, now).candidates.push(attempt);
        attempt
    }

    /// Records the hash of a command that the client code under test proposes.
    pub(crate) fn record_command(&self, request: u64, hash: u64) {
        self.0.lock().by_number.entry(request).or_default().command_hashes.insert(hash);
    }

    /// Returns whether the ID of `request` was used for different commands.
    pub(crate) fn is_id_reused(&self, request: u64) -> bool {
        let state = self.0.lock();
        state.by_number.get(&request).is_some_and(|tracked| tracked.command_hashes.len() > 1)
    }

    /// Records the end of an attempt.
    pub fn end_attempt(&self, attempt: Attempt) {
        self.0.lock().attempts_in_flight.remove(&attempt.number);
    }

    /// Returns the first request with an attempt in flight on a live process.
    pub fn first_in_flight(&self, is_alive: impl Fn(ProcessId) -> bool) -> Option<u64> {
        let state = self.0.lock();
        state
            .attempts_in_flight
            .values()
            .find(|(pid, _)| is_alive(*pid))
            .map(|(_, request)| *request)
    }

    /// Records that a state machine applied a request.
    ///
    /// # Errors
    /// Returns a violation if the request was already applied at another entry
    /// (`at_most_once`), was rejected (`rejection`), or is applied after a later call of the same
    /// process (`call_order`).
    pub fn record_apply(&self, request: u64, at: LogId, output: Output, now: u64) -> CheckResult {
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(request).or_default();
        let is_first_apply = tracked.applied_entry.is_none();
        tracked.output.get_or_insert((output, now));
        let first = *tracked.applied_entry.get_or_insert(at);
        if first != at {
            return Err(format!(
                "at_most_once: request {request} is applied at {first} and at {at}"
            ));
        }
        if tracked.has_returned_failure {
            return Err(format!("same_reply: request {request} failed, but is applied at {at}"));
        }
        tracked.check_not_applied_if_rejected(request)?;
        match tracked.candidates[..] {
            // With several candidates, it is not known which call was applied.
            [attempt] if is_first_apply => {
                state.check_call_order(AppliedCall { attempt, entry: at, applied_at: now })
            }
            _ => Ok(()),
        }
    }

    /// Records that a leader has evaluated a request for the index `at`, and that it has failed.
    pub fn record_failed_evaluation(&self, request: u64, at: LogIndex) {
        self.0.lock().by_number.entry(request).or_default().failed_at.insert(at);
    }

    /// Returns the output of a request and the time at which it was first applied, or `None` if it
    /// was not applied.
    pub fn applied_output(&self, request: u64) -> Option<(Output, u64)> {
        self.0.lock().by_number.get(&request)?.output
    }

    /// Returns when the first attempt of a request started.
    pub fn sent_at(&self, request: u64) -> Option<u64> {
        self.0.lock().by_number.get(&request)?.sent_at
    }

    /// Returns the entry at which a request was applied.
    pub fn applied_entry_id(&self, request: u64) -> Option<LogId> {
        self.0.lock().by_number.get(&request)?.applied_entry
    }

    /// Records a rejected attempt, and returns whether all attempts were rejected.
    ///
    /// # Errors
    /// Returns a violation if all attempts were rejected, but the request was applied
    /// (`rejection`).
    pub fn record_rejection(&self, attempt: Attempt) -> Result<bool, String> {
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(attempt.request).or_default();
        tracked.rejections += 1;
        tracked.candidates.retain(|candidate| candidate.number != attempt.number);
        tracked.check_not_applied_if_rejected(attempt.request)?;
        Ok(tracked.rejections == tracked.attempts)
    }

    /// Records the reply to an attempt.
    ///
    /// # Errors
    /// Returns a violation if the reply differs from that of another attempt, or from the
    /// applied result (`same_reply`).
    pub fn record_reply(&self, attempt: Attempt, at: LogIndex, output: Output) -> CheckResult {
        let request = attempt.request;
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(request).or_default();
        let first = *tracked.reply.get_or_insert((at, output));
        if first != (at, output) {
            let reply = (at, output);
            return Err(format!(
                "same_reply: request {request} returned {first:?}, then {reply:?}"
            ));
        }
        if let Some((actual, _)) = tracked.output.filter(|(actual, _)| *actual != output) {
            return Err(format!(
                "same_reply: request {request} returned {output:?}, but its applied output is \
                 {actual:?}"
            ));
        }
        if output == Output::Failed {
            return tracked.record_failure(request, Some(at));
        }
        match tracked.applied_entry.filter(|applied| applied.index != at) {
            Some(applied) => Err(format!(
                "same_reply: request {request} returned index {at}, but was applied at {applied}"
            )),
            None => Ok(()),
        }
    }

    /// Checks the report that `request` was applied at index `at`, but that its reply is gone.
    ///
    /// # Errors
    /// Returns a violation unless that is true, and memory is short (`same_reply`).
    pub fn check_missing_reply(&self, request: u64, at: LogIndex) -> CheckResult {
        let state = self.0.lock();
        let is_at_index = state.by_number.get(&request).is_some_and(|tracked| {
            tracked.applied_entry.is_some_and(|entry| entry.index == at)
                || tracked.failed_at.contains(&at)
        });
        // Guarantee: "After an eviction, a reply becomes `ReplyUnavailable`".
        if is_at_index && state.is_memory_limited {
            return Ok(());
        }
        Err(format!("same_reply: the reply to request {request} at index {at} was evicted"))
    }

    /// Checks that a member had a valid reason to report the outcome of `attempt` as unknown.
    /// Before it gives up, the member must try to determine the outcome for `min_wait` nanoseconds.
    ///
    /// # Errors
    /// Returns a violation if none of the reasons documented on `AppHandle::propose`
    /// applies (`definite_outcome`).
    pub fn check_unknown_outcome(
        &self,
        attempt: Attempt,
        status: &Status,
        now: u64,
        min_wait: u64,
    ) -> CheckResult {
        let request = attempt.request;
        let state = self.0.lock();
        let id = state.by_number.get(&request).and_then(|tracked| tracked.id);
        let is_evicted =
            status.is(RaftError::ESTALE) && id.is_some_and(|id| state.may_be_evicted(id));
        let snapshot_loaded_at = state.snapshot_loaded_at.get(&attempt.pid.node);
        let has_waited = now - attempt.started_at >= min_wait;
        let is_healthy = state.healthy_since.is_some_and(|since| attempt.started_at >= since);
        if is_evicted
            || snapshot_loaded_at
                .is_some_and(|snapshot_loaded_at| *snapshot_loaded_at >= attempt.started_at)
            || has_waited && !is_healthy
        {
            return Ok(());
        }
        let millis = (now - attempt.started_at) / 1_000_000;
        let node = attempt.pid.node;
        Err(format!(
            "definite_outcome: node {node} reported request {request} as unknown after {millis} \
             ms: {status}"
        ))
    }

    /// Records that a state machine may have received the group time `time`.
    pub fn record_group_time(&self, time: GroupTime) {
        let state = &mut *self.0.lock();
        state.max_group_time = state.max_group_time.max(time);
    }

    /// Returns the highest group time that a state machine may have received.
    pub fn max_group_time(&self) -> GroupTime {
        self.0.lock().max_group_time
    }

    /// Records that a node loaded a snapshot.
    pub fn record_snapshot_load(&self, node: usize, now: u64) {
        self.0.lock().snapshot_loaded_at.insert(node, now);
    }

    /// Records that the group is healthy from `now` on.
    pub fn mark_healthy(&self, now: u64) {
        self.0.lock().healthy_since = Some(now);
    }

    /// Returns the coverage counters that concern forwarding and remote clients.
    pub fn coverage(&self) -> Coverage {
        self.0.lock().coverage.clone()
    }
}

/// The methods for the commands of remote clients. The library's client retries internally, so each
/// of these requests counts as one attempt.
impl RequestTracker {
    /// Records that a remote client proposes a command.
    pub fn begin_remote(&self, request: u64, id: Option<RequestId>, now: u64) {
        let state = &mut *self.0.lock();
        state.session_commands += usize::from(id.is_none());
        state.begin(request, id, now);
    }

    /// Records that `node` has received the command from the client.
    pub fn record_arrival(&self, request: u64, node: usize) {
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(request).or_default();
        tracked.is_duplicated |= tracked.applied_entry.is_some();
        let is_at_other_member = tracked.received_by.replace(node).is_some_and(|last| last != node);
        state.coverage.remote_retries_at_other_member += u64::from(is_at_other_member);
    }

    /// Records the reply that the client has returned.
    ///
    /// # Errors
    /// Returns a violation unless the command was applied with this output (`same_reply`).
    pub fn record_remote_reply(&self, request: u64, output: Output) -> CheckResult {
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(request).or_default();
        if output == Output::Failed {
            return tracked.record_failure(request, /* at */ None);
        }
        let actual = tracked.output.map(|(actual, _)| actual);
        if actual != Some(output) {
            return Err(format!(
                "same_reply: request {request} returned {output:?}, but its applied output is \
                 {actual:?}"
            ));
        }
        state.coverage.session_duplicates +=
            u64::from(tracked.is_duplicated && tracked.id.is_none());
        Ok(())
    }

    /// Records that the client has reported the command as rejected.
    ///
    /// # Errors
    /// Returns a violation if the command was applied (`rejection`).
    pub fn record_remote_rejection(&self, request: u64) -> CheckResult {
        let state = &mut *self.0.lock();
        let tracked = state.by_number.entry(request).or_default();
        tracked.rejections += 1;
        state.coverage.remote_rejections += 1;
        tracked.check_not_applied_if_rejected(request)
    }

    /// Records that the group reports the request's ID or session as evicted. Returns whether the
    /// table can have been full, or the ID can have expired.
    pub fn record_eviction(&self, request: u64) -> bool {
        let state = &mut *self.0.lock();
        if let Some(id) = state.by_number.get(&request).and_then(|tracked| tracked.id) {
            return state.may_be_evicted(id);
        }
        state.coverage.calls_of_evicted_sessions += 1;
        state.session_commands > DEDUP_CAPACITY || state.is_memory_limited
    }
}

impl TrackerState {
    fn begin(&mut self, request: u64, id: Option<RequestId>, now: u64) -> &mut Request {
        let tracked = self.by_number.entry(request).or_default();
        tracked.attempts += 1;
        tracked.sent_at.get_or_insert(now);
        self.id_count += usize::from(id.is_some() && tracked.id.is_none());
        tracked.id = id;
        tracked
    }

    fn may_be_evicted(&self, id: RequestId) -> bool {
        self.is_memory_limited
            || self.id_count > DEDUP_CAPACITY
            || self.max_group_time - id.created_at() >= DEDUP_RETENTION
    }

    /// Checks that no later call of the same process was applied before `call` (`call_order`).
    fn check_call_order(&mut self, call: AppliedCall) -> CheckResult {
        let AppliedCall { attempt, entry, .. } = call;
        let Some(previous) = self.last_applied.insert((attempt.pid.node, attempt.instance), call)
        else {
            return Ok(());
        };
        if previous.attempt.number > attempt.number {
            return Err(format!(
                "call_order: node {} proposed request {} before {}, but they are applied at \
                 {entry} and at {}",
                attempt.pid.node, attempt.request, previous.attempt.request, previous.entry
            ));
        }
        let was_pipelined = attempt.started_at < previous.applied_at;
        self.coverage.calls_pipelined_across_terms +=
            u64::from(was_pipelined && previous.entry.term < entry.term);
        Ok(())
    }
}

impl Request {
    /// Records that a client has received [`Output::Failed`], for the index `at` if it knows one.
    fn record_failure(&mut self, request: u64, at: Option<LogIndex>) -> CheckResult {
        self.has_returned_failure = true;
        if let Some(applied) = self.applied_entry {
            return Err(format!(
                "same_reply: request {request} failed, but is applied at {applied}"
            ));
        }
        if !self.failed_at.iter().any(|index| at.is_none_or(|at| at == *index)) {
            return Err(format!("same_reply: request {request} failed in no such evaluation"));
        }
        Ok(())
    }

    fn check_not_applied_if_rejected(&self, request: u64) -> CheckResult {
        match self.applied_entry {
            Some(at) if self.attempts > 0 && self.rejections == self.attempts => {
                Err(format!("rejection: request {request} was rejected, but applied at {at}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::Term;

    use super::*;

    const PID: ProcessId = ProcessId { node: 0, epoch: 1 };

    fn log_id(index: u64) -> LogId {
        LogId::new(LogIndex(index), Term(1))
    }

    fn assert_violates(verdict: CheckResult, invariant: &str) {
        let actual = verdict.unwrap_err();
        assert!(actual.starts_with(invariant), "{actual}");
    }

    #[test]
    fn detects_duplicate_apply_and_conflicting_replies() {
        let requests = RequestTracker::default();
        let first = requests.begin(7, None, PID, 0);
        let second = requests.begin(7, None, PID, 0);
        requests.record_apply(7, log_id(3), Output::Total(1), 9).unwrap();
        requests.record_apply(7, log_id(3), Output::Total(1), 9).unwrap();
        assert_eq!(requests.applied_output(7), Some((Output::Total(1), 9)));
        requests.record_reply(first, LogIndex(3), Output::Total(1)).unwrap();
        requests.record_reply(second, LogIndex(3), Output::Total(1)).unwrap();
        assert_violates(requests.record_reply(second, LogIndex(3), Output::Total(2)), "same_reply");
        assert_violates(requests.record_reply(second, LogIndex(4), Output::Total(1)), "same_reply");
        assert_violates(requests.record_apply(7, log_id(4), Output::Written, 9), "at_most_once");
        requests.record_apply(8, log_id(5), Output::Total(3), 9).unwrap();
        let other = requests.begin(8, None, PID, 0);
        assert_violates(requests.record_reply(other, LogIndex(5), Output::Total(4)), "same_reply");
    }

    #[test]
    fn detects_apply_of_rejected_request() {
        let requests = RequestTracker::default();
        let first = requests.begin(7, None, PID, 0);
        let second = requests.begin(7, None, PID, 0);
        assert_eq!(requests.record_rejection(first), Ok(false));
        requests.record_apply(7, log_id(3), Output::Written, 9).unwrap();
        assert_violates(requests.record_rejection(second).map(drop), "rejection");
        assert_eq!(requests.record_rejection(requests.begin(8, None, PID, 0)), Ok(true));
        assert_violates(requests.record_apply(8, log_id(4), Output::Written, 9), "rejection");
    }

    #[test]
    fn failure_must_be_evaluated_and_have_no_effect() {
        let requests = RequestTracker::default();
        let fail = |request, index| {
            let attempt = requests.begin(request, None, PID, 0);
            requests.record_failed_evaluation(request, LogIndex(3));
            requests.record_reply(attempt, LogIndex(index), Output::Failed)
        };
        assert_violates(fail(6, 4), "same_reply");
        fail(7, 3).unwrap();
        assert_violates(requests.record_apply(7, log_id(5), Output::Written, 9), "same_reply");

        // The entry with the failure did not commit.
        requests.record_failed_evaluation(8, LogIndex(6));
        requests.record_apply(8, log_id(6), Output::Written, 9).unwrap();
        assert_violates(requests.record_remote_reply(8, Output::Failed), "same_reply");
    }

    #[test]
    fn detects_calls_applied_out_of_order() {
        let requests = RequestTracker::default();
        let apply =
            |request, index| requests.record_apply(request, log_id(index), Output::Written, 9);
        let attempts = [1, 2, 3, 5].map(|request| requests.begin(request, None, PID, 0));
        requests.record_stop(PID.node);
        let _after_restart = [4, 2].map(|request| requests.begin(request, None, PID, 0));
        apply(4, 1).unwrap();
        apply(3, 2).unwrap();
        apply(2, 3).expect("the retry after the restart may have been applied");
        apply(5, 4).unwrap();
        apply(3, 2).expect("another member applies the same entry later");
        // A call counts even after its outcome was reported as unknown.
        requests.end_attempt(attempts[0]);
        assert_violates(apply(1, 5), "call_order");
    }

    #[test]
    fn detects_wrong_results_of_remote_client() {
        let requests = RequestTracker::default();
        (7..=8).for_each(|request| requests.begin_remote(request, None, 0));
        assert_violates(requests.record_remote_reply(7, Output::Total(1)), "same_reply");
        requests.record_apply(7, log_id(3), Output::Total(1), 9).unwrap();
        requests.record_remote_reply(7, Output::Total(1)).unwrap();
        assert_violates(requests.record_remote_reply(7, Output::Total(2)), "same_reply");
        assert_violates(requests.record_remote_rejection(7), "rejection");
        requests.record_remote_rejection(8).unwrap();
        assert_violates(requests.record_apply(8, log_id(4), Output::Written, 9), "rejection");
    }

    #[test]
    fn unknown_outcome_needs_reason() {
        let requests = RequestTracker::default();
        let status = Status::new(RaftError::ETIMEDOUT, "");
        let attempt = requests.begin(7, None, PID, /* now */ 10);
        // The last two arguments are `now` and `min_wait`: only 99 of 100 ns have elapsed.
        assert_violates(
            requests.check_unknown_outcome(attempt, &status, 109, 100),
            "definite_outcome",
        );
        requests.check_unknown_outcome(attempt, &status, 110, 100).unwrap();
        // A snapshot load during the attempt is a valid reason, even before `min_wait` has elapsed.
        requests.record_snapshot_load(0, 20);
        requests.check_unknown_outcome(attempt, &status, 30, 100).unwrap();
        // Once the group is healthy, having waited for `min_wait` is no longer a valid reason.
        requests.mark_healthy(50);
        assert_violates(
            requests.check_unknown_outcome(requests.begin(8, None, PID, 50), &status, 200, 100),
            "definite_outcome",
        );
    }

    #[test]
    fn attempt_is_in_flight_until_completion_or_crash() {
        let requests = RequestTracker::default();
        let attempt = requests.begin(7, None, PID, 0);
        assert_eq!(requests.first_in_flight(|pid| pid == PID), Some(7));
        assert_eq!(requests.first_in_flight(|_| false), None);
        requests.end_attempt(attempt);
        assert_eq!(requests.first_in_flight(|_| true), None);
    }
}
