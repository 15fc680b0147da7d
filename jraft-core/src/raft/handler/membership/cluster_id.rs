//! The cluster ID, which distinguishes groups with the same name.
//!
//! Group names are not unique, so the first leader generates a random cluster ID at bootstrap, and
//! every configuration entry records it. A node persists the ID in `raft_meta` once such an entry
//! is committed, and sends the ID with its requests. A request with another cluster ID is rejected
//! with `ESTALE` before terms are compared.
//!
//! SOFAJRaft members send no ID, and every node accepts their requests. As leaders, they strip the
//! ID from the entries that they replicate. A leader of this library whose log has entries but no
//! ID therefore does not generate an ID, because other members may still have the original one. A
//! group bootstrapped by SOFAJRaft has no ID.
//!
//! Forcing a configuration after a loss of quorum forks the group's history, because the surviving
//! members may lack entries that only the lost members had. The next leader generates a new ID and
//! records the old one as its parent. The other survivors accept that leader, and members that
//! return with the old ID are rejected. The terms of the fork start far above the old ones, so that
//! different entries of the two histories never have the same index and term.

use jraft_spi::env::MonoTime;
use jraft_spi::{ClusterId, LogId, PeerId, Term};

use crate::raft::state::effect::{ReplyTo, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

impl NodeState {
    /// Returns `reply` if the request may be processed. Rejects the request and returns `None` in
    /// each of these cases:
    ///
    /// - This node is inactive.
    /// - Its log diverges from a leader's log at a committed entry.
    /// - It generated a new incarnation (the ID of its data) after a data loss, and has not
    ///   persisted that incarnation yet.
    /// - The cluster IDs differ.
    ///
    /// Must precede the term check, because another cluster's terms are meaningless here.
    pub(in crate::raft::handler) fn check_cluster_id(
        &mut self,
        (sender, sender_id): (&PeerId, ClusterId),
        reply: ReplyTo,
        step: &mut Step,
    ) -> Option<ReplyTo> {
        let reply = self.reject_if_inactive(reply, step)?;
        let reply = self.reject_if_log_diverged(reply, step)?;
        if !self.persist.writes.is_durable(self.membership.incarnation_write_id) {
            step.reject(reply, Reason::RenewingIncarnation);
            return None;
        }
        if self.cluster_id().accepts(sender_id) {
            return Some(reply);
        }
        self.membership.cluster_id_mismatches += 1;
        // Limit the log volume: log only the 1st, 2nd, 4th, 8th mismatch and so on.
        if self.membership.cluster_id_mismatches.is_power_of_two() {
            step.record(LogEvent::ClusterIdMismatch(sender.clone()));
        }
        step.reject(reply, Reason::ClusterIdMismatch(self.id().clone()));
        None
    }

    /// Returns the cluster ID that this node sends in its requests, and against which it checks
    /// incoming requests.
    ///
    /// If the log has an uncommitted configuration entry from a fork, the node has left the old
    /// history. The fork's ID is not final, since another leader may replace that entry. The result
    /// is then the `child` of the old ID: its `parent` is the old ID, and its `current` is 0
    /// (unknown).
    pub(in crate::raft) fn cluster_id(&self) -> ClusterId {
        let log_cluster_id = self.conf.cluster_id;
        if log_cluster_id.parent != 0 && log_cluster_id.parent == self.membership.cluster_id.current
        {
            return self.membership.cluster_id.child();
        }
        self.membership.cluster_id
    }

    /// Returns the cluster ID that a new leader records in its log: the known one, or a newly
    /// generated one.
    pub(in crate::raft::handler) fn cluster_id_for_leader(&self, now: MonoTime) -> ClusterId {
        let known_ids = [self.conf.cluster_id, self.membership.cluster_id];
        // Generate an ID only for a new group or a fork. In any other case, the group may already
        // have an ID, which a SOFAJRaft leader stripped from this node's entries.
        let may_generate_id = self.log.last() == LogId::NONE || self.is_forking();
        // Incarnation 0 means that there is no data directory. Such a group does not outlive its
        // processes, and needs no ID.
        let generated_id = if may_generate_id && self.membership.incarnation != 0 {
            self.generate_id(now)
        } else {
            0
        };
        let is_usable = |known_id: &ClusterId| {
            known_id.current != 0 && self.membership.cluster_id.accepts(*known_id)
        };
        let new_id = ClusterId { current: generated_id, parent: self.membership.cluster_id.parent };
        known_ids.into_iter().find(is_usable).unwrap_or(new_id)
    }

    /// Adopts the cluster ID of the committed configuration. Also drops a forced configuration once
    /// a configuration from a later term is committed.
    pub(in crate::raft) fn adopt_committed_cluster_id(&mut self) {
        let committed_conf = self.log.conf_at(self.committed());
        let committed_id = committed_conf.cluster_id;
        let term = committed_conf.id.term;
        if self
            .membership
            .forced_conf
            .take_if(|forced_conf| forced_conf.up_to_term < term)
            .is_some()
        {
            self.persist.membership_changed = true;
        }
        // A follower that catches up replays entries with IDs from before a fork. Adopting such an
        // ID could make the follower reject its leader. (`a.accepts(b)` means that a node with ID
        // `a` accepts requests from a node with ID `b`.)
        let predates_fork =
            self.leadership.is_none() && !committed_id.accepts(self.membership.leader_cluster_id);
        // A node does not accept its parent ID, so it never reverts to the ID from before a fork.
        let is_new = committed_id.current != 0
            && committed_id != self.membership.cluster_id
            && self.membership.cluster_id.accepts(committed_id);
        if is_new && !predates_fork {
            self.persist.membership_changed = true;
            self.membership.cluster_id = committed_id;
        }
    }

    /// Forks the history: this node continues without members that may have newer entries, and
    /// rejects them from now on.
    pub(super) fn fork_cluster_id(&mut self, step: &mut Step) {
        // Prefer the ID in the log, which may be committed even if the local commit index has not
        // reached it.
        let log_cluster_id = self.log.last_conf().cluster_id;
        let known_id =
            if log_cluster_id.current == 0 { self.membership.cluster_id } else { log_cluster_id };
        self.mark_meta_changed();
        self.membership.cluster_id = known_id.child();
        self.step_down(self.next_term(step.now), Reason::ResetPeers, step);
    }

    /// Returns the term of the next election. After a fork, the term jumps by a random 32-bit
    /// amount, to a value that the old history will not reach. Entries of the two histories with
    /// the same index then differ in their term.
    pub(in crate::raft::handler) fn next_term(&self, now: MonoTime) -> Term {
        let jump = if self.is_forking() { self.generate_id(now) >> 32 } else { 0 };
        Term(self.term.0 + 1 + jump)
    }

    /// Returns whether the history has forked, and no leader has assigned the new ID yet.
    const fn is_forking(&self) -> bool {
        self.membership.cluster_id.current == 0 && self.membership.cluster_id.parent != 0
    }

    /// Generates a non-zero pseudorandom ID from the incarnation, the term and the time.
    pub(super) fn generate_id(&self, now: MonoTime) -> u64 {
        mix(self.membership.incarnation ^ mix(self.term.0 ^ mix(now.as_nanos()))).max(1)
    }
}

/// Applies the SplitMix64 finalizer.
const fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
