//! Fills in the parts of a `NodeReport` that come from the Raft state.

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use crate::raft::node_state::NodeState;
use crate::raft::replication::replicator::Replicator;
use crate::raft::setup::Timing;
use crate::report::{Check, LogReport, NodeReport, PeerReport, in_millis};

impl NodeState {
    /// Fills in `report`. `applied` is the state machine's applied index.
    pub(crate) fn add_to_report(&self, now: MonoTime, applied: LogIndex, report: &mut NodeReport) {
        report.app_version = self.setup.app_version;
        // `leader` is the known leader. `leadership` is set only if this node is the leader.
        if self.leader.is_some() && self.leadership.is_none() {
            report.leader_last_contact_ms =
                Some(elapsed_ms(now, self.election.last_leader_contact));
        }
        // `halted` is set if the state machine has stopped applying entries.
        let halt_reason = self.halted().map(|halted| &halted.reason);
        let warnings =
            [self.error(), halt_reason, self.disk_full_status(), self.no_leader_diagnosis()];
        report.warnings =
            warnings.into_iter().flatten().map(|reason| reason.message().to_owned()).collect();
        report.group_time_ms = self.group_clock().map(|clock| clock.time(now) / 1000);
        report.lost_data = self.has_lost_data();
        report.removed = self.is_removed(now);
        report.log.applied = applied.0;
        self.add_to_log_report(now, &mut report.log);
        if let Some(leadership) = &self.leadership {
            let last = self.last_log().index.0;
            let peers = leadership.replicators.values();
            report.peers = peers.map(|peer| peer_report(peer, last, self.timing(), now)).collect();
            report.state_divergence = leadership.log_hash_check.describe_mismatches();
        }
        let checks = self.readiness_checks(now, applied);
        report.checks = checks.map(|(name, problem)| Check::new(name, problem)).collect();
        report.failure_tolerance = self.failure_tolerance(report.is_ready(), now);
    }

    /// Returns whether the log has entries that are not durable yet.
    pub(crate) fn has_unpersisted_entries(&self) -> bool {
        self.log.durable() < self.log.last().index
    }

    fn add_to_log_report(&self, now: MonoTime, report: &mut LogReport) {
        report.first = self.log.first().0;
        report.last = self.log.last().index.0;
        report.committed = self.log.committed().0;
        report.snapshot = self.last_snapshot_id().index.0;
        let backup = self.snapshots.backup.map(|backup| backup.last);
        report.full_snapshot = Some(backup.unwrap_or_else(|| self.snapshots.last_full()).index.0);
        report.snapshot_save_ms = self.snapshots.save_duration.map(in_millis);
        report.snapshot_install_ms = self.snapshots.install_duration.map(in_millis);
        report.memory_bytes = self.log.bytes_in_memory() as u64;
        report.disk_bytes = self.snapshots.retention.bytes_after(self.log.first().prev());
        report.oldest_entry_age_ms =
            elapsed_ms(now, self.snapshots.retention.oldest_write_time().unwrap_or(now));
    }
}

/// Reports on replication to one peer. `last` is the leader's last log index.
fn peer_report(replicator: &Replicator, last: u64, timing: &Timing, now: MonoTime) -> PeerReport {
    PeerReport {
        peer: replicator.peer.to_string(),
        state: replicator.replication_state(),
        lag: replicator.position().map(|position| last.saturating_sub(position.0)),
        last_contact_ms: elapsed_ms(now, replicator.contact.last_response()),
        reachable: replicator.contact.has_responded_within(timing.election_timeout, now),
        problem: replicator.problem(timing, now).map(str::to_owned),
        ready: replicator.is_ready,
        round_trip_us: replicator.flow_control().round_trip().map(|nanos| nanos / 1000),
        inflight_bytes: replicator.inflight_bytes() as u64,
        window_bytes: replicator.flow_control().window() as u64,
        errors: replicator.error_count().into(),
        error: replicator.contact.last_error().map(|error| error.to_string()),
    }
}

fn elapsed_ms(now: MonoTime, since: MonoTime) -> u64 {
    in_millis(now.since(since))
}
