//! Numbers by which a node recognises what it hears late: finished writes by their `WriteId`, answers of peers by their `Version`, and
//! what came of a snapshot by its `JobId`.

use jraft_spi::Term;

/// The place of a write in the order of all writes of a node. What has ticket `n` is durable when all up to `n` are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteId(pub(crate) u64);

/// Differs in every leadership and after every reset of a replicator, so that late answers are recognised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) term: Term,
    pub(crate) number: u64,
}

/// A piece of work about snapshots. A node has one at a time, and ignores what it hears of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobId(pub(crate) u64);
