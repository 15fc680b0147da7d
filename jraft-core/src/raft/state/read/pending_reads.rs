//! The reads for which a follower needs a read index from the leader.

use std::collections::BTreeMap;

use crate::raft::state::effect::ReadResponder;

/// A follower's ReadIndex requests, and the reads that wait for the next one.
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    pub(crate) last_number: u64,
    /// The reads of each request in flight, by request number.
    pub(crate) in_flight: BTreeMap<u64, Vec<ReadResponder>>,
    /// Reads that arrived later. They cannot join a request in flight, whose result may be stale.
    pub(crate) waiting: Vec<ReadResponder>,
}

impl PendingReads {
    /// Removes and returns all reads.
    pub(crate) fn take_readers(&mut self) -> Vec<ReadResponder> {
        let in_flight = std::mem::take(&mut self.in_flight).into_values().flatten();
        in_flight.chain(std::mem::take(&mut self.waiting)).collect()
    }
}
