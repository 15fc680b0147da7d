//! The protocol between the coordinator and a worker: one line of JSON on the worker's stdin, and
//! one line in response on its stdout. The programs in `peers` implement it too.
//!
//! A worker is started with `--peers`, and a member also with `--self` and `--data`. If there
//! are several groups, each worker also gets `--groups`. It exits at the end of its input.

use serde::{Deserialize, Serialize};

use super::case::Call;

#[derive(Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "snake_case")]
pub(super) enum Request {
    /// Responds with whether this member is the leader of the first group.
    IsLeader,
    /// Responds with the number of groups that this member leads.
    Leaders,
    /// Responds with the sum of the counters of all groups, from linearizable reads.
    Counter,
    /// Responds with a [`LoadResult`], or with `null` if the worker does not support the load.
    Load(Load),
}

/// One worker's share of a case. Each write adds 1 to the counter of a random group.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) call: Call,
    pub(super) callers: u32,
    pub(super) rate: Option<u32>,
    pub(super) warmup_ms: u64,
    pub(super) measure_ms: u64,
}

/// The result of a load. The counts include the warm-up; the rate and the latencies do not.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LoadResult {
    pub(super) acknowledged: u64,
    pub(super) rejected: u64,
    pub(super) unknown: u64,
    pub(super) ops_per_s: f64,
    /// Pairs of a latency in microseconds and the number of calls that had it.
    pub(super) latencies: Vec<(u64, u64)>,
}
