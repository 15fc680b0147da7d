//! `PendingReads`: what a follower asks its leader for its readers.

use std::collections::BTreeMap;

use crate::raft::state::effect::ReadResponder;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    pub(crate) last: u64,
    /// On their way, by number.
    pub(crate) in_flight: BTreeMap<u64, Vec<ReadResponder>>,
    /// Who came since. The answer to an older question may be older than the read.
    pub(crate) waiting: Vec<ReadResponder>,
}

impl PendingReads {
    /// Everybody who waits.
    pub(crate) fn take_readers(&mut self) -> Vec<ReadResponder> {
        let in_flight = std::mem::take(&mut self.in_flight).into_values().flatten();
        in_flight.chain(std::mem::take(&mut self.waiting)).collect()
    }
}
