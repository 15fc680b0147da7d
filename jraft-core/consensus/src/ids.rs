//! IDs that match asynchronous completions to the writes, requests and snapshot jobs that caused
//! them.

use jraft_spi::Term;

/// The sequence number of a write. Writes become durable in this order.
///
/// The first write has the ID 1, so the default ID always counts as durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// The version of a replicator, which is the leader's replication state for one peer. The version
/// changes with every new term and whenever the replicator is reset, so a response to a request
/// that was sent under an earlier version can be recognized as stale.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    pub(crate) term: Term,
    pub(crate) number: u64,
}

/// Identifies a snapshot job. A node runs one job at a time, and ignores events from earlier jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobId(pub u64);
