//! `LoadSample`: how busy a node was for some seconds.

use std::fmt;
use std::time::Duration;

/// From one beat to the next.
pub(in crate::node) const PERIOD: Duration = Duration::from_secs(10);

/// What happened from one beat to the next. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct LoadSample {
    pub(in crate::node) written: u64,
    /// The longest sync, or the age of a write that has not ended.
    pub(in crate::node) sync: u64,
    /// The longest call of `on_apply`.
    pub(in crate::node) apply: u64,
    pub(in crate::node) waiting: u64,
}

impl fmt::Display for LoadSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, sync, apply, waiting } = self;
        write!(
            f,
            "in {} s: {written} entries written, longest sync {sync} ms, longest call of on_apply {apply} ms; {waiting} proposals wait",
            PERIOD.as_secs()
        )
    }
}
