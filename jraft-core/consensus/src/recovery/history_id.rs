//! The history ID, which keeps members with different log histories out of one group.
//!
//! Raft assumes that two entries with the same index and term are equal, and that every leader has
//! all committed entries. Neither holds between two groups with the same name, or between a group
//! and its continuation after a recovery. Each history therefore has a random ID. Its first leader
//! generates the ID, and every configuration entry records it. A node sends its ID with each
//! request, and rejects an incompatible request with `ESTALE` before terms are compared.
//!
//! # Recovery
//!
//! A restore from a backup and a forced configuration *fork* the history, because entries may be
//! lost. The node persists an ID whose `parent` is the old ID and whose `current` is 0, and rejects
//! the leaders of the old history from then on. The first leader needs the votes of all members,
//! which must have the same parent. It generates the new ID, and records its last entry as the
//! `fork`. A node without data has no ID to fork. If it receives one while its configuration is
//! still forced, it forks that one when it campaigns.
//!
//! A node follows a leader of a child history only if its own log does not go beyond the fork, in
//! the order that elections use. Its entries then have lower terms than all entries of the child,
//! so the index and term again identify an entry. If such a node has committed an entry that the
//! leader lacks, the leader's probes reveal a log divergence (see `reject_mismatched_append`). A
//! node whose log goes beyond the fork rejects the leader, keeps its data, and reports why it has
//! no leader.
//!
//! A node uses the ID in its log even before that entry is committed. No voter can receive a second
//! ID for the same bootstrap or recovery, because a leader that generates a second ID would need
//! the vote of the node that has the first ID. Learners do not vote, so a leader replicates to them
//! only once the entry with its ID is durable.
//!
//! # SOFAJRaft
//!
//! SOFAJRaft members send no ID, and every node accepts their requests. As leaders, they strip the
//! ID from the entries that they replicate. A leader of this library whose log has entries but no
//! ID therefore does not generate an ID, because other members may still have the original one. A
//! group has no ID if a SOFAJRaft member was the first leader after its bootstrap or recovery.

use jraft_spi::env::MonoTime;
use jraft_spi::{HistoryId, LogId, LogIndex, PeerId, Term};

use crate::effect::Step;
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The reason why a node rejects the requests of another one. Each error text is printed after the
/// name of the rejecting node, which is the subject of the sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryMismatch {
    /// The sender's history forked from this node's history after this index.
    #[error(
        "has entries that the sender's group lost when it was recovered at index {0}, from a \
         backup or with reset-peers"
    )]
    EntriesAfterFork(LogIndex),
    /// This node's history forked from the sender's history, or from the parent of that history.
    #[error("was recovered from a backup or with reset-peers, separately from the sender")]
    Forked,
    /// No relation between the two histories is known.
    #[error(
        "has the data directory or a backup of another group, or of this group before or after \
         another recovery"
    )]
    Unrelated,
}

/// Checks that a node with the ID `own` may process a request from a node with the ID `sender`.
/// `last` and `committed` describe the log of the receiving node.
pub(crate) fn check_history(
    own: HistoryId,
    last: LogId,
    committed: LogIndex,
    sender: HistoryId,
) -> Result<(), HistoryMismatch> {
    let is_same = own.current != 0 && own.current == sender.current;
    if is_same || own.latest() == 0 || sender.latest() == 0 {
        return Ok(());
    }
    if sender.parent == own.latest() {
        // A recovered candidate has no new history ID yet, and its fork point can still change.
        // Accept the request: the up-to-date check of RequestVote compares the logs.
        let is_before_fork =
            sender.current == 0 || (last <= sender.fork && committed <= sender.fork.index);
        return if is_before_fork {
            Ok(())
        } else {
            Err(HistoryMismatch::EntriesAfterFork(sender.fork.index))
        };
    }
    let has_forked = sender.includes(own.parent);
    Err(if has_forked { HistoryMismatch::Forked } else { HistoryMismatch::Unrelated })
}

/// Returns whether `logged`, an ID from a node's log, replaces the ID in the node's metadata.
/// Returns `false` if `logged` is unknown or belongs to an ancestor of `stored`.
pub(crate) fn supersedes(logged: HistoryId, stored: HistoryId) -> bool {
    // Until a leader generates the new history ID, `stored.fork` is provisional: it is this node's
    // last entry at the time of the recovery. The logged fork point can be lower if the node lost
    // entries after that.
    let is_result_of_recovery = stored.current == 0 && logged.parent == stored.parent;
    logged.current != 0
        && logged.current != stored.parent
        && (is_result_of_recovery || logged.fork >= stored.fork)
}

impl NodeState {
    /// Checks that this node may process a request from `sender`. Fails in each of these cases:
    ///
    /// - This node is inactive.
    /// - Its log diverges from a leader's log at a committed entry.
    /// - It generated a new incarnation after a data loss, and has not persisted that incarnation
    ///   yet.
    /// - The history IDs are incompatible.
    ///
    /// Must precede the term check, because another history's terms are meaningless here.
    pub(crate) fn check_sender(
        &mut self,
        sender: &PeerId,
        sender_id: HistoryId,
        step: &mut Step,
    ) -> Result<(), Reason> {
        self.check_active()?;
        if self.data.divergence.is_some() {
            return Err(Reason::LogDiverged(self.id().clone()));
        }
        if !self.persist.writes.is_durable(self.data.incarnation_write_id) {
            return Err(Reason::RenewingIncarnation);
        }

        let Err(mismatch) = self.check_sender_history(sender_id) else { return Ok(()) };
        self.data.history_id_mismatches += 1;
        // Limit the log volume: log only the 1st, 2nd, 4th, 8th mismatch and so on.
        if self.data.history_id_mismatches.is_power_of_two() {
            step.record(LogEvent::HistoryIdMismatch(sender.clone(), mismatch));
        }
        Err(Reason::HistoryIdMismatch(self.id().clone(), mismatch))
    }

    /// Like [`Self::check_sender`], for a request from a leader. If this node rejects that
    /// leader's history and has no live leader of its own, it reports the rejection as the reason
    /// for having no leader.
    pub(crate) fn check_leader_history(
        &mut self,
        sender: &PeerId,
        sender_id: HistoryId,
        step: &mut Step,
    ) -> Result<(), Reason> {
        if let Err(mismatch) = self.check_sender_history(sender_id)
            && self.role.is_active()
            && self.leadership.is_none()
            && self.data.divergence.is_none()
            && (self.leader.is_none() || !self.is_leader_alive(step.now))
        {
            // A learner has no election timer, so it would otherwise remember its leader forever.
            if let Some(leader) = self.leader.clone() {
                self.forget_leader(&Reason::LeaderLost(leader), step);
            }
            let reason = Reason::HistoryIdMismatch(self.id().clone(), mismatch);
            self.no_leader.on_leader_rejected(sender, &reason.status());
        }
        self.check_sender(sender, sender_id, step)?;
        self.check_leader_is_expected(sender, sender_id, step.now)
    }

    pub(super) fn check_sender_history(&self, sender_id: HistoryId) -> Result<(), HistoryMismatch> {
        let leader_id = self.data.leader_history_id;
        // Keep accepting the current leader. While a new member catches up, the latest ID in its
        // log may be that of any ancestor of the leader's history.
        if leader_id.current != 0 && leader_id.current == sender_id.current {
            return Ok(());
        }
        // A snapshot that is being installed belongs to the last leader's history, which the ID in
        // the log does not reflect yet.
        if self.snapshots.is_installing() && leader_id.conflicts_with(sender_id) {
            return Err(HistoryMismatch::Unrelated);
        }
        check_history(self.history_id(), self.log.last(), self.committed(), sender_id)
    }

    /// Records that this node follows a leader with the history ID `leader_id`.
    pub(crate) fn follow_history(&mut self, leader_id: HistoryId) {
        self.data.leader_history_id = leader_id;
        // A node that catches up receives configurations from before the fork. They must not end
        // its forced configuration, or it could campaign with the members of the old history.
        self.extend_forced_conf(leader_id.fork.term);
    }

    /// Chooses the history ID that this new leader sends to its peers, and records in its log.
    pub(crate) fn lead_history(&mut self, now: MonoTime) {
        // The last entry may become the fork point, so it must be that of an earlier leader.
        assert!(
            self.log.last().term < self.term,
            "a leader must choose its history ID before it appends"
        );
        let history_id = self.history_id_for_leader(now);
        self.leadership.required_mut().outbound.history_id = history_id;
        self.data.leader_history_id = history_id;
    }

    /// Returns the history ID against which this node checks incoming requests.
    pub(crate) fn history_id(&self) -> HistoryId {
        let logged = self.log.last_conf().history_id;
        let stored = self.data.history_id;
        if supersedes(logged, stored) {
            return logged;
        }
        // If the forced configuration has ended without a new ID, the entry that ended it came from
        // a SOFAJRaft leader. A data loss also ends a forced configuration, but leaves the history
        // unchanged.
        let is_stripped = !self.has_forced_conf() && !self.data.lost_data;
        if stored.current == 0 && is_stripped { HistoryId::UNKNOWN } else { stored }
    }

    /// Returns the history ID with which this node campaigns.
    ///
    /// A node can learn an ID after its configuration was forced, for example if it had no data
    /// then. It may follow the leaders of that history, but must not lead it with a forced quorum.
    pub(crate) fn history_id_for_candidate(&self) -> HistoryId {
        let known_id = self.history_id();
        if self.has_forced_conf() { known_id.child(self.log.last()) } else { known_id }
    }

    /// Returns the history ID that a new leader records in its log: the known one, or a newly
    /// generated one.
    pub(crate) fn history_id_for_leader(&self, now: MonoTime) -> HistoryId {
        let known_id = self.history_id_for_candidate();
        if known_id.current != 0 {
            return known_id;
        }
        // Generate an ID only for a new group or a fork. In any other case, the group may already
        // have an ID, which a SOFAJRaft leader stripped from this node's entries.
        let may_generate_id = !self.has_log() || known_id.parent != 0;
        // Incarnation 0 means that there is no data directory. Such a group does not outlive its
        // processes, and needs no ID.
        if !may_generate_id || self.data.incarnation == 0 {
            return HistoryId::UNKNOWN;
        }
        HistoryId { current: self.generate_id(now), parent: known_id.parent, fork: self.log.last() }
    }

    /// Adopts the history ID of the committed configuration. Also drops a forced configuration once
    /// a configuration from a later term is committed.
    pub(crate) fn adopt_committed_history_id(&mut self) {
        let committed_conf = self.log.conf_at(self.committed());
        let committed_id = committed_conf.history_id;
        self.drop_forced_conf_before(committed_conf.id.term);

        let stored = self.data.history_id;
        if committed_id != stored && supersedes(committed_id, stored) {
            self.mark_membership_changed();
            self.data.history_id = committed_id;
        }
    }

    /// Forks the history: this node continues without members that may have newer entries, and
    /// rejects them from now on.
    pub(crate) fn fork_history_id(&mut self, step: &mut Step) {
        // Without one, `history_id` would discard the fork as stripped by a SOFAJRaft leader.
        assert!(self.membership.forced_conf.is_some(), "a fork must have a forced configuration");
        self.mark_meta_changed();
        self.data.history_id = self.history_id().child(self.log.last());
        self.data.leader_history_id = HistoryId::UNKNOWN;
        self.step_down(self.term.next(), Reason::ResetPeers, step);
    }

    /// Returns the term of the next election.
    ///
    /// After a recovery, the term is at least the wall clock time in microseconds.
    /// `LogId::fencing_token` needs a term that is higher than the terms of the lost entries, and
    /// no node knows those terms.
    pub(crate) fn next_term(&self, step: &Step) -> Term {
        let epoch = if self.has_forced_conf() { step.wall_ms.saturating_mul(1000) } else { 0 };
        // Leave room for later terms even if the clock is absurdly wrong.
        self.term.next().max(Term(epoch.min(Term::MAX.0 / 2)))
    }

    /// Generates a non-zero pseudorandom ID from the incarnation, the term and the time.
    pub(crate) fn generate_id(&self, now: MonoTime) -> u64 {
        mix(self.data.incarnation ^ mix(self.term.0 ^ mix(now.as_nanos()))).max(1)
    }
}

/// Applies the SplitMix64 finalizer.
const fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use jraft_spi::Term;

    use super::HistoryMismatch::{EntriesAfterFork, Forked, Unrelated};
    use super::*;

    fn at(index: u64, term: u64) -> LogId {
        LogId::new(LogIndex(index), Term(term))
    }

    #[test]
    fn mixes_as_splitmix64_does() {
        assert_eq!(mix(0x9e37_79b9_7f4a_7c15), 0xe220_a839_7b1d_cdaf);
    }

    #[test]
    fn accepts_only_same_history_or_child() {
        let (root, foreign, fork) = (HistoryId::new(1), HistoryId::new(9), at(5, 2));
        let id = |current, parent| HistoryId { current, parent, fork };
        let (restored, child, sibling, grandchild) = (id(0, 1), id(2, 1), id(3, 1), id(4, 2));
        for (own, sender, expected) in [
            (root, root, Ok(())),
            (root, HistoryId::UNKNOWN, Ok(())),
            (HistoryId::UNKNOWN, root, Ok(())),
            (root, restored, Ok(())),
            (root, child, Ok(())),
            (restored, restored, Ok(())),
            (restored, child, Ok(())),
            (child, grandchild, Ok(())),
            (restored, root, Err(Forked)),
            (child, root, Err(Forked)),
            (child, restored, Err(Forked)),
            (child, sibling, Err(Forked)),
            (root, grandchild, Err(Unrelated)),
            (restored, grandchild, Err(Unrelated)),
            (grandchild, root, Err(Unrelated)),
            (root, foreign, Err(Unrelated)),
            (restored, foreign, Err(Unrelated)),
            (root, foreign.child(fork), Err(Unrelated)),
            (restored, foreign.child(fork), Err(Unrelated)),
            (foreign.child(fork), child, Err(Unrelated)),
        ] {
            let result = check_history(own, fork, fork.index, sender);
            assert_eq!(result, expected, "{own:?} receives from {sender:?}");
        }
    }

    #[test]
    fn follows_child_only_without_entries_after_fork() {
        let child = HistoryId { current: 2, parent: 1, fork: at(5, 2) };
        let rejected = Err(EntriesAfterFork(LogIndex(5)));
        for (last, committed, expected) in [
            (at(5, 2), 5, Ok(())),
            // The last entries are from an earlier term, and are not known to be committed.
            (at(9, 1), 3, Ok(())),
            (at(9, 1), 6, rejected),
            (at(6, 2), 0, rejected),
            (at(4, 3), 0, rejected),
        ] {
            let result = check_history(HistoryId::new(1), last, LogIndex(committed), child);
            assert_eq!(result, expected, "{last}, committed {committed}");
        }
    }
}
