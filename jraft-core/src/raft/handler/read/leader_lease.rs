//! The lease of a leader: while a majority of voters has promised to elect no other leader, this one answers reads without asking
//! the other members (Raft thesis 6.4.1).
//!
//! Each AppendEntries asks for the lease (`LeaseRequest`). The leader counts it from the time at which it sent the request, and relies on
//! it for `leader_lease_time_ratio` percent of its length. The rest makes up for clocks that run at different speeds. Members that run
//! SOFAJRaft grant no leases. If a majority needs them, the leader asks the majority for each read. `raft/handler/read/lease_grant.rs` is the voter's side.
//!
//! Before a transfer the leader gives the lease back, and waits until its successor and a majority have confirmed that. Each change has a
//! higher number than the one before. A voter ignores requests with an older number, which arrive late. The clock of a node goes on while its
//! machine is suspended (`service/runtime/os_env.rs`).

use jraft_spi::env::MonoTime;
use jraft_spi::{ConfigurationEntry, LogIndex, PeerId};

use crate::node_status::Role;
use crate::raft::state::effect::Step;
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log::Log;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::replication::replicator::Replicator;

/// A leader that has looked so often, and had no lease, says so. It looks every half election timeout.
const NO_LEASE_WARNING_CHECKS: u32 = 3;

impl Leadership {
    /// Gives the lease back, or asks for it again. What voters have said before does not count any more.
    fn want_lease(&mut self, wanted: bool) {
        let Some(lease) = &mut self.sender.lease else { return };
        lease.number += 1;
        lease.ms = if wanted { self.sender.setup.options.election_timeout_ms } else { 0 };
        self.replicators.values_mut().for_each(|to| to.contact.forget_lease());
    }

    /// Gives the lease back, so that a successor need not wait until it is over.
    pub(in crate::raft::handler) fn release_lease(&mut self, log: &Log, step: &mut Step) {
        if self.sender.lease.is_none() {
            return;
        }
        self.want_lease(false);
        for to in self.replicators.values_mut() {
            // Also if a heartbeat is on its way: that one still asks for the lease.
            to.end_heartbeat();
            self.sender.send_heartbeat(to, log, step);
        }
    }

    /// Whether the successor may stand, and a majority may vote for it.
    pub(in crate::raft::handler) fn is_lease_released(
        &self,
        successor: &PeerId,
        conf: &ConfigurationEntry,
        now: MonoTime,
    ) -> bool {
        let can_campaign = || {
            self.replicators
                .get(successor)
                .and_then(|to: &Replicator| to.contact.lease_released())
                .is_some()
        };
        let may_vote =
            || self.quorum_time(conf, now, |to: &Replicator| to.contact.lease_released()).is_some();
        self.sender.lease.is_none() || can_campaign() && may_vote()
    }

    pub(in crate::raft::handler) fn wants_lease(&self) -> bool {
        self.sender.lease.is_some_and(|lease| lease.ms > 0)
    }

    /// Whether no other node can be elected now.
    fn has_lease(&self, conf: &ConfigurationEntry, now: MonoTime) -> bool {
        let since = || self.quorum_time(conf, now, |to: &Replicator| to.contact.leased());
        self.wants_lease()
            && since().is_some_and(|since| now.since(since) < self.sender.setup.timing.leader_lease)
    }
}

impl NodeState {
    /// What a read must have seen, if this leader can tell without asking the other members.
    pub(crate) fn leased_index(&self, now: MonoTime) -> Option<LogIndex> {
        let leadership = self.leadership.as_ref().filter(|_| self.role == Role::Leader)?;
        let knows = leadership.has_started() && leadership.has_lease(&self.conf, now);
        knows.then(|| self.committed())
    }

    /// Every half election timeout: asks for the lease again after a transfer that failed. Says once in each leadership that a majority
    /// follows this leader, and grants it no lease.
    pub(in crate::raft::handler) fn check_lease(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        let wanted = leadership.wants_lease();
        if !wanted && leadership.transfer.is_none() && leadership.no_lease_before <= step.now {
            leadership.want_lease(true);
        }
        if !wanted || !leadership.has_started() || leadership.has_lease(&self.conf, step.now) {
            return;
        }
        leadership.checks_without_lease += 1;
        if leadership.checks_without_lease == NO_LEASE_WARNING_CHECKS {
            step.record(LogEvent::NoLease);
        }
    }
}
