//! Renames the members of a state, so that the search visits only one of the states that differ in
//! nothing but addresses. No action or guarantee depends on the value of an address.

use crate::log::{Address, Addresses, Log, MAX_MEMBERS, Payload};
use crate::member::{Directory, Role};
use crate::state::State;

/// The new address for each old one.
struct Renaming([Address; MAX_MEMBERS]);

impl State {
    /// Returns an equivalent state whose members are sorted, or `None` if they already are. A key
    /// that orders too little costs time, but hides no state.
    pub(crate) fn sorted(&self) -> Option<Self> {
        let mut order: [Address; MAX_MEMBERS] = std::array::from_fn(|address| address);
        order[..self.group.size].sort_by_cached_key(|address| self.sort_key(*address));
        if order.is_sorted() {
            return None;
        }
        let mut renaming = Renaming(order);
        for (new, old) in order.into_iter().enumerate() {
            renaming.0[old] = new;
        }
        let mut sorted = self.clone();
        renaming.rename_state(&mut sorted);
        Some(sorted)
    }

    fn sort_key(&self, address: Address) -> impl Ord {
        let member = &self.members[address];
        let disk = &member.disk;
        let first_leadership = self.leaderships.iter().position(|past| past.leader == address);
        let kind = (!self.group.initial_voters.contains(address), self.is_java(address));
        let past = (first_leadership.unwrap_or(usize::MAX), self.last_incarnations[address]);
        let vote = disk
            .voted_for
            .map(|candidate| (candidate == address, self.members[candidate].disk.log.last_id()));
        let acknowledged = self.leaderships.first().map(|first| first.acknowledged[address]);
        let is_follower = member.role == Role::Follower;
        (kind, past, disk.term, disk.log.last_id(), vote, is_follower, acknowledged)
    }
}

impl Renaming {
    fn rename_state(&self, state: &mut State) {
        self.rename_set(&mut state.group.initial_voters);
        self.rename_set(&mut state.group.java);
        self.rename_set(&mut state.group.repeat_votes);
        self.rename_set(&mut state.group.commit_by_earlier_conf);
        self.rename_set(&mut state.record.lost_votes);
        self.reorder(&mut state.last_incarnations);
        self.reorder(&mut state.members);
        self.reorder(&mut state.unmounted);
        for member in &mut state.members {
            self.rename_directory(&mut member.disk);
            if let Role::Candidate(candidacy) = &mut member.role {
                self.rename_set(&mut candidacy.votes);
                self.reorder(&mut candidacy.incarnations);
            }
        }
        for disk in state.unmounted.iter_mut().flatten() {
            self.rename_directory(disk);
        }
        for numbers in &mut state.moved {
            self.reorder(numbers);
        }
        for leadership in &mut state.leaderships {
            leadership.leader = self.0[leadership.leader];
            self.rename_log(&mut leadership.log);
            self.reorder(&mut leadership.acknowledged);
        }
    }

    fn rename_directory(&self, disk: &mut Directory) {
        disk.voted_for = disk.voted_for.map(|candidate| self.0[candidate]);
        self.rename_log(&mut disk.log);
        if let Some(forced_conf) = &mut disk.forced_conf {
            self.rename_set(&mut forced_conf.voters);
        }
    }

    fn rename_log(&self, log: &mut Log) {
        for entry in &mut log.0 {
            if let Payload::Conf(conf) = &mut entry.payload {
                self.rename_set(&mut conf.voters);
                self.rename_set(&mut conf.old_voters);
                self.reorder(&mut conf.incarnations);
            }
        }
    }

    fn rename_set(&self, set: &mut Addresses) {
        *set = set.iter().map(|address| self.0[address]).collect();
    }

    /// Moves the value of each member to its new address.
    fn reorder<T>(&self, values: &mut [T]) {
        let mut targets = self.0;
        for position in 0..values.len() {
            while targets[position] != position {
                let target = targets[position];
                values.swap(position, target);
                targets.swap(position, target);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Group};

    /// Returns a state in which every field with an address is in use.
    fn state_of_members([leader, candidate, wiped, java, spare]: [Address; 5]) -> State {
        let voters = Addresses::from_iter([leader, candidate, wiped, java]);
        let group = Group { size: 5, initial_voters: voters, ..Group::default() }.with_java(java);
        let mut reported = [0; MAX_MEMBERS];
        reported[wiped] = 2;
        let followers = [candidate, wiped, java];
        let mut steps = vec![Action::Campaign { member: leader }];
        steps.extend(followers.map(|member| Action::Vote { member, candidate: leader }));
        steps.push(Action::Win { member: leader, votes: voters });
        steps.extend(followers.map(|member| Action::Append { member, from: 0, last: 1 }));
        steps.extend([
            Action::Commit { member: leader, last: 1 },
            Action::LoseDirectory { member: wiped },
            Action::Readmit { member: leader, voter: wiped, reported },
            Action::Append { member: wiped, from: 0, last: 2 },
            Action::Campaign { member: candidate },
            Action::ResetPeers { member: spare, voters: [spare].into_iter().collect() },
        ]);
        let take = |state: State, step| state.after(step).unwrap();
        let mut state = steps.into_iter().fold(State::new(group), take);
        state.moved.push(reported);
        state
    }

    #[test]
    fn same_steps_at_other_addresses_give_same_state() {
        let first = state_of_members([1, 2, 3, 4, 0]).sorted().unwrap();
        let second = state_of_members([4, 0, 2, 1, 3]).sorted().unwrap();
        assert_eq!(first, second);
    }
}
