//! Defines when a member is healthy. `/readyz`, the failure tolerance and `jraft-admin status` all
//! use this definition.
//!
//! A member is healthy if the group could rely on it at once: to persist new entries, to vote, and
//! to serve as the leader. A response to a heartbeat proves none of this. Both the leader and the
//! member run checks:
//!
//! - The leader checks that the member responds, counts toward the quorum and keeps up with the log
//!   (`Replicator::problem`). It sends the result in each heartbeat.
//! - The member checks its own state (`NodeState::run_check`), which includes the leader's
//!   result. It sends the outcome in each heartbeat response.
//!
//! SOFAJRaft sends neither result, so each side also measures the lag on its own.
//!
//! During a leadership transfer there is briefly no leader, and the new one reports each member as
//! unhealthy until that member has acknowledged an entry. Neither is a fault of the member, so the
//! previous leader's result stays valid for one election timeout.
//!
//! A new condition belongs in one of these two functions. `/readyz`, the failure tolerance and
//! `jraft-admin status` then all reflect it.

use jraft_spi::env::MonoTime;
use jraft_spi::message::AppendEntriesRequest;
use jraft_spi::{LogIndex, PeerId};

use super::ReportedHealth;
use super::progress::Target;
use super::report::{CHECKS, spare_voters};
use crate::membership::is_member;
use crate::node_state::NodeState;
use crate::report::Check;

impl NodeState {
    /// Returns the reason if `check` fails. `applied` is the state machine's applied index.
    pub(super) fn run_check(
        &self,
        check: Check,
        now: MonoTime,
        applied: LogIndex,
    ) -> Option<String> {
        match check {
            Check::Member => self.member_problem(now),
            Check::Leader => self.leader_problem(now),
            Check::Disk => self.disk_full_status().map(|reason| reason.message().to_owned()),
            Check::Log => self.log_problem(now, applied),
            Check::Votes => self.vote_problem(now),
            Check::Time => self.group_time_problem(),
            Check::Space => self.low_space_warning().map(|reason| reason.message().to_owned()),
            Check::Unknown => None,
        }
    }

    /// Returns whether all checks pass, including `space`, which readiness ignores.
    pub fn is_healthy(&self, now: MonoTime) -> bool {
        CHECKS.iter().all(|check| self.run_check(*check, now, self.health.applied).is_none())
    }

    /// Returns how many healthy voters can fail without losing the quorum, or `None` unless this
    /// node is the leader. In a joint configuration, this is the minimum over both voter sets.
    pub(super) fn failure_tolerance(&self, is_leader_ready: bool, now: MonoTime) -> Option<u64> {
        let leadership = self.leadership.as_ref()?;
        let is_healthy = |peer: &PeerId| match leadership.replicators.get(peer) {
            Some(peer) => peer.is_ready && peer.problem(self.timing(), now).is_none(),
            None => peer == self.me() && is_leader_ready,
        };
        let voter_sets = [&self.conf.conf, &self.conf.old_conf].into_iter();
        voter_sets.filter(|conf| !conf.is_empty()).map(|conf| spare_voters(conf, is_healthy)).min()
    }

    /// Returns whether this node was removed from its group.
    ///
    /// The configuration alone does not show this. A new member is not in the configurations that
    /// it replays while it catches up, and a member that was down during its removal is still in
    /// its own.
    pub(super) fn is_removed(&self, now: MonoTime) -> bool {
        if self.membership.is_join_refused {
            return self.role.is_active();
        }
        let me = self.me();
        let incarnation = self.data.incarnation;
        let has_intact_log = self.has_log() && !self.has_lost_data();
        if !self.role.is_active() || !has_intact_log || self.has_forced_conf() || self.is_joining()
        {
            return false;
        }
        if is_member(&self.conf, me) {
            // The rejections may be from before this node was added again.
            return self.no_leader.is_rejected_as_non_member() && !self.is_leader_alive(now);
        }
        // A member whose address has changed waits to be added under the new one.
        if self.directory_owner(me, incarnation).is_some() {
            return false;
        }
        // The previous configuration may record this data directory as a voter. If it does not, or
        // is compacted, a removed node differs from a new one in that no leader sends to it.
        let previous = self.log.conf_at(self.conf.id.index.prev());
        previous.incarnation(me) == Some(incarnation) || !self.is_leader_alive(now)
    }

    fn member_problem(&self, now: MonoTime) -> Option<String> {
        if let Some(reason) = self.lost_database_reason() {
            return Some(reason.to_string());
        }
        if !self.role.is_active() {
            return Some(format!("node is in state {}", self.role));
        }

        let conf = &self.conf;
        let me = self.me();
        let problem = if let Some(problem) = self.join_problem() {
            problem
        } else if self.is_removed(now) {
            "node was removed from the group: destroy the group on this process, or add it again"
        } else if !is_member(conf, me) {
            "node is waiting to be added to a group"
        } else if self.has_lost_data() {
            if let Some(owner) = self.directory_owner(me, self.data.incarnation) {
                return Some(format!(
                    "node is excluded from the quorum because it has the data directory of \
                     {owner}; see docs/tasks/members.md#swapped-addresses"
                ));
            }
            "node lost its data and is excluded from the quorum until the leader readmits it"
        } else if !conf.is_stable() && conf.contains(me) && !conf.old_conf.contains(me) {
            // The old voters must still form a quorum without this node.
            "the membership change that makes this node a voter has not committed yet"
        } else {
            self.halted()?.reason.message()
        };
        Some(problem.to_owned())
    }

    /// Returns whether this node was healthy in an earlier term, within the last election timeout.
    fn was_healthy_before_leader_change(&self, now: MonoTime) -> bool {
        let ReportedHealth::Healthy { term, at } = self.health.reported else { return false };
        term < self.term && now.since(at) <= self.timing().election_timeout
    }

    fn leader_problem(&self, now: MonoTime) -> Option<String> {
        let Some(leader) = &self.leader else {
            if self.was_healthy_before_leader_change(now) {
                return None;
            }
            return Some("no known leader".to_owned());
        };
        if self.leadership.is_some() {
            let reason = self.lack_of_progress(now)?;
            return Some(format!("node is the leader, but cannot serve: {reason}"));
        }
        let since_contact = now.since(self.election.last_leader_contact);
        if since_contact > self.timing().election_timeout {
            let millis = since_contact.as_millis();
            return Some(format!("no contact with leader {leader} for {millis} ms"));
        }
        self.cannot_call_leader()
            .then(|| format!("receives the requests of leader {leader}, but cannot call it"))
    }

    fn log_problem(&self, now: MonoTime, applied: LogIndex) -> Option<String> {
        if self.snapshot_progress().is_some_and(|progress| progress.is_install) {
            return Some("installing a snapshot from the leader".to_owned());
        }

        let position = self.position(applied);
        let target = self.target(now);
        // The state machine may have advanced since `update_progress` last ran.
        let mut progress = self.health.progress;
        if let Some(target) = target {
            progress.update(position, target);
        }
        if !progress.is_caught_up(self.timing().election_timeout, now) {
            return Some(match target.filter(|target| target.index > position) {
                Some(target) => self.describe_lag(position, target.index),
                None => "has not caught up with the leader's log".to_owned(),
            });
        }

        if self.leadership.is_none() && self.health.reported == ReportedHealth::Unhealthy {
            let problem =
                "the leader receives no responses from this node, or lacks its acknowledgements";
            return Some(problem.to_owned());
        }
        None
    }

    /// Says why this node is at `position`, and not at the later index `target`.
    fn describe_lag(&self, position: LogIndex, target: LogIndex) -> String {
        let entries = target.0 - position.0;
        if self.leadership.is_none() {
            format!("{entries} entries behind")
        } else if position < self.committed().min(self.log.durable()) {
            format!("{entries} entries of its own log are not applied yet")
        } else {
            format!("{entries} entries of its own log are not persisted by a quorum yet")
        }
    }

    /// A restarted node does not vote until any lease that it granted earlier has expired.
    fn vote_problem(&self, now: MonoTime) -> Option<String> {
        let must_wait =
            self.read.lease.is_active_from_before_restart(now) && !self.conf.is_learner(self.me());
        must_wait.then(|| "node has just started and cannot vote yet".to_owned())
    }

    /// Returns the last entry that this node has both persisted and applied.
    fn position(&self, applied: LogIndex) -> LogIndex {
        applied.min(self.log.durable())
    }

    /// Returns the index that this node must reach to be caught up, once that is known.
    fn target(&self, now: MonoTime) -> Option<Target> {
        let committed = self.current_commit()?;
        if self.leadership.is_some() {
            // With the commit index as its target, a leader that cannot commit would stay ready.
            return Some(Target { index: self.log.last().index, at: now });
        }
        let Target { index, at } = self.health.leader_commit?;
        Some(Target { index: index.max(committed), at })
    }

    /// Records the leader's commit index, and its view of this node. Requests with entries are not
    /// used for this, because on a slow link they arrive long after they were sent.
    pub(crate) fn record_health_from_heartbeat(
        &mut self,
        heartbeat: &AppendEntriesRequest,
        now: MonoTime,
    ) {
        self.health.leader_commit = Some(Target { index: heartbeat.committed, at: now });
        self.health.commit_latency_ms = heartbeat.commit_latency_ms;
        if !heartbeat.is_peer_unhealthy {
            self.health.reported = ReportedHealth::Healthy { term: self.term, at: now };
        } else if !self.was_healthy_before_leader_change(now) {
            self.health.reported = ReportedHealth::Unhealthy;
        }
    }

    /// Updates the progress of this node and, on the leader, of its peers.
    pub(crate) fn update_progress(&mut self, applied: LogIndex, now: MonoTime) {
        self.health.applied = applied;
        if let Some(target) = self.target(now) {
            self.health.progress.update(self.position(applied), target);
        }
        let Some(leadership) = &mut self.leadership else { return };
        let last = self.log.last().index;
        for replicator in leadership.replicators.values_mut() {
            replicator.update_progress(last, &self.setup.timing, now);
        }
        self.health.reported = ReportedHealth::Healthy { term: self.term, at: now };
    }
}
