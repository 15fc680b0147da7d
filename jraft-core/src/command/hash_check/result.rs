//! The outcome of a hash check, and the members that it shows to be wrong.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use jraft_consensus::NodeStatus;
use jraft_spi::{LogIndex, PeerId};
use serde::{Deserialize, Serialize};

use crate::state_machine::Shapes;

/// The recent hashes of one member, by the index of the hash check entry.
pub(crate) type StateHashes = BTreeMap<LogIndex, StateHash>;

/// What a hash depends on, besides the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HashContext {
    /// The [sum](super::sums) of all entries so far. `None` before the protocol version that has
    /// it. Until then, hashes depend on the order of maps.
    pub(crate) entries: Option<u64>,
    /// The end of the snapshot that the member has received since all last matched, or zero.
    pub(crate) copied_at: LogIndex,
    /// The database library of a `StoredApp`.
    pub(crate) engine: Option<String>,
    /// The structs in the state of an `App`.
    pub(crate) shapes: Shapes,
}

/// The hash of one member's state at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateHash {
    /// The member is still computing the hash.
    Pending,
    /// The member has computed the hash.
    Computed {
        /// The member's `App::VERSION`, or the schema version of a `StoredApp`. Hashes from
        /// different versions are not comparable.
        app_version: u32,
        /// The name, length and checksum of each part of the state.
        hash: String,
    },
    /// No hash is available, for the given reason.
    Unavailable(String),
}

impl StateHash {
    const fn is_computed(&self) -> bool {
        matches!(self, Self::Computed { .. })
    }
}

/// The result of [`CliService::check_hash`](crate::admin::CliService::check_hash):
/// the state hashes of all members at one log index.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashCheck {
    /// The index at which the states were hashed.
    pub index: LogIndex,
    /// The hash of each voter and learner.
    pub members: BTreeMap<PeerId, StateHash>,
    /// The index of the latest earlier check at which all hashes matched.
    pub last_match: Option<LogIndex>,
    /// Lists the members that have tried to hash their state, except those of 00c3e06d.
    contexts: BTreeMap<PeerId, HashContext>,
}

impl HashCheck {
    pub(super) fn new(
        index: LogIndex,
        by_peer: BTreeMap<PeerId, StateHashes>,
        contexts: BTreeMap<PeerId, HashContext>,
    ) -> Self {
        let last_match = last_match_before(index, &by_peer);
        let mut members = BTreeMap::new();
        for (peer, mut hashes) in by_peer {
            members.insert(peer, hashes.remove(&index).unwrap_or(StateHash::Pending));
        }
        Self { index, members, last_match, contexts }
    }

    /// Returns one list of members for each distinct pair of application version and hash, longest
    /// list first. Members without a hash are omitted.
    pub fn states(&self) -> Vec<Vec<&PeerId>> {
        let mut states: BTreeMap<_, Vec<&PeerId>> = BTreeMap::new();
        for (peer, hash) in &self.members {
            if let StateHash::Computed { app_version, hash, .. } = hash {
                states.entry((app_version, hash)).or_default().push(peer);
            }
        }
        let mut states: Vec<_> = states.into_values().collect();
        states.sort_by_key(|peers| Reverse(peers.len()));
        states
    }

    /// Returns whether two members have different hashes, although their binaries would give one
    /// state the same hash.
    ///
    /// That requires the same application version, the same fields in the state of an `App`, and
    /// the same version of a database library.
    pub fn has_diverged(&self) -> bool {
        self.members.keys().any(|peer| self.differing_from(peer).next().is_some())
    }

    /// Returns whether every member returned a hash and all hashes match.
    pub fn is_consistent(&self) -> bool {
        self.states().len() == 1 && self.members.values().all(StateHash::is_computed)
    }

    /// Returns whether both members have a hash, and would have the same for the same state.
    fn are_comparable(&self, first: &PeerId, second: &PeerId) -> bool {
        let version = |peer| match self.members.get(peer)? {
            StateHash::Computed { app_version, .. } => Some(app_version),
            StateHash::Pending | StateHash::Unavailable(_) => None,
        };
        let contexts = self.contexts.get(first).zip(self.contexts.get(second));
        version(first).is_some()
            && version(first) == version(second)
            && contexts.is_none_or(|(first, second)| {
                first.engine == second.engine && !first.shapes.conflicts_with(&second.shapes)
            })
    }

    /// Returns the members that are known to have another state than `reference`.
    pub(super) fn differing_from(&self, reference: &PeerId) -> impl Iterator<Item = &PeerId> {
        self.members.keys().filter(move |peer| {
            self.are_comparable(peer, reference) && self.members[*peer] != self.members[reference]
        })
    }

    /// Returns whether both members are known to have applied the same entries.
    fn have_same_entries(&self, first: &PeerId, second: &PeerId) -> bool {
        let contexts = self.contexts.get(first).zip(self.contexts.get(second));
        contexts.is_some_and(|(first, second)| {
            first.entries.is_some() && first.entries == second.entries
        })
    }

    /// Returns a member that is known to have the right state, given the status of the `leader`.
    ///
    /// That is one of a majority, or else a leader with a database, whose state has produced the
    /// acknowledged replies and writes. Even such a leader yields to a majority, which has stored
    /// all those writes too, while it may have lost rows before it was elected.
    pub(super) fn reference(&self, leader: &NodeStatus, has_database: bool) -> Option<&PeerId> {
        let has_majority = |peer: &&PeerId| leader.is_quorum(|voter| self.confirms(voter, peer));
        let leads_database = |peer: &&PeerId| has_database && **peer == leader.id;
        let peers = || self.members.keys();
        // The snapshot for a repair comes from the leader, or its successor if it is wrong too.
        peers().find(has_majority).or_else(|| peers().find(leads_database)).filter(|reference| {
            self.are_comparable(reference, &leader.id)
                && self.have_same_entries(reference, &leader.id)
        })
    }

    /// Returns whether `voter` has computed the state of `peer` by itself. If it has received its
    /// state later than a member that differs, it may only have copied the error.
    fn confirms(&self, voter: &PeerId, peer: &PeerId) -> bool {
        let copied_at = |member| self.contexts.get(member).map(|context| context.copied_at);
        self.are_comparable(voter, peer)
            && self.members[voter] == self.members[peer]
            && self.differing_from(peer).all(|other| copied_at(voter) <= copied_at(other))
    }

    /// Returns the members whose state may be replaced with that of `reference`. One with other
    /// entries may have the only copy of a write.
    pub(super) fn repairable(&self, reference: &PeerId) -> impl Iterator<Item = &PeerId> {
        self.differing_from(reference).filter(move |peer| self.have_same_entries(peer, reference))
    }

    /// Returns why the states of an `App` cannot be compared, although the members run one version.
    pub(super) fn obstacle(&self) -> Option<String> {
        // The next protocol version may be able to compare them.
        self.contexts.values().next()?.entries?;
        let failure = self.contexts.keys().find_map(|peer| match &self.members[peer] {
            StateHash::Unavailable(reason) => Some(reason.clone()),
            StateHash::Pending | StateHash::Computed { .. } => None,
        });
        let is_unexplained = self.states().len() > 1 && self.app_versions().len() == 1;
        failure.or_else(|| (is_unexplained && !self.has_diverged()).then(|| OTHER_BINARIES.into()))
    }

    /// Describes how `peer` differs from `reference`, without naming `peer`.
    pub(super) fn describe_difference(&self, reference: &PeerId) -> String {
        let states = self.states();
        let right = states.iter().find(|peers| peers.contains(&reference));
        let right = format_peers(right.expect("a reference must have a hash"));
        match self.last_match {
            Some(index) => {
                format!("its state differs from that of {right}, but matched at {index}")
            }
            None => format!("its state differs from that of {right}"),
        }
    }

    /// Describes the `largest` set of members with one state, and the `others`.
    fn write_divergence(
        &self,
        f: &mut fmt::Formatter<'_>,
        largest: &[&PeerId],
        others: &[Vec<&PeerId>],
    ) -> fmt::Result {
        let index = self.index;
        for other in others {
            // Only a larger set of members shows that the others are the odd ones out.
            let verb = if other.len() < largest.len() { "diverged" } else { "differed" };
            let subject = format_peers(other);
            write!(f, "{subject} {verb} from {} at index {index}; ", format_peers(largest))?;
        }
        if others.iter().any(|other| other.len() == largest.len()) {
            f.write_str("there is no majority; ")?;
        }
        match self.last_match {
            Some(index) => write!(f, "all states matched at index {index}")?,
            None => f.write_str("no earlier match is known")?,
        }
        let mut sums = self.contexts.values().map(|context| context.entries);
        let first_sum = sums.next();
        let has_one_log = sums.all(|sum| Some(sum) == first_sum);
        f.write_str(if has_one_log { DIVERGENCE_HINT } else { OTHER_ENTRIES_HINT })
    }

    /// Returns each application version in use, with one member that runs it.
    fn app_versions(&self) -> BTreeMap<u32, &PeerId> {
        let mut versions = BTreeMap::new();
        for (peer, hash) in &self.members {
            if let StateHash::Computed { app_version, .. } = hash {
                versions.insert(*app_version, peer);
            }
        }
        versions
    }
}

/// Returns the index of the latest check before `end` at which all members computed the same hash.
fn last_match_before(end: LogIndex, by_peer: &BTreeMap<PeerId, StateHashes>) -> Option<LogIndex> {
    let first_hashes = by_peer.values().next()?;
    for (index, hash) in first_hashes.range(..end).rev() {
        if hash.is_computed() && by_peer.values().all(|hashes| hashes.get(index) == Some(hash)) {
            return Some(*index);
        }
    }
    None
}

impl fmt::Display for HashCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.index;
        match &self.states()[..] {
            [] => write!(f, "no member returned a state hash at index {index}")?,
            [peers] if peers.len() == 1 => {
                write!(f, "only {} returned a state hash at index {index}", peers[0])?;
            }
            [peers] if !self.is_consistent() => {
                let peers = format_peers(peers);
                write!(f, "only {peers} returned a state hash at index {index}; theirs match")?;
            }
            [peers] => write!(f, "{} have the same state at index {index}", format_peers(peers))?,
            [largest, others @ ..] if self.has_diverged() => {
                self.write_divergence(f, largest, others)?;
            }
            _ if self.app_versions().len() > 1 => {
                for (version, peer) in self.app_versions() {
                    write!(f, "{peer} runs application version {version}; ")?;
                }
                f.write_str("retry when all members run the same version")?;
            }
            _ => f.write_str(OTHER_BINARIES)?,
        }
        for (peer, hash) in &self.members {
            if let StateHash::Unavailable(reason) = hash {
                write!(f, "\n{peer}: {reason}")?;
            }
        }
        Ok(())
    }
}

const DIVERGENCE_HINT: &str = ". Check that all members run the same binary and started from the \
    same state and migrations, and that SQL functions and the `apply` of an `App` do not depend \
    on clocks, random numbers, `HashMap` order or `#[serde(skip)]` fields. See \
    docs/tasks/divergence.md#state-divergence";
pub(super) const OTHER_ENTRIES_HINT: &str = ". The members have applied different entries, so each \
    may have the only copy of a write. See docs/tasks/divergence.md#different-entries";
const OTHER_BINARIES: &str = "the members' binaries have different fields in the state, or \
    different versions of the database; retry when all run the same binary";

/// Formats peers as `a, b and c`.
fn format_peers(peers: &[&PeerId]) -> String {
    let names: Vec<String> = peers.iter().map(|peer| peer.to_string()).collect();
    match &names[..] {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a member's recent hashes: the given strings at log indexes 1, 2 and so on, all
    /// computed by application version `app_version`.
    fn hashes(app_version: u32, hashes: &[&str]) -> StateHashes {
        let computed = |hash: &&str| StateHash::Computed { app_version, hash: (*hash).to_owned() };
        (1..).map(LogIndex).zip(hashes.iter().map(computed)).collect()
    }

    fn peer(address: &str) -> PeerId {
        address.parse().unwrap()
    }

    /// Returns the result of a check at `index`, given the hashes of `a:1`, `b:1` and `c:1`.
    fn check<const N: usize>(index: u64, members: [StateHashes; N]) -> HashCheck {
        let peers = ["a:1", "b:1", "c:1"].map(peer);
        let context = HashContext { entries: Some(0), ..HashContext::default() };
        let contexts = peers.iter().take(N).map(|peer| (peer.clone(), context.clone()));
        let contexts = contexts.collect();
        HashCheck::new(LogIndex(index), peers.into_iter().zip(members).collect(), contexts)
    }

    #[test]
    fn message_names_diverged_member_and_last_match() {
        let majority = hashes(1, &["x", "y", "z"]);
        let check = check(3, [majority.clone(), majority, hashes(1, &["x", "u", "v"])]);
        let expected = "c:1 diverged from a:1 and b:1 at index 3; all states matched at index 1";
        assert_eq!(check.to_string(), format!("{expected}{DIVERGENCE_HINT}"));
        assert!(check.has_diverged() && !check.is_consistent());
    }

    #[test]
    fn message_blames_no_member_of_a_tie() {
        let message = check(1, [hashes(1, &["x"]), hashes(1, &["y"])]).to_string();
        let expected = "b:1 differed from a:1 at index 1; there is no majority";
        assert!(message.starts_with(expected), "{message}");
    }

    #[test]
    fn missing_hash_is_neither_divergence_nor_success() {
        let missing = BTreeMap::from([(LogIndex(1), StateHash::Unavailable("timeout".into()))]);
        let check = check(1, [hashes(1, &["z"]), hashes(1, &["z"]), missing]);
        assert!(!check.has_diverged() && !check.is_consistent());
        let expected = "only a:1 and b:1 returned a state hash at index 1; theirs match";
        assert_eq!(check.to_string(), format!("{expected}\nc:1: timeout"));
    }

    #[test]
    fn different_app_versions_are_not_compared() {
        let check = check(1, [hashes(1, &["x"]), hashes(2, &["y"])]);
        let expected = "a:1 runs application version 1; b:1 runs application version 2; \
                    retry when all members run the same version";
        assert_eq!(check.to_string(), expected);
        assert!(!check.has_diverged());
    }

    #[test]
    fn different_engines_are_not_compared() {
        let mut check = check(1, [hashes(1, &["x"]), hashes(1, &["y"])]);
        check.contexts.get_mut(&peer("b:1")).unwrap().engine = Some("SQLite 4".to_owned());
        assert!(!check.has_diverged() && !check.is_consistent());
        assert_eq!(check.to_string(), OTHER_BINARIES);
    }

    #[test]
    fn majority_counts_without_later_copies() {
        let reference = |copies: [u64; 3], leader: &str, has_database| {
            let mut check = check(1, [hashes(1, &["x"]), hashes(1, &["x"]), hashes(1, &["y"])]);
            for (context, index) in check.contexts.values_mut().zip(copies) {
                context.copied_at = LogIndex(index);
            }
            let mut status = NodeStatus::new("g".parse().unwrap(), peer(leader));
            status.conf = "a:1,b:1,c:1".parse().unwrap();
            check.reference(&status, has_database).cloned()
        };
        assert_eq!(reference([0, 0, 0], "c:1", true), Some(peer("a:1")));
        assert_eq!(reference([0, 5, 5], "a:1", false), Some(peer("a:1")));
        assert_eq!(reference([0, 5, 0], "a:1", false), None);
        assert_eq!(reference([0, 5, 0], "c:1", true), Some(peer("c:1")));
    }

    #[test]
    fn member_with_other_entries_is_not_repairable() {
        let mut check = check(1, [hashes(1, &["x"]), hashes(1, &["y"]), hashes(1, &["z"])]);
        check.contexts.get_mut(&peer("b:1")).unwrap().entries = Some(1);
        assert_eq!(Vec::from_iter(check.repairable(&peer("a:1"))), [&peer("c:1")]);
        assert!(check.to_string().ends_with(OTHER_ENTRIES_HINT), "{check}");
    }
}
