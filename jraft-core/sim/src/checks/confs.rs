//! Tracks the configurations in the group's logs, independently of what the nodes report.

use std::collections::BTreeMap;

use jraft_core::PeerId;
use jraft_core::members::{Configuration, ConfigurationEntry};
use jraft_core::storage::{LogId, LogIndex, Term};

/// All configurations known to be in some log.
pub struct Confs {
    /// The initial configuration, which is in no log entry.
    first: ConfigurationEntry,
    /// Keyed by the entry's index and term.
    logged: BTreeMap<(LogIndex, Term), ConfigurationEntry>,
}

impl Confs {
    /// Creates the set for a group with the initial configuration `first`.
    pub fn new(first: Configuration) -> Self {
        let first = ConfigurationEntry::new(LogId::NONE, first, Configuration::default());
        Self { first, logged: BTreeMap::new() }
    }

    /// Returns the initial configuration.
    pub const fn first(&self) -> &ConfigurationEntry {
        &self.first
    }

    /// Returns the configuration in entry `id`, if known.
    pub fn get(&self, id: LogId) -> Option<&ConfigurationEntry> {
        self.logged.get(&(id.index, id.term))
    }

    /// Records a configuration entry.
    pub(super) fn learn(&mut self, conf: &ConfigurationEntry) {
        let id = (conf.id.index, conf.id.term);
        self.logged.entry(id).or_insert_with(|| conf.clone());
    }

    /// Returns the newest configuration at or before index `upto` whose log ID satisfies `holds`.
    pub fn newest(&self, upto: LogIndex, holds: impl Fn(LogId) -> bool) -> &ConfigurationEntry {
        let upto = ..=(upto, Term(u64::MAX));
        let known = self.logged.range(upto).rev().map(|(_, conf)| conf);
        known.into_iter().find(|conf| holds(conf.id)).unwrap_or(&self.first)
    }
}

/// Returns whether two configurations have the same members, in any order.
pub fn is_same(one: &Configuration, other: &Configuration) -> bool {
    is_equal(one.peers(), other.peers()) && is_equal(one.learners(), other.learners())
}

fn is_equal(some: &[PeerId], others: &[PeerId]) -> bool {
    let is_permuted = || others.iter().all(|other| some.contains(other));
    some == others || some.len() == others.len() && is_permuted()
}

/// Returns whether the voters selected by `has` form a quorum, which in a joint configuration means
/// a majority of both the old and the new voters. Deliberately independent of the code under test.
pub fn is_majority(conf: &ConfigurationEntry, has: impl Fn(&PeerId) -> bool) -> bool {
    minority(conf, has).is_none()
}

/// Returns the voter set of `conf` (new or old) in which `has` selects no majority, and the number
/// of voters that it selects there.
pub fn minority(
    conf: &ConfigurationEntry,
    has: impl Fn(&PeerId) -> bool,
) -> Option<(usize, &Configuration)> {
    let parts = [&conf.conf, &conf.old_conf].into_iter().filter(|part| !part.is_empty());
    let mut counted =
        parts.map(|part| (part.peers().iter().filter(|peer| has(peer)).count(), part));
    counted.find(|(count, part)| 2 * count <= part.peers().len())
}

#[cfg(test)]
mod tests {
    use super::super::support::{conf, id, peer};
    use super::*;

    #[test]
    fn finds_newest_configuration_in_log() {
        let mut confs = Confs::new(conf(0, 0, &[0, 1, 2], &[]).conf);
        confs.learn(&conf(3, 1, &[0, 1], &[]));
        confs.learn(&conf(3, 2, &[0, 2], &[]));
        let of = |upto: u64, term: u64| {
            let newest = confs.newest(LogIndex(upto), |id| id.term == Term(term));
            newest.conf.peers().len() * 10 + newest.id.term.0 as usize
        };
        assert_eq!([of(2, 1), of(3, 1), of(9, 2), of(9, 3)], [30, 21, 22, 30]);
        assert!(confs.get(id(3, 2)).is_some() && confs.get(id(3, 3)).is_none());
    }

    #[test]
    fn joint_quorum_needs_both_majorities_without_learners() {
        let joint = conf(1, 1, &[0, 3, 4], &[0, 1, 2]);
        let has = |nodes: &'static [usize]| {
            move |of: &PeerId| nodes.iter().any(|&node| peer(node) == *of)
        };
        assert!(is_majority(&joint, has(&[0, 1, 3])));
        assert!(!is_majority(&joint, has(&[0, 3, 4])));
        assert!(!is_majority(&joint, has(&[0, 1, 2])));
        let learns = Configuration::new(vec![peer(0), peer(1)], vec![peer(2)]);
        let learns = ConfigurationEntry::new(id(1, 1), learns, Configuration::default());
        assert!(!is_majority(&learns, has(&[0, 2])));
    }
}
