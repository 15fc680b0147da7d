//! Meters: counters, gauges and histograms that belong to the node, the port or the disk that they measure.
//!
//! There is no registry and nothing global: the owner holds its meters in a struct, and a report copies them. Measure a batch, not each
//! operation: a look at the clock costs as much as ten of these.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Counts up.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The sum so far.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Holds the last value.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// The last value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counts durations in buckets: four for each power of two, so a quantile is off by at most an eighth.
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    /// In nanoseconds.
    sum: AtomicU64,
}

/// The width of the first buckets, in nanoseconds.
const UNIT: u64 = 15_625;
/// The last one holds all that takes longer than 28 s.
const BUCKETS: usize = 80;

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum: AtomicU64::new(0) }
    }
}

impl Histogram {
    /// Counts a duration `times` times: once for each operation of a batch.
    pub fn record(&self, duration: Duration, times: u64) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.buckets[bucket(nanos)].fetch_add(times, Ordering::Relaxed);
        self.sum.fetch_add(nanos.saturating_mul(times), Ordering::Relaxed);
    }

    /// A copy of what was counted so far.
    pub fn snapshot(&self) -> HistogramSnapshot {
        let mut counts: Vec<u64> =
            self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect();
        let used = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        counts.truncate(used);
        HistogramSnapshot { counts, sum_ns: self.sum.load(Ordering::Relaxed) }
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot().fmt(f)
    }
}

/// Where a duration is counted. An upper edge belongs to its bucket, as with `le` in Prometheus.
fn bucket(nanos: u64) -> usize {
    let units = nanos.saturating_sub(1) / UNIT;
    if units < 4 {
        return units as usize;
    }
    let power = units.ilog2() as usize;
    let quarter = (units >> (power - 2)) as usize & 3;
    ((power - 1) * 4 + quarter).min(BUCKETS - 1)
}

/// The upper edge of a bucket, in nanoseconds.
const fn edge(bucket: usize) -> u64 {
    if bucket < 4 {
        return UNIT * (bucket as u64 + 1);
    }
    let power = bucket / 4 + 1;
    (UNIT << (power - 2)) * (4 + bucket as u64 % 4 + 1)
}

/// What a [`Histogram`] had counted when it was asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistogramSnapshot {
    /// For each bucket, up to the last one that is not empty.
    counts: Vec<u64>,
    sum_ns: u64,
}

impl HistogramSnapshot {
    /// How many durations were counted.
    pub fn count(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// All durations together.
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }

    /// So much of the durations, from 0 to 1, were not longer than this: 0.5 gives the median. Nothing if none was counted.
    pub fn quantile(&self, part: f64) -> Option<Duration> {
        let count = self.count();
        let rank = (part.clamp(0.0, 1.0) * count as f64).ceil().max(1.0) as u64;
        let mut below = 0_u64;
        let found = self.counts.iter().position(|count| {
            below = below.saturating_add(*count);
            below >= rank
        });
        found
            .filter(|_| count > 0)
            .map(|bucket| Duration::from_nanos(edge(bucket.min(BUCKETS - 1))))
    }

    /// What was counted since `earlier`, which was copied from the same histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let before = earlier.counts.iter().copied().chain(std::iter::repeat(0));
        let counts = self.counts.iter().zip(before).map(|(now, then)| now.saturating_sub(then));
        Self { counts: counts.collect(), sum_ns: self.sum_ns.saturating_sub(earlier.sum_ns) }
    }

    /// The buckets for Prometheus: upper edges from 62.5 us to 8.192 s, each twice the one before, and how many durations were not longer.
    pub fn cumulative_buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        (0..18).map(|step| {
            let end = (step + 1) * 4;
            let below = self.counts.iter().take(end).sum();
            (Duration::from_nanos(edge(end - 1)), below)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_lies_below_the_edge_of_its_bucket_and_above_the_one_before() {
        let mut nanos = 1;
        while nanos < 30_000_000_000 {
            for nanos in [nanos - 1, nanos, nanos + 1] {
                let at = bucket(nanos);
                assert!(nanos <= edge(at) || at == BUCKETS - 1, "{nanos} ns in bucket {at}");
                assert!(at == 0 || nanos > edge(at - 1), "{nanos} ns in bucket {at}");
            }
            nanos += nanos / 7 + 1;
        }
        for at in 0..BUCKETS - 1 {
            assert_eq!((bucket(edge(at)), bucket(edge(at) + 1)), (at, at + 1));
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_and_buckets_tell_what_was_recorded() {
        let histogram = Histogram::default();
        assert_eq!(histogram.snapshot().quantile(0.5), None);
        histogram.record(Duration::from_micros(100), 98);
        let early = histogram.snapshot();
        histogram.record(Duration::from_millis(7), 2);
        let seen = histogram.snapshot();
        assert_eq!(seen.count(), 100);
        assert_eq!(seen.sum(), Duration::from_micros(98 * 100 + 2 * 7000));
        let is_near = |found: Option<Duration>, micros: u128| {
            let found = found.unwrap().as_micros();
            assert!(found >= micros && found <= micros + micros / 4, "{found} us, not {micros}");
        };
        is_near(seen.quantile(0.5), 100);
        is_near(seen.quantile(0.99), 7000);
        is_near(seen.since(&early).quantile(0.0), 7000);
        let buckets: Vec<_> = seen.cumulative_buckets().collect();
        assert_eq!(buckets[0], (Duration::from_nanos(62_500), 0));
        assert_eq!(buckets[1], (Duration::from_micros(125), 98));
        assert_eq!(buckets[6], (Duration::from_millis(4), 98));
        assert_eq!(buckets[7], (Duration::from_millis(8), 100));
        assert_eq!(buckets[17], (Duration::from_micros(8_192_000), 100));
    }
}
