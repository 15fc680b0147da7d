//! The repair of a `StoredApp`, in which a member discards its database before it has the new one.
//! It votes and acknowledges entries in the meantime. The repair of an `App` takes the same steps,
//! but keeps the old state until the end.

use super::require;
use crate::log::{Address, Index};
use crate::member::Role;
use crate::state::{LeadershipId, State};

impl State {
    /// A member finds a bad page in its database. Models `on_database_corrupt`.
    pub(super) fn find_corruption(&self, member: Address) -> Option<Self> {
        require(!self.members[member].disk.lacks_database)?;

        let mut next = self.clone();
        next.members[member].needs_repair = true;
        Some(next)
    }

    /// A member halts, because a leader has found that its state differs from the leader's own.
    /// Models `accept_verdict` of `jraft-core`, and `on_state_differs`.
    ///
    /// The leader may be the one that is wrong, so any member can get any leader's verdict.
    pub(super) fn accept_verdict(&self, member: Address, from: LeadershipId) -> Option<Self> {
        let sender = self.leadership(from);
        let own = &self.members[member];
        require(!sender.has_diverged && member != sender.leader && own.role == Role::Follower)?;
        require(own.disk.term == sender.term || self.group.accepts_old_verdicts)?;
        require(!own.disk.lacks_database && !own.disk.has_diverged)?;

        let mut next = self.clone();
        next.members[member].needs_repair = true;
        next.members[member].disk.has_diverged = true;
        Some(next)
    }

    /// A member discards its database for a leader's snapshot that ends at `last`. Models
    /// `on_ready_to_import`.
    ///
    /// A corrupt or diverged member also needs the leader's offer. The model omits that, because
    /// the leader can become corrupt while its offer is in flight.
    pub(super) fn discard_database(
        &self,
        member: Address,
        from: LeadershipId,
        last: Index,
    ) -> Option<Self> {
        let sender = self.leadership(from);
        let own = &self.members[member];
        let lacks_entry = own.disk.log.term_at(last) != sender.log.term_at(last);
        require(own.committed < last && last <= sender.committed)?;
        require(lacks_entry || own.disk.lacks_database || own.needs_repair)?;

        let mut next = self.heartbeat(member, from)?;
        next.members[member].disk.lacks_database = true;
        next.members[member].needs_repair = false;
        next.members[member].import = Some((from, last));
        Some(next)
    }

    /// The snapshot has arrived. It replaces the log, unless that has its last entry. Models
    /// `on_published`.
    pub(super) fn finish_import(&self, member: Address) -> Option<Self> {
        let (from, last) = self.members[member].import?;
        let own_term = self.members[member].disk.log.term_at(last);
        let has_entry = own_term == self.leadership(from).log.term_at(last);

        let mut next = self.clone();
        next.copy_entries(member, from, if has_entry { last } else { 0 }, last);
        let repaired = &mut next.members[member];
        repaired.import = None;
        repaired.disk.lacks_database = false;
        repaired.disk.has_diverged = false;
        repaired.needs_repair = false;
        repaired.disk.snapshot = last;
        repaired.committed = last;
        repaired.adopt_committed_conf(member);
        Some(next)
    }
}
