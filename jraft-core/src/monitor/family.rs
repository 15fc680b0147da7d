//! A metric with all its samples, and its rendering in the Prometheus text format, version 0.0.4.

use std::fmt;

use jraft_spi::metrics::HistogramSnapshot;
pub(super) use jraft_spi::metrics::{Labels, Samples};

pub(super) fn with_label(labels: &Labels, name: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([(name, value.to_owned())]).collect()
}

pub(super) struct Family {
    /// The name without the `jraft_` prefix.
    pub(super) name: &'static str,
    pub(super) help: String,
    pub(super) samples: Samples,
}

impl Family {
    pub(super) fn new(name: &'static str, help: &str, samples: Samples) -> Self {
        Self { name, help: help.to_owned(), samples }
    }

    /// Adds a label to each sample.
    pub(super) fn add_label(&mut self, name: &'static str, value: &str) {
        let all_labels: Vec<&mut Labels> = match &mut self.samples {
            Samples::Gauge(samples) | Samples::Counter(samples) => {
                samples.iter_mut().map(|(labels, _)| labels).collect()
            }
            Samples::Histogram(samples) => samples.iter_mut().map(|(labels, _)| labels).collect(),
        };
        for labels in all_labels {
            labels.push((name, value.to_owned()));
        }
    }

    fn write_histogram(
        &self,
        f: &mut fmt::Formatter<'_>,
        labels: &Labels,
        histogram: &HistogramSnapshot,
    ) -> fmt::Result {
        let comma = if labels.is_empty() { "" } else { "," };
        let name = self.name;
        let labels = format_labels(labels);
        for (upper_bound, count) in histogram.cumulative_buckets() {
            let upper_bound = upper_bound.as_secs_f64();
            writeln!(f, "jraft_{name}_bucket{{{labels}{comma}le=\"{upper_bound}\"}} {count}")?;
        }
        let count = histogram.count();
        writeln!(f, "jraft_{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}")?;
        writeln!(f, "jraft_{name}_sum{{{labels}}} {}", histogram.sum().as_secs_f64())?;
        writeln!(f, "jraft_{name}_count{{{labels}}} {count}")
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, help, samples } = self;
        let kind = match samples {
            Samples::Gauge(_) => "gauge",
            Samples::Counter(_) => "counter",
            Samples::Histogram(_) => "histogram",
        };
        writeln!(f, "# HELP jraft_{name} {help}\n# TYPE jraft_{name} {kind}")?;
        match samples {
            Samples::Gauge(samples) | Samples::Counter(samples) => {
                for (labels, value) in samples {
                    writeln!(f, "jraft_{name}{{{}}} {value}", format_labels(labels))?;
                }
            }
            Samples::Histogram(samples) => {
                for (labels, histogram) in samples {
                    self.write_histogram(f, labels, histogram)?;
                }
            }
        }
        Ok(())
    }
}

fn format_labels(labels: &Labels) -> String {
    let format = |(name, value): &(&str, String)| {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        format!("{name}=\"{value}\"")
    };
    labels.iter().map(format).collect::<Vec<_>>().join(",")
}
