//! Logs, their entries, and the configurations in them.

use std::fmt;

use crate::state::LeadershipId;

/// The highest number of members.
pub(crate) const MAX_MEMBERS: usize = 5;
/// The highest incarnation at one address.
pub const MAX_INCARNATION: Incarnation = 5;

/// The address of a member, from 0.
pub type Address = usize;
/// A Raft term.
pub type Term = u8;
/// The position of an entry, from 1.
pub type Index = usize;
/// The term and the index of an entry. A log with a greater last ID is more up to date.
pub type LogId = (Term, u8);
/// Numbers the incarnations at one address, from 1. As on the wire, 0 means that there is none.
pub type Incarnation = u8;
/// An incarnation for each address.
pub type Incarnations = [Incarnation; MAX_MEMBERS];
/// A set of writes, with one bit for the number of each.
pub(crate) type Writes = u32;

/// A set of addresses.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Addresses(u8);

impl Addresses {
    /// Returns whether `address` is in the set.
    pub const fn contains(self, address: Address) -> bool {
        self.0 >> address & 1 == 1
    }

    /// Returns the addresses in ascending order.
    pub fn iter(self) -> impl Iterator<Item = Address> {
        (0..MAX_MEMBERS).filter(move |address| self.contains(*address))
    }

    pub(crate) const fn len(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns whether the set has no address.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) const fn with(self, address: Address) -> Self {
        Self(self.0 | 1 << address)
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn filter(self, keep: impl Fn(Address) -> bool) -> Self {
        self.iter().filter(|address| keep(*address)).collect()
    }

    /// Returns the subsets that are not empty.
    pub(crate) fn subsets(self) -> impl Iterator<Item = Self> {
        (1..=self.0).map(Self).filter(move |subset| subset.minus(self).is_empty())
    }

    const fn is_majority_of(self, voters: Self) -> bool {
        2 * Self(self.0 & voters.0).len() > voters.len()
    }
}

impl FromIterator<Address> for Addresses {
    fn from_iter<I: IntoIterator<Item = Address>>(addresses: I) -> Self {
        addresses.into_iter().fold(Self::default(), Self::with)
    }
}

impl fmt::Debug for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Identifies a history. As on the wire, 0 means that an ID is unknown or not generated yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HistoryId {
    /// The ID that the first leader of the history generated.
    pub current: u8,
    /// The ID of the history from which a forced configuration has forked this one.
    pub parent: u8,
    /// The last entry that was inherited from the parent.
    pub fork: LogId,
}

impl HistoryId {
    pub(crate) const fn latest(self) -> u8 {
        if self.current == 0 { self.parent } else { self.current }
    }

    /// Returns the ID of a fork after the entry `last`, until that fork has a leader.
    pub(crate) fn child(self, last: LogId) -> Self {
        match self.latest() {
            0 => Self::default(),
            parent => Self { current: 0, parent, fork: last },
        }
    }

    /// Returns whether this ID from a log replaces the `stored` one. Models `supersedes`.
    pub(crate) fn supersedes(self, stored: Self) -> bool {
        let ends_recovery = stored.current == 0 && self.parent == stored.parent;
        let is_later = ends_recovery || self.fork >= stored.fork;
        self.current != 0 && self.current != stored.parent && is_later
    }
}

/// A configuration. Models `ConfigurationEntry`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Conf {
    /// The voters; in a joint configuration, the new ones.
    pub voters: Addresses,
    /// The old voters of a joint configuration; otherwise empty.
    pub old_voters: Addresses,
    /// The incarnations that are recorded for the voters.
    pub incarnations: Incarnations,
    /// The history of the leader that appended this configuration.
    pub history: HistoryId,
}

impl Conf {
    pub(crate) fn stable(voters: Addresses) -> Self {
        Self { voters, ..Self::default() }
    }

    pub(crate) fn joint(voters: Addresses, old_voters: Addresses) -> Self {
        Self { voters, old_voters, ..Self::default() }
    }

    pub(crate) const fn is_joint(self) -> bool {
        !self.old_voters.is_empty()
    }

    pub(crate) const fn all_voters(self) -> Addresses {
        Addresses(self.voters.0 | self.old_voters.0)
    }

    pub(crate) const fn is_quorum(self, members: Addresses) -> bool {
        members.is_majority_of(self.voters)
            && (!self.is_joint() || members.is_majority_of(self.old_voters))
    }

    /// Returns whether a vote or an acknowledgement of this incarnation counts for `voter`.
    pub(crate) const fn counts(self, voter: Address, incarnation: Incarnation) -> bool {
        self.incarnations[voter] == 0 || self.incarnations[voter] == incarnation
    }

    /// Records `incarnations` for the voters that have none yet.
    pub(crate) fn record(&mut self, incarnations: Incarnations) {
        for voter in self.all_voters().iter() {
            if self.incarnations[voter] == 0 {
                self.incarnations[voter] = incarnations[voter];
            }
        }
    }

    /// Takes from `previous` what a SOFAJRaft member has stripped. Models `inherit_missing`.
    fn inherit_missing(mut self, previous: Self) -> Self {
        if self.incarnations == Incarnations::default() {
            self.record(previous.incarnations);
        }
        if self.history.current == 0 {
            self.history = previous.history;
        }
        self
    }
}

/// The content of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// A client's write. Writes are numbered from 0.
    Write(u8),
    /// A configuration. Each term starts with one.
    Conf(Conf),
    /// Nothing.
    NoOp,
}

/// A log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The content.
    pub payload: Payload,
    /// The leadership that created the entry. Only the guarantees read this, so they need not
    /// assume that a term and an index identify an entry.
    pub(crate) author: LeadershipId,
}

impl Entry {
    /// Returns the entry as SOFAJRaft stores it: without incarnations and history ID.
    pub(crate) fn stripped(mut self) -> Self {
        if let Payload::Conf(conf) = &mut self.payload {
            *conf = Conf::joint(conf.voters, conf.old_voters);
        }
        self
    }
}

/// A log. It includes the entries that a snapshot has replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Log(pub Vec<Entry>);

impl Log {
    pub(crate) const fn len(&self) -> Index {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        Some(self.0.get(index.checked_sub(1)?)?.term)
    }

    pub(crate) fn last_term(&self) -> Term {
        self.term_at(self.len()).unwrap_or_default()
    }

    pub(crate) fn last_id(&self) -> LogId {
        (self.last_term(), self.len() as u8)
    }

    /// Returns the configuration that is in effect at `index`.
    pub(crate) fn conf_at(&self, index: Index) -> Conf {
        let mut latest = Conf::default();
        for entry in &self.0[..index] {
            if let Payload::Conf(conf) = entry.payload {
                latest = conf.inherit_missing(latest);
            }
        }
        latest
    }

    pub(crate) fn last_conf(&self) -> Conf {
        self.conf_at(self.len())
    }

    pub(crate) fn last_conf_index(&self) -> Index {
        let position = self.0.iter().rposition(|entry| matches!(entry.payload, Payload::Conf(_)));
        position.map_or(0, |position| position + 1)
    }

    /// Returns the index up to which the logs have equal terms, which is all that members compare.
    pub fn matching_length(&self, other: &Self) -> Index {
        self.0.iter().zip(&other.0).take_while(|(own, other)| own.term == other.term).count()
    }

    /// Returns the index up to which the logs really have the same entries.
    pub(crate) fn shared_length(&self, other: &Self) -> Index {
        self.0.iter().zip(&other.0).take_while(|(own, other)| own.author == other.author).count()
    }

    pub(crate) fn writes_up_to(&self, index: Index) -> Writes {
        let mut writes = 0;
        for entry in &self.0[..index] {
            if let Payload::Write(number) = entry.payload {
                writes |= 1 << number;
            }
        }
        writes
    }

    pub(crate) fn writes(&self) -> Writes {
        self.writes_up_to(self.len())
    }
}
