//! The log hash check: verifies that every member applied the same entries as the leader.
//!
//! Raft guarantees this, but stale copies of data directories, corruption on disk or in memory, and
//! bugs in this library can violate the guarantee. Each node's hash is the wrapping sum of the
//! checksums of the entries that it has applied since it started or loaded a snapshot.
//! `health` describes how the sums are compared.

use std::collections::BTreeMap;

use jraft_spi::message::AppliedHash;
use jraft_spi::{LogIndex, PeerId};

use super::applied_hashes::AppliedHashes;

/// The leader's comparison state for each member.
#[derive(Debug, Default)]
pub(crate) struct LogHashCheck(BTreeMap<PeerId, Comparison>);

#[derive(Debug)]
struct Comparison {
    /// The index just before the first entry that the leader's sum includes.
    leader_after: LogIndex,
    /// The same for the member's sum.
    peer_after: LogIndex,
    /// The member's sum minus the leader's. The sums differ if they start at different indexes, but
    /// the difference stays constant while both nodes apply the same entries.
    offset: u64,
    /// The highest index up to which the entries are known to match.
    equal_upto: LogIndex,
    mismatch: Option<HashMismatch>,
}

/// The member applied a different entry at some index in `(after, upto]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("applied different entries than the leader between indexes {after} and {upto}")]
pub struct HashMismatch {
    pub(crate) after: LogIndex,
    pub(crate) upto: LogIndex,
}

impl LogHashCheck {
    /// Compares a member's hash with the leader's. Each hash covers the entries in `(after, last]`.
    /// Returns the member's first mismatch when it is found, and `None` on all later calls.
    pub(crate) fn record(
        &mut self,
        peer: &PeerId,
        peer_hash: AppliedHash,
        leader_hashes: &AppliedHashes,
    ) -> Option<HashMismatch> {
        // The leader has no hash for this index if it has not applied that far yet, or has already
        // evicted the hash. Skipping is safe: sums are cumulative, so the member's next hash covers
        // these entries too.
        let leader_hash = leader_hashes.hash_at(peer_hash.last)?;
        let offset = peer_hash.hash.wrapping_sub(leader_hash.hash);
        let previous = self.0.get(peer);
        let comparable = previous.filter(|previous| {
            previous.leader_after == leader_hash.after && previous.peer_after == peer_hash.after
        });
        let (expected, after) = match comparable {
            Some(previous) if previous.equal_upto < peer_hash.last => {
                (previous.offset, previous.equal_upto)
            }
            // The member restarted, and applied these entries again.
            Some(previous) => (previous.offset, peer_hash.after),
            None if leader_hash.after == peer_hash.after => (0, peer_hash.after),
            // The sums start at different indexes, so this hash only establishes the offset.
            None => (offset, peer_hash.last),
        };

        let is_equal = offset == expected;
        let old_mismatch = previous.and_then(|previous| previous.mismatch);
        let is_first_mismatch = !is_equal && old_mismatch.is_none();
        let new_mismatch =
            is_first_mismatch.then_some(HashMismatch { after, upto: peer_hash.last });
        let comparison = Comparison {
            leader_after: leader_hash.after,
            peer_after: peer_hash.after,
            offset: expected,
            equal_upto: if is_equal { peer_hash.last } else { after },
            mismatch: old_mismatch.or(new_mismatch),
        };
        self.0.insert(peer.clone(), comparison);
        new_mismatch
    }

    /// Describes all mismatches, or returns `None` if there are none.
    pub(crate) fn describe_mismatches(&self) -> Option<String> {
        let describe =
            |(peer, comparison): (_, &Comparison)| Some(format!("{peer} {}", comparison.mismatch?));
        let descriptions: Vec<String> = self.0.iter().filter_map(describe).collect();
        (!descriptions.is_empty()).then(|| descriptions.join("; "))
    }

    /// Clears the comparison state for a member. Called when the member has installed a snapshot or
    /// was replaced.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| keep(peer));
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::{LogEntry, LogId, Term};

    use super::*;
    use crate::health::applied_hashes::AppliedHasher;

    /// Returns the hashes that a member reports, at every multiple of 4096, while it applies the
    /// entries in `(after, last]`. The entry at index `corrupt_index` has a different payload.
    fn reported_hashes(after: u64, last: u64, corrupt_index: Option<u64>) -> Vec<AppliedHash> {
        let entry = |index: u64| {
            let data = if corrupt_index == Some(index) { "corrupt" } else { "valid" };
            LogEntry::data(LogId::new(LogIndex(index), Term(1)), data.into()).with_checksum()
        };
        let entries: Vec<LogEntry> = (after + 1..=last).map(entry).collect();
        let (mut hasher, mut reported) = (AppliedHasher::default(), Vec::new());
        hasher.restart(LogIndex(after));
        entries.chunks(1000).for_each(|entries| hasher.add(entries, |hash| reported.push(hash)));
        reported
    }

    fn history(hashes: &[AppliedHash]) -> AppliedHashes {
        let mut history = AppliedHashes::default();
        for hash in hashes {
            history.add(*hash);
        }
        history
    }

    fn record_all(
        peer_hashes: &[AppliedHash],
        leader_hashes: &AppliedHashes,
    ) -> Vec<Option<HashMismatch>> {
        let (mut log_hash_check, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        peer_hashes.iter().map(|hash| log_hash_check.record(&peer, *hash, leader_hashes)).collect()
    }

    fn mismatch(after: u64, upto: u64) -> Option<HashMismatch> {
        Some(HashMismatch { after: LogIndex(after), upto: LogIndex(upto) })
    }

    #[test]
    fn reports_mismatch_once_with_its_range() {
        let leader_hashes = history(&reported_hashes(0, 5 * 4096, None));
        assert_eq!(record_all(&reported_hashes(0, 5 * 4096, None), &leader_hashes), [None; 5]);
        let corrupt_hashes = reported_hashes(0, 5 * 4096, Some(9000));
        assert_eq!(
            record_all(&corrupt_hashes, &leader_hashes),
            [None, None, mismatch(8192, 12288), None, None]
        );
        // A heartbeat response carries only the latest hash, so the leader may miss some. It then
        // reports a wider range.
        assert_eq!(record_all(&corrupt_hashes[3..], &leader_hashes), [mismatch(0, 16384), None]);
    }

    #[test]
    fn compares_member_that_started_from_snapshot() {
        let leader_hashes = history(&reported_hashes(0, 5 * 4096, None));
        assert_eq!(record_all(&reported_hashes(5000, 5 * 4096, None), &leader_hashes), [None; 4]);
        let corrupt_hashes = reported_hashes(5000, 5 * 4096, Some(9000));
        assert_eq!(
            record_all(&corrupt_hashes, &leader_hashes),
            [None, mismatch(8192, 12288), None, None]
        );
    }

    #[test]
    fn restart_from_snapshot_neither_causes_nor_hides_mismatch() {
        let leader_hashes = history(&reported_hashes(0, 5 * 4096, None));
        let restarted = |corrupt_index| {
            [
                &reported_hashes(0, 2 * 4096, corrupt_index)[..],
                &reported_hashes(9000, 5 * 4096, None),
            ]
            .concat()
        };
        assert_eq!(record_all(&restarted(None), &leader_hashes), [None; 5]);
        let (mut log_hash_check, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        for hash in restarted(Some(5000)) {
            log_hash_check.record(&peer, hash, &leader_hashes);
        }
        let differences = log_hash_check.describe_mismatches();
        let expected =
            "b:1 applied different entries than the leader between indexes 4096 and 8192";
        assert_eq!(differences.as_deref(), Some(expected));
        log_hash_check.forget(&peer);
        assert_eq!(log_hash_check.describe_mismatches(), None);
    }

    #[test]
    fn detects_entries_that_differ_on_replay() {
        let leader_hashes = history(&reported_hashes(0, 2 * 4096, None));
        let restarted =
            [reported_hashes(0, 4096, None), reported_hashes(0, 2 * 4096, Some(5))].concat();
        assert_eq!(record_all(&restarted, &leader_hashes), [None, mismatch(0, 4096), None]);
    }

    #[test]
    fn skips_hash_that_leader_does_not_have() {
        let hash_at = |interval, hash| AppliedHash {
            after: LogIndex(0),
            last: LogIndex(interval * 4096),
            hash,
        };
        // Every hash of the peer differs from the leader's. The leader retains only 64 hashes.
        let peer_hashes: Vec<_> = (1..=70).map(|i| hash_at(i, i + 1)).collect();
        let leader_hashes: Vec<_> = (1..=70).map(|i| hash_at(i, i)).collect();
        assert_eq!(
            record_all(&peer_hashes[3..4], &history(&leader_hashes[..3])),
            [None],
            "a hash that the leader has not computed yet must be skipped"
        );
        assert_eq!(
            record_all(&peer_hashes[3..4], &history(&leader_hashes)),
            [None],
            "a hash that the leader has already evicted must be skipped"
        );
        assert_eq!(
            record_all(&peer_hashes[69..], &history(&leader_hashes)),
            [mismatch(0, 70 * 4096)]
        );
    }
}
