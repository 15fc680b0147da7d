//! The history of a run: what the clients did, what they were answered, and whether one order of all operations explains it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_core::Outcome;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::command::{Call, Got};
use super::hub::Life;
use super::real_time::{Placed, check_order};
use super::requests::Requests;
use super::watch::Watch;
use crate::checks::linear::{
    Budget, CounterCall, End, Operation, RegisterAnswer, RegisterCall, Verdict, check_counter,
    check_registers,
};

/// One operation.
#[derive(Clone, Debug)]
struct Op {
    client: u32,
    key: u64,
    call: Call,
    invoked: u64,
    end: Option<End<Got>>,
    /// How often its closure ran.
    closed: u32,
    /// The process that took it in.
    taken: Option<Life>,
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
    lull: AtomicBool,
    calm: AtomicBool,
    running: Mutex<u64>,
    closures: Mutex<Closures>,
}

impl History {
    pub(super) fn begin(&self, client: u32, key: u64, call: Call, now: u64) -> u64 {
        let mut ops = self.ops.lock();
        ops.push(Op { client, key, call, invoked: now, end: None, closed: 0, taken: None });
        ops.len() as u64 - 1
    }

    /// The first outcome counts. If the client gave up, that is *unknown*.
    pub(super) fn end(&self, number: u64, end: End<Got>) {
        self.ops.lock()[number as usize].end.get_or_insert(end);
    }

    pub(super) fn taken(&self, number: u64, by: Option<Life>) {
        self.ops.lock()[number as usize].taken = by;
    }

    /// Counts the outcome that a closure got.
    pub(super) fn said(&self, outcome: &Outcome) {
        let mut closures = self.closures.lock();
        closures.refused += u64::from(matches!(outcome, Outcome::Refused(_)));
        closures.unknown += u64::from(matches!(outcome, Outcome::Unknown(_)));
    }

    /// The outcomes that closures got so far.
    pub fn closures(&self) -> Closures {
        *self.closures.lock()
    }

    /// The operation certainly has no effect, even if its client gave up before it knew that.
    pub(super) fn refused(&self, number: u64) {
        let end = &mut self.ops.lock()[number as usize].end;
        if end.as_ref().is_some_and(|end| *end == End::Unknown) {
            *end = Some(End::Failed);
        }
    }

    /// The closure of an operation ran. Returns how often it has run.
    pub(super) fn closed(&self, number: u64) -> u32 {
        let op = &mut self.ops.lock()[number as usize];
        op.closed += 1;
        op.closed
    }

    /// Clients begin no new operations.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
        self.stopped.notify_waiters();
    }

    /// Whether clients begin no new operations.
    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Resolves when clients shall begin no new operations.
    pub(super) async fn stopped(&self) {
        let told = self.stopped.notified();
        if !self.is_stopped() {
            told.await;
        }
    }

    /// Clients pause, or go on.
    pub fn lull(&self, lull: bool) {
        self.lull.store(lull, Ordering::Relaxed);
    }

    /// From now on no client pauses for less than `CALM`.
    pub fn calm_down(&self) {
        self.calm.store(true, Ordering::Relaxed);
    }

    /// Whether the faults of the plan are over.
    pub(super) fn is_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed)
    }

    /// Whether clients pause.
    pub(super) fn is_lull(&self) -> bool {
        self.lull.load(Ordering::Relaxed)
    }

    /// So many clients begin.
    pub(super) fn clients_begin(&self, clients: u64) {
        *self.running.lock() = clients;
    }

    /// One client has finished.
    pub(super) fn client_ends(&self) {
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
    pub fn never_closed(&self, by: impl Fn(Life) -> bool) -> Option<u64> {
        let ops = self.ops.lock();
        let owed = |op: &Op| op.taken.is_some_and(&by) && op.closed == 0;
        ops.iter().position(owed).map(|place| place as u64)
    }

    /// A node that led all the time must know the outcome of an operation, unless its state machine fails, or cannot be given what is
    /// committed. Returns the complaint if it does not.
    pub(super) fn is_owed_more(
        &self,
        number: u64,
        life: Option<Life>,
        watch: &Watch,
    ) -> Option<String> {
        let invoked = self.ops.lock()[number as usize].invoked;
        let node = life?.node;
        let facts = &watch.judge.lock().facts;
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
            settle(&mut ops, requests);
        }
        let registers = ops.iter().filter_map(|op| Some((op.key, op.on_register()?)));
        Self::judge(check_registers(registers, Budget::default()))?;
        let keys: BTreeSet<u64> = ops.iter().map(|op| op.key).collect();
        for key in keys {
            let of_key = ops.iter().filter(|op| op.key == key);
            let history: Vec<_> = of_key.filter_map(Op::on_counter).collect();
            Self::judge(check_counter(&history, Budget::default()))
                .map_err(|story| format!("{story} (counter {key})"))?;
        }
        let placed = |(number, op): (u64, &Op)| op.placed(number, requests?);
        check_order((0..).zip(&ops).filter_map(placed).collect())
    }

    fn judge(verdict: Verdict) -> Result<(), String> {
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
fn settle(ops: &mut [Op], requests: &Requests) {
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
            Call::Add(_) | Call::Own | Call::Look => return None,
        };
        let answer = |got| match got {
            Got::Written => RegisterAnswer::Written,
            Got::Holds(value) => RegisterAnswer::Value(value),
            Got::Swapped(swapped) => RegisterAnswer::Swapped(swapped),
            Got::Total(_) | Got::Own(_) | Got::Seen(_) => unreachable!("no register says this"),
        };
        Some(self.operation(call, answer))
    }

    fn on_counter(&self) -> Option<Operation<CounterCall, u64>> {
        let call = match self.call {
            Call::Add(0) => CounterCall::Read,
            Call::Add(count) => CounterCall::Add(count),
            _ => return None,
        };
        let answer = |got| match got {
            Got::Total(total) => total,
            _ => unreachable!("a counter answers with its total"),
        };
        Some(self.operation(call, answer))
    }

    /// Where an operation on the guest stands in the log.
    fn placed(&self, number: u64, requests: &Requests) -> Option<Placed> {
        let ended = match self.end {
            Some(End::Answered { at, answer }) => Some((at, answer)),
            _ => None,
        };
        let at = match (self.call, ended) {
            (Call::Look, Some((_, Got::Seen(last)))) => last,
            (Call::Own, _) => requests.place(number)?.index.0,
            _ => return None,
        };
        let (begun, ended) = (self.invoked, ended.map(|(at, _)| at));
        Some(Placed { number, begun, ended, at, reads: self.call == Call::Look })
    }

    fn operation<C, A>(&self, call: C, answer: impl FnOnce(Got) -> A) -> Operation<C, A> {
        let ended = match self.end {
            Some(End::Answered { at, answer: got }) => End::Answered { at, answer: answer(got) },
            Some(End::Failed) => End::Failed,
            Some(End::Unknown) | None => End::Unknown,
        };
        Operation { client: self.client, call, invoked: self.invoked, ended }
    }
}
