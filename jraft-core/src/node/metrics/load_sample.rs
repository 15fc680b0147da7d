//! `LoadSample`: how busy a node was for some seconds.

use std::fmt;
use std::time::Duration;

/// From one beat to the next.
pub(in crate::node) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// What happened from one beat to the next. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct LoadSample {
    pub(in crate::node) written: u64,
    /// The longest sync, or the age of a write that has not ended.
    pub(in crate::node) fsync: u64,
    /// The longest call of `on_apply`.
    pub(in crate::node) apply: u64,
    pub(in crate::node) queued: u64,
}

impl fmt::Display for LoadSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, fsync, apply, queued } = self;
        write!(
            f,
            "in {} s: {written} entries written, longest sync {fsync} ms, longest call of on_apply {apply} ms; {queued} proposals wait",
            SAMPLE_INTERVAL.as_secs()
        )
    }
}
