//! Appending, acknowledging and committing entries.

use super::require;
use crate::log::{Address, Conf, Index, Payload};
use crate::member::Role;
use crate::state::{Leadership, LeadershipId, State};

impl State {
    /// A leader appends a client's write. Models `on_proposals`.
    pub(super) fn propose(&self, member: Address) -> Option<Self> {
        let id = self.leadership_of(member)?;

        let mut next = self.clone();
        next.append_as_leader(id, Payload::Write(self.write_count));
        next.write_count += 1;
        Some(next)
    }

    /// A leader appends an entry without content. Models `append_no_op`.
    pub(super) fn append_no_op(&self, member: Address) -> Option<Self> {
        let id = self.leadership_of(member)?;

        let mut next = self.clone();
        next.append_as_leader(id, Payload::NoOp);
        Some(next)
    }

    /// A member recognizes the sender of a request as its leader. Models the first half of
    /// `on_append_entries` and of `on_install_snapshot`.
    pub(super) fn heartbeat(&self, member: Address, from: LeadershipId) -> Option<Self> {
        let sender = self.leadership(from);
        require(member != sender.leader)?;
        require(self.members[member].disk.term <= sender.term)?;
        require(self.members[member].accepts(sender.history))?;

        let mut next = self.clone();
        next.become_follower(member, sender.term);
        if !self.is_java(member) {
            next.members[member].follow_history(sender.history);
        }
        Some(next)
    }

    /// A member stores a leader's entries up to `last`, and acknowledges them. Models
    /// `accept_entries`.
    pub(super) fn append(&self, member: Address, from: LeadershipId, last: Index) -> Option<Self> {
        let sender = self.leadership(from);
        let disk = &self.members[member].disk;
        let matching = disk.log.matching_length(&sender.log);
        require(matching >= last.min(self.members[member].committed))?;

        let mut next = self.heartbeat(member, from)?;
        next.copy_entries(member, from, matching, last);
        if self.leadership_of(sender.leader) == Some(from) && last > sender.committed {
            let by_incarnation = &mut next.leadership_mut(from).acknowledged[member];
            let acknowledged = &mut by_incarnation[usize::from(disk.incarnation)];
            *acknowledged = (*acknowledged).max(last as u8);
        }
        Some(next)
    }

    /// A leader receives acknowledgements, commits the entries up to `last`, and acknowledges their
    /// writes to the clients. Models `on_append_response` and `BallotBox::commit_at`.
    pub(super) fn commit(&self, member: Address, last: Index) -> Option<Self> {
        let id = self.leadership_of(member)?;
        let leadership = self.leadership(id);
        let conf = self.conf(member);
        let has_entry = |voter| voter == member || has_acknowledged(leadership, conf, voter, last);
        let is_quorum_of = |conf: Conf| conf.is_quorum(conf.all_voters().filter(has_entry));
        let is_sofajraft_quorum = self.group.commit_by_earlier_conf.contains(member)
            && is_quorum_of(leadership.log.conf_at(last));
        require(last > leadership.committed)?;
        require(leadership.log.term_at(last) == Some(leadership.term))?;
        require(is_quorum_of(conf) || is_sofajraft_quorum)?;

        let mut next = self.clone();
        next.members[member].commit(member, last);
        next.leadership_mut(id).committed = last;
        for acknowledged in next.leadership_mut(id).acknowledged.as_flattened_mut() {
            if Index::from(*acknowledged) <= last {
                *acknowledged = 0;
            }
        }
        Some(next)
    }

    /// A follower learns that the entries up to `last` are committed. Models `commit_as_follower`.
    pub(super) fn learn_commit(
        &self,
        member: Address,
        from: LeadershipId,
        last: Index,
    ) -> Option<Self> {
        let sender = self.leadership(from);
        let own = &self.members[member];
        require(own.role == Role::Follower && !own.disk.lacks_database)?;
        require(own.committed < last && last <= sender.committed)?;
        require(own.disk.log.matching_length(&sender.log) >= last)?;

        let mut next = self.heartbeat(member, from)?;
        next.members[member].commit(member, last);
        Some(next)
    }

    /// Replaces a member's entries after `kept` with those of a leader up to `last`, if there are
    /// any. Models `merge_entries`.
    pub(super) fn copy_entries(
        &mut self,
        member: Address,
        from: LeadershipId,
        kept: Index,
        last: Index,
    ) {
        let writes_before = self.acknowledged_writes_of(member);
        if kept < last {
            self.members[member].disk.log.0.truncate(kept);
        }
        for position in kept..last {
            let entry = self.as_stored_by(member, self.leadership(from).log.0[position]);
            self.members[member].disk.log.0.push(entry);
        }

        let log = &self.members[member].disk.log;
        self.record.deleted_writes |= writes_before & !log.writes();
        self.record.mistook_entries |= log.shared_length(&self.leadership(from).log) < last;
    }
}

/// Returns whether an incarnation that `conf` counts for `voter` has acknowledged `index`.
fn has_acknowledged(leadership: &Leadership, conf: Conf, voter: Address, index: Index) -> bool {
    let mut by_incarnation = (0..).zip(leadership.acknowledged[voter]);
    by_incarnation
        .any(|(incarnation, last)| conf.counts(voter, incarnation) && Index::from(last) >= index)
}
