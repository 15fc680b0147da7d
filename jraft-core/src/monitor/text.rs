//! Writes lines of the Prometheus text format. Writes to a `String` cannot fail, so their results
//! are ignored.

use std::fmt::Write;

use jraft_spi::metrics::HistogramSnapshot;

pub(super) fn write_header(text: &mut String, name: &str, help: &str, kind: &str) {
    let _ = writeln!(text, "# HELP jraft_{name} {help}\n# TYPE jraft_{name} {kind}");
}

/// Writes one sample. Writes nothing for NaN, which means that the value is unknown.
pub(super) fn write_sample(text: &mut String, name: &str, labels: &str, value: f64) {
    if !value.is_nan() {
        let _ = writeln!(text, "jraft_{name}{{{labels}}} {value}");
    }
}

pub(super) fn write_histogram(
    text: &mut String,
    name: &str,
    labels: &str,
    snapshot: &HistogramSnapshot,
) {
    for (upper_bound, count) in snapshot.cumulative_buckets() {
        let upper_bound = upper_bound.as_secs_f64();
        let _ = writeln!(text, "jraft_{name}_bucket{{{labels},le=\"{upper_bound}\"}} {count}");
    }
    let count = snapshot.count();
    let _ = writeln!(text, "jraft_{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
    let _ = writeln!(text, "jraft_{name}_sum{{{labels}}} {}", snapshot.sum().as_secs_f64());
    let _ = writeln!(text, "jraft_{name}_count{{{labels}}} {count}");
}

/// Escapes a label value.
pub(super) fn escape_label(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
