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

type Metric = (&'static str, &'static str, fn(&Metrics) -> Samples);

const METRICS: [Metric; 6] = [
    ("kv_command_seconds", "Time from reading a `command` to its reply", |it| {
        let names = COMMANDS.iter().map(|spec| spec.name).chain(["unknown"]);
        let all = labels("command", names).zip(it.latencies.iter().map(Histogram::snapshot));
        Samples::Histogram(all.filter(|(_, latencies)| latencies.count() > 0).collect())
    }),
    ("kv_errors_total", "Error replies, by `code`", |it| counters("code", ERROR_CODES, &it.errors)),
    ("kv_keys", "Keys in the whole cluster", |it| {
        Samples::gauge(it.keys.lock().map(|it| it as f64))
    }),
    ("kv_connections", "Connected clients", |it| {
        Samples::gauge(Some(it.connections.load(Relaxed) as f64))
    }),
    ("kv_connections_dropped_total", "Connections that were closed because of a `limit`", |it| {
        counters("limit", ["clients", "memory"], [&it.rejected, &it.evicted])
    }),
    ("kv_client_memory_bytes", "Memory of requests and replies", |it| {
        Samples::gauge(Some(it.budget.used() as f64))
    }),
];

impl Metrics {
    pub(super) fn new(budget: Arc<Budget>) -> Arc<Self> {
        let latencies = (0..=COMMANDS.len()).map(|_| Default::default()).collect();
        let (errors, connections, rejected, evicted, keys) = Default::default();
        Arc::new(Self { latencies, errors, connections, rejected, evicted, keys, budget })
    }

    pub(super) fn register(self: &Arc<Self>, runtime: &Runtime) {
        for (name, help, read) in METRICS {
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
