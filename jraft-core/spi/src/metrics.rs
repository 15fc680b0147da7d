//! Lock-free counters, gauges and histograms.
//!
//! There is no global registry: each component owns its metrics, and their values are copied when a
//! report is requested. Measure the duration of batches rather than of single operations, because
//! reading the clock costs about as much as ten metric updates.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A monotonically increasing counter.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count` to the counter.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the current total.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can go up and down.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The names and values of a sample's labels.
pub type Labels = Vec<(&'static str, String)>;

/// The current samples of a metric, one for each set of labels.
#[derive(Clone, Debug)]
pub enum Samples {
    /// Values that rise and fall.
    Gauge(Vec<(Labels, f64)>),
    /// Values that only rise. The name of the metric ends with `_total`.
    Counter(Vec<(Labels, f64)>),
    /// Distributions of durations, which are exported in seconds.
    Histogram(Vec<(Labels, HistogramSnapshot)>),
}

impl Samples {
    /// Returns a gauge without labels, which has no sample if `value` is `None`.
    pub fn gauge(value: Option<f64>) -> Self {
        Self::Gauge(value.map(|value| (Labels::new(), value)).into_iter().collect())
    }
}

/// A histogram of durations, with four buckets per power of two.
///
/// A quantile is reported as the upper bound of its bucket. For durations above 62.5 µs, this
/// overestimates the true value by at most 25%.
#[derive(Default)]
pub struct Histogram {
    /// The buckets, in chunks that are allocated on first use. A process can have thousands of
    /// histograms, most of which are empty or cover a narrow range.
    chunks: [OnceLock<Box<[AtomicU64; CHUNK_BUCKETS]>>; BUCKETS / CHUNK_BUCKETS],
    /// The sum of all samples, in nanoseconds.
    sum: AtomicU64,
}

/// The width of the narrowest buckets, in nanoseconds.
const UNIT_NANOS: u64 = 15_625;
/// The number of buckets. The last one counts all samples longer than about 28 s.
const BUCKETS: usize = 80;
/// The number of buckets that are allocated together.
const CHUNK_BUCKETS: usize = 16;

impl Histogram {
    /// Records `count` samples of `duration`, for example one per operation in a batch.
    pub fn record(&self, duration: Duration, count: u64) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = bucket(nanos);
        let chunk = self.chunks[bucket / CHUNK_BUCKETS].get_or_init(Box::default);
        chunk[bucket % CHUNK_BUCKETS].fetch_add(count, Ordering::Relaxed);
        self.sum.fetch_add(nanos.saturating_mul(count), Ordering::Relaxed);
    }

    /// Returns a copy of the current counts.
    pub fn snapshot(&self) -> HistogramSnapshot {
        let mut counts = Vec::new();
        for (number, chunk) in self.chunks.iter().enumerate() {
            let Some(chunk) = chunk.get() else { continue };
            counts.resize(number * CHUNK_BUCKETS, 0);
            counts.extend(chunk.iter().map(|bucket| bucket.load(Ordering::Relaxed)));
        }
        let len = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        counts.truncate(len);
        HistogramSnapshot { counts, sum_ns: self.sum.load(Ordering::Relaxed) }
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot().fmt(f)
    }
}

/// Returns the bucket for a duration. Upper bounds are inclusive, like Prometheus's `le`.
fn bucket(nanos: u64) -> usize {
    let units = nanos.saturating_sub(1) / UNIT_NANOS;
    if units < 4 {
        return units as usize;
    }
    let power = units.ilog2() as usize;
    let quarter = (units >> (power - 2)) as usize & 3;
    ((power - 1) * 4 + quarter).min(BUCKETS - 1)
}

/// Returns the upper bound of `bucket`, in nanoseconds.
const fn upper_bound(bucket: usize) -> u64 {
    if bucket < 4 {
        return UNIT_NANOS * (bucket as u64 + 1);
    }
    let power = bucket / 4 + 1;
    (UNIT_NANOS << (power - 2)) * (4 + bucket as u64 % 4 + 1)
}

/// A point-in-time copy of a [`Histogram`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistogramSnapshot {
    /// The count of each bucket, without trailing zeros.
    counts: Vec<u64>,
    sum_ns: u64,
}

impl HistogramSnapshot {
    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns the sum of all samples.
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }

    /// Returns the upper bound of the bucket that contains `quantile`, or `None` if there are no
    /// samples.
    ///
    /// `quantile` is clamped to `0.0..=1.0`; 0.5 is the median and 0.99 is p99.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        // The rank is at least 1, so no bucket reaches it if there are no samples.
        let rank = (quantile.clamp(0.0, 1.0) * self.count() as f64).ceil().max(1.0) as u64;
        let mut cumulative_count = 0_u64;
        for (bucket, count) in self.counts.iter().enumerate() {
            cumulative_count = cumulative_count.saturating_add(*count);
            if cumulative_count >= rank {
                return Some(Duration::from_nanos(upper_bound(bucket.min(BUCKETS - 1))));
            }
        }
        None
    }

    /// Returns the samples recorded since `earlier`, a snapshot of the same histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let earlier_counts = earlier.counts.iter().copied().chain(std::iter::repeat(0));
        let counts = self
            .counts
            .iter()
            .zip(earlier_counts)
            .map(|(count, earlier_count)| count.saturating_sub(earlier_count));
        Self { counts: counts.collect(), sum_ns: self.sum_ns.saturating_sub(earlier.sum_ns) }
    }

    /// Adds the samples of `other`, a snapshot of another histogram.
    pub fn merge(&mut self, other: &Self) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        for (count, other_count) in self.counts.iter_mut().zip(&other.counts) {
            *count = count.saturating_add(*other_count);
        }
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
    }

    /// Returns cumulative Prometheus buckets as `(upper bound, count)`. The bounds double from 62.5
    /// µs to 8.192 s.
    pub fn cumulative_buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        (0..18).map(|step| {
            let end = (step + 1) * 4;
            let count = self.counts.iter().take(end).sum();
            (Duration::from_nanos(upper_bound(end - 1)), count)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_within_bucket_bounds() {
        let mut nanos = 1;
        while nanos < 30_000_000_000 {
            for nanos in [nanos - 1, nanos, nanos + 1] {
                let i = bucket(nanos);
                assert!(nanos <= upper_bound(i) || i == BUCKETS - 1, "{nanos} ns in bucket {i}");
                assert!(i == 0 || nanos > upper_bound(i - 1), "{nanos} ns in bucket {i}");
            }
            nanos += nanos / 7 + 1;
        }
        for i in 0..BUCKETS - 1 {
            assert_eq!((bucket(upper_bound(i)), bucket(upper_bound(i) + 1)), (i, i + 1));
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn allocates_only_buckets_near_samples() {
        let (both, short, long) = <(Histogram, Histogram, Histogram)>::default();
        assert!(size_of::<Histogram>() <= 128);
        for (histogram, micros) in [(&both, 20), (&short, 20), (&both, 900_000), (&long, 900_000)] {
            histogram.record(Duration::from_micros(micros), 1);
        }
        assert_eq!(both.chunks.iter().filter_map(OnceLock::get).count(), 2);
        assert_eq!(both.snapshot().quantile(1.0), Some(Duration::from_millis(1024)));
        let mut merged = short.snapshot();
        merged.merge(&long.snapshot());
        assert_eq!(merged, both.snapshot());
    }

    #[test]
    fn quantiles_and_buckets_match_samples() {
        let histogram = Histogram::default();
        assert_eq!(histogram.snapshot().quantile(0.5), None);
        histogram.record(Duration::from_micros(100), 98);
        let earlier_snapshot = histogram.snapshot();
        histogram.record(Duration::from_millis(7), 2);
        let snapshot = histogram.snapshot();
        assert_eq!(snapshot.count(), 100);
        assert_eq!(snapshot.sum(), Duration::from_micros(98 * 100 + 2 * 7000));
        let assert_near = |actual: Option<Duration>, micros: u128| {
            let actual = actual.unwrap().as_micros();
            assert!(
                actual >= micros && actual <= micros + micros / 4,
                "expected about {micros} us, got {actual} us"
            );
        };
        assert_near(snapshot.quantile(0.5), 100);
        assert_near(snapshot.quantile(0.99), 7000);
        assert_near(snapshot.since(&earlier_snapshot).quantile(0.0), 7000);
        let buckets: Vec<_> = snapshot.cumulative_buckets().collect();
        assert_eq!(buckets[0], (Duration::from_nanos(62_500), 0));
        assert_eq!(buckets[1], (Duration::from_micros(125), 98));
        assert_eq!(buckets[6], (Duration::from_millis(4), 98));
        assert_eq!(buckets[7], (Duration::from_millis(8), 100));
        assert_eq!(buckets[17], (Duration::from_micros(8_192_000), 100));
    }
}
