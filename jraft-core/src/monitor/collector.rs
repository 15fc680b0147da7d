//! Exports the metrics of a runtime through the crate `prometheus-client`.

use std::fmt;

use jraft_spi::metrics::HistogramSnapshot;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::family::{Family, Samples};
use crate::service::Runtime;

/// Adds the metrics of [`Runtime::prometheus_text`] to an application's registry, except those of
/// the process, whose names start with `process_`. The registry keeps the runtime alive.
///
/// ```
/// let runtime = jraft_core::Runtime::new()?;
/// let mut registry = prometheus_client::registry::Registry::default();
/// registry.register_collector(Box::new(runtime.clone()));
/// # Ok::<(), jraft_core::StartError>(())
/// ```
impl Collector for Runtime {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in self.metric_families() {
            encode_family(&family, &mut encoder)?;
        }
        Ok(())
    }
}

fn encode_family(family: &Family, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let (name, kind) = match family.samples {
        Samples::Gauge(_) => (family.name, MetricType::Gauge),
        // The encoder appends this suffix to the samples.
        Samples::Counter(_) => (family.name.trim_end_matches("_total"), MetricType::Counter),
        Samples::Histogram(_) => (family.name, MetricType::Histogram),
    };
    let name = format!("jraft_{name}");
    let mut encoder = encoder.encode_descriptor(&name, &family.help, /* unit */ None, kind)?;
    match &family.samples {
        Samples::Gauge(samples) => {
            for (labels, value) in samples {
                encoder.encode_family(labels)?.encode_gauge(value)?;
            }
        }
        Samples::Counter(samples) => {
            for (labels, value) in samples {
                encoder.encode_family(labels)?.encode_counter::<NoLabelSet, _, f64>(value, None)?;
            }
        }
        Samples::Histogram(samples) => {
            for (labels, histogram) in samples {
                let sum = histogram.sum().as_secs_f64();
                let count = histogram.count();
                let mut encoder = encoder.encode_family(labels)?;
                encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets(histogram), None)?;
            }
        }
    }
    Ok(())
}

/// Returns the upper bound of each bucket in seconds, and the number of samples in it alone.
fn buckets(histogram: &HistogramSnapshot) -> Vec<(f64, u64)> {
    let mut buckets = Vec::new();
    let mut below = 0;
    for (bound, cumulative) in histogram.cumulative_buckets() {
        buckets.push((bound.as_secs_f64(), cumulative - below));
        below = cumulative;
    }
    buckets.push((f64::INFINITY, histogram.count() - below));
    buckets
}
