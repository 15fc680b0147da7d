//! Exponential backoff for readmitting a member that loses its data repeatedly.
//!
//! A member that has lost its data does not count towards the quorum until the leader readmits it.
//! Without a backoff, a member whose disk is wiped at every restart would be readmitted immediately
//! each time, and the group would rely on a copy that keeps disappearing. If another member then
//! lost its disk, no quorum might have the data.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

/// Maximum number of times that the backoff doubles.
const MAX_BACKOFF_DOUBLINGS: u32 = 10;

/// The readmissions of each member. The history survives a step-down, but not a restart.
#[derive(Debug, Default)]
pub(crate) struct DataLossHistory(BTreeMap<PeerId, Readmissions>);

#[derive(Debug)]
struct Readmissions {
    doublings: u32,
    /// The time of the last readmission.
    readmitted_at: MonoTime,
}

impl DataLossHistory {
    pub(crate) fn record_readmission(&mut self, peer: &PeerId, now: MonoTime) {
        let past =
            self.0.entry(peer.clone()).or_insert(Readmissions { doublings: 0, readmitted_at: now });
        *past = Readmissions {
            doublings: (past.doublings + 1).min(MAX_BACKOFF_DOUBLINGS),
            readmitted_at: now,
        };
    }

    /// Returns whether enough time has passed since the member's last readmission. The required
    /// time is `backoff`, doubled once for each readmission so far.
    pub(crate) fn has_backoff_elapsed(
        &self,
        peer: &PeerId,
        now: MonoTime,
        backoff: Duration,
    ) -> bool {
        self.0
            .get(peer)
            .is_none_or(|past| now.since(past.readmitted_at) >= backoff * (1 << past.doublings))
    }

    /// Discards the history of peers that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| is_member(peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_with_each_readmission() {
        let (mut history, peer) = (DataLossHistory::default(), "a:1".parse().unwrap());
        let at = |seconds: u64| MonoTime::from_nanos(seconds * 1_000_000_000);
        let is_allowed = |history: &DataLossHistory, seconds| {
            history.has_backoff_elapsed(&peer, at(seconds), Duration::from_secs(1))
        };
        assert!(is_allowed(&history, 5));
        history.record_readmission(&peer, at(5));
        assert_eq!([6, 7].map(|now| is_allowed(&history, now)), [false, true]);
        history.record_readmission(&peer, at(10));
        assert_eq!([13, 14].map(|now| is_allowed(&history, now)), [false, true]);
        history.retain(|_| false);
        assert!(is_allowed(&history, 10));
    }
}
