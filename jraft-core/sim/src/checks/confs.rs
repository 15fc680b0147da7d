//! Tracks the configurations in the group's logs, independently of what the nodes report.

use std::collections::BTreeMap;

use jraft_core::members::ConfigurationEntry;
use jraft_core::{Configuration, LogId, LogIndex, PeerId, Term};

/// All configurations known to be in some log.
pub struct Confs {
    /// The configuration that the group starts with. No log entry contains it.
    initial: ConfigurationEntry,
    /// Keyed by the entry's index and term.
    logged: BTreeMap<(LogIndex, Term), ConfigurationEntry>,
}

impl Confs {
    /// Creates the set for a group with the initial configuration `initial`.
    pub fn new(initial: Configuration) -> Self {
        let initial = ConfigurationEntry::new(LogId::NONE, initial, Configuration::default());
        Self { initial, logged: BTreeMap::new() }
    }

    /// Returns the configuration in entry `id`, if known.
    pub fn get(&self, id: LogId) -> Option<&ConfigurationEntry> {
        self.logged.get(&(id.index, id.term))
    }

    /// Returns whether a configuration up to the entry `last` records this incarnation of `peer`.
    pub fn is_recorded_up_to(&self, last: LogId, peer: &PeerId, incarnation: u64) -> bool {
        self.logged.values().any(|conf| {
            conf.id.index <= last.index
                && conf.id.term <= last.term
                && conf.incarnation(peer) == Some(incarnation)
        })
    }

    /// Records a configuration entry.
    pub(super) fn record(&mut self, conf: &ConfigurationEntry) {
        let id = (conf.id.index, conf.id.term);
        self.logged.entry(id).or_insert_with(|| conf.clone());
    }

    /// Returns the newest configuration at or before `max_index` whose log ID satisfies
    /// `is_in_log`, or the initial configuration if there is none.
    pub fn newest(
        &self,
        max_index: LogIndex,
        is_in_log: impl Fn(LogId) -> bool,
    ) -> &ConfigurationEntry {
        let key_range = ..=(max_index, Term(u64::MAX));
        let mut candidates = self.logged.range(key_range).rev().map(|(_, conf)| conf);
        candidates.find(|conf| is_in_log(conf.id)).unwrap_or(&self.initial)
    }
}

/// Returns whether two configurations have the same members, in any order.
pub fn has_same_members(left: &Configuration, right: &Configuration) -> bool {
    has_same_peers(left.peers(), right.peers()) && has_same_peers(left.learners(), right.learners())
}

fn has_same_peers(left: &[PeerId], right: &[PeerId]) -> bool {
    left == right || (left.len() == right.len() && right.iter().all(|peer| left.contains(peer)))
}

/// Returns whether the voters selected by `includes` form a quorum, which in a joint configuration
/// means a majority of both the old and the new voters. Does not use the library's quorum logic,
/// because that is the code under test.
pub fn is_quorum(conf: &ConfigurationEntry, includes: impl Fn(&PeerId) -> bool) -> bool {
    find_voter_set_without_quorum(conf, includes).is_none()
}

/// Finds a voter set of `conf` (new or old) in which the voters selected by `includes` are not a
/// majority. Returns the number of selected voters, and that set.
pub fn find_voter_set_without_quorum(
    conf: &ConfigurationEntry,
    includes: impl Fn(&PeerId) -> bool,
) -> Option<(usize, &Configuration)> {
    for voters in [&conf.conf, &conf.old_conf] {
        let count = voters.peers().iter().filter(|peer| includes(peer)).count();
        if !voters.is_empty() && 2 * count <= voters.peers().len() {
            return Some((count, voters));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::support::{conf, id, peer};
    use super::*;

    #[test]
    fn finds_newest_configuration_in_log() {
        // The arguments of `conf` are the entry's index and term, the voters and the old voters.
        let mut confs = Confs::new(conf(0, 0, &[0, 1, 2], &[]).conf);
        confs.record(&conf(3, 1, &[0, 1], &[]));
        confs.record(&conf(3, 2, &[0, 2], &[]));
        let voters_and_term = |max_index: u64, term: u64| {
            let entry = confs.newest(LogIndex(max_index), |id| id.term == Term(term));
            (entry.conf.peers().len(), entry.id.term.0)
        };
        let initial = (3, 0);
        assert_eq!(voters_and_term(2, 1), initial);
        assert_eq!(voters_and_term(3, 1), (2, 1));
        assert_eq!(voters_and_term(9, 2), (2, 2));
        assert_eq!(voters_and_term(9, 3), initial);
        assert!(confs.get(id(3, 2)).is_some() && confs.get(id(3, 3)).is_none());
    }

    #[test]
    fn joint_quorum_needs_both_majorities_without_learners() {
        let joint = conf(1, 1, &[0, 3, 4], &[0, 1, 2]);
        let includes = |nodes: &'static [usize]| {
            move |voter: &PeerId| nodes.iter().any(|&node| peer(node) == *voter)
        };
        assert!(is_quorum(&joint, includes(&[0, 1, 3])));
        assert!(!is_quorum(&joint, includes(&[0, 3, 4])));
        assert!(!is_quorum(&joint, includes(&[0, 1, 2])));
        let with_learner = Configuration::new(vec![peer(0), peer(1)], vec![peer(2)]);
        let with_learner =
            ConfigurationEntry::new(id(1, 1), with_learner, Configuration::default());
        assert!(!is_quorum(&with_learner, includes(&[0, 2])));
    }
}
