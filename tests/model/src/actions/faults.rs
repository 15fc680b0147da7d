//! Crashes and disk faults. Each ends with a start of the member, which models `NodeState::new`. A
//! member that is down needs no action: it is one that takes no steps.

use super::require;
use crate::log::{Address, HistoryId, Index, MAX_INCARNATION};
use crate::member::{Directory, Member};
use crate::state::State;

impl State {
    /// A member crashes, and starts with the same directory.
    pub(super) fn restart(&self, member: Address) -> Option<Self> {
        Some(self.started_with(member, self.members[member].disk.clone()))
    }

    /// A member starts with an empty directory, because its disk has failed or is not mounted.
    pub(super) fn lose_directory(&self, member: Address) -> Option<Self> {
        require(self.last_incarnations[member] < MAX_INCARNATION)?;

        let mut next = self.clone();
        let disk = next.empty_directory(member);
        next.unmounted[member] = Some(self.members[member].disk.clone());
        let mut next = next.started_after_loss(member, disk);
        next.record_lost_votes(member);
        Some(next)
    }

    /// A member starts with its previous directory. The one that it leaves can return in turn.
    pub(super) fn return_directory(&self, member: Address) -> Option<Self> {
        let disk = self.unmounted[member].clone()?;

        let mut next = self.started_with(member, disk);
        next.unmounted[member] = Some(self.members[member].disk.clone());
        Some(next)
    }

    /// A member finds that its entries after `kept` are corrupt. Models `meta_after_loss`.
    pub(super) fn lose_entries(&self, member: Address, kept: Index) -> Option<Self> {
        let mut disk = self.members[member].disk.clone();
        disk.log.0.truncate(kept);
        disk.forced_conf = None;
        require(is_repairable(member, &disk))?;

        self.started_after_loss(member, disk).renew_incarnation(member)
    }

    /// A member finds that its term and vote are corrupt. Models `meta_after_loss`.
    pub(super) fn lose_metadata(&self, member: Address) -> Option<Self> {
        let mut disk = self.members[member].disk.clone();
        disk.history = HistoryId::default();
        require(is_repairable(member, &disk))?;

        disk.term = disk.log.last_term();
        disk.voted_for = None;
        disk.has_diverged = false;
        disk.forced_conf = None;
        disk.history = disk.log.last_conf().history;
        let mut next = self.started_after_loss(member, disk);
        next.record_lost_votes(member);
        next.renew_incarnation(member)
    }

    /// A member starts with its log, but without its database.
    pub(super) fn lose_database(&self, member: Address) -> Option<Self> {
        let disk = Directory { lacks_database: true, ..self.members[member].disk.clone() };
        Some(self.started_after_loss(member, disk))
    }

    /// A member starts with an old copy of its directory, whose log ends at `kept`.
    pub(super) fn roll_back(&self, member: Address, kept: Index) -> Option<Self> {
        let mut disk = self.members[member].disk.clone();
        disk.log.0.truncate(kept);

        let mut next = self.started_after_loss(member, disk);
        next.record.rolled_back = true;
        Some(next)
    }

    fn started_with(&self, member: Address, disk: Directory) -> Self {
        let mut next = self.clone();
        next.become_follower(member, self.members[member].disk.term);
        next.members[member] = Member::start(disk);
        next
    }

    pub(super) fn started_after_loss(&self, member: Address, disk: Directory) -> Self {
        let mut next = self.started_with(member, disk);
        next.record.had_disk_fault = true;
        next
    }
}

/// Returns whether a member starts after it has detected a loss. Models `check_repairable`.
fn is_repairable(member: Address, disk: &Directory) -> bool {
    let conf = disk.log.last_conf();
    let may_be_voter = conf.all_voters().contains(member) || disk.log.is_empty();
    !may_be_voter || conf.incarnations[member] != 0 || disk.history != HistoryId::default()
}
