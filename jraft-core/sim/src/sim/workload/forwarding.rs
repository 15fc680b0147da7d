//! Client behaviour in a forwarding group. Commands go to any member. Some have a request ID, and
//! are retried on other members until they succeed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::status::Role;
use jraft_core::storage::LogIndex;
use jraft_core::task::RawHandle;
use jraft_core::{ProposeError, RequestId};
use tokio::sync::oneshot;

use super::client::Client;
use super::command::{Call, Command, Output};
use super::history::History;
use super::requests::{Attempt, Requests};
use crate::checks::linear::Completion;
use crate::sim::executor::ProcessId;
use crate::sim::observer::Observer;

/// The wall-clock time at the start of a run (2023-11-14), since the Unix epoch.
pub(crate) const START_WALL_NANOS: i64 = 1_700_000_000_000_000_000;
/// The maximum number of attempts per request.
const MAX_ATTEMPTS: u32 = 6;
/// A failing member shows the failure in its status within this time.
const FAILURE_DELAY: Duration = Duration::from_millis(50);
/// The share of the RPC timeout that must elapse in simulated time, since a member's clock may run
/// fast.
const MIN_TIMEOUT_PERCENT: u64 = 60;

/// The outcome of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    Answered(Output),
    Refused,
    Unknown,
}

impl Client {
    /// Performs one operation, and returns whether it succeeded.
    pub(crate) async fn request(&mut self, requests: &Requests, key: u64, call: Call) -> bool {
        let number = self.history.begin(self.number, key, call, self.observer.executor.now());
        let command = self.command(Command { number, key, call });
        let id = self.rng.chance(600).then(|| self.new_request_id());
        let mut end = Completion::Failed;
        for _ in 0..if id.is_some() { MAX_ATTEMPTS } else { 1 } {
            match self.attempt(requests, number, id, &command).await {
                AttemptOutcome::Answered(answer) => {
                    end =
                        Completion::Returned { at: self.observer.executor.now(), response: answer };
                    break;
                }
                AttemptOutcome::Refused => {}
                AttemptOutcome::Unknown => end = Completion::Unknown,
            }
            self.next_member();
            if self.history.is_paused() {
                break;
            }
            self.pause().await;
        }
        self.history.end(number, end);
        let Completion::Returned { response: answer, .. } = end else { return false };
        if let Output::Value(value) = answer {
            self.last_read = value;
        }
        self.last_call_failed = false;
        if self.rng.chance(500) {
            self.target = self.rng.index(self.members());
        }
        if id.is_some() && self.rng.chance(150) {
            // Retry as if the reply had been lost. Both replies must be equal.
            self.attempt(requests, number, id, &command).await;
        }
        true
    }

    fn command(&mut self, command: Command) -> Bytes {
        let app_checker = self.observer.app_checker.get();
        match app_checker.and_then(|app_checker| app_checker.spec().command.as_ref()) {
            Some(draw) => command.encode_with(&draw(&mut self.command_rng)),
            None => command.encode(self.load.payload),
        }
    }

    /// Switches to the next member in turn, skipping those that know no leader.
    pub(crate) fn next_member(&mut self) {
        self.last_call_failed = true;
        let members = self.members();
        let mut others = (1..=members).map(|steps| (self.target + steps) % members);
        let next = (self.target + 1) % members;
        let follows =
            |node: usize| self.observer.node(node).and_then(|node| node.leader()).is_some();
        self.target = others.find(|&node| follows(node)).unwrap_or(next);
    }

    fn members(&self) -> usize {
        self.observer.checker.lock().facts.peers.len()
    }

    /// Waits before a retry. Some waits are long enough for members to restart or load a snapshot.
    async fn pause(&mut self) {
        let millis = self.rng.choose(&[0, 10, 10, 100, 100, 3_000]);
        let millis = if self.history.is_throttled() { 10 } else { millis };
        self.observer.executor.sleep(None, Duration::from_millis(millis)).await;
    }

    /// Generates a request ID, on a member or locally. Some local IDs are backdated, as for a
    /// request that is sent late.
    fn new_request_id(&mut self) -> RequestId {
        let forwarder = self.observer.forwarder(self.target).filter(|_| self.rng.chance(300));
        if let Some((_, member)) = forwarder {
            return member.new_request_id();
        }
        let age = if self.rng.chance(200) { self.rng.below(5_000) } else { 0 };
        let wall_time =
            (START_WALL_NANOS.cast_unsigned() + self.observer.executor.now()) / 1_000_000 - age;
        let chance = u128::from(self.rng.below(u64::MAX));
        // UUIDv7: 48 bits of time, the version, random bits, the variant, random bits.
        let uuid = u128::from(wall_time) << 80 | 7 << 76 | 2 << 62 | chance >> 2;
        uuid.try_into().expect("a valid UUIDv7")
    }

    /// Submits the command to the current target.
    async fn attempt(
        &mut self,
        requests: &Requests,
        number: u64,
        id: Option<RequestId>,
        command: &Bytes,
    ) -> AttemptOutcome {
        let executor = Arc::clone(&self.observer.executor);
        let Some((pid, member)) = self.observer.forwarder(self.target) else {
            return AttemptOutcome::Refused;
        };
        let attempt = requests.begin(number, id, pid, executor.now());
        let proposal = match id {
            Some(id) => member.propose_once(id, command),
            None => member.propose(command),
        };
        let (sender, outcome) = oneshot::channel();
        let (observer, history) = (Arc::clone(&self.observer), Arc::clone(&self.history));
        let task = async move {
            let result = proposal.with_index().await;
            let checker = AttemptChecker { observer, history, attempt, pid, number, member };
            // The client may have timed out.
            let _ = sender.send(checker.check(result).await);
        };
        executor.spawn(Some(pid), "request", Box::pin(task));
        let deadline = executor.sleep(None, Duration::from_millis(self.load.timeout_ms));
        tokio::select! {
            biased;
            outcome = outcome => outcome.unwrap_or(AttemptOutcome::Unknown),
            () = deadline => AttemptOutcome::Unknown,
        }
    }
}

/// Checks the result that a member returns for one attempt.
pub(crate) struct AttemptChecker {
    pub(crate) observer: Arc<Observer>,
    pub(crate) history: Arc<History>,
    pub(crate) attempt: Attempt,
    pub(crate) pid: ProcessId,
    pub(crate) number: u64,
    pub(crate) member: RawHandle,
}

impl AttemptChecker {
    pub(crate) async fn check(
        self,
        result: Result<(Bytes, LogIndex), ProposeError>,
    ) -> AttemptOutcome {
        let executor = &self.observer.executor;
        let Some(requests) = &self.observer.requests else { return AttemptOutcome::Unknown };
        let (verdict, outcome) = match result {
            Ok((reply, at)) => match Output::decode(&reply) {
                Some((of, output)) if of == self.number => {
                    (requests.answered(self.attempt, at, output), AttemptOutcome::Answered(output))
                }
                other => {
                    let number = self.number;
                    (
                        Err(format!("I-24: request {number} received the reply {other:?}")),
                        AttemptOutcome::Unknown,
                    )
                }
            },
            Err(ProposeError::Rejected(_)) => {
                let refused = requests.rejected(self.attempt);
                if refused == Ok(true) {
                    self.history.refused(self.number);
                }
                (refused.map(drop), AttemptOutcome::Refused)
            }
            Err(ProposeError::Unknown { status }) => {
                let now = executor.now();
                executor.sleep(None, FAILURE_DELAY).await;
                let verdict = requests.unknown(self.attempt, &status, now, self.min_wait());
                (if self.is_stopping() { Ok(()) } else { verdict }, AttemptOutcome::Unknown)
            }
            Err(other) => (
                Err(format!("I-39: request {} has no reply: {other}", self.number)),
                AttemptOutcome::Unknown,
            ),
        };
        requests.ended(self.attempt);
        if let Err(error) = verdict {
            executor.fail(format!("{error} (node {})", self.pid.node));
        }
        outcome
    }

    /// Returns how long the member must try to determine the outcome, in nanoseconds.
    fn min_wait(&self) -> u64 {
        let checker = self.observer.checker.lock();
        let has_jumped = checker.facts.nodes[self.pid.node].jumped_at.is_some();
        let millis = checker.facts.options.rpc.rpc_default_timeout;
        if has_jumped { 0 } else { millis * 10_000 * MIN_TIMEOUT_PERCENT }
    }

    /// Returns whether the member has failed, has halted or is shutting down.
    fn is_stopping(&self) -> bool {
        let status = self.member.node().status();
        status.halted.is_some()
            || matches!(status.role, Role::Error | Role::Shutting | Role::Shutdown)
    }
}
