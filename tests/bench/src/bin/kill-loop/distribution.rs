//! Quantiles and a text histogram for a small set of durations.

use std::io::{self, Write};
use std::time::Duration;

/// A sorted list of durations. Unlike `Histogram`, it gives exact quantiles, but it stores every
/// sample and so suits only a small number of them.
#[derive(Debug, Default)]
pub(crate) struct Distribution {
    samples: Vec<Duration>,
}

impl Distribution {
    pub(crate) fn add(&mut self, duration: Duration) {
        let position = self.samples.partition_point(|other| *other <= duration);
        self.samples.insert(position, duration);
    }

    pub(crate) fn len(&self) -> usize {
        self.samples.len()
    }

    /// Returns the sample at `quantile` (0 to 1), or zero if there are no samples.
    pub(crate) fn quantile(&self, quantile: f64) -> Duration {
        let position = (self.samples.len() as f64 * quantile).ceil() as usize;
        self.samples.get(position.saturating_sub(1)).copied().unwrap_or_default()
    }

    /// Writes a histogram whose bucket bounds are powers of two, in milliseconds. Empty buckets at
    /// either end are omitted.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let buckets: Vec<u32> = self
            .samples
            .iter()
            .map(|time| time.as_millis().checked_ilog2().map_or(0, |log| log + 1))
            .collect();
        let (Some(&first), Some(&last)) = (buckets.first(), buckets.last()) else {
            return writeln!(out, "no failovers");
        };
        for bucket in first..=last {
            let count = buckets.iter().filter(|other| **other == bucket).count();
            let (from, to) = (1_u64 << bucket >> 1, 1_u64 << bucket);
            writeln!(
                out,
                "{from:>6} to {to:>5} ms {count:>4} {}",
                "#".repeat(count.min(MAX_BAR_WIDTH))
            )?;
        }
        Ok(())
    }
}

const MAX_BAR_WIDTH: usize = 60;

#[cfg(test)]
mod tests {
    use super::*;

    fn from_millis(millis: &[u64]) -> Distribution {
        let mut distribution = Distribution::default();
        for &millis in millis {
            distribution.add(Duration::from_millis(millis));
        }
        distribution
    }

    #[test]
    fn quantiles_are_actual_samples() {
        let millis = |quantile| from_millis(&[40, 10, 30, 20]).quantile(quantile).as_millis();
        assert_eq!([0.0, 0.25, 0.5, 0.51, 0.95, 1.0].map(millis), [10, 10, 20, 30, 40, 40]);
        assert_eq!(from_millis(&[]).quantile(0.5), Duration::ZERO);
    }

    #[test]
    fn histogram_includes_empty_buckets() {
        let text = |distribution: Distribution| {
            let mut out = Vec::new();
            distribution.write(&mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            text(from_millis(&[2, 0, 3])),
            "     0 to     1 ms    1 #\n     1 to     2 ms    0 \n     2 to     4 ms    2 ##\n"
        );
        assert_eq!(text(from_millis(&[])), "no failovers\n");
    }
}
