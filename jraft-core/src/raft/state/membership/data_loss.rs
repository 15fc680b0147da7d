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
    times: u32,
    /// The time of the last readmission.
    readmitted_at: MonoTime,
}

impl DataLossHistory {
    pub(crate) fn record_readmission(&mut self, peer: &PeerId, now: MonoTime) {
        let loss = self.0.entry(peer.clone()).or_insert(Loss { times: 0, readmitted_at: now });
        *loss = Loss { times: (loss.times + 1).min(MAX_BACKOFF_DOUBLINGS), readmitted_at: now };
    }

    /// Returns whether the backoff since the member's last readmission has elapsed. It doubles with
    /// each readmission.
    pub(crate) fn allow(&self, peer: &PeerId, now: MonoTime, backoff: Duration) -> bool {
        self.0
            .get(peer)
            .is_none_or(|loss| now.since(loss.readmitted_at) >= backoff * (1 << loss.times))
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
        let (mut losses, peer) = (DataLossHistory::default(), "a:1".parse().unwrap());
        let at = |seconds: u64| MonoTime::from_nanos(seconds * 1_000_000_000);
        let allows = |losses: &DataLossHistory, seconds| {
            losses.allow(&peer, at(seconds), Duration::from_secs(1))
        };
        assert!(allows(&losses, 5));
        losses.record_readmission(&peer, at(5));
        assert_eq!([6, 7].map(|now| allows(&losses, now)), [false, true]);
        losses.record_readmission(&peer, at(10));
        assert_eq!([13, 14].map(|now| allows(&losses, now)), [false, true]);
        losses.retain(|_| false);
        assert!(allows(&losses, 10));
    }
}
