//! The effect of an installed snapshot on the log.

use jraft_spi::storage::Recovered;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex};

use super::support::{at, log};
use crate::raft::state::log::Log;

/// Installs a snapshot over a log with the terms 1, 1 and 2. Returns whether the log was retained,
/// its first index and its last log ID.
fn install(end: LogId) -> (bool, LogIndex, LogId) {
    let mut found = Recovered::empty();
    log(&[1, 1, 2]).iter().for_each(|entry| found.push(entry));
    let mut log = Log::new(&found, &ConfigurationEntry::default());
    let stays = log.install(end, ConfigurationEntry { id: end, ..ConfigurationEntry::default() });
    (stays, log.first(), log.last())
}

#[test]
fn log_matching_snapshot_keeps_later_entries() {
    assert_eq!(install(at(2, 1)), (true, LogIndex(3), at(3, 2)));
}

#[test]
fn shorter_or_conflicting_log_is_reset() {
    assert_eq!(install(at(9, 2)), (false, LogIndex(10), at(9, 2)));
    assert_eq!(install(at(2, 2)), (false, LogIndex(3), at(2, 2)));
}
