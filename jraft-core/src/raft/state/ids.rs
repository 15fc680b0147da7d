//! IDs that match asynchronous completions to the writes, requests and snapshot jobs that caused
//! them.

use jraft_spi::Term;

/// The sequence number of a write. Writes become durable in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteId(pub(crate) u64);

/// The generation of a replicator. It changes with every term and reset, which identifies stale
/// responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) term: Term,
    pub(crate) number: u64,
}

/// Identifies a snapshot job. A node runs one at a time, and ignores events of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobId(pub(crate) u64);
