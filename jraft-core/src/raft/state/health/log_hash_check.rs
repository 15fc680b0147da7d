//! `LogHashCheck`: whether the other members have applied the same entries as the leader.
//!
//! Raft promises it. What breaks the promise is outside of Raft: old copies of data directories, a disk or memory that changes bytes, or a
//! mistake in this library.

use std::collections::BTreeMap;

use jraft_spi::message::AppliedHash;
use jraft_spi::{LogIndex, PeerId};

use crate::raft::state::health::applied_hashes::AppliedHashes;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct LogHashCheck(BTreeMap<PeerId, Compared>);

#[derive(Debug)]
struct Compared {
    /// Where the sums of the leader and of the member begin.
    begin: (LogIndex, LogIndex),
    /// The sum of the member without that of the leader. It stays the same as long as both apply the same.
    ahead: u64,
    /// Up to here both have applied the same.
    equal_upto: LogIndex,
    differs: Option<Difference>,
}

/// Somewhere behind `after`, and not behind `upto`, the member has applied something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has applied other entries than the leader, between {after} and {upto}")]
pub(crate) struct Difference {
    pub(crate) after: LogIndex,
    pub(crate) upto: LogIndex,
}

impl LogHashCheck {
    /// A member says what it has applied. Returns a difference that is new.
    pub(crate) fn hear(
        &mut self,
        peer: &PeerId,
        its: AppliedHash,
        own: &AppliedHashes,
    ) -> Option<Difference> {
        // This node, or the member, may be too far behind: the next sum covers these entries, too.
        let own = own.upto(its.last)?;
        let begin = (own.after, its.after);
        let ahead = its.hash.wrapping_sub(own.hash);
        let known = self.0.get(peer);
        let before = known.filter(|known| known.begin == begin);
        let (expected, after) = match before {
            Some(known) if known.equal_upto < its.last => (known.ahead, known.equal_upto),
            // It has started again, and applied these entries a second time.
            Some(known) => (known.ahead, its.after),
            None if own.after == its.after => (0, its.after),
            None => (ahead, its.last),
        };
        let old = known.and_then(|known| known.differs);
        let is_equal = ahead == expected;
        let differs = old.or_else(|| (!is_equal).then_some(Difference { after, upto: its.last }));
        let equal_upto = if is_equal { its.last } else { after };
        let compared = Compared { begin, ahead: expected, equal_upto, differs };
        self.0.insert(peer.clone(), compared);
        differs.filter(|_| old.is_none())
    }

    /// The members that differ, in words.
    pub(crate) fn differences(&self) -> Option<String> {
        let differ =
            |(peer, compared): (_, &Compared)| Some(format!("{peer} {}", compared.differs?));
        let all: Vec<String> = self.0.iter().filter_map(differ).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// The member has the state of the leader now, or is another one.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    /// Forgets the others.
    pub(crate) fn keep(&mut self, stays: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| stays(peer));
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::{LogEntry, LogId, Term};

    use super::*;
    use crate::raft::state::health::applied_hashes::Adder;

    /// What a member that went on behind `after` says at entry 4096, 8192 and so on. `odd` is another entry than elsewhere.
    fn sums(after: u64, last: u64, odd: Option<u64>) -> Vec<AppliedHash> {
        let entry = |index: u64| {
            let data = if odd == Some(index) { "odd" } else { "even" };
            LogEntry::data(LogId::new(LogIndex(index), Term(1)), data.into()).with_checksum()
        };
        let entries: Vec<LogEntry> = (after + 1..=last).map(entry).collect();
        let (mut adder, mut told) = (Adder::default(), Vec::new());
        adder.begin(LogIndex(after));
        entries.chunks(1000).for_each(|entries| adder.add(entries, |sum| told.push(sum)));
        told
    }

    fn kept(sums: &[AppliedHash]) -> AppliedHashes {
        let mut kept = AppliedHashes::default();
        sums.iter().for_each(|sum| kept.add(*sum));
        kept
    }

    fn hear_all(its: &[AppliedHash], own: &AppliedHashes) -> Vec<Option<Difference>> {
        let (mut agreement, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        its.iter().map(|sum| agreement.hear(&peer, *sum, own)).collect()
    }

    fn between(after: u64, upto: u64) -> Option<Difference> {
        Some(Difference { after: LogIndex(after), upto: LogIndex(upto) })
    }

    #[test]
    fn another_entry_is_found_once_and_between_two_sums() {
        let own = kept(&sums(0, 5 * 4096, None));
        assert_eq!(hear_all(&sums(0, 5 * 4096, None), &own), [None; 5]);
        let odd = sums(0, 5 * 4096, Some(9000));
        assert_eq!(hear_all(&odd, &own), [None, None, between(8192, 12288), None, None]);
        // Heartbeats tell only the newest sum.
        assert_eq!(hear_all(&odd[3..], &own), [between(0, 16384), None]);
    }

    #[test]
    fn members_that_began_behind_a_snapshot_are_compared_from_the_first_sum_on() {
        let own = kept(&sums(0, 5 * 4096, None));
        assert_eq!(hear_all(&sums(5000, 5 * 4096, None), &own), [None; 4]);
        let odd = sums(5000, 5 * 4096, Some(9000));
        assert_eq!(hear_all(&odd, &own), [None, between(8192, 12288), None, None]);
    }

    #[test]
    fn a_restart_behind_a_newer_snapshot_is_no_difference_and_hides_none() {
        let own = kept(&sums(0, 5 * 4096, None));
        let restarted = |odd| [&sums(0, 2 * 4096, odd)[..], &sums(9000, 5 * 4096, None)].concat();
        assert_eq!(hear_all(&restarted(None), &own), [None; 5]);
        let (mut agreement, peer) = (LogHashCheck::default(), "b:1".parse().unwrap());
        for sum in restarted(Some(5000)) {
            agreement.hear(&peer, sum, &own);
        }
        let told = agreement.differences();
        let text = "b:1 has applied other entries than the leader, between 4096 and 8192";
        assert_eq!(told.as_deref(), Some(text));
        agreement.forget(&peer);
        assert_eq!(agreement.differences(), None);
    }

    #[test]
    fn entries_that_are_different_when_they_are_read_again_are_found() {
        let own = kept(&sums(0, 2 * 4096, None));
        let restarted = [sums(0, 4096, None), sums(0, 2 * 4096, Some(5))].concat();
        assert_eq!(hear_all(&restarted, &own), [None, between(0, 4096), None]);
    }

    #[test]
    fn a_leader_that_is_behind_or_far_ahead_waits_for_the_next_sum() {
        let sum =
            |upto, sum| AppliedHash { after: LogIndex(0), last: LogIndex(upto * 4096), hash: sum };
        let its: Vec<_> = (1..=70).map(|upto| sum(upto, upto + 1)).collect();
        let own: Vec<_> = (1..=70).map(|upto| sum(upto, upto)).collect();
        assert_eq!(hear_all(&its[3..4], &kept(&own[..3])), [None], "behind");
        assert_eq!(hear_all(&its[3..4], &kept(&own)), [None], "far ahead");
        assert_eq!(hear_all(&its[69..], &kept(&own)), [between(0, 70 * 4096)]);
    }
}
