//! Data directories that appear at another address, because a member has moved or was copied.
//!
//! The model numbers the incarnations of each address, whereas a real one keeps its ID when it
//! moves. [`State::moved`] therefore lists the numbers that stand for one ID.
//!
//! A member that has seeds then asks the leader to replace its old address, and one with an empty
//! directory asks to be added. Both are ordinary changes: `ChangeVoters` includes them.

use super::require;
use crate::log::{Address, Addresses, Conf, Incarnation, Incarnations, MAX_INCARNATION};
use crate::state::State;

impl State {
    /// Two members start with each other's directory. If one is an empty spare, the other has moved
    /// to its address.
    pub(super) fn swap_directories(&self, member: Address, other: Address) -> Option<Self> {
        require(member < other)?;

        let mut next = self.clone();
        next.start_with_directory_of(member, self, other)?;
        next.start_with_directory_of(other, self, member)?;
        Some(next)
    }

    /// A member starts with a copy of the directory of `original`, which keeps running.
    pub(super) fn copy_directory(&self, member: Address, original: Address) -> Option<Self> {
        require(member != original && !self.members[original].disk.log.is_empty())?;

        let mut next = self.clone();
        next.record.has_copy = true;
        next.start_with_directory_of(member, self, original)?;
        Some(next)
    }

    /// Returns whether `conf` records one directory for `voter` and for another of `voters`. Models
    /// `directory_owner`.
    pub(crate) fn shares_directory(&self, conf: Conf, voter: Address, voters: Addresses) -> bool {
        let is_recorded = |numbers: &Incarnations, address: Address| {
            numbers[address] != 0 && numbers[address] == conf.incarnations[address]
        };
        let mut directories = self.moved.iter().filter(|numbers| is_recorded(numbers, voter));
        directories
            .any(|numbers| voters.iter().any(|other| other != voter && is_recorded(numbers, other)))
    }

    /// Starts `member` with the directory that `owner` has in the state `before`.
    fn start_with_directory_of(
        &mut self,
        member: Address,
        before: &Self,
        owner: Address,
    ) -> Option<()> {
        require(self.group.java.is_empty())?;

        let mut disk = before.members[owner].disk.clone();
        disk.incarnation = self.number_at(member, owner, disk.incarnation)?;
        *self = self.started_after_loss(member, disk);
        Some(())
    }

    /// Returns the number that the `incarnation` of `owner` has at the address `member`.
    fn number_at(
        &mut self,
        member: Address,
        owner: Address,
        incarnation: Incarnation,
    ) -> Option<Incarnation> {
        let known = self.moved.iter().position(|numbers| numbers[owner] == incarnation);
        let position = known.unwrap_or_else(|| {
            self.moved.push(Incarnations::default());
            self.moved.len() - 1
        });
        let numbers = &mut self.moved[position];
        numbers[owner] = incarnation;
        if numbers[member] == 0 {
            require(self.last_incarnations[member] < MAX_INCARNATION)?;
            self.last_incarnations[member] += 1;
            numbers[member] = self.last_incarnations[member];
        } else {
            // A copy that takes the place of its original may be older.
            self.record.rolled_back |= self.record.has_copy;
        }
        Some(numbers[member])
    }
}
