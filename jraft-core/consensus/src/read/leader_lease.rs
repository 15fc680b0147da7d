//! The leader's side of leases (Raft thesis 6.4.1). While a quorum has agreed to elect no other
//! leader, the leader serves reads without a round of heartbeats to confirm its leadership.
//!
//! Every AppendEntries message includes a `LeaseRequest`. The leader measures the lease from the
//! time the message was sent. To allow for clock drift, it relies on only `leader_lease_time_ratio`
//! percent of the duration. A lease also expires while the leader's host is suspended, because the
//! monotonic clock keeps running (`service/runtime/os_env.rs`). SOFAJRaft members grant no leases;
//! if the quorum depends on them, reads fall back to ReadIndex.
//!
//! Before a leadership transfer, the leader releases the lease and waits until the successor and a
//! quorum have confirmed the release. Requests carry a lease number, which increases when the
//! leader releases the lease, starts to request it again, or changes its duration. Voters use this
//! number to ignore delayed requests.

use jraft_spi::env::MonoTime;
use jraft_spi::{ConfigurationEntry, LogIndex, PeerId};

use crate::effect::Step;
use crate::leadership::Leadership;
use crate::log::Log;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::replication::contact::Contact;

/// The leader logs a warning once [`NodeState::resume_lease_requests_and_warn_if_no_lease`] has
/// run this many times without finding a valid lease. That function runs every half election
/// timeout.
const NO_LEASE_WARNING_CHECKS: u32 = 3;

impl Leadership {
    /// Starts requesting the lease, or releases it. Invalidates all earlier grants.
    fn set_lease_wanted(&mut self, is_wanted: bool) {
        // `outbound` builds the leader's messages, and `outbound.lease` is the lease request that
        // they include. `lease.ms` is the requested duration.
        let Some(lease) = &mut self.outbound.lease else { return };
        lease.number += 1;
        lease.ms = if is_wanted { self.outbound.setup.timing.election_timeout_ms() } else { 0 };
        for replicator in self.replicators.values_mut() {
            replicator.contact.forget_lease_confirmation();
        }
    }

    /// Releases the lease, so that a successor need not wait for it to expire. Does nothing if
    /// reads do not use leases, in which case `outbound.lease` is `None`.
    pub(crate) fn release_lease(&mut self, log: &Log, step: &mut Step) {
        if self.outbound.lease.is_none() {
            return;
        }
        self.set_lease_wanted(false);
        self.broadcast_lease_request(log, step);
    }

    /// Requests a lease for the current election timeout, unless the lease is released or unused.
    ///
    /// The earlier grants must no longer count. If the timeout has grown, they expire sooner than
    /// the leader would assume. If it has shrunk, the new request shortens them.
    pub(crate) fn replace_lease(&mut self, log: &Log, step: &mut Step) {
        if self.is_requesting_lease() {
            self.set_lease_wanted(true);
            self.broadcast_lease_request(log, step);
        }
    }

    fn broadcast_lease_request(&mut self, log: &Log, step: &mut Step) {
        for replicator in self.replicators.values_mut() {
            // Send a new heartbeat even if one is in flight, because the earlier heartbeat carries
            // the previous request.
            self.outbound.send_heartbeat(replicator, log, step);
        }
    }

    /// Returns whether the successor and a quorum have confirmed the release of the lease.
    pub(crate) fn is_lease_released(
        &self,
        successor: &PeerId,
        conf: &ConfigurationEntry,
        now: MonoTime,
    ) -> bool {
        if self.outbound.lease.is_none() {
            return true;
        }
        let Some(successor) = self.replicators.get(successor) else { return false };
        successor.contact.lease_state_confirmed_at().is_some()
            && self.time_reached_by_quorum(conf, now, Contact::lease_state_confirmed_at).is_some()
    }

    /// Returns whether the leader's messages currently request a lease. A duration of 0 releases
    /// it.
    pub(crate) fn is_requesting_lease(&self) -> bool {
        self.outbound.lease.is_some_and(|lease| lease.ms > 0)
    }

    /// Returns whether a quorum currently honors the lease, so that no other leader can be elected.
    fn has_lease(&self, conf: &ConfigurationEntry, now: MonoTime) -> bool {
        if !self.is_requesting_lease() {
            return false;
        }
        let Some(granted_at) = self.time_reached_by_quorum(conf, now, Contact::lease_confirmed_at)
        else {
            return false;
        };
        now.since(granted_at) < self.outbound.setup.timing.leader_lease
    }
}

impl NodeState {
    /// Returns the read index if this leader holds a valid lease.
    pub fn lease_read_index(&self, now: MonoTime) -> Option<LogIndex> {
        let leadership = self.leadership.as_ref()?;
        let is_valid = self.role == Role::Leader
            && leadership.is_first_entry_committed()
            && leadership.has_lease(&self.conf, now);
        is_valid.then(|| self.committed())
    }

    /// Requests the lease again after a failed transfer. Warns once per term if the quorum follows
    /// this leader but grants no lease.
    pub(crate) fn resume_lease_requests_and_warn_if_no_lease(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        if !leadership.is_requesting_lease() {
            if leadership.transfer.is_none() && leadership.earliest_lease_request_at <= step.now {
                leadership.set_lease_wanted(true);
            }
            return;
        }

        if !leadership.is_first_entry_committed() || leadership.has_lease(&self.conf, step.now) {
            return;
        }
        leadership.checks_without_lease += 1;
        if leadership.checks_without_lease == NO_LEASE_WARNING_CHECKS {
            step.record(LogEvent::NoLease);
        }
    }
}
