//! `NodeMetrics`: what a node counts and times. A turn or a batch is measured once, for all the commands in it.
//!
//! No decision reads a meter.

use std::collections::{BTreeMap, VecDeque};

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::metrics::{Counter, Histogram, HistogramSnapshot};

use crate::node_status::Role;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::reason::Reason;
use crate::report::{NodeReport, ProposalReport};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// See the [module](self).
pub(crate) struct NodeMetrics {
    pub(in crate::node) began: MonoTime,
    pub(in crate::node) turn: IterationMetrics,
    pub(in crate::node) machine: FsmMetrics,
    pub(in crate::node) callers: CallerMetrics,
    /// Written by the leader of a routed group, when it compares the members.
    states_differ: Mutex<Option<String>>,
}

/// Written by the turn. Apart from the others in memory, since their threads would take the cache line from each other.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct IterationMetrics {
    queue: Histogram,
    commit: Histogram,
    refused: Mutex<BTreeMap<&'static str, u64>>,
    won: Counter,
    lost: Counter,
    ended: Mutex<BTreeMap<&'static str, u64>>,
    snapshots: Counter,
    snapshots_failed: Counter,
}

/// Written by the lane of the state machine.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct FsmMetrics {
    /// Batches that are committed, and not yet applied.
    committed: Mutex<VecDeque<CommittedBatch>>,
    /// Up to where the first of them reaches, so that the lane can ask without the lock.
    next: AtomicU64,
    apply_wait: Histogram,
    apply: Histogram,
    total: Histogram,
    proposals: Counter,
    unknown: Counter,
}

/// Written by the threads of the application.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct CallerMetrics {
    /// The queue of proposals was full.
    pub(in crate::node) busy: Counter,
    pub(in crate::node) leased_reads: Counter,
    /// Written by the turn, too: reads are answered there.
    pub(in crate::node) reads: Counter,
    pub(in crate::node) failed_reads: Counter,
}

struct CommittedBatch {
    upto: LogIndex,
    at: MonoTime,
    /// Commands of this node in it, and when the first of them was proposed.
    own: u64,
    queued: MonoTime,
}

/// A state machine that hangs must not let these grow.
const MOST_BATCHES: usize = 1024;

/// Commands that a turn has taken in, and that are not yet committed.
#[derive(Default)]
pub(in crate::node) struct Proposed {
    batches: VecDeque<ProposedBatch>,
}

struct ProposedBatch {
    last: LogIndex,
    count: u64,
    queued: MonoTime,
    accepted: MonoTime,
}

impl Proposed {
    /// A turn has put commands into the log, the first of which was proposed at `queued`.
    pub(in crate::node) fn accept(
        &mut self,
        last: LogIndex,
        count: u64,
        (queued, accepted): (MonoTime, MonoTime),
        meters: &IterationMetrics,
    ) {
        meters.queue.record(accepted.since(queued), count);
        self.batches.push_back(ProposedBatch { last, count, queued, accepted });
    }

    /// Everything up to `upto` is committed, and goes to the state machine.
    pub(in crate::node) fn commit(&mut self, upto: LogIndex, now: MonoTime, meters: &NodeMetrics) {
        let mut committed = meters.machine.committed.lock();
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last <= upto) {
            let ProposedBatch { last, count: own, queued, accepted } = batch;
            meters.turn.commit.record(now.since(accepted), own);
            committed.push_back(CommittedBatch { upto: last, at: now, own, queued });
        }
        if committed.back().is_none_or(|last| last.upto < upto) {
            committed.push_back(CommittedBatch { upto, at: now, own: 0, queued: now });
        }
        while committed.len() > MOST_BATCHES {
            committed.pop_front();
        }
        meters.machine.show_next(&committed);
    }

    /// This node leads no longer: it does not know what becomes of them.
    pub(in crate::node) fn forget(&mut self) {
        self.batches.clear();
    }
}

impl FsmMetrics {
    fn show_next(&self, committed: &VecDeque<CommittedBatch>) {
        let next = committed.front().map_or(u64::MAX, |batch| batch.upto.0);
        self.next.store(next, Ordering::Relaxed);
    }

    /// The lane is in another method of the application than before, or in none.
    pub(in crate::node) fn enter(
        &self,
        method: Option<&'static str>,
        before: Option<(&'static str, MonoTime)>,
        now: MonoTime,
    ) {
        if let Some((APPLY, since)) = before {
            self.apply.record(now.since(since), 1);
        }
        if method == Some(APPLY)
            && let Some(batch) = self.committed.lock().front()
        {
            self.apply_wait.record(now.since(batch.at), 1);
        }
    }

    /// Everything up to `index` is applied. Called for each entry, perhaps.
    pub(in crate::node) fn applied(&self, index: LogIndex, now: impl FnOnce() -> MonoTime) {
        if index.0 < self.next.load(Ordering::Relaxed) {
            return;
        }
        let now = now();
        let mut committed = self.committed.lock();
        while let Some(batch) = committed.pop_front_if(|batch| batch.upto <= index) {
            if batch.own > 0 {
                self.total.record(now.since(batch.queued), batch.own);
                self.proposals.add(batch.own);
            }
        }
        self.show_next(&committed);
    }

    /// How long the calls of `on_apply` took.
    pub(in crate::node) fn apply(&self) -> HistogramSnapshot {
        self.apply.snapshot()
    }

    /// Nobody will learn what became of a command.
    pub(in crate::node) fn lose(&self) {
        self.unknown.add(1);
    }
}

const APPLY: &str = "on_apply";

impl IterationMetrics {
    pub(in crate::node) fn refuse(&self, why: &Reason) {
        *self.refused.lock().entry(refusal(why)).or_default() += 1;
    }

    /// Counts what a line in the log tells.
    pub(in crate::node) fn note(&self, note: &LogEvent) {
        match note {
            LogEvent::Role { from: (_, _), to: (Role::Leader, _), .. } => self.won.add(1),
            LogEvent::Role { from: (Role::Candidate, _), .. } => self.lost.add(1),
            LogEvent::Role { from, to, reason: why, .. }
                if from.0.is_leader_like() && !to.0.is_leader_like() =>
            {
                *self.ended.lock().entry(why.cause().as_str()).or_default() += 1;
            }
            LogEvent::SnapshotSaved(_) | LogEvent::SnapshotInstalled(_) => self.snapshots.add(1),
            LogEvent::SnapshotFailed(_) => self.snapshots_failed.add(1),
            _ => {}
        }
    }
}

/// The reason in a word, from a short list: each is a series of its own for who collects metrics.
const fn refusal(why: &Reason) -> &'static str {
    match why {
        Reason::NotLeader | Reason::NotActive(..) => "not_leader",
        Reason::TransferInProgress => "handing_over",
        Reason::LogFull(_) => "log_full",
        Reason::DiskFull(_) => "disk_full",
        Reason::TermMismatch { .. } => "other_term",
        Reason::ShuttingDown(_) | Reason::Shutdown => "shutting_down",
        _ => "other",
    }
}

impl NodeMetrics {
    pub(in crate::node) fn new(now: MonoTime) -> Self {
        Self {
            began: now,
            turn: IterationMetrics::default(),
            machine: FsmMetrics::default(),
            callers: CallerMetrics::default(),
            states_differ: Mutex::default(),
        }
    }

    /// The members were compared: which of them has another state, in words.
    pub(in crate::node) fn compared(&self, difference: Option<String>) {
        *self.states_differ.lock() = difference;
    }

    pub(in crate::node) fn add_to_report(&self, report: &mut NodeReport) {
        let Self { turn, machine, callers, .. } = self;
        self.add_proposals(&mut report.proposals);
        report.reads.by_index = callers.reads.get();
        report.reads.by_lease = callers.leased_reads.get();
        report.reads.failed = callers.failed_reads.get();
        report.elections.won = turn.won.get();
        report.elections.lost = turn.lost.get();
        report.elections.step_downs = named(&turn.ended);
        report.log.snapshots = turn.snapshots.get();
        report.log.snapshots_failed = turn.snapshots_failed.get();
        report.proposals.unknown = machine.unknown.get();
        // All members know it, and one of them tells.
        let leads = report.is_leader();
        if let Some(found) = self.states_differ.lock().as_ref().filter(|_| leads) {
            report.state_divergence = Some(found.clone());
        }
        report.warnings.extend(report.state_divergence.clone());
    }

    fn add_proposals(&self, report: &mut ProposalReport) {
        let Self { turn, machine, callers, .. } = self;
        report.committed = machine.proposals.get();
        report.rejected = named(&turn.refused);
        report.rejected.insert("busy".to_owned(), callers.busy.get());
        report.queue = turn.queue.snapshot();
        report.commit = turn.commit.snapshot();
        report.apply_wait = machine.apply_wait.snapshot();
        report.apply = machine.apply.snapshot();
        report.total = machine.total.snapshot();
    }
}

fn named(counts: &Mutex<BTreeMap<&'static str, u64>>) -> BTreeMap<String, u64> {
    counts.lock().iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::time::Duration;

    use super::*;

    const fn at(millis: u64) -> MonoTime {
        MonoTime::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn each_stage_of_a_batch_is_timed_once_for_all_its_commands() {
        let meters = NodeMetrics::new(at(0));
        let mut proposed = Proposed::default();
        proposed.accept(LogIndex(10), 10, (at(1), at(2)), &meters.turn);
        proposed.accept(LogIndex(12), 2, (at(3), at(5)), &meters.turn);
        proposed.commit(LogIndex(11), at(10), &meters);
        meters.machine.enter(Some(APPLY), None, at(14));
        meters.machine.enter(None, Some((APPLY, at(14))), at(16));
        meters.machine.applied(LogIndex(9), || unreachable!("no batch ends there"));
        meters.machine.applied(LogIndex(11), || at(17));
        let mut report = NodeReport::for_test("a:1");
        meters.add_to_report(&mut report);
        let ProposalReport { committed, queue, commit, apply_wait, apply, total, .. } =
            report.proposals;
        assert_eq!(committed, 10, "the second batch is not committed as a whole");
        let millis = Duration::from_millis;
        assert_eq!((queue.count(), queue.sum()), (12, millis(10 + 2 * 2)));
        assert_eq!((commit.count(), commit.sum()), (10, millis(80)));
        assert_eq!((apply_wait.count(), apply_wait.sum()), (1, millis(4)));
        assert_eq!((apply.count(), apply.sum()), (1, millis(2)));
        assert_eq!((total.count(), total.sum()), (10, millis(160)));
    }

    #[test]
    fn a_state_machine_that_hangs_costs_no_memory() {
        let meters = NodeMetrics::new(at(0));
        let mut proposed = Proposed::default();
        for index in 1..5000 {
            proposed.commit(LogIndex(index), at(index), &meters);
        }
        assert_eq!(meters.machine.committed.lock().len(), MOST_BATCHES);
    }
}
