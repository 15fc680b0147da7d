//! The effect of an installed snapshot on the log. Log IDs are written `at(index, term)`.

use jraft_spi::storage::Recovered;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex};

use super::support::{at, log};
use crate::log::Log;

/// Installs a snapshot over a log whose three entries have the terms 1, 1 and 2. Returns whether
/// the log was retained, the log's first index afterwards, and its last log ID.
fn install(snapshot_id: LogId) -> (bool, LogIndex, LogId) {
    let mut recovered = Recovered::empty();
    log(&[1, 1, 2]).iter().for_each(|entry| recovered.push(entry));
    let mut log = Log::new(&recovered, &ConfigurationEntry::default());
    let is_retained = log.install_snapshot(
        snapshot_id,
        ConfigurationEntry { id: snapshot_id, ..ConfigurationEntry::default() },
    );
    (is_retained, log.first(), log.last())
}

#[test]
fn snapshot_that_matches_log_keeps_later_entries() {
    assert_eq!(install(at(2, 1)), (true, LogIndex(3), at(3, 2)));
}

#[test]
fn shorter_or_conflicting_log_is_reset() {
    assert_eq!(install(at(9, 2)), (false, LogIndex(10), at(9, 2)));
    assert_eq!(install(at(2, 2)), (false, LogIndex(3), at(2, 2)));
}
