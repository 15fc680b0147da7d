//! A node's load during one sampling interval.

use std::fmt;
use std::time::Duration;

pub(in crate::node) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The load since the previous sample. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct LoadSample {
    pub(in crate::node) written_entries: u64,
    /// The duration of the longest fsync, or the age of the oldest incomplete write if that is
    /// greater.
    pub(in crate::node) max_fsync_ms: u64,
    /// The duration of the longest `on_apply` call.
    pub(in crate::node) max_apply_ms: u64,
    pub(in crate::node) queued_proposals: u64,
}

impl fmt::Display for LoadSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written_entries, max_fsync_ms, max_apply_ms, queued_proposals } = self;
        write!(
            f,
            "in {} s: {written_entries} entries written, max fsync {max_fsync_ms} ms, max on_apply {max_apply_ms} \
             ms, {queued_proposals} proposals queued",
            SAMPLE_INTERVAL.as_secs()
        )
    }
}
