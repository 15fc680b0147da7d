//! Lists the values that the parameters of each action can have.

use super::{Action, Kind};
use crate::log::{Address, Addresses, Incarnations, Index};
use crate::member::Role;
use crate::state::{LeadershipId, State};

impl State {
    /// Returns the actions of one kind that a member can attempt, whether or not they are allowed.
    pub fn attempts(&self, member: Address, kind: Kind) -> Vec<Action> {
        let mut actions = Vec::new();
        self.add_attempts(member, kind, &mut actions);
        actions
    }

    pub(crate) fn add_attempts(&self, member: Address, kind: Kind, actions: &mut Vec<Action>) {
        use Action::*;
        let disk = &self.members[member].disk;
        let is_candidate =
            |other: &Address| matches!(self.members[*other].role, Role::Candidate(_));
        let candidates = (0..self.group.size).filter(is_candidate);
        let kept_lengths = disk.snapshot..disk.log.len();
        let senders = 0..self.leaderships.len() as LeadershipId;
        let sent = self.sent_entries();
        match kind {
            Kind::Campaign => actions.push(Campaign { member }),
            Kind::Vote => actions.extend(candidates.map(|candidate| Vote { member, candidate })),
            Kind::Win => {
                if let Role::Candidate(candidacy) = self.members[member].role {
                    actions.extend(candidacy.votes.subsets().map(|votes| Win { member, votes }));
                }
            }
            Kind::StepDown => {
                let terms = self.members.iter().map(|other| other.disk.term).chain([disk.term + 1]);
                actions.extend(terms.map(|term| StepDown { member, term }));
            }
            Kind::Propose => actions.push(Propose { member }),
            Kind::AppendNoOp => actions.push(AppendNoOp { member }),
            Kind::Heartbeat => actions.extend(senders.map(|from| Heartbeat { member, from })),
            Kind::Append => actions.extend(sent.map(|(from, last)| Append { member, from, last })),
            Kind::LearnCommit => {
                actions.extend(sent.map(|(from, last)| LearnCommit { member, from, last }));
            }
            Kind::Commit
            | Kind::ChangeVoters
            | Kind::Readmit
            | Kind::LeaveJoint
            | Kind::RecordIncarnations => self.add_attempts_of_leader(member, kind, actions),
            Kind::RenewIncarnation => actions.push(RenewIncarnation { member }),
            Kind::ResetPeers => {
                actions.extend(self.sets_of_members().map(|voters| ResetPeers { member, voters }));
            }
            Kind::FindCorruption => actions.push(FindCorruption { member }),
            Kind::AcceptVerdict => {
                actions.extend(senders.map(|from| AcceptVerdict { member, from }));
            }
            Kind::DiscardDatabase => {
                let is_committed = |(from, last): &(LeadershipId, Index)| {
                    *last <= self.leadership(*from).committed
                };
                let discard = |(from, last)| DiscardDatabase { member, from, last };
                actions.extend(sent.filter(is_committed).map(discard));
            }
            Kind::FinishImport => actions.push(FinishImport { member }),
            Kind::Restart => actions.push(Restart { member }),
            Kind::LoseDirectory => actions.push(LoseDirectory { member }),
            Kind::ReturnDirectory => actions.push(ReturnDirectory { member }),
            Kind::LoseEntries => {
                actions.extend(kept_lengths.map(|kept| LoseEntries { member, kept }))
            }
            Kind::LoseMetadata => actions.push(LoseMetadata { member }),
            Kind::LoseDatabase => actions.push(LoseDatabase { member }),
            Kind::RollBack => actions.extend(kept_lengths.map(|kept| RollBack { member, kept })),
            Kind::SwapDirectories => {
                actions.extend((0..self.group.size).map(|other| SwapDirectories { member, other }));
            }
            Kind::CopyDirectory => {
                let originals = 0..self.group.size;
                actions.extend(originals.map(|original| CopyDirectory { member, original }));
            }
        }
    }

    fn add_attempts_of_leader(&self, member: Address, kind: Kind, actions: &mut Vec<Action>) {
        use Action::*;
        let Some(id) = self.leadership_of(member) else { return };
        let conf = self.conf(member);
        let unrecorded = |voters: Addresses| voters.filter(|voter| conf.incarnations[voter] == 0);
        match kind {
            Kind::Commit => {
                let uncommitted = self.leadership(id).committed + 1..=self.leadership(id).log.len();
                actions.extend(uncommitted.map(|last| Commit { member, last }));
            }
            Kind::ChangeVoters => {
                for voters in self.sets_of_members() {
                    let involved = voters.iter().chain(conf.voters.iter()).collect();
                    let reports = self.reports(unrecorded(involved));
                    actions.extend(reports.map(|reported| ChangeVoters {
                        member,
                        voters,
                        reported,
                    }));
                }
            }
            Kind::Readmit => {
                for voter in conf.voters.iter() {
                    let reports = self.reports(unrecorded(conf.voters).with(voter));
                    actions.extend(reports.map(|reported| Readmit { member, voter, reported }));
                }
            }
            Kind::LeaveJoint => {
                let reports = self.reports(unrecorded(conf.voters));
                actions.extend(reports.map(|reported| LeaveJoint { member, reported }));
            }
            Kind::RecordIncarnations => {
                let reports = self.reports(unrecorded(conf.voters));
                actions.extend(reports.map(|reported| RecordIncarnations { member, reported }));
            }
            _ => unreachable!("{kind:?} is not limited to leaders"),
        }
    }

    /// Returns each index of each leadership.
    fn sent_entries(&self) -> impl Iterator<Item = (LeadershipId, Index)> {
        let senders = (0..).zip(&self.leaderships);
        senders.flat_map(|(from, sender)| (1..=sender.log.len()).map(move |last| (from, last)))
    }

    fn sets_of_members(&self) -> impl Iterator<Item = Addresses> {
        Addresses::from_iter(0..self.group.size).subsets()
    }

    /// Returns every combination in which each of `members` has reported any of its incarnations,
    /// or none.
    fn reports(&self, members: Addresses) -> impl Iterator<Item = Incarnations> {
        let mut reports = vec![Incarnations::default()];
        for member in members.iter() {
            for mut report in reports.clone() {
                for incarnation in 1..=self.last_incarnations[member] {
                    report[member] = incarnation;
                    reports.push(report);
                }
            }
        }
        reports.into_iter()
    }
}
