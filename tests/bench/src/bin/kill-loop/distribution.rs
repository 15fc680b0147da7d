//! Quantiles and a text histogram for a small set of durations.

use std::io::{self, Write};
use std::time::Duration;

/// A sorted list of durations. Exact, unlike `Histogram`, but only suited to small samples.
#[derive(Debug, Default)]
pub(crate) struct Distribution {
    all: Vec<Duration>,
}

impl Distribution {
    pub(crate) fn add(&mut self, duration: Duration) {
        let place = self.all.partition_point(|other| *other <= duration);
        self.all.insert(place, duration);
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the quantile `part` (0 to 1), or zero if there are no samples.
    pub(crate) fn quantile(&self, part: f64) -> Duration {
        let place = (self.all.len() as f64 * part).ceil() as usize;
        self.all.get(place.saturating_sub(1)).copied().unwrap_or_default()
    }

    /// Writes a histogram with power-of-two buckets, from the first non-empty one to the last.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let steps: Vec<u32> = self
            .all
            .iter()
            .map(|time| time.as_millis().checked_ilog2().map_or(0, |log| log + 1))
            .collect();
        let (Some(&first), Some(&last)) = (steps.first(), steps.last()) else {
            return writeln!(out, "no fail-overs");
        };
        for step in first..=last {
            let count = steps.iter().filter(|other| **other == step).count();
            let (from, to) = (1_u64 << step >> 1, 1_u64 << step);
            writeln!(out, "{from:>6} to {to:>5} ms {count:>4} {}", "#".repeat(count.min(WIDEST)))?;
        }
        Ok(())
    }
}

const WIDEST: usize = 60;

#[cfg(test)]
mod tests {
    use super::*;

    fn of(millis: &[u64]) -> Distribution {
        let mut all = Distribution::default();
        for &millis in millis {
            all.add(Duration::from_millis(millis));
        }
        all
    }

    #[test]
    fn quantiles_are_actual_samples() {
        let millis = |part| of(&[40, 10, 30, 20]).quantile(part).as_millis();
        assert_eq!([0.0, 0.25, 0.5, 0.51, 0.95, 1.0].map(millis), [10, 10, 20, 30, 40, 40]);
        assert_eq!(of(&[]).quantile(0.5), Duration::ZERO);
    }

    #[test]
    fn histogram_includes_empty_buckets() {
        let text = |all: Distribution| {
            let mut out = Vec::new();
            all.write(&mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            text(of(&[2, 0, 3])),
            "     0 to     1 ms    1 #\n     1 to     2 ms    0 \n     2 to     4 ms    2 ##\n"
        );
        assert_eq!(text(of(&[])), "no fail-overs\n");
    }
}
