//! A node's load during one sampling interval.

use std::fmt;
use std::time::Duration;

pub(in crate::node) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The load since the previous sample. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct LoadSample {
    pub(in crate::node) written: u64,
    /// The longest fsync, or the age of the oldest incomplete write if that is greater.
    pub(in crate::node) fsync: u64,
    /// The longest `on_apply` call.
    pub(in crate::node) apply: u64,
    pub(in crate::node) queued: u64,
}

impl fmt::Display for LoadSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, fsync, apply, queued } = self;
        write!(
            f,
            "in {} s: {written} entries written, max fsync {fsync} ms, max on_apply {apply} \
             ms, {queued} proposals queued",
            SAMPLE_INTERVAL.as_secs()
        )
    }
}
