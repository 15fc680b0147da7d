//! The history of client operations, and the linearizability check over it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_core::task::Outcome;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::command::{Call, Output};
use super::requests::RequestTracker;
use crate::app::order::{LoggedOperation, check_order};
use crate::checks::facts::Facts;
use crate::checks::linear::{
    Budget, Completion, CounterCall, Operation, RegisterCall, RegisterResponse, Verdict,
    check_counter, check_registers,
};
use crate::executor::ProcessId;

/// One operation.
#[derive(Clone, Debug)]
struct Op {
    client: u32,
    key: u64,
    call: Call,
    invoked: u64,
    completion: Option<Completion<Output>>,
    /// How many times the completion callback of the operation's task has run.
    callback_runs: u32,
    /// The process that accepted the task.
    accepted_by: Option<ProcessId>,
}

/// Operation counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    /// All started operations.
    pub started: u64,
    /// Operations that returned a reply.
    pub succeeded: u64,
    /// Operations that certainly had no effect.
    pub failed: u64,
    /// Operations that may have had an effect, including unfinished ones.
    pub unknown: u64,
}

impl std::ops::AddAssign for OperationCounts {
    fn add_assign(&mut self, other: Self) {
        self.started += other.started;
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.unknown += other.unknown;
    }
}

/// The state of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationState {
    /// The client is still waiting.
    Pending,
    /// The client received a reply.
    Succeeded,
    /// The operation certainly had no effect.
    Failed,
    /// The operation may have had an effect.
    Unknown,
}

/// Counts of the task callbacks that reported an outcome other than `Committed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallbackOutcomeCounts {
    /// The task was rejected, and certainly had no effect.
    pub rejected: u64,
    /// The node could not determine the outcome.
    pub unknown: u64,
}

/// The operations of a run, and the flags that control its clients.
#[derive(Default)]
pub struct History {
    ops: Mutex<Vec<Op>>,
    is_stopped: AtomicBool,
    stop_signal: Notify,
    is_paused: AtomicBool,
    is_throttled: AtomicBool,
    running_clients: Mutex<u64>,
    callback_outcomes: Mutex<CallbackOutcomeCounts>,
}

impl History {
    /// Records the invocation of an operation, and returns the operation's number.
    pub(crate) fn begin(&self, client: u32, key: u64, call: Call, now: u64) -> u64 {
        let mut ops = self.ops.lock();
        ops.push(Op {
            client,
            key,
            call,
            invoked: now,
            completion: None,
            callback_runs: 0,
            accepted_by: None,
        });
        ops.len() as u64 - 1
    }

    /// Records the outcome, unless there already is one. A client timeout is recorded as unknown.
    pub(crate) fn end(&self, number: u64, completion: Completion<Output>) {
        self.ops.lock()[number as usize].completion.get_or_insert(completion);
    }

    pub(crate) fn record_acceptance(&self, number: u64, pid: Option<ProcessId>) {
        self.ops.lock()[number as usize].accepted_by = pid;
    }

    /// Counts the outcome that a task's callback received.
    pub(crate) fn count_outcome(&self, outcome: &Outcome) {
        let mut callback_outcomes = self.callback_outcomes.lock();
        callback_outcomes.rejected += u64::from(matches!(outcome, Outcome::Rejected(_)));
        callback_outcomes.unknown += u64::from(matches!(outcome, Outcome::Unknown(_)));
    }

    /// Returns how many task callbacks have reported a rejection or an unknown outcome so far.
    pub fn callback_outcomes(&self) -> CallbackOutcomeCounts {
        *self.callback_outcomes.lock()
    }

    /// Handles a rejection that arrives after the client has timed out: changes the recorded
    /// outcome from unknown to failed.
    pub(crate) fn record_late_rejection(&self, number: u64) {
        // The commands of the pipelining client are not in the history.
        if let Some(op) = self.ops.lock().get_mut(number as usize)
            && op.completion == Some(Completion::Unknown)
        {
            op.completion = Some(Completion::Failed);
        }
    }

    /// Records that the operation's callback ran, and returns how many times it has run.
    pub(crate) fn increment_callback_runs(&self, number: u64) -> u32 {
        let op = &mut self.ops.lock()[number as usize];
        op.callback_runs += 1;
        op.callback_runs
    }

    /// Stops clients from starting new operations.
    pub fn stop_clients(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.stop_signal.notify_waiters();
    }

    /// Returns whether [`Self::stop_clients`] was called.
    pub(crate) fn are_clients_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Waits until [`Self::stop_clients`] is called.
    pub(crate) async fn stopped(&self) {
        let notified = self.stop_signal.notified();
        if !self.are_clients_stopped() {
            notified.await;
        }
    }

    /// Pauses or resumes the clients.
    pub fn set_clients_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Makes clients wait for a minimum time between operations from now on.
    pub fn throttle_clients(&self) {
        self.is_throttled.store(true, Ordering::Relaxed);
    }

    /// Returns whether clients are throttled, which they are after the fault phase.
    pub(crate) fn are_clients_throttled(&self) -> bool {
        self.is_throttled.load(Ordering::Relaxed)
    }

    /// Returns whether clients are paused.
    pub(crate) fn are_clients_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    /// Records that `clients` more clients have started.
    pub(crate) fn add_running_clients(&self, clients: u64) {
        *self.running_clients.lock() += clients;
    }

    /// Records that one client has finished.
    pub(crate) fn client_finished(&self) {
        *self.running_clients.lock() -= 1;
    }

    /// Returns whether all clients have finished.
    pub fn all_clients_finished(&self) -> bool {
        *self.running_clients.lock() == 0
    }

    /// Returns the state of operation `number`.
    pub fn operation_state(&self, number: u64) -> OperationState {
        let completion = self.ops.lock()[number as usize].completion;
        match completion {
            None => OperationState::Pending,
            Some(Completion::Returned { .. }) => OperationState::Succeeded,
            Some(Completion::Failed) => OperationState::Failed,
            Some(Completion::Unknown) => OperationState::Unknown,
        }
    }

    /// Returns the outcomes so far.
    pub fn counts(&self) -> OperationCounts {
        let mut counts = OperationCounts::default();
        for op in &*self.ops.lock() {
            counts.started += 1;
            match &op.completion {
                Some(Completion::Returned { .. }) => counts.succeeded += 1,
                Some(Completion::Failed) => counts.failed += 1,
                Some(Completion::Unknown) | None => counts.unknown += 1,
            }
        }
        counts
    }

    /// Returns the first operation whose callback has not run, among those accepted by a process
    /// for which `is_relevant` returns `true`.
    pub fn first_with_pending_callback(
        &self,
        is_relevant: impl Fn(ProcessId) -> bool,
    ) -> Option<u64> {
        let ops = self.ops.lock();
        let is_pending =
            |op: &Op| op.accepted_by.is_some_and(&is_relevant) && op.callback_runs == 0;
        ops.iter().position(is_pending).map(|position| position as u64)
    }

    /// Checks whether a node was allowed to report an operation's outcome as unknown. Returns a
    /// violation message if the node has been leader since before the operation began, because such
    /// a leader must know the outcome. The caller skips this check if the node's state machine or
    /// storage has failed.
    pub(crate) fn unknown_outcome_violation(
        &self,
        number: u64,
        node: usize,
        facts: &Facts,
    ) -> Option<String> {
        let invoked = self.ops.lock()[number as usize].invoked;

        let since = facts.nodes[node].leader_since.filter(|&since| since < invoked)?;
        Some(format!(
            "node {node} reported operation {number} as unknown, but has been leader \
             since {since}"
        ))
    }

    /// Checks that the history is linearizable (`linearizability`). This also detects lost writes
    /// (`durability`), duplicated writes (`at_most_once`), and rejected writes that were applied
    /// (`rejection`).
    ///
    /// `requests` gives the log index at which each request was applied. It is `Some` only if the
    /// members forward proposals to the leader.
    ///
    /// # Errors
    /// Describes the operations that have no valid order, or reports that the search exceeded its
    /// budget.
    pub fn check(&self, requests: Option<&RequestTracker>) -> Result<(), String> {
        let mut ops = self.ops.lock().clone();
        for op in &mut ops {
            if let Some(Completion::Returned { response: Output::Failed, .. }) = op.completion {
                op.completion = Some(Completion::Failed);
            }
        }
        if let Some(requests) = requests {
            resolve_unknown(&mut ops, requests);
        }

        // An inconclusive search is repeated with stricter intervals. It never counts as a success.
        let verdict = match (check_register_ops(&ops), requests) {
            (Verdict::Inconclusive { .. }, Some(requests)) => {
                check_register_ops(&narrow_to_apply_time(&ops, requests))
            }
            (verdict, _) => verdict,
        };
        Self::verdict_to_result(verdict)?;

        let keys: BTreeSet<u64> = ops.iter().map(|op| op.key).collect();
        for key in keys {
            let key_ops = ops.iter().filter(|op| op.key == key);
            let history: Vec<_> = key_ops.filter_map(Op::counter_operation).collect();
            Self::verdict_to_result(check_counter(&history, Budget::default()))
                .map_err(|explanation| format!("{explanation} (counter {key})"))?;
        }

        // The commands and reads of the application under test must have log positions that are
        // consistent with their real-time order.
        let logged_operation = |(number, op): (u64, &Op)| op.logged_operation(number, requests);
        check_order((0..).zip(&ops).filter_map(logged_operation).collect())
    }

    fn verdict_to_result(verdict: Verdict) -> Result<(), String> {
        match verdict {
            Verdict::Linearizable => Ok(()),
            Verdict::Violation { explanation } => {
                Err(format!("linearizability: {}", explanation.join("; ")))
            }
            Verdict::Inconclusive { steps } => {
                Err(format!("inconclusive: no linearization found in {steps} steps"))
            }
        }
    }
}

fn check_register_ops(ops: &[Op]) -> Verdict {
    let registers = ops.iter().filter_map(|op| Some((op.key, op.register_operation()?)));
    check_registers(registers, Budget::default())
}

/// Replaces each unknown outcome with the result that the state machines reported to `requests`. An
/// operation that was never applied counts as failed. Without this step, a history with many
/// unknown outcomes would make the linearizability search exceed its budget.
fn resolve_unknown(ops: &mut [Op], requests: &RequestTracker) {
    for (number, op) in (0..).zip(ops) {
        if matches!(op.completion, None | Some(Completion::Unknown)) {
            let returned = |(response, at)| Completion::Returned { at, response };
            op.completion =
                Some(requests.applied_output(number).map_or(Completion::Failed, returned));
        }
    }
}

/// Shrinks the interval of each applied operation to the time at which a member first applied it.
/// That leaves the search few orders to try, and a linearization of the result is also one of
/// `ops`.
fn narrow_to_apply_time(ops: &[Op], requests: &RequestTracker) -> Vec<Op> {
    let mut ops = ops.to_vec();
    for (number, op) in (0..).zip(&mut ops) {
        if let Some(Completion::Returned { at, .. }) = &mut op.completion
            && let Some((_, applied_at)) = requests.applied_output(number)
            && (op.invoked..=*at).contains(&applied_at)
        {
            op.invoked = applied_at;
            *at = applied_at;
        }
    }
    ops
}

impl Op {
    fn register_operation(&self) -> Option<Operation<RegisterCall, RegisterResponse>> {
        let call = match self.call {
            Call::Read => RegisterCall::Read,
            Call::Write(value) => RegisterCall::Write(value),
            Call::CompareAndSet(expected, new) => RegisterCall::CompareAndSet { expected, new },
            Call::Add(_) | Call::App | Call::AppRead => return None,
        };
        let to_response = |output| match output {
            Output::Written => RegisterResponse::Written,
            Output::Value(value) => RegisterResponse::Value(value),
            Output::Swapped(swapped) => RegisterResponse::Swapped(swapped),
            Output::Total(_) | Output::App(_) | Output::AppliedIndex(_) | Output::Failed => {
                unreachable!("not a register output")
            }
        };
        Some(self.operation(call, to_response))
    }

    fn counter_operation(&self) -> Option<Operation<CounterCall, u64>> {
        let call = match self.call {
            Call::Add(0) => CounterCall::Read,
            Call::Add(count) => CounterCall::Add(count),
            _ => return None,
        };
        let to_response = |output| match output {
            Output::Total(total) => total,
            _ => unreachable!("not a counter output"),
        };
        Some(self.operation(call, to_response))
    }

    /// Converts a command (`App`) or a read (`AppRead`) of the application under test, adding its
    /// log position: the index at which the command was applied, or the last applied index that the
    /// read observed. Returns `None` for other operations, and if there is no such index.
    fn logged_operation(
        &self,
        number: u64,
        requests: Option<&RequestTracker>,
    ) -> Option<LoggedOperation> {
        let completion = match self.completion {
            Some(Completion::Returned { at, response }) => Some((at, response)),
            _ => None,
        };
        let index = match (self.call, completion) {
            (Call::App | Call::AppRead, Some((_, Output::AppliedIndex(last)))) => last,
            (Call::App, _) => requests?.applied_entry_id(number)?.index.0,
            _ => return None,
        };
        Some(LoggedOperation {
            number,
            invoked_at: self.invoked,
            completed_at: completion.map(|(at, _)| at),
            index,
            is_read: self.call == Call::AppRead,
        })
    }

    fn operation<C, A>(&self, call: C, to_response: impl FnOnce(Output) -> A) -> Operation<C, A> {
        let completion = match self.completion {
            Some(Completion::Returned { at, response: output }) => {
                Completion::Returned { at, response: to_response(output) }
            }
            Some(Completion::Failed) => Completion::Failed,
            Some(Completion::Unknown) | None => Completion::Unknown,
        };
        Operation { client: self.client, call, invoked: self.invoked, completion }
    }
}
