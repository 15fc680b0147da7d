//! The metrics of the port for clients, which the library exports with its own.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use jraft_core::Runtime;
use jraft_core::status::{Histogram, Labels, Samples};
use parking_lot::Mutex;

use crate::command::COMMANDS;
use crate::memory::Budget;
use crate::resp::Reply;

/// All but the first indicate a problem of the cluster.
const ERROR_CODES: [&str; 5] = ["other", "CLUSTERDOWN", "LOADING", "OOM", "UNKNOWN"];

pub(super) struct Metrics {
    /// Those of each of [`COMMANDS`], and last those of all unknown commands.
    latencies: Vec<Histogram>,
    errors: [AtomicUsize; ERROR_CODES.len()],
    pub(super) connections: AtomicUsize,
    pub(super) rejected: AtomicUsize,
    pub(super) evicted: AtomicUsize,
    pub(super) keys: Mutex<Option<i64>>,
    budget: Arc<Budget>,
}

struct Metric {
    name: &'static str,
    help: &'static str,
    read: fn(&Metrics) -> Samples,
}

const METRICS: [Metric; 6] = [
    Metric {
        name: "kv_command_seconds",
        help: "Time from reading a `command` to its reply",
        read: command_latencies,
    },
    Metric {
        name: "kv_errors_total",
        help: "Error replies, by `code`",
        read: |metrics| counters("code", ERROR_CODES, &metrics.errors),
    },
    Metric {
        name: "kv_keys",
        help: "Keys in the whole cluster",
        read: |metrics| Samples::gauge(metrics.keys.lock().map(|keys| keys as f64)),
    },
    Metric {
        name: "kv_connections",
        help: "Connected clients",
        read: |metrics| Samples::gauge(Some(metrics.connections.load(Relaxed) as f64)),
    },
    Metric {
        name: "kv_connections_dropped_total",
        help: "Connections that were closed because of a `limit`",
        read: |metrics| {
            counters("limit", ["clients", "memory"], [&metrics.rejected, &metrics.evicted])
        },
    },
    Metric {
        name: "kv_client_memory_bytes",
        help: "Memory of requests and replies",
        read: |metrics| Samples::gauge(Some(metrics.budget.used() as f64)),
    },
];

impl Metrics {
    pub(super) fn new(budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            latencies: (0..=COMMANDS.len()).map(|_| Histogram::default()).collect(),
            errors: Default::default(),
            connections: AtomicUsize::new(0),
            rejected: AtomicUsize::new(0),
            evicted: AtomicUsize::new(0),
            keys: Mutex::new(None),
            budget,
        })
    }

    pub(super) fn register(self: &Arc<Self>, runtime: &Runtime) {
        for Metric { name, help, read } in METRICS {
            let metrics = Arc::clone(self);
            runtime.register_metric(name, help, move || read(&metrics));
        }
    }

    /// Records a reply to the command at a position in [`COMMANDS`].
    pub(super) fn record(&self, command: Option<usize>, latency: Duration, reply: &Reply) {
        self.latencies[command.unwrap_or(COMMANDS.len())].record(latency, 1);
        if let Reply::Error(text) = reply {
            let code = ERROR_CODES.iter().position(|code| text.starts_with(code));
            self.errors[code.unwrap_or(0)].fetch_add(1, Relaxed);
        }
    }
}

/// Returns the histograms of the commands that have been used.
fn command_latencies(metrics: &Metrics) -> Samples {
    let names = COMMANDS.iter().map(|spec| spec.name).chain(["unknown"]);
    let all = labels("command", names).zip(metrics.latencies.iter().map(Histogram::snapshot));
    Samples::Histogram(all.filter(|(_, latencies)| latencies.count() > 0).collect())
}

fn labels(
    name: &'static str,
    values: impl IntoIterator<Item = &'static str>,
) -> impl Iterator<Item = Labels> {
    values.into_iter().map(move |value| vec![(name, value.to_owned())])
}

fn counters<'a>(
    label: &'static str,
    values: impl IntoIterator<Item = &'static str>,
    counts: impl IntoIterator<Item = &'a AtomicUsize>,
) -> Samples {
    let counts = counts.into_iter().map(|count| count.load(Relaxed) as f64);
    Samples::Counter(labels(label, values).zip(counts).collect())
}
