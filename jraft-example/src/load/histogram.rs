//! A latency histogram that threads can share.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// One day in nanoseconds. Longer durations are recorded as this value.
const MAX_NANOS: u64 = 24 * 3600 * 1_000_000_000;

/// Records durations of up to a day with three significant digits.
#[derive(Debug)]
pub struct Histogram(Mutex<hdrhistogram::Histogram<u64>>);

impl Default for Histogram {
    fn default() -> Self {
        let nanos = hdrhistogram::Histogram::new_with_max(MAX_NANOS, 3);
        Self(Mutex::new(nanos.expect("the bounds are valid")))
    }
}

impl Histogram {
    /// Records one duration.
    pub fn record(&self, duration: Duration) {
        self.lock().saturating_record(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.lock().len()
    }

    /// Returns the maximum recorded duration.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.lock().max())
    }

    /// Returns the duration at `quantile` (0 to 1), or zero if nothing was recorded.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.lock().value_at_quantile(quantile))
    }

    /// Returns [`Self::quantile`] in microseconds.
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        self.lock().value_at_quantile(quantile) / 1000
    }

    fn lock(&self) -> MutexGuard<'_, hdrhistogram::Histogram<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_quantiles_and_clamps_long_durations() {
        let histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.5), Duration::ZERO);
        (1..100).for_each(|micros| histogram.record(Duration::from_micros(micros)));
        histogram.record(Duration::MAX);
        assert_eq!((histogram.count(), histogram.quantile_us(0.5)), (100, 50));
        assert_eq!(histogram.max().as_secs() / 3600, 24);
    }
}
