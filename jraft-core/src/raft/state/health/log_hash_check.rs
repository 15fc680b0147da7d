//! The log hash check: verifies that every member applied the same entries as the leader.
//!
//! Raft guarantees this, but stale copies of data directories, corruption on disk or in memory, and
//! bugs in this library can violate it. `raft::handler::health` describes the method.

use std::collections::BTreeMap;

use jraft_spi::message::AppliedHash;
use jraft_spi::{LogIndex, PeerId};

use crate::raft::state::health::applied_hashes::AppliedHashes;

/// The leader's comparison state for each member.
#[derive(Debug, Default)]
pub(crate) struct LogHashCheck(BTreeMap<PeerId, Comparison>);

#[derive(Debug)]
struct Comparison {
    /// The indexes after which the leader's and the member's sums start.
    begin: (LogIndex, LogIndex),
    /// The member's sum minus the leader's. It is constant while both apply the same entries.
    offset: u64,
    /// The highest index up to which the entries are known to match.
    equal_upto: LogIndex,
    differs: Option<HashMismatch>,
}

/// The member applied a different entry at some index in `(after, upto]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("applied different entries than the leader between indexes {after} and {upto}")]
pub(crate) struct HashMismatch {
    pub(crate) after: LogIndex,
    pub(crate) upto: LogIndex,
}

impl LogHashCheck {
    /// Compares a member's hash with the leader's. Returns a mismatch only when it is first found.
    pub(crate) fn record(
        &mut self,
        peer: &PeerId,
        peer_hash: AppliedHash,
        own: &AppliedHashes,
    ) -> Option<HashMismatch> {
        // Either side may lag too far to compare. The next hash covers these entries too.
        let own = own.upto(peer_hash.last)?;
        let begin = (own.after, peer_hash.after);
        let offset = peer_hash.hash.wrapping_sub(own.hash);
        let known = self.0.get(peer);
        let before = known.filter(|known| known.begin == begin);
        let (expected, after) = match before {
            Some(known) if known.equal_upto < peer_hash.last => (known.offset, known.equal_upto),
            // The member restarted, and applied these entries again.
            Some(known) => (known.offset, peer_hash.after),
            None if own.after == peer_hash.after => (0, peer_hash.after),
            None => (offset, peer_hash.last),
        };
        let old = known.and_then(|known| known.differs);
        let is_equal = offset == expected;
        let differs =
            old.or_else(|| (!is_equal).then_some(HashMismatch { after, upto: peer_hash.last }));
        let equal_upto = if is_equal { peer_hash.last } else { after };
        let compared = Comparison { begin, offset: expected, equal_upto, differs };
        self.0.insert(peer.clone(), compared);
        differs.filter(|_| old.is_none())
    }

    /// Describes all mismatches, or returns `None` if there are none.
    pub(crate) fn differences(&self) -> Option<String> {
        let differ =
            |(peer, compared): (_, &Comparison)| Some(format!("{peer} {}", compared.differs?));
        let all: Vec<String> = self.0.iter().filter_map(differ).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Clears the state of a member that installed a snapshot or was replaced.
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
    use crate::raft::state::health::applied_hashes::AppliedHasher;

    /// Returns the hashes that a member reports at 4096, 8192 and so on if it starts after `after`.
    /// The entry at index `odd` has a different payload.
    fn sums(after: u64, last: u64, odd: Option<u64>) -> Vec<AppliedHash> {
        let entry = |index: u64| {
            let data = if odd == Some(index) { "odd" } else { "even" };
            LogEntry::data(LogId::new(LogIndex(index), Term(1)), data.into()).with_checksum()
        };
        let entries: Vec<LogEntry> = (after + 1..=last).map(entry).collect();
        let (mut hasher, mut reported) = (AppliedHasher::default(), Vec::new());
        hasher.begin(LogIndex(after));
        entries.chunks(1000).for_each(|entries| hasher.add(entries, |sum| reported.push(sum)));
        reported
    }

    fn history(sums: &[AppliedHash]) -> AppliedHashes {
        let mut history = AppliedHashes::default();
        sums.iter().for_each(|sum| history.add(*sum));
        history
    }

    fn record_all(peer_hash: &[AppliedHash], own: &AppliedHashes) -> Vec<Option<HashMismatch>> {
        let (mut log_hash_check, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        peer_hash.iter().map(|sum| log_hash_check.record(&peer, *sum, own)).collect()
    }

    fn between(after: u64, upto: u64) -> Option<HashMismatch> {
        Some(HashMismatch { after: LogIndex(after), upto: LogIndex(upto) })
    }

    #[test]
    fn reports_mismatch_once_with_its_range() {
        let own = history(&sums(0, 5 * 4096, None));
        assert_eq!(record_all(&sums(0, 5 * 4096, None), &own), [None; 5]);
        let odd = sums(0, 5 * 4096, Some(9000));
        assert_eq!(record_all(&odd, &own), [None, None, between(8192, 12288), None, None]);
        // A heartbeat response carries only the latest hash.
        assert_eq!(record_all(&odd[3..], &own), [between(0, 16384), None]);
    }

    #[test]
    fn compares_member_that_started_from_snapshot() {
        let own = history(&sums(0, 5 * 4096, None));
        assert_eq!(record_all(&sums(5000, 5 * 4096, None), &own), [None; 4]);
        let odd = sums(5000, 5 * 4096, Some(9000));
        assert_eq!(record_all(&odd, &own), [None, between(8192, 12288), None, None]);
    }

    #[test]
    fn restart_from_snapshot_neither_causes_nor_hides_mismatch() {
        let own = history(&sums(0, 5 * 4096, None));
        let restarted = |odd| [&sums(0, 2 * 4096, odd)[..], &sums(9000, 5 * 4096, None)].concat();
        assert_eq!(record_all(&restarted(None), &own), [None; 5]);
        let (mut log_hash_check, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        for sum in restarted(Some(5000)) {
            log_hash_check.record(&peer, sum, &own);
        }
        let reported = log_hash_check.differences();
        let text = "b:1 applied different entries than the leader between indexes 4096 and 8192";
        assert_eq!(reported.as_deref(), Some(text));
        log_hash_check.forget(&peer);
        assert_eq!(log_hash_check.differences(), None);
    }

    #[test]
    fn detects_entries_that_differ_on_replay() {
        let own = history(&sums(0, 2 * 4096, None));
        let restarted = [sums(0, 4096, None), sums(0, 2 * 4096, Some(5))].concat();
        assert_eq!(record_all(&restarted, &own), [None, between(0, 4096), None]);
    }

    #[test]
    fn skips_hash_that_leader_does_not_have() {
        let sum =
            |upto, sum| AppliedHash { after: LogIndex(0), last: LogIndex(upto * 4096), hash: sum };
        let peer_hash: Vec<_> = (1..=70).map(|upto| sum(upto, upto + 1)).collect();
        let own: Vec<_> = (1..=70).map(|upto| sum(upto, upto)).collect();
        assert_eq!(record_all(&peer_hash[3..4], &history(&own[..3])), [None], "behind");
        assert_eq!(record_all(&peer_hash[3..4], &history(&own)), [None], "far ahead");
        assert_eq!(record_all(&peer_hash[69..], &history(&own)), [between(0, 70 * 4096)]);
    }
}
