//! A node's counters and latency histograms.
//!
//! Latency is measured once per batch and attributed to all commands in it. Metrics never influence
//! the node's behaviour.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::health::FsmMethod;
use jraft_consensus::log_event::LogEvent;
use jraft_consensus::reason::Reason;
use jraft_consensus::{NodeMetrics, ProposalMetrics, Rejection, Role};
use jraft_spi::LogIndex;
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::metrics::{Counter, Histogram, HistogramSnapshot};

use super::activity::ActivityMeter;
use super::calls::Calls;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The metrics of one node, grouped by the thread that writes them.
pub(crate) struct NodeCounters {
    pub(in crate::node) started_at: MonoTime,
    pub(in crate::node) iteration: IterationMetrics,
    pub(in crate::node) fsm: FsmMetrics,
    pub(in crate::node) callers: CallerMetrics,
    pub(super) activity: ActivityMeter,
    pub(in crate::node) calls: Arc<Calls>,
    /// A description of how the members' states differed in the last comparison of their hashes, or
    /// `None` if they did not. State hashes are compared only in groups whose members forward
    /// commands to the leader.
    state_divergence: Mutex<Option<String>>,
}

/// Metrics written by the node driver, in each iteration of its loop. This struct and the following
/// two are aligned to separate cache lines, to avoid false sharing between threads.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct IterationMetrics {
    queue_latency: Histogram,
    commit_latency: Histogram,
    rejected: Mutex<BTreeMap<&'static str, u64>>,
    elections_won: Counter,
    elections_lost: Counter,
    step_downs: Mutex<BTreeMap<&'static str, u64>>,
    snapshots: Counter,
    snapshots_failed: Counter,
}

/// Metrics written by the FSM worker.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct FsmMetrics {
    /// Batches that are committed but not yet applied.
    committed_batches: Mutex<VecDeque<CommittedBatch>>,
    /// The last index of the first batch in `committed_batches`, copied here so that the worker can
    /// read it without locking the queue.
    next_batch_end: AtomicU64,
    apply_wait: Histogram,
    apply_duration: Histogram,
    total_latency: Histogram,
    applied_proposals: Counter,
    unknown_outcomes: Counter,
}

/// Metrics written by application threads.
#[repr(align(128))]
#[derive(Default)]
pub(in crate::node) struct CallerMetrics {
    /// Proposals rejected because the proposal queue was full.
    pub(in crate::node) busy_rejections: Counter,
    /// In a forwarding group, the commands of this member that have no result yet.
    pub(in crate::node) pending_commands: AtomicU64,
    pub(in crate::node) leased_reads: Counter,
    /// Reads that succeeded through ReadIndex. This counter and the next are also written by the
    /// node driver, which completes reads.
    pub(in crate::node) read_index_reads: Counter,
    pub(in crate::node) failed_reads: Counter,
}

/// A call of the FSM worker into the application.
#[derive(Clone, Copy)]
pub(in crate::node) struct FsmCall {
    pub(in crate::node) method: FsmMethod,
    pub(in crate::node) started_at: MonoTime,
    /// For how long after its start the call does not count as stuck.
    pub(in crate::node) budget: Duration,
}

struct CommittedBatch {
    last_index: LogIndex,
    committed_at: MonoTime,
    /// Number of commands in the batch that were proposed on this node.
    local_count: u64,
    /// When the first of those commands was proposed.
    queued_at: MonoTime,
}

/// Bounds the queue of committed batches while the state machine is stalled.
const MAX_BATCHES: usize = 1024;
/// The largest capacity that an empty queue of batches retains.
const MAX_RETAINED_BATCHES: usize = 32;

/// Frees the memory of a queue that has drained after a burst.
fn shrink_if_drained<T>(batches: &mut VecDeque<T>) {
    if batches.is_empty() && batches.capacity() > MAX_RETAINED_BATCHES {
        batches.shrink_to_fit();
    }
}

/// Tracks the timestamps of proposals that are appended but not yet committed.
#[derive(Default)]
pub(in crate::node) struct ProposalTracker {
    batches: VecDeque<ProposedBatch>,
}

/// Commands that were appended together, up to the index `last`.
pub(in crate::node) struct ProposedBatch {
    pub(in crate::node) last: LogIndex,
    pub(in crate::node) count: u64,
    /// The number of commands to count as proposed on this node. It is 0 in a forwarding group,
    /// whose members count their own commands.
    pub(in crate::node) local_count: u64,
    /// When the first command was proposed.
    pub(in crate::node) queued_at: MonoTime,
    pub(in crate::node) appended_at: MonoTime,
}

impl ProposalTracker {
    pub(in crate::node) fn record_appended(
        &mut self,
        batch: ProposedBatch,
        metrics: &IterationMetrics,
    ) {
        metrics.queue_latency.record(batch.appended_at.since(batch.queued_at), batch.count);
        self.batches.push_back(batch);
    }

    /// Records that all entries up to `last_index` are committed and have been queued for the state
    /// machine.
    pub(in crate::node) fn record_committed(
        &mut self,
        last_index: LogIndex,
        now: MonoTime,
        metrics: &NodeCounters,
    ) {
        let mut committed = metrics.fsm.committed_batches.lock();
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last <= last_index) {
            let ProposedBatch { last, count, local_count, queued_at, appended_at } = batch;
            metrics.iteration.commit_latency.record(now.since(appended_at), count);
            committed.push_back(CommittedBatch {
                last_index: last,
                committed_at: now,
                local_count,
                queued_at,
            });
        }
        shrink_if_drained(&mut self.batches);

        // The wait for the state machine is also measured for entries that no batch tracks.
        if committed.back().is_none_or(|last| last.last_index < last_index) {
            committed.push_back(CommittedBatch {
                last_index,
                committed_at: now,
                local_count: 0,
                queued_at: now,
            });
        }
        while committed.len() > MAX_BATCHES {
            committed.pop_front();
        }
        metrics.fsm.publish_next_batch_end(&committed);
    }

    /// Stops tracking the uncommitted batches. Called after a step-down, because the node can no
    /// longer determine whether they commit.
    pub(in crate::node) fn clear(&mut self) {
        self.batches.clear();
    }
}

impl FsmMetrics {
    fn publish_next_batch_end(&self, committed: &VecDeque<CommittedBatch>) {
        let next_batch_end = committed.front().map_or(u64::MAX, |batch| batch.last_index.0);
        self.next_batch_end.store(next_batch_end, Ordering::Relaxed);
    }

    /// Records that the worker starts or finishes a call to the state machine. `method` is the
    /// state machine method that is called now, if any. `previous_call` is the call that has just
    /// returned, if any.
    pub(in crate::node) fn record_call_start_or_end(
        &self,
        method: Option<FsmMethod>,
        previous_call: Option<FsmCall>,
        now: MonoTime,
    ) {
        if let Some(FsmCall { method: FsmMethod::Apply, started_at, .. }) = previous_call {
            self.apply_duration.record(now.since(started_at), 1);
        }
        if method == Some(FsmMethod::Apply)
            && let Some(batch) = self.committed_batches.lock().front()
        {
            self.apply_wait.record(now.since(batch.committed_at), 1);
        }
    }

    /// Records that all entries up to `index` are applied. May be called for every entry, so the
    /// common path takes no lock and reads no clock.
    pub(in crate::node) fn record_applied(&self, index: LogIndex, now: impl FnOnce() -> MonoTime) {
        if index.0 < self.next_batch_end.load(Ordering::Relaxed) {
            return;
        }
        let now = now();
        let mut committed = self.committed_batches.lock();
        while let Some(batch) = committed.pop_front_if(|batch| batch.last_index <= index) {
            if batch.local_count > 0 {
                self.record_applied_proposals(batch.local_count, now.since(batch.queued_at));
            }
        }
        shrink_if_drained(&mut committed);
        self.publish_next_batch_end(&committed);
    }

    pub(in crate::node) fn record_applied_proposals(&self, count: u64, latency: Duration) {
        self.total_latency.record(latency, count);
        self.applied_proposals.add(count);
    }

    /// Returns the durations of `on_apply` calls.
    pub(in crate::node) fn apply_durations(&self) -> HistogramSnapshot {
        self.apply_duration.snapshot()
    }

    /// Counts a proposal whose outcome is unknown.
    pub(in crate::node) fn record_unknown_outcome(&self) {
        self.unknown_outcomes.add(1);
    }
}

impl IterationMetrics {
    pub(in crate::node) fn record_rejection(&self, reason: &Reason) {
        *self.rejected.lock().entry(rejection_label(reason)).or_default() += 1;
    }

    /// Counts a rejection that has no label of its own.
    pub(in crate::node) fn record_other_rejection(&self) {
        *self.rejected.lock().entry("other").or_default() += 1;
    }

    /// Updates the election, step-down and snapshot counters from a log event.
    pub(in crate::node) fn record_event(&self, event: &LogEvent) {
        match event {
            LogEvent::Role { to: (Role::Leader, _), .. } => self.elections_won.add(1),
            LogEvent::Role { from: (Role::Candidate, _), .. } => self.elections_lost.add(1),
            LogEvent::Role { from: (old_role, _), to: (new_role, _), reason, .. }
                if old_role.is_leader_like() && !new_role.is_leader_like() =>
            {
                *self.step_downs.lock().entry(reason.cause().as_str()).or_default() += 1;
            }
            LogEvent::SnapshotSaved(_)
            | LogEvent::CheckpointSaved(_)
            | LogEvent::SnapshotInstalled(_) => self.snapshots.add(1),
            LogEvent::SnapshotFailed(_) => self.snapshots_failed.add(1),
            _ => {}
        }
    }
}

/// Returns the `reason` label of a rejection. Uses only a few labels, because each label creates a
/// separate time series.
const fn rejection_label(reason: &Reason) -> &'static str {
    match reason {
        Reason::NotLeader | Reason::NotActive(..) => "not_leader",
        Reason::TransferInProgress => "transferring",
        Reason::LogFull(_) => "log_full",
        Reason::DiskFull(_) => "disk_full",
        Reason::TermMismatch { .. } => "term_mismatch",
        Reason::ShuttingDown(_) | Reason::Shutdown => "shutting_down",
        _ => "other",
    }
}

impl NodeCounters {
    pub(in crate::node) fn new(clock: &Arc<dyn Clock>, log: &slog::Logger) -> Self {
        Self {
            started_at: clock.now(),
            calls: Arc::new(Calls::new(Arc::clone(clock), log.clone())),
            iteration: IterationMetrics::default(),
            fsm: FsmMetrics::default(),
            callers: CallerMetrics::default(),
            activity: ActivityMeter::default(),
            state_divergence: Mutex::default(),
        }
    }

    /// Stores the result of a state hash check: a description of the difference, or `None`.
    pub(in crate::node) fn set_state_divergence(&self, difference: Option<String>) {
        *self.state_divergence.lock() = difference;
    }

    pub(in crate::node) fn add_to_metrics(&self, metrics: &mut NodeMetrics) {
        let Self { iteration, fsm, callers, .. } = self;
        self.add_proposals(&mut metrics.proposals);
        metrics.calls = self.calls.snapshot();
        metrics.reads.by_index = callers.read_index_reads.get();
        metrics.reads.by_lease = callers.leased_reads.get();
        metrics.reads.failed = callers.failed_reads.get();
        metrics.elections.won = iteration.elections_won.get();
        metrics.elections.lost = iteration.elections_lost.get();
        metrics.elections.step_downs = copy_counts(&iteration.step_downs);
        metrics.log.snapshots = iteration.snapshots.get();
        metrics.log.snapshots_failed = iteration.snapshots_failed.get();
        metrics.proposals.unknown = fsm.unknown_outcomes.get();
    }

    pub(in crate::node) fn state_divergence(&self) -> Option<String> {
        self.state_divergence.lock().clone()
    }

    /// Counts a command of a forwarding group that is rejected after all retries.
    pub(in crate::node) fn record_rejected_command(&self, rejection: &Rejection) {
        let label = match rejection {
            Rejection::Busy(_) => {
                self.callers.busy_rejections.add(1);
                return;
            }
            Rejection::NotLeader { .. } | Rejection::NotMember { .. } => "not_leader",
            Rejection::ShuttingDown(_) => "shutting_down",
            _ => "other",
        };
        self.count_rejection(label);
    }

    pub(in crate::node) fn count_rejection(&self, label: &'static str) {
        *self.iteration.rejected.lock().entry(label).or_default() += 1;
    }

    fn add_proposals(&self, metrics: &mut ProposalMetrics) {
        let Self { iteration, fsm, callers, .. } = self;
        metrics.committed = fsm.applied_proposals.get();
        metrics.rejected = copy_counts(&iteration.rejected);
        metrics.rejected.insert("busy".to_owned(), callers.busy_rejections.get());
        metrics.queue = iteration.queue_latency.snapshot();
        metrics.commit = iteration.commit_latency.snapshot();
        metrics.apply_wait = fsm.apply_wait.snapshot();
        metrics.apply = fsm.apply_duration.snapshot();
        metrics.total = fsm.total_latency.snapshot();
    }
}

fn copy_counts(counts: &Mutex<BTreeMap<&'static str, u64>>) -> BTreeMap<String, u64> {
    counts.lock().iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::metrics::calls::tests::ManualClock;

    const fn at_ms(millis: u64) -> MonoTime {
        MonoTime::from_nanos(millis * 1_000_000)
    }

    fn new_counters() -> NodeCounters {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        NodeCounters::new(&clock, &slog::Logger::root(slog::Discard, slog::o!()))
    }

    #[test]
    fn times_each_stage_once_per_batch() {
        let metrics = new_counters();
        let mut tracker = ProposalTracker::default();
        tracker.record_appended(
            ProposedBatch {
                last: LogIndex(10),
                count: 10,
                local_count: 10,
                queued_at: at_ms(1),
                appended_at: at_ms(2),
            },
            &metrics.iteration,
        );
        tracker.record_appended(
            ProposedBatch {
                last: LogIndex(12),
                count: 2,
                local_count: 2,
                queued_at: at_ms(3),
                appended_at: at_ms(5),
            },
            &metrics.iteration,
        );
        tracker.record_committed(LogIndex(11), at_ms(10), &metrics);
        metrics.fsm.record_call_start_or_end(Some(FsmMethod::Apply), None, at_ms(14));
        let call =
            FsmCall { method: FsmMethod::Apply, started_at: at_ms(14), budget: Duration::ZERO };
        metrics.fsm.record_call_start_or_end(None, Some(call), at_ms(16));
        metrics.fsm.record_applied(LogIndex(9), || unreachable!("no batch ends at index 9"));
        metrics.fsm.record_applied(LogIndex(11), || at_ms(17));
        let mut report = NodeMetrics::default();
        metrics.add_to_metrics(&mut report);
        let ProposalMetrics { committed, queue, commit, apply_wait, apply, total, .. } =
            report.proposals;
        assert_eq!(committed, 10, "a partly committed batch must not be counted");
        let millis = Duration::from_millis;
        // Each sum is a batch's latency times its number of commands. The first batch has 10
        // commands, which took 1 ms to be appended, 8 ms more to commit, and 16 ms in total.
        assert_eq!((queue.count(), queue.sum()), (12, millis(10 + 2 * 2)));
        assert_eq!((commit.count(), commit.sum()), (10, millis(80)));
        assert_eq!((apply_wait.count(), apply_wait.sum()), (1, millis(4)));
        assert_eq!((apply.count(), apply.sum()), (1, millis(2)));
        assert_eq!((total.count(), total.sum()), (10, millis(160)));
    }

    #[test]
    fn stalled_state_machine_does_not_grow_batch_queue() {
        let metrics = new_counters();
        let mut tracker = ProposalTracker::default();
        for index in 1..5000 {
            tracker.record_committed(LogIndex(index), at_ms(index), &metrics);
        }
        assert_eq!(metrics.fsm.committed_batches.lock().len(), MAX_BATCHES);
        metrics.fsm.record_applied(LogIndex(5000), || at_ms(5000));
        assert_eq!(metrics.fsm.committed_batches.lock().capacity(), 0);
    }
}
