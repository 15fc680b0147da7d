//! Real time, for speed measurements and deadlines. Simulated runs never use it.
#![expect(clippy::disallowed_methods, reason = "simulation speed is measured in real time")]

use std::time::{Duration, Instant, SystemTime};

/// Measures elapsed real time.
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Returns a first seed derived from the wall clock. The value grows by a million per second, so
/// that successive soak runs do not overlap.
pub(crate) fn fresh_seed() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_millis() as u64 * 1000
}

/// Returns the CPU time of this thread, or the wall-clock time where that is unavailable.
pub(crate) fn thread_cpu_time() -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanos = schedstat.as_deref().and_then(|text| text.split(' ').next()?.parse().ok());
    match nanos {
        Some(nanos) => Duration::from_nanos(nanos),
        None => SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(),
    }
}
