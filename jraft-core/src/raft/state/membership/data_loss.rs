//! Exponential backoff for readmitting a member that loses its data repeatedly.
//!
//! A disk that is wiped at every restart would otherwise be readmitted immediately each time. The
//! next real loss could then leave the group without a quorum that has the data.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

/// Maximum number of times that the backoff doubles.
const MAX_BACKOFF_DOUBLINGS: u32 = 10;

/// The readmissions of each member. Kept after stepping down, but not persisted.
#[derive(Debug, Default)]
pub(crate) struct DataLossHistory(BTreeMap<PeerId, Loss>);

#[derive(Debug)]
struct Loss {
    doublings: u32,
    /// The time of the last readmission.
    readmitted_at: MonoTime,
}

impl DataLossHistory {
    pub(crate) fn record_readmission(&mut self, peer: &PeerId, now: MonoTime) {
        let loss = self.0.entry(peer.clone()).or_insert(Loss { doublings: 0, readmitted_at: now });
        *loss =
            Loss { doublings: (loss.doublings + 1).min(MAX_BACKOFF_DOUBLINGS), readmitted_at: now };
    }

    /// Returns whether the backoff since the member's last readmission has elapsed. It doubles with
    /// each readmission.
    pub(crate) fn has_backoff_elapsed(
        &self,
        peer: &PeerId,
        now: MonoTime,
        backoff: Duration,
    ) -> bool {
        self.0
            .get(peer)
            .is_none_or(|loss| now.since(loss.readmitted_at) >= backoff * (1 << loss.doublings))
    }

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
