//! The history of a run: what the clients did, what they were answered, and whether one order of all operations explains it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_core::Outcome;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::command::{Call, Output};
use super::requests::Requests;
use crate::checks::linear::{
    Budget, CounterCall, End, Operation, RegisterAnswer, RegisterCall, Verdict, check_counter,
    check_registers,
};
use crate::sim::app::order::{LogPosition, check_order};
use crate::sim::executor::ProcessId;
use crate::sim::observer::Observer;

/// One operation.
#[derive(Clone, Debug)]
struct Op {
    client: u32,
    key: u64,
    call: Call,
    invoked: u64,
    end: Option<End<Output>>,
    /// How often its closure ran.
    closure_runs: u32,
    /// The process that took it in.
    accepted_by: Option<ProcessId>,
}

/// How many operations there were, and with which outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    /// All that clients began.
    pub begun: u64,
    /// The client got an answer.
    pub answered: u64,
    /// The operation certainly has no effect.
    pub failed: u64,
    /// The operation may have an effect or not. Unfinished ones count here, too.
    pub unknown: u64,
}

/// The state of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationState {
    /// The client still waits.
    Open,
    /// The client got an answer.
    Answered,
    /// The operation certainly has no effect.
    Failed,
    /// The operation may have an effect or not.
    Unknown,
}

/// How many closures of tasks ran without an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Closures {
    /// The node refused the task: it certainly has no effect.
    pub refused: u64,
    /// The node does not know whether the task has an effect.
    pub unknown: u64,
}

/// The history of a run.
#[derive(Default)]
pub struct History {
    ops: Mutex<Vec<Op>>,
    stop: AtomicBool,
    stopped: Notify,
    paused: AtomicBool,
    throttled: AtomicBool,
    running: Mutex<u64>,
    closures: Mutex<Closures>,
}

impl History {
    pub(crate) fn begin(&self, client: u32, key: u64, call: Call, now: u64) -> u64 {
        let mut ops = self.ops.lock();
        ops.push(Op {
            client,
            key,
            call,
            invoked: now,
            end: None,
            closure_runs: 0,
            accepted_by: None,
        });
        ops.len() as u64 - 1
    }

    /// The first outcome counts. If the client gave up, that is *unknown*.
    pub(crate) fn end(&self, number: u64, end: End<Output>) {
        self.ops.lock()[number as usize].end.get_or_insert(end);
    }

    pub(crate) fn accepted_by(&self, number: u64, by: Option<ProcessId>) {
        self.ops.lock()[number as usize].accepted_by = by;
    }

    /// Counts the outcome that a closure got.
    pub(crate) fn count_outcome(&self, outcome: &Outcome) {
        let mut closures = self.closures.lock();
        closures.refused += u64::from(matches!(outcome, Outcome::Refused(_)));
        closures.unknown += u64::from(matches!(outcome, Outcome::Unknown(_)));
    }

    /// The outcomes that closures got so far.
    pub fn closures(&self) -> Closures {
        *self.closures.lock()
    }

    /// The operation certainly has no effect, even if its client gave up before it knew that.
    pub(crate) fn refused(&self, number: u64) {
        let end = &mut self.ops.lock()[number as usize].end;
        if end.as_ref().is_some_and(|end| *end == End::Unknown) {
            *end = Some(End::Failed);
        }
    }

    /// The closure of an operation ran. Returns how often it has run.
    pub(crate) fn closure_runs(&self, number: u64) -> u32 {
        let op = &mut self.ops.lock()[number as usize];
        op.closure_runs += 1;
        op.closure_runs
    }

    /// Clients begin no new operations.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
        self.stopped.notify_waiters();
    }

    /// Whether clients begin no new operations.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Resolves when clients shall begin no new operations.
    pub(crate) async fn stopped(&self) {
        let notified = self.stopped.notified();
        if !self.is_stopped() {
            notified.await;
        }
    }

    /// Clients pause, or go on.
    pub fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }

    /// From now on no client pauses for less than `CALM`.
    pub fn throttle(&self) {
        self.throttled.store(true, Ordering::Relaxed);
    }

    /// Whether the faults of the plan are over.
    pub(crate) fn is_throttled(&self) -> bool {
        self.throttled.load(Ordering::Relaxed)
    }

    /// Whether clients pause.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// So many clients begin.
    pub(crate) fn set_client_count(&self, clients: u64) {
        *self.running.lock() = clients;
    }

    /// One client has finished.
    pub(crate) fn client_finished(&self) {
        *self.running.lock() -= 1;
    }

    /// Whether all clients have finished.
    pub fn is_finished(&self) -> bool {
        *self.running.lock() == 0
    }

    /// The state of one operation.
    pub fn state_of(&self, number: u64) -> OperationState {
        let end = self.ops.lock()[number as usize].end;
        match end {
            None => OperationState::Open,
            Some(End::Answered { .. }) => OperationState::Answered,
            Some(End::Failed) => OperationState::Failed,
            Some(End::Unknown) => OperationState::Unknown,
        }
    }

    /// The outcomes so far.
    pub fn counts(&self) -> OperationCounts {
        let mut counts = OperationCounts::default();
        for op in &*self.ops.lock() {
            counts.begun += 1;
            match &op.end {
                Some(End::Answered { .. }) => counts.answered += 1,
                Some(End::Failed) => counts.failed += 1,
                Some(End::Unknown) | None => counts.unknown += 1,
            }
        }
        counts
    }

    /// The first operation without a closure that ran, if a process for which `by` is true accepted it.
    pub fn first_without_closure(&self, by: impl Fn(ProcessId) -> bool) -> Option<u64> {
        let ops = self.ops.lock();
        let is_pending = |op: &Op| op.accepted_by.is_some_and(&by) && op.closure_runs == 0;
        ops.iter().position(is_pending).map(|place| place as u64)
    }

    /// A node that led all the time must know the outcome of an operation, unless its state machine fails, or cannot be given what is
    /// committed. Returns the complaint if it does not.
    pub(crate) fn unjustified_unknown(
        &self,
        number: u64,
        pid: Option<ProcessId>,
        observer: &Observer,
    ) -> Option<String> {
        let invoked = self.ops.lock()[number as usize].invoked;
        let node = pid?.node;
        let facts = &observer.checker.lock().facts;
        let since = facts.nodes[node].led_since.filter(|&since| since < invoked)?;
        Some(format!(
            "operation {number} is called unknown by node {node}, which leads since {since}"
        ))
    }

    /// Whether there is one order of all operations that explains all answers (I-22, I-23, I-24, I-26).
    ///
    /// # Errors
    /// The operations that no order explains.
    pub fn check(&self, requests: Option<&Requests>) -> Result<(), String> {
        let mut ops = self.ops.lock().clone();
        if let Some(requests) = requests {
            resolve_unknown(&mut ops, requests);
        }
        let registers = ops.iter().filter_map(|op| Some((op.key, op.on_register()?)));
        Self::verdict_to_result(check_registers(registers, Budget::default()))?;
        let keys: BTreeSet<u64> = ops.iter().map(|op| op.key).collect();
        for key in keys {
            let of_key = ops.iter().filter(|op| op.key == key);
            let history: Vec<_> = of_key.filter_map(Op::on_counter).collect();
            Self::verdict_to_result(check_counter(&history, Budget::default()))
                .map_err(|story| format!("{story} (counter {key})"))?;
        }
        let log_position = |(number, op): (u64, &Op)| op.log_position(number, requests?);
        check_order((0..).zip(&ops).filter_map(log_position).collect())
    }

    fn verdict_to_result(verdict: Verdict) -> Result<(), String> {
        match verdict {
            Verdict::Linearizable => Ok(()),
            Verdict::Violation { story } => Err(format!("I-22: {}", story.join("; "))),
            Verdict::Inconclusive { steps } => {
                Err(format!("inconclusive: no order found in {steps} steps"))
            }
        }
    }
}

/// State machines of a routed group tell what became of each request of which its client does not know. With many of those no order would be
/// found in time.
fn resolve_unknown(ops: &mut [Op], requests: &Requests) {
    for (number, op) in (0..).zip(ops) {
        if matches!(op.end, None | Some(End::Unknown)) {
            let answered = |(answer, at)| End::Answered { at, answer };
            op.end = Some(requests.outcome(number).map_or(End::Failed, answered));
        }
    }
}

impl Op {
    fn on_register(&self) -> Option<Operation<RegisterCall, RegisterAnswer>> {
        let call = match self.call {
            Call::Read => RegisterCall::Read,
            Call::Write(value) => RegisterCall::Write(value),
            Call::Swap(expected, new) => RegisterCall::CompareAndSet { expected, new },
            Call::Add(_) | Call::App | Call::AppRead => return None,
        };
        let answer = |output| match output {
            Output::Written => RegisterAnswer::Written,
            Output::Value(value) => RegisterAnswer::Value(value),
            Output::Swapped(swapped) => RegisterAnswer::Swapped(swapped),
            Output::Total(_) | Output::App(_) | Output::AppliedIndex(_) => {
                unreachable!("no register says this")
            }
        };
        Some(self.operation(call, answer))
    }

    fn on_counter(&self) -> Option<Operation<CounterCall, u64>> {
        let call = match self.call {
            Call::Add(0) => CounterCall::Read,
            Call::Add(count) => CounterCall::Add(count),
            _ => return None,
        };
        let answer = |output| match output {
            Output::Total(total) => total,
            _ => unreachable!("a counter answers with its total"),
        };
        Some(self.operation(call, answer))
    }

    /// Where an operation on the guest stands in the log.
    fn log_position(&self, number: u64, requests: &Requests) -> Option<LogPosition> {
        let ended = match self.end {
            Some(End::Answered { at, answer }) => Some((at, answer)),
            _ => None,
        };
        let at = match (self.call, ended) {
            (Call::AppRead, Some((_, Output::AppliedIndex(last)))) => last,
            (Call::App, _) => requests.place(number)?.index.0,
            _ => return None,
        };
        let (begun, ended) = (self.invoked, ended.map(|(at, _)| at));
        Some(LogPosition { number, begun, ended, at, reads: self.call == Call::AppRead })
    }

    fn operation<C, A>(&self, call: C, answer: impl FnOnce(Output) -> A) -> Operation<C, A> {
        let ended = match self.end {
            Some(End::Answered { at, answer: output }) => {
                End::Answered { at, answer: answer(output) }
            }
            Some(End::Failed) => End::Failed,
            Some(End::Unknown) | None => End::Unknown,
        };
        Operation { client: self.client, call, invoked: self.invoked, ended }
    }
}
