//! Fills in the parts of a `NodeReport` that come from the Raft state.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, LogIndex, PeerId};

use crate::raft::state::leadership::Leadership;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::replication::replicator::Replicator;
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
        report.log.applied = applied.0;
        self.add_to_log_report(now, &mut report.log);
        if let Some(leadership) = &self.leadership {
            let last = self.last_log().index.0;
            let peers = leadership.replicators.values();
            let contact_timeout = self.timing().election_timeout;
            report.peers =
                peers.map(|peer| peer_report(peer, last, contact_timeout, now)).collect();
            report.failure_tolerance = Some(self.failure_tolerance(leadership, now));
            report.state_divergence = leadership.log_hash_check.describe_mismatches();
        }
        report.checks = self.readiness_checks(now, applied);
    }

    fn add_to_log_report(&self, now: MonoTime, report: &mut LogReport) {
        report.first = self.log.first().0;
        report.last = self.log.last().index.0;
        report.committed = self.log.committed().0;
        report.snapshot = self.last_snapshot_id().index.0;
        report.snapshot_save_ms = self.snapshots.save_duration.map(in_millis);
        report.snapshot_install_ms = self.snapshots.install_duration.map(in_millis);
        report.memory_bytes = self.log.bytes_in_memory() as u64;
        report.disk_bytes = self.snapshots.retention.bytes_after(self.log.first().prev());
        report.oldest_entry_age_ms =
            elapsed_ms(now, self.snapshots.retention.oldest_write_time().unwrap_or(now));
    }

    /// Returns how many more live voters can fail without losing the quorum. In a joint
    /// configuration this is the minimum over the old and the new voter set.
    fn failure_tolerance(&self, leadership: &Leadership, now: MonoTime) -> u64 {
        let is_live = |peer: &&PeerId| {
            let contact_timeout = self.timing().leader_lease;
            let replicator = leadership.replicators.get(*peer);
            *peer == self.me()
                || replicator.is_some_and(|peer| {
                    // Only a voter that has lost its data has a pending incarnation, which is the
                    // new ID of its data directory.
                    let awaits_readmission = peer.pending_incarnation() != 0;
                    !awaits_readmission && peer.contact.has_responded_within(contact_timeout, now)
                })
        };
        let tolerance = |conf: &Configuration| {
            let alive_count = conf.peers().iter().filter(is_live).count();
            alive_count.saturating_sub(conf.quorum()) as u64
        };
        let new_tolerance = tolerance(&self.conf.conf);
        if self.conf.is_stable() {
            new_tolerance
        } else {
            new_tolerance.min(tolerance(&self.conf.old_conf))
        }
    }

    /// Returns the readiness checks, which show whether this node can serve clients and whether a
    /// rolling restart may proceed. The checks require a leader, but otherwise do not depend on the
    /// health of other members.
    fn readiness_checks(&self, now: MonoTime, applied: LogIndex) -> Vec<Check> {
        let is_member = self.conf.contains(self.me()) || self.conf.is_learner(self.me());
        let member_problem = match () {
            () if !self.role.is_active() => Some(format!("node is in state {}", self.role)),
            () if !is_member => Some("node is waiting to be added to a group".to_owned()),
            // This node does not count toward the quorum, so restarting another member could leave
            // the group without a quorum.
            () if !self.conf.matches_incarnation(self.me(), self.membership.incarnation) => Some(
                "node lost its data and is excluded from the quorum until the leader readmits it"
                    .to_owned(),
            ),
            () => self.halted().map(|halted| halted.reason.message().to_owned()),
        };
        let leader_problem = match &self.leader {
            None => Some("no known leader".to_owned()),
            Some(leader) if self.leadership.is_none() => {
                let since_contact = now.since(self.election.last_leader_contact);
                (since_contact > self.timing().election_timeout).then(|| {
                    format!("no contact with leader {leader} for {} ms", since_contact.as_millis())
                })
            }
            Some(_) => None,
        };
        // The node is ready once it has applied the first commit index that it received from a
        // leader after startup.
        let ready_index = self.health.initial_commit_index.unwrap_or(LogIndex::ZERO);
        let apply_lag = ready_index.0.saturating_sub(applied.0);
        let apply_problem = (apply_lag > 0).then(|| format!("{apply_lag} entries behind"));
        // A restarted node does not vote until any lease that it granted earlier has expired.
        let has_pre_restart_lease =
            self.read.lease.is_active_from_before_restart(now) && !self.conf.is_learner(self.me());
        let vote_problem =
            has_pre_restart_lease.then(|| "node has just started and cannot vote yet".to_owned());
        vec![
            Check::new("member", member_problem),
            Check::new("leader", leader_problem),
            Check::new("applied", apply_problem),
            Check::new("votes", vote_problem),
            Check::new("disk", self.disk_full_status().map(|reason| reason.message().to_owned())),
        ]
    }
}

/// Reports on replication to one peer. `last` is the leader's last log index.
fn peer_report(
    replicator: &Replicator,
    last: u64,
    contact_timeout: Duration,
    now: MonoTime,
) -> PeerReport {
    PeerReport {
        peer: replicator.peer.to_string(),
        state: replicator.replication_state(),
        lag: last.saturating_sub(replicator.matched().0),
        last_contact_ms: elapsed_ms(now, replicator.contact.last_response()),
        reachable: replicator.contact.has_responded_within(contact_timeout, now),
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
