//! The lines of the text that Prometheus reads. Writes to a `String` cannot fail, so their results are dropped here.

use std::fmt::Write;

use jraft_spi::metrics::HistogramSnapshot;

pub(super) fn header(text: &mut String, name: &str, help: &str, kind: &str) {
    let _ = writeln!(text, "# HELP jraft_{name} {help}\n# TYPE jraft_{name} {kind}");
}

/// A value that is not known is left out.
pub(super) fn line(text: &mut String, name: &str, labels: &str, value: f64) {
    if !value.is_nan() {
        let _ = writeln!(text, "jraft_{name}{{{labels}}} {value}");
    }
}

pub(super) fn histogram(text: &mut String, name: &str, labels: &str, snapshot: &HistogramSnapshot) {
    for (edge, count) in snapshot.cumulative_buckets() {
        let edge = edge.as_secs_f64();
        let _ = writeln!(text, "jraft_{name}_bucket{{{labels},le=\"{edge}\"}} {count}");
    }
    let count = snapshot.count();
    let _ = writeln!(text, "jraft_{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
    let _ = writeln!(text, "jraft_{name}_sum{{{labels}}} {}", snapshot.sum().as_secs_f64());
    let _ = writeln!(text, "jraft_{name}_count{{{labels}}} {count}");
}

/// As the value of a label.
pub(super) fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
