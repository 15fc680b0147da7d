//! `PendingReads`: what a follower asks its leader for its readers.

use std::collections::BTreeMap;

use crate::raft::state::effect::ReadCaller;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    pub(crate) last: u64,
    /// On their way, by number.
    pub(crate) asked: BTreeMap<u64, Vec<ReadCaller>>,
    /// Who came since. The answer to an older question may be older than the read.
    pub(crate) waiting: Vec<ReadCaller>,
}

impl PendingReads {
    /// Everybody who waits.
    pub(crate) fn take_readers(&mut self) -> Vec<ReadCaller> {
        let asked = std::mem::take(&mut self.asked).into_values().flatten();
        asked.chain(std::mem::take(&mut self.waiting)).collect()
    }
}
