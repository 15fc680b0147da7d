//! The state of a whole group, including its messages in flight.

use crate::actions::Action;
use crate::guarantees::Record;
use crate::log::{
    Address, Addresses, Conf, Entry, HistoryId, Incarnations, Index, Log, MAX_INCARNATION,
    MAX_MEMBERS, Payload, Term, Writes,
};
use crate::member::{Directory, Member, Role};

/// The properties of a group that never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    /// The number of addresses, at most five.
    pub size: usize,
    /// The initial configuration. The other members are spares, which start without one.
    pub initial_voters: Addresses,
    /// The members that run SOFAJRaft. They know neither incarnations nor history IDs.
    pub java: Addresses,
    /// The members that repeat a vote for the same address, as SOFAJRaft does.
    pub repeat_votes: Addresses,
    /// The members that may commit an entry by the configuration at its index, as SOFAJRaft does.
    pub commit_by_earlier_conf: Addresses,
    /// Whether leaders add and readmit a voter that has the directory of another. They do not.
    pub records_any_directory: bool,
    /// Whether a member halts on the verdict of a leader of another term. It does not.
    pub accepts_old_verdicts: bool,
}

impl Group {
    /// Returns a group of `count` voters.
    pub fn of_voters(count: usize) -> Self {
        Self { size: count, initial_voters: (0..count).collect(), ..Self::default() }
    }

    /// Adds a member that is not a voter yet.
    pub const fn with_spare(self) -> Self {
        Self { size: self.size + 1, ..self }
    }

    /// Makes the member at `address` run SOFAJRaft.
    pub const fn with_java(self, address: Address) -> Self {
        let java = self.java.with(address);
        Self { java, repeat_votes: java, commit_by_earlier_conf: java, ..self }
    }

    /// Returns the steps in which member 0 bootstraps the group, and all voters commit its entry.
    pub fn bootstrap(self) -> Vec<Action> {
        let followers = || self.initial_voters.iter().skip(1);
        let mut steps = vec![Action::Campaign { member: 0 }];
        steps.extend(followers().map(|member| Action::Vote { member, candidate: 0 }));
        steps.push(Action::Win { member: 0, votes: self.initial_voters });
        steps.extend(followers().map(|member| Action::Append { member, from: 0, last: 1 }));
        steps.push(Action::Commit { member: 0, last: 1 });
        steps.extend(followers().map(|member| Action::LearnCommit { member, from: 0, last: 1 }));
        steps
    }
}

/// Numbers the leaderships in the order of their elections, from 0.
pub type LeadershipId = u8;

/// The time from one won election until the leader steps down. It remains in the state afterwards,
/// because its requests may still be in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Leadership {
    /// The address of the leader.
    pub leader: Address,
    /// Its term.
    pub term: Term,
    /// Its log, of which it may have sent any part.
    pub log: Log,
    pub(crate) history: HistoryId,
    pub(crate) committed: Index,
    /// Whether the leader has halted for a repair, so that it checks no other member.
    pub(crate) has_diverged: bool,
    /// The last index that each incarnation at each address has acknowledged. To keep equivalent
    /// states equal, this is 0 once the acknowledgement can commit nothing.
    pub(crate) acknowledged: [[u8; MAX_INCARNATION as usize + 1]; MAX_MEMBERS],
    /// The leadership that began this history, or `None` for the group's original history. Only the
    /// guarantees read this, so they need not trust the history IDs.
    pub(crate) origin: Option<LeadershipId>,
    /// The writes that this history must have inherited. Only the guarantees read this.
    pub(crate) inherited_writes: Writes,
}

/// One state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The properties that never change.
    pub group: Group,
    /// The member at each address.
    pub members: Vec<Member>,
    /// The directory that each address had before its current one, if it can still return.
    pub(crate) unmounted: Vec<Option<Directory>>,
    /// All leaderships so far.
    pub leaderships: Vec<Leadership>,
    /// The highest incarnation that each address has had.
    pub last_incarnations: Incarnations,
    /// For each incarnation that has been at several addresses, its number at each of them.
    pub(crate) moved: Vec<Incarnations>,
    /// The number of writes that clients have proposed.
    pub write_count: u8,
    pub(crate) record: Record,
}

impl State {
    /// Returns the state in which all members have just started with empty directories.
    pub fn new(group: Group) -> Self {
        let mut state = Self {
            group,
            members: Vec::new(),
            unmounted: vec![None; group.size],
            leaderships: Vec::new(),
            last_incarnations: Incarnations::default(),
            moved: Vec::new(),
            write_count: 0,
            record: Record::default(),
        };
        for address in 0..group.size {
            let disk = state.empty_directory(address);
            state.members.push(Member::start(disk));
        }
        state
    }

    /// Returns the configuration that is in effect on a member. Models `active_conf`.
    pub fn conf(&self, address: Address) -> Conf {
        let member = &self.members[address];
        if let Some(voters) = member.forced_voters() {
            return Conf::stable(voters);
        }
        if member.disk.log.is_empty() && self.group.initial_voters.contains(address) {
            return Conf::stable(self.group.initial_voters);
        }
        member.disk.log.last_conf()
    }

    /// Returns the current leadership of a member.
    pub fn leadership_of(&self, address: Address) -> Option<LeadershipId> {
        match self.members[address].role {
            Role::Leader(id) => Some(id),
            _ => None,
        }
    }

    /// Returns a current or past leadership.
    pub fn leadership(&self, id: LeadershipId) -> &Leadership {
        &self.leaderships[usize::from(id)]
    }

    pub(crate) fn leadership_mut(&mut self, id: LeadershipId) -> &mut Leadership {
        &mut self.leaderships[usize::from(id)]
    }

    pub(crate) const fn is_java(&self, address: Address) -> bool {
        self.group.java.contains(address)
    }

    pub(crate) fn empty_directory(&mut self, address: Address) -> Directory {
        if !self.is_java(address) {
            self.last_incarnations[address] += 1;
        }
        Directory { incarnation: self.last_incarnations[address], ..Directory::default() }
    }

    /// Makes a member a follower in `term`. Models `step_down`.
    pub(crate) fn become_follower(&mut self, address: Address, term: Term) {
        if let Some(id) = self.leadership_of(address) {
            self.leadership_mut(id).acknowledged = Default::default();
        }
        let member = &mut self.members[address];
        assert!(term >= member.disk.term, "a term must not decrease");
        member.role = Role::Follower;
        if term > member.disk.term {
            member.disk.term = term;
            member.disk.voted_for = None;
        }
    }

    /// Appends an entry to the log of a current leader. Models `append_as_leader`.
    pub(crate) fn append_as_leader(&mut self, id: LeadershipId, payload: Payload) {
        let Leadership { leader, term, .. } = *self.leadership(id);
        let entry = self.as_stored_by(leader, Entry { term, payload, author: id });
        self.members[leader].disk.log.0.push(entry);
        self.leadership_mut(id).log.0.push(entry);
    }

    pub(crate) fn as_stored_by(&self, address: Address, entry: Entry) -> Entry {
        if self.is_java(address) { entry.stripped() } else { entry }
    }
}
