//! Assembles `NodeReport` and `NodeMetrics` from the Raft state, the status and the counters.

use jraft_consensus::event::Event;
use jraft_consensus::health::report::{in_millis, new_report};
use jraft_consensus::health::{Blocker, FsmMethod, LONG_CALL_THRESHOLD, SLOW_CALL_THRESHOLD};
use jraft_consensus::node_state::NodeState;
use jraft_consensus::recovery::own_entries::OwnEntries;
use jraft_consensus::{Check, NodeMetrics, NodeReport};
use jraft_spi::{Fault, LogIndex, ProblemKind};

use super::handle::Node;
use crate::node::node_impl::NodeImpl;
use crate::status::format::format_duration;

impl NodeImpl {
    /// Records the result of comparing the members' state machine hashes. If they differ,
    /// `difference` holds the log index at which they were compared and a description. `None`
    /// clears an earlier mismatch from the report.
    pub(crate) fn record_state_divergence(&self, difference: Option<(LogIndex, String)>) {
        let (index, description) = difference.unzip();
        self.metrics.set_state_divergence(description);
        self.inbox.send(Event::StateDiverged(index));
    }

    /// Returns the index of the hash check that has first found the current mismatch.
    pub(crate) fn state_mismatch(&self) -> Option<LogIndex> {
        self.with_state(NodeState::state_mismatch)
    }

    /// See [`NodeState::installed_at`].
    pub(crate) fn installed_at(&self) -> LogIndex {
        self.with_state(NodeState::installed_at)
    }

    /// See [`NodeState::own_entries`].
    pub(crate) fn own_entries(&self) -> OwnEntries {
        self.with_state(NodeState::own_entries)
    }

    /// Adds the mismatch of the states. Every member knows it, but only the leader reports it.
    fn add_state_mismatch(&self, report: &mut NodeReport) {
        let Some(index) = self.state_mismatch().filter(|_| report.status.is_leader()) else {
            return;
        };
        let detail = self.metrics.state_divergence().unwrap_or_else(|| {
            format!("the states differed at index {index}, and no later check has found them equal")
        });
        report.faults.push(Fault::new(ProblemKind::Diverged, detail));
    }

    /// Adds what a call of the state machine that does not return means for the node.
    fn add_running_call(&self, report: &mut NodeReport) {
        let Some((method, elapsed)) = self.current_fsm_call() else { return };
        report.is_migrating = method == FsmMethod::Migrate;
        if elapsed < SLOW_CALL_THRESHOLD {
            return;
        }
        let blocker = self.blocker(method);
        let reason = format!("blocked for {} in {}", format_duration(elapsed), blocker.activity());
        if let Some(lag) = report.failed_checks.get_mut(&Check::Log) {
            *lag = format!("{lag}: {reason}");
        }

        // Commands that wait for their round are not in the log, so no member appears to lag.
        let is_in_round =
            matches!(method, FsmMethod::BeginRound | FsmMethod::Evaluate | FsmMethod::Migrate);
        let blocks_commands = is_in_round && elapsed >= LONG_CALL_THRESHOLD;
        let kind = match blocker {
            Blocker::FullDisk => ProblemKind::DiskUnwritable,
            Blocker::BusyDatabase => ProblemKind::Blocked,
            _ if !blocks_commands => return,
            Blocker::SlowDisk | Blocker::Writes => ProblemKind::Blocked,
            _ => ProblemKind::AppFailure,
        };
        let mut fault = Fault::new(kind, reason);
        fault.blocks_commands = blocks_commands;
        report.faults.push(fault);
    }
}

impl Node {
    /// Returns the node's status and health, and on the leader the progress of each member.
    #[doc(alias = "describe")]
    pub fn report(&self) -> NodeReport {
        let node = self.inner();
        let now = node.env.clock.now();
        let mut report = new_report(self.status());
        report.wall_ms = node.env.wall_ms();
        let applied = node.view.applied();
        node.with_state(|state| state.add_to_report(now, applied, &mut report));
        report.leader_age_ms = in_millis(now.since(node.view.leader_since()));
        report.election_timeout_ms = in_millis(node.election_timeout());
        node.add_state_mismatch(&mut report);
        report.activity = node.activity();
        report.transfers = node.storage.transfers.report(now);
        if let Some(app_status) = node.app_status.get() {
            app_status.add_to_report(&mut report, now);
        }
        node.add_running_call(&mut report);
        report
    }

    /// Returns the node's counters, latency histograms and non-default options.
    ///
    /// Calling this once per second has no measurable effect on a busy node.
    #[doc(alias = "getNodeMetrics")]
    pub fn metrics(&self) -> NodeMetrics {
        let node = self.inner();
        let mut metrics = self.group_metrics();
        node.storage.log.metrics.add_to(node.env.clock.now(), &mut metrics.log);
        metrics.log.fsyncs = node.storage.log.fsync_count();
        let changed = node.options.rows().into_iter().filter(|row| row.value != row.default);
        metrics.options = changed.map(|row| (row.name.to_owned(), row.value)).collect();
        metrics
    }

    /// Estimates the disk space that the state and the log of this node take. Returns `None` until
    /// its database has been measured.
    pub(crate) fn stored_bytes(&self) -> Option<u64> {
        let state_bytes = self.inner().storage.snapshots.as_ref()?.state_bytes()?;
        Some(state_bytes + self.inner().with_state(|state| state.log_disk_bytes()))
    }

    /// Returns the metrics without the options and those of the log, which groups can share.
    pub(crate) fn group_metrics(&self) -> NodeMetrics {
        let node = self.inner();
        let now = node.env.clock.now();
        let mut metrics = NodeMetrics::default();
        metrics.uptime_ms = in_millis(now.since(node.metrics.started_at));
        metrics.leader_changes = node.view.leader_changes();
        metrics.proposals.queued = node.queued_proposals();
        node.with_state(|state| state.add_to_metrics(now, &mut metrics));
        node.metrics.add_to_metrics(&mut metrics);
        metrics
    }
}
