//! Which group a node belongs to: whom it hears, and how a new history begins.
//!
//! The first leader draws a number and writes it into its log (`ClusterId`, in each configuration entry). A node remembers it in `raft_meta` when
//! the entry is committed, and its requests carry it. So two groups with the same name do not mix. SOFAJRaft's members send no number, and are
//! heard by all. As leaders they leave it out of the entries that they send. So a leader whose log has entries, but no number, draws none: others
//! may know one. A group that SOFAJRaft founded has none.
//!
//! A survivor whose members were reset by hand begins a new history of the group. It lacks what only the lost members had. The next leader draws
//! a new number, and writes the old one beside it. So other survivors follow, and members that come back with the old number are refused. The
//! terms of the new history begin far above the old ones: entries of both can have the same index, and must differ in their terms.

use jraft_spi::env::MonoTime;
use jraft_spi::{ClusterId, LogId, PeerId, Term};

use crate::raft::state::effect::{ReplyTo, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

impl NodeState {
    /// Where the answer to a request goes; nothing if the sender belongs to another group, or this node takes no part any more: then that is
    /// the answer. Comes before a look at the term: that of another group means nothing here.
    pub(in crate::raft) fn check_cluster_id(
        &mut self,
        (sender, theirs): (&PeerId, ClusterId),
        reply: ReplyTo,
        step: &mut Step,
    ) -> Option<ReplyTo> {
        let reply = self.check_active(reply, step)?;
        let reply = self.check_not_diverged(reply, step)?;
        if !self.persist.writes.is_durable(self.membership.incarnation_write) {
            step.reject(reply, Reason::RenewingIncarnation);
            return None;
        }
        if self.cluster_id().accepts(theirs) {
            return Some(reply);
        }
        self.membership.cluster_id_mismatches += 1;
        if self.membership.cluster_id_mismatches.is_power_of_two() {
            step.record(LogEvent::ClusterIdMismatch(sender.clone()));
        }
        step.reject(reply, Reason::ClusterIdMismatch(self.id().clone()));
        None
    }

    /// Which group this node says it belongs to. One that has an entry of a new history has left the old one, though another leader may
    /// still give the new one another number.
    pub(in crate::raft) fn cluster_id(&self) -> ClusterId {
        let in_log = self.conf.cluster_id;
        if in_log.parent != 0 && in_log.parent == self.membership.cluster_id.current {
            return self.membership.cluster_id.child();
        }
        self.membership.cluster_id
    }

    /// What a new leader writes into its log: the number that it knows, or one that it draws. No other directory and no other term give the
    /// same.
    pub(in crate::raft) fn cluster_id_for_leader(&self, now: MonoTime) -> ClusterId {
        let known = [self.conf.cluster_id, self.membership.cluster_id];
        // In any other log a leader that runs SOFAJRaft may have left out the number that other members know.
        let is_first = self.log.last() == LogId::NONE || self.is_forking();
        // Without a data directory the group ends with its processes.
        let generated =
            if is_first && self.membership.incarnation != 0 { self.generate_id(now) } else { 0 };
        let is_ours =
            |known: &ClusterId| known.current != 0 && self.membership.cluster_id.accepts(*known);
        let new = ClusterId { current: generated, parent: self.membership.cluster_id.parent };
        known.into_iter().find(is_ours).unwrap_or(new)
    }

    /// A configuration was committed: it says which group this is, and who the members are.
    pub(in crate::raft) fn adopt_committed_cluster_id(&mut self) {
        let committed = self.log.conf_at(self.committed());
        let named = committed.cluster_id;
        let term = committed.id.term;
        if self.membership.forced_conf.take_if(|reset| reset.up_to_term < term).is_some() {
            self.persist.membership_changed = true;
        }
        // A member that catches up reads of histories that have ended. With the number of such a one it would refuse its leader.
        let has_ended =
            self.leadership.is_none() && !named.accepts(self.membership.leader_cluster_id);
        // Never back to the history before.
        let is_new = named.current != 0
            && named != self.membership.cluster_id
            && self.membership.cluster_id.accepts(named);
        if is_new && !has_ended {
            self.persist.membership_changed = true;
            self.membership.cluster_id = named;
        }
    }

    /// This node goes on without members that may have newer entries. It leaves their history, and refuses them from now on.
    pub(super) fn fork_cluster_id(&mut self, step: &mut Step) {
        // What the log says may not be known to be committed yet.
        let in_log = self.log.last_conf().cluster_id;
        let known = if in_log.current == 0 { self.membership.cluster_id } else { in_log };
        self.mark_meta_changed();
        self.membership.cluster_id = known.child();
        self.step_down(self.next_term(step.now), Reason::ResetPeers, step);
    }

    /// The term of the next election. Old and new entries can have the same index, and must then differ in their terms. So a new history
    /// begins at a place that the old one never reaches.
    pub(in crate::raft) fn next_term(&self, now: MonoTime) -> Term {
        let jump = if self.is_forking() { self.generate_id(now) >> 32 } else { 0 };
        Term(self.term.0 + 1 + jump)
    }

    /// Whether no leader has given the new history its number yet.
    const fn is_forking(&self) -> bool {
        self.membership.cluster_id.current == 0 && self.membership.cluster_id.parent != 0
    }

    /// A number that no other data directory draws, nor this one at another time.
    pub(in crate::raft) fn generate_id(&self, now: MonoTime) -> u64 {
        mix(self.membership.incarnation ^ mix(self.term.0 ^ mix(now.as_nanos()))).max(1)
    }
}

/// Spreads the bits of a number (the finalizer of SplitMix64).
const fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
