//! The reads for which a follower needs a read index from the leader.

use std::collections::BTreeMap;

use crate::raft::state::effect::ReadResponder;

/// A follower's ReadIndex requests in flight, and the reads that wait for its next request.
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    /// The sequence number of the last request sent.
    pub(crate) last_request_number: u64,
    /// The reads of each request in flight, by request number.
    pub(crate) in_flight: BTreeMap<u64, Vec<ReadResponder>>,
    /// Reads that wait for the next request. They cannot join a request that is already in flight,
    /// because the leader may have chosen the read index for that request before these reads
    /// arrived.
    pub(crate) waiting: Vec<ReadResponder>,
}

impl PendingReads {
    /// Removes and returns all reads.
    pub(crate) fn take_responders(&mut self) -> Vec<ReadResponder> {
        let in_flight = std::mem::take(&mut self.in_flight).into_values().flatten();
        in_flight.chain(std::mem::take(&mut self.waiting)).collect()
    }
}
