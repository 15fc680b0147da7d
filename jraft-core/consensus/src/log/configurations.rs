//! The history of configurations. Corresponds to SOFAJRaft's `ConfigurationManager`.

use std::collections::VecDeque;

use jraft_spi::{ConfigurationEntry, LogIndex};

/// Finds the configuration in effect at any index since the last snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConfigurationManager {
    /// The configuration entries of the log, in strictly ascending index order.
    entries: VecDeque<ConfigurationEntry>,
    /// The configuration stored in the latest snapshot.
    snapshot: ConfigurationEntry,
}

impl ConfigurationManager {
    /// Adds the configuration of a newly appended entry. Returns `false`, and adds nothing, unless
    /// its index is above that of every known entry.
    #[must_use = "a rejected configuration means that the log is inconsistent"]
    pub(crate) fn add(&mut self, mut entry: ConfigurationEntry) -> bool {
        // An entry from a SOFAJRaft leader lacks the history ID and the incarnations, so copy them
        // from the previous configuration.
        entry.inherit_missing(self.last());
        let is_latest = self.entries.back().is_none_or(|last| last.id.index < entry.id.index);
        if is_latest {
            if self.entries.is_empty() {
                // Most groups never have a second one.
                self.entries.reserve_exact(1);
            }
            self.entries.push_back(entry);
        }
        is_latest
    }

    /// Removes the configurations before `first_kept`.
    pub(crate) fn truncate_prefix(&mut self, first_kept: LogIndex) {
        let remove_count = self.entries.partition_point(|entry| entry.id.index < first_kept);
        self.entries.drain(..remove_count);
    }

    /// Removes the configurations after `last_kept`.
    pub(crate) fn truncate_suffix(&mut self, last_kept: LogIndex) {
        let keep_count = self.entries.partition_point(|entry| entry.id.index <= last_kept);
        self.entries.truncate(keep_count);
    }

    /// Sets the configuration of the latest snapshot. `entry.id` is the ID of the last log entry
    /// that the snapshot includes.
    pub(crate) fn set_snapshot(&mut self, entry: ConfigurationEntry) {
        self.snapshot = entry;
    }

    /// Returns the latest configuration in the log, or the snapshot's if the log has none.
    pub(crate) fn last(&self) -> &ConfigurationEntry {
        self.entries.back().unwrap_or(&self.snapshot)
    }

    /// Returns the latest configuration at or before `index`, or the snapshot's if the log has
    /// none.
    pub(crate) fn get(&self, index: LogIndex) -> &ConfigurationEntry {
        match self.latest_position(index) {
            Some(position) => &self.entries[position],
            None => &self.snapshot,
        }
    }

    /// Returns the configuration in effect at `index`, followed by all later ones.
    pub(crate) fn since(&self, index: LogIndex) -> impl Iterator<Item = &ConfigurationEntry> {
        let next = self.latest_position(index).map_or(0, |position| position + 1);
        std::iter::once(self.get(index)).chain(self.entries.range(next..))
    }

    /// Returns the position in `entries` of the latest configuration at or before `index`.
    fn latest_position(&self, index: LogIndex) -> Option<usize> {
        self.entries.partition_point(|entry| entry.id.index <= index).checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jraft_spi::{Configuration, LogId, Term};

    fn conf_at(index: u64) -> ConfigurationEntry {
        let conf = format!("a:{index}").parse().unwrap();
        let id = LogId::new(LogIndex(index), Term(1));
        ConfigurationEntry::new(id, conf, Configuration::default())
    }

    fn manager_with(indices: &[u64]) -> ConfigurationManager {
        let mut manager = ConfigurationManager::default();
        for index in indices {
            assert!(manager.add(conf_at(*index)));
        }
        manager
    }

    /// Returns the index of the configuration in effect at each of `indices`.
    fn indices_in_effect<const N: usize>(
        manager: &ConfigurationManager,
        indices: [u64; N],
    ) -> [u64; N] {
        indices.map(|index| manager.get(LogIndex(index)).id.index.0)
    }

    // SOFAJRaft: ConfigurationManagerTest.testGetStuff
    #[test]
    fn finds_latest_configuration_at_or_before_index() {
        let mut manager = manager_with(&[10, 20, 30]);
        assert_eq!(
            indices_in_effect(&manager, [9, 10, 19, 20, 29, 30, 99]),
            [0, 10, 10, 20, 20, 30, 30]
        );
        manager.set_snapshot(conf_at(5));
        assert_eq!(indices_in_effect(&manager, [9, 10]), [5, 10]);
        let since = |index| manager.since(LogIndex(index)).map(|conf| conf.id.index.0);
        assert_eq!(since(9).collect::<Vec<_>>(), [5, 10, 20, 30]);
        assert_eq!(since(25).collect::<Vec<_>>(), [20, 30]);
        assert_eq!(manager.snapshot, conf_at(5));
        assert_eq!(manager.last(), &conf_at(30));
    }

    #[test]
    fn rejects_out_of_order_configurations() {
        let mut manager = manager_with(&[10]);
        assert!(!manager.add(conf_at(10)));
        assert!(!manager.add(conf_at(9)));
        assert!(manager.add(conf_at(11)));
        assert_eq!(indices_in_effect(&manager, [9, 10, 11]), [0, 10, 11]);
    }

    #[test]
    fn sofajraft_entries_inherit_incarnations_of_remaining_voters() {
        let entry = |index, conf: &str| {
            let id = LogId::new(LogIndex(index), Term(1));
            ConfigurationEntry::new(id, conf.parse().unwrap(), Configuration::default())
        };
        let (a, b) = ("a:1".parse().unwrap(), "b:1".parse().unwrap());
        let (mut manager, mut first) = (ConfigurationManager::default(), entry(1, "a:1,b:1"));
        first.record_incarnation(&a, 1);
        first.record_incarnation(&b, 2);
        assert!(manager.add(first) && manager.add(entry(2, "a:1")));
        assert!(manager.add(entry(3, "a:1,b:1")));
        assert_eq!(manager.last().incarnation(&a), Some(1));
        assert_eq!(
            manager.last().incarnation(&b),
            None,
            "a voter that is added again must not inherit its old incarnation"
        );
    }

    #[test]
    fn sofajraft_entry_after_restored_snapshot_matches_any_directory() {
        let mut restored = conf_at(1);
        let voter = restored.conf.peers()[0].clone();
        let next = ConfigurationEntry { id: conf_at(2).id, ..restored.clone() };
        restored.exclude_all_directories();
        assert!(!restored.matches_incarnation(&voter, 7));

        let mut manager = ConfigurationManager::default();
        assert!(manager.add(restored) && manager.add(next));
        assert!(manager.last().matches_incarnation(&voter, 7));
    }

    // SOFAJRaft: ConfigurationManagerTest.testTruncate
    #[test]
    fn truncates_configurations_at_both_ends() {
        let mut manager = manager_with(&[10, 20, 30, 40]);
        manager.truncate_prefix(LogIndex(20));
        assert_eq!(indices_in_effect(&manager, [19, 20]), [0, 20]);
        manager.truncate_prefix(LogIndex(21));
        assert_eq!(indices_in_effect(&manager, [20, 30]), [0, 30]);
        manager.truncate_suffix(LogIndex(30));
        assert_eq!(manager.last(), &conf_at(30));
        manager.truncate_suffix(LogIndex(29));
        assert_eq!(manager.last(), &ConfigurationEntry::default());
        assert!(manager.add(conf_at(15)), "a truncated log must accept indexes below its old end");
    }
}
