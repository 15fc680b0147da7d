//! Client behaviour in a group whose members forward proposals to the leader. A client sends its
//! commands to any member. If a command has a request ID, a failed attempt is retried on another
//! member, up to `MAX_ATTEMPTS` attempts in total.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::sim::RawHandle;
use jraft_core::status::Role;
use jraft_core::{Error, LogIndex, RaftError, Rejection, RequestId};
use tokio::sync::oneshot;

use super::client::Client;
use super::command::{Call, Command, Output};
use super::requests::{Attempt, RequestTracker};
use crate::app::checker::AppChecker;
use crate::checks::linear::Completion;
use crate::checks::time_rate::START_WALL_NANOS;
use crate::executor::ProcessId;
use crate::group::SimGroup;

/// The maximum number of attempts per request.
const MAX_ATTEMPTS: u32 = 6;
/// The maximum delay between a member's failure and the moment at which its status shows the
/// failure.
const MAX_STATUS_LAG: Duration = Duration::from_millis(50);
/// The percentage of the RPC timeout that must elapse before a member may report a timeout, in
/// simulated time. The value is below 100 because the member's clock may run fast.
const MIN_TIMEOUT_PERCENT: u64 = 60;

/// The outcome of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    Succeeded(Output),
    Rejected,
    Unknown,
}

impl Client {
    /// Performs one operation through a member that forwards it to the leader. Returns whether the
    /// operation succeeded.
    pub(crate) async fn perform_forwarded(
        &mut self,
        requests: &RequestTracker,
        key: u64,
        call: Call,
    ) -> bool {
        let number = self.group.history.begin(self.client_id, key, call, self.group.executor.now());
        let command = self.encode_command(Command { number, key, call });
        // `chance` takes a probability per mille.
        let id = self.rng.chance(600).then(|| self.new_request_id());
        let max_attempts = if id.is_some() { MAX_ATTEMPTS } else { 1 };

        let mut completion = Completion::Failed;
        for _ in 0..max_attempts {
            match self.attempt(requests, number, id, &command).await {
                AttemptOutcome::Succeeded(response) => {
                    completion = Completion::Returned { at: self.group.executor.now(), response };
                    break;
                }
                AttemptOutcome::Rejected => {}
                AttemptOutcome::Unknown => completion = Completion::Unknown,
            }
            self.switch_to_next_member();
            if self.group.history.are_clients_paused() {
                break;
            }
            self.wait_before_retry().await;
        }
        self.group.history.end(number, completion);

        let Completion::Returned { response, .. } = completion else { return false };
        if let Output::Value(value) = response {
            self.last_read = value;
        }
        self.last_call_failed = false;
        if self.rng.chance(500) {
            self.target = self.rng.index(self.member_count());
        }
        if id.is_some() && self.rng.chance(150) {
            // Retry as if the reply had been lost. `AttemptChecker` verifies that the second reply
            // equals the first.
            self.attempt(requests, number, id, &command).await;
        }
        true
    }

    /// Records that the last call failed, and switches to the next member in round-robin order,
    /// preferring members that know a leader.
    pub(crate) fn switch_to_next_member(&mut self) {
        self.last_call_failed = true;
        let member_count = self.member_count();
        let mut others = (1..=member_count).map(|steps| (self.target + steps) % member_count);
        let next = (self.target + 1) % member_count;
        let knows_leader =
            |node: usize| self.group.node(node).and_then(|node| node.leader()).is_some();
        self.target = others.find(|&node| knows_leader(node)).unwrap_or(next);
    }

    fn member_count(&self) -> usize {
        self.group.checker.lock().facts.peers.len()
    }

    /// Waits before a retry. Some waits are long enough for members to restart or load a snapshot.
    /// The wait is always short in the last phase of a run, in which the simulator injects no more
    /// faults and throttles the clients.
    async fn wait_before_retry(&mut self) {
        let millis = self.rng.choose(&[0, 10, 10, 100, 100, 3_000]);
        let millis = if self.group.history.are_clients_throttled() { 10 } else { millis };
        self.group.executor.sleep(/* node */ None, Duration::from_millis(millis)).await;
    }

    /// Generates a request ID, either through a member's API or on the client. Some of the client's
    /// IDs are backdated by up to 5 seconds, to simulate a request that is sent long after its ID
    /// was created.
    fn new_request_id(&mut self) -> RequestId {
        let member_id =
            self.group.forwarder(self.target).map(|(_, member)| member.new_request_id());
        if let Some(id) = member_id
            && self.rng.chance(300)
        {
            return id;
        }
        let age = if self.rng.chance(200) { self.rng.below(5_000) } else { 0 };
        // The group time can be far from the correct time, so the client takes the time for its ID
        // from a member.
        let correct_time =
            (START_WALL_NANOS.cast_unsigned() + self.group.executor.now()) / 1_000_000;
        let wall_time = member_id.map_or(correct_time, |id| id.created_at().0) - age;
        let random_bits = u128::from(self.rng.below(u64::MAX));
        // UUIDv7: 48 bits of time, the version, random bits, the variant, random bits.
        let uuid = u128::from(wall_time) << 80 | 7 << 76 | 2 << 62 | random_bits >> 2;
        uuid.try_into().expect("the bits must form a valid UUIDv7")
    }

    /// Submits `command` to the target member, and waits for the outcome. `number` is the
    /// operation's number in the history.
    async fn attempt(
        &mut self,
        requests: &RequestTracker,
        number: u64,
        id: Option<RequestId>,
        command: &Bytes,
    ) -> AttemptOutcome {
        let executor = Arc::clone(&self.group.executor);
        let Some((pid, member)) = self.group.forwarder(self.target) else {
            return AttemptOutcome::Rejected;
        };
        let attempt = requests.begin(number, id, pid, executor.now());
        // If the command cannot be decoded, the leader or a state machine reports that.
        let spec = self.group.app_checker.get().map(AppChecker::spec);
        let version = spec.and_then(|spec| (spec.required_version)(command).ok()).unwrap_or(1);
        let proposal = member.propose_requiring_version(id, command, version);

        let (sender, outcome) = oneshot::channel();
        let group = Arc::clone(&self.group);
        let task = async move {
            let result = proposal.with_index().await;
            let checker = AttemptChecker { group, attempt, pid, number, member };
            // The receiver is gone if the client has timed out.
            let _ = sender.send(checker.check(result).await);
        };
        executor.spawn(Some(pid), "request", Box::pin(task));
        let deadline =
            executor.sleep(/* node */ None, Duration::from_millis(self.load.timeout_ms));
        tokio::select! {
            biased;
            outcome = outcome => outcome.unwrap_or(AttemptOutcome::Unknown),
            () = deadline => AttemptOutcome::Unknown,
        }
    }
}

/// Checks the result that a member returns for one attempt.
pub(crate) struct AttemptChecker {
    pub(crate) group: Arc<SimGroup>,
    pub(crate) attempt: Attempt,
    pub(crate) pid: ProcessId,
    /// The number of the operation in `history`.
    pub(crate) number: u64,
    pub(crate) member: RawHandle,
}

impl AttemptChecker {
    pub(crate) async fn check(self, result: Result<(Bytes, LogIndex), Error>) -> AttemptOutcome {
        let executor = &self.group.executor;
        let Some(requests) = &self.group.request_tracker else { return AttemptOutcome::Unknown };
        let (verdict, outcome) = match result {
            Ok((reply, index)) => match Output::decode(&reply) {
                Some((reply_number, output)) if reply_number == self.number => (
                    requests.record_reply(self.attempt, index, output),
                    AttemptOutcome::Succeeded(output),
                ),
                other => {
                    let number = self.number;
                    (
                        Err(format!("at_most_once: request {number} received the reply {other:?}")),
                        AttemptOutcome::Unknown,
                    )
                }
            },
            Err(Error::Rejected(reason))
                if !matches!(reason, Rejection::RequestIdReused { .. }) =>
            {
                let all_rejected = requests.record_rejection(self.attempt);
                if all_rejected == Ok(true) {
                    // Every attempt was rejected. If the client has already timed out, the history
                    // lists the operation's outcome as unknown, so change it to failed.
                    self.group.history.record_late_rejection(self.number);
                }
                (all_rejected.map(drop), AttemptOutcome::Rejected)
            }
            Err(Error::Unknown(status)) => {
                let now = executor.now();
                executor.sleep(/* node */ None, MAX_STATUS_LAG).await;
                let verdict = requests.check_unknown_outcome(
                    self.attempt,
                    &status,
                    now,
                    self.min_wait_nanos(),
                );
                (if self.is_stopping() { Ok(()) } else { verdict }, AttemptOutcome::Unknown)
            }
            Err(Error::ReplyUnavailable { index, reason }) if reason.is(RaftError::ENOENT) => {
                (requests.check_missing_reply(self.number, index), AttemptOutcome::Unknown)
            }
            Err(other) => (
                Err(format!("same_reply: request {} has no reply: {other}", self.number)),
                AttemptOutcome::Unknown,
            ),
        };
        requests.end_attempt(self.attempt);
        if let Err(error) = verdict {
            self.group.fail(format!("{error} (node {})", self.pid.node));
        }
        outcome
    }

    /// Returns how long the member must wait for the outcome before it may report it as unknown, in
    /// nanoseconds. There is no minimum if the member's clock has jumped during the attempt, since
    /// a jump can expire its timeout early.
    fn min_wait_nanos(&self) -> u64 {
        let checker = self.group.checker.lock();
        let jumped_at = checker.facts.nodes[self.pid.node].clock_jumped_at;
        let has_jumped = jumped_at.is_some_and(|at| at >= self.attempt.started_at);
        let options = &checker.facts.options;
        let timeout = options.request_timeout(Duration::from_millis(options.election_timeout_ms));
        let millis = timeout.as_millis() as u64;
        if has_jumped { 0 } else { millis * 1_000_000 * MIN_TIMEOUT_PERCENT / 100 }
    }

    /// Returns whether the member has failed, has halted or is shutting down.
    fn is_stopping(&self) -> bool {
        let status = self.member.node().status();
        status.halted.is_some()
            || matches!(status.role, Role::Error | Role::ShuttingDown | Role::Shutdown)
    }
}
