//! Fills in the parts of `NodeReport` and `NodeMetrics` that come from the Raft state.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, Fault, HistoryId, LogId, LogIndex, PeerId, ProblemKind};

use crate::node_state::NodeState;
use crate::node_status::NodeStatus;
use crate::peer_reports::versions::PROTOCOL_VERSION;
use crate::replication::replicator::Replicator;
use crate::report::{Activity, Check, NodeMetrics, NodeReport, PeerReport, ReplicationState};
use crate::setup::Timing;

/// The checks that a node runs.
pub const CHECKS: [Check; 7] = [
    Check::Member,
    Check::Leader,
    Check::Disk,
    Check::Log,
    Check::Votes,
    Check::Time,
    Check::Space,
];

/// Creates a report without problems.
pub fn new_report(status: NodeStatus) -> NodeReport {
    NodeReport {
        status,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        app_version: 0,
        common_app_version: 0,
        active_app_version: 0,
        protocol_version: PROTOCOL_VERSION,
        active_protocol_version: 0,
        has_version_limit: false,
        is_migrating: false,
        database_engine: None,
        wall_ms: 0,
        group_time_ms: None,
        leader_age_ms: 0,
        election_timeout_ms: 0,
        full_snapshot: LogIndex::ZERO,
        transfers: Vec::new(),
        failure_tolerance: None,
        faults: Vec::new(),
        incarnation: 0,
        recorded_incarnations: BTreeMap::new(),
        lost_data: false,
        lost_database: false,
        database_ahead_of_log: None,
        latest_history_id: HistoryId::UNKNOWN,
        removed: false,
        seeds: Vec::new(),
        joins_as_learner: false,
        is_listening: false,
        known_member: None,
        membership_warning: None,
        activity: Activity::default(),
        failed_checks: BTreeMap::new(),
        peers: BTreeMap::new(),
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
#[inline]
pub fn in_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns how many healthy voters `conf` has beyond its quorum.
pub fn spare_voters(conf: &Configuration, is_healthy: impl Fn(&PeerId) -> bool) -> u64 {
    let healthy_count = conf.peers().iter().filter(|peer| is_healthy(peer)).count();
    healthy_count.saturating_sub(conf.quorum()) as u64
}

impl NodeState {
    /// Fills in `report`. `applied` is the state machine's applied index.
    pub fn add_to_report(&self, now: MonoTime, applied: LogIndex, report: &mut NodeReport) {
        report.app_version = self.setup.app_version;
        report.common_app_version = self.common_version().app_version;
        report.faults = self.faults(now);
        report.group_time_ms = self.group_clock().map(|clock| clock.time(now) / 1000);
        report.incarnation = self.data.incarnation;
        let recorded = self.conf.incarnations.iter().map(|(voter, id)| (voter.clone(), *id));
        report.recorded_incarnations = recorded.collect();
        report.lost_data = self.has_lost_data();
        report.lost_database = self.awaits_database();
        report.database_ahead_of_log = self.database_ahead_of_log();
        report.latest_history_id = self.history_id();
        report.removed = self.is_removed(now);
        self.add_seeds_to_report(now, report);
        report.membership_warning =
            self.promotion_warning().or_else(|| self.grown_founder_warning());
        let backup = self.snapshots.backup.map(|backup| backup.last);
        report.full_snapshot = backup.unwrap_or_else(|| self.snapshots.last_full()).index;

        if let Some(leadership) = &self.leadership {
            for peer in leadership.replicators.values() {
                let mut progress = peer_report(peer, self.last_log().index, self.timing(), now);
                progress.unfit_to_lead = self.objection_to(&peer.peer, now).map(str::to_owned);
                report.peers.insert(peer.peer.clone(), progress);
            }
        }

        for check in CHECKS {
            if let Some(reason) = self.run_check(check, now, applied) {
                report.failed_checks.insert(check, reason);
            }
        }
        report.failure_tolerance = self.failure_tolerance(report.failed_checks.is_empty(), now);
    }

    fn database_ahead_of_log(&self) -> Option<LogId> {
        let database = self.snapshots.checkpoints.as_ref().map(|state| state.replay_until);
        database.filter(|last| *last > self.last_log())
    }

    fn faults(&self, now: MonoTime) -> Vec<Fault> {
        let low_space = self.low_space_warning();
        let errors = [
            (ProblemKind::Failed, self.error()),
            (ProblemKind::Halted, self.halted().map(|halted| &halted.reason)),
            (ProblemKind::DiskUnwritable, self.disk_full_status()),
            (ProblemKind::NoLeader, self.no_leader_diagnosis()),
            (ProblemKind::LowOnSpace, low_space.as_ref()),
        ];
        let errors = errors.map(|(kind, error)| Some(Fault::new(kind, error?.message())));
        let shortage = self.space_shortage(now);
        let shortage =
            shortage.map(|error| Fault::blocking(ProblemKind::LowOnSpace, error.message()));

        // A save that waits for space is not the fault of the application.
        let stalled_save = self.stalled_save_reason().filter(|_| !self.is_own_disk_low());
        let lost_entries = self.database_ahead_of_log().map(|LogId { index, .. }| {
            format!("its database holds the entries up to {index}, but its log has lost them")
        });
        let hash_check = self.leadership.as_ref().map(|leadership| &leadership.log_hash_check);
        let findings = [
            (ProblemKind::SaveStalled, stalled_save.map(|reason| reason.to_string())),
            (ProblemKind::Database, self.corruption_problem()),
            (ProblemKind::NoData, lost_entries),
            (ProblemKind::Diverged, hash_check.and_then(|check| check.describe_mismatches())),
        ];
        let findings = findings.map(|(kind, detail)| Some(Fault::new(kind, detail?)));
        let others = [shortage, self.divergence_fault(now)];
        errors.into_iter().chain(others).chain(findings).flatten().collect()
    }

    /// Returns how long the links and disks take to commit an entry and to persist it here, in
    /// milliseconds. This is the last estimate of a leader, and excludes the time in queues.
    pub const fn commit_latency_ms(&self) -> u32 {
        self.health.commit_latency_ms
    }

    /// Returns the commit index, once an entry of the current term is committed here. Before that,
    /// it may be far below the group's, for example after a restart.
    pub fn current_commit(&self) -> Option<LogIndex> {
        Some(self.committed()).filter(|index| self.log.term_at(*index) == Some(self.term))
    }

    /// Returns whether the log has entries that are not durable yet.
    pub fn has_unpersisted_entries(&self) -> bool {
        self.log.durable() < self.log.last().index
    }

    /// Estimates the size of the entries on disk.
    pub fn log_disk_bytes(&self) -> u64 {
        self.snapshots.retention.bytes_after(self.log.first().prev())
    }

    /// Fills in the time since the last leader contact, and the gauges of the log and the
    /// snapshots.
    pub fn add_to_metrics(&self, now: MonoTime, metrics: &mut NodeMetrics) {
        if self.leader.is_some() && self.leadership.is_none() {
            metrics.leader_last_contact_ms =
                Some(elapsed_ms(now, self.election.last_leader_contact));
        }
        let log = &mut metrics.log;
        log.is_low_on_space = self.is_own_disk_low();
        log.first = self.log.first();
        log.snapshot_save_ms = self.snapshots.save_duration.map(in_millis);
        log.snapshot_install_ms = self.snapshots.install_duration.map(in_millis);
        log.memory_bytes = self.log.bytes_in_memory() as u64;
        log.disk_bytes = self.log_disk_bytes();
        log.oldest_entry_age_ms =
            elapsed_ms(now, self.snapshots.retention.oldest_write_time().unwrap_or(now));
    }
}

/// Reports on replication to one peer. `last` is the leader's last log index.
fn peer_report(
    replicator: &Replicator,
    last: LogIndex,
    timing: &Timing,
    now: MonoTime,
) -> PeerReport {
    // A member that installs a snapshot persists nothing for a long time. Unless it has rejected a
    // request, its error is from the outage that made the snapshot necessary.
    let is_installing = replicator.replication_state() == ReplicationState::InstallingSnapshot;
    let is_outdated = is_installing && !replicator.contact.rejects_entries();
    let lasting_error = || replicator.lasting_error(timing, now).filter(|_| !is_outdated).cloned();
    PeerReport {
        state: replicator.replication_state(),
        lag: replicator.position().map(|position| last.0.saturating_sub(position.0)),
        last_contact_ms: elapsed_ms(now, replicator.contact.last_response()),
        reachable: replicator.contact.has_responded_within(timing.election_timeout, now),
        report_age_ms: replicator.contact.reported_at().map(|at| elapsed_ms(now, at)),
        problem: replicator.problem(timing, now).map(str::to_owned),
        ready: replicator.is_ready,
        unfit_to_lead: None,
        round_trip_us: replicator.flow_control().round_trip().map(|nanos| nanos / 1000),
        inflight_bytes: replicator.inflight_bytes() as u64,
        window_bytes: replicator.flow_control().window() as u64,
        errors: replicator.error_count().into(),
        error: replicator
            .contact
            .last_error()
            .or_else(lasting_error)
            .map(|error| error.to_string()),
    }
}

fn elapsed_ms(now: MonoTime, since: MonoTime) -> u64 {
    in_millis(now.since(since))
}
