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

pub(super) struct Metrics {
    /// The latencies and the errors of each of [`COMMANDS`], and last of all unknown commands.
    commands: Vec<(Histogram, AtomicUsize)>,
    pub(super) connections: AtomicUsize,
    pub(super) rejected: AtomicUsize,
    pub(super) evicted: AtomicUsize,
    pub(super) keys: Mutex<Option<i64>>,
    budget: Arc<Budget>,
}

type Metric = (&'static str, &'static str, fn(&Metrics) -> Samples);

const METRICS: [Metric; 6] = [
    ("kv_command_seconds", "Time from reading a `command` to its reply", |it| {
        let all = it.by_command(|latencies, _| latencies.snapshot());
        Samples::Histogram(all.filter(|(_, latencies)| latencies.count() > 0).collect())
    }),
    ("kv_command_errors_total", "Error replies to each `command`", |it| {
        Samples::Counter(it.by_command(|_, errors| errors.load(Relaxed) as f64).collect())
    }),
    ("kv_keys", "Keys in the whole cluster", |it| {
        Samples::gauge(it.keys.lock().map(|it| it as f64))
    }),
    ("kv_connections", "Connected clients", |it| {
        Samples::gauge(Some(it.connections.load(Relaxed) as f64))
    }),
    ("kv_connections_dropped_total", "Connections that were closed because of a `limit`", |it| {
        let sample = |limit: &str, count: &AtomicUsize| {
            (vec![("limit", limit.into())], count.load(Relaxed) as f64)
        };
        Samples::Counter(vec![sample("clients", &it.rejected), sample("memory", &it.evicted)])
    }),
    ("kv_client_memory_bytes", "Memory of requests and replies", |it| {
        Samples::gauge(Some(it.budget.used() as f64))
    }),
];

impl Metrics {
    pub(super) fn new(budget: Arc<Budget>) -> Arc<Self> {
        let commands = (0..=COMMANDS.len()).map(|_| Default::default()).collect();
        let (connections, rejected, evicted, keys) = Default::default();
        Arc::new(Self { commands, connections, rejected, evicted, keys, budget })
    }

    pub(super) fn register(self: &Arc<Self>, runtime: &Runtime) {
        for (name, help, read) in METRICS {
            let metrics = Arc::clone(self);
            runtime.register_metric(name, help, move || read(&metrics));
        }
    }

    /// Records a reply to the command at a position in [`COMMANDS`].
    pub(super) fn record(&self, command: Option<usize>, latency: Duration, reply: &Reply) {
        let (latencies, errors) = &self.commands[command.unwrap_or(COMMANDS.len())];
        latencies.record(latency, 1);
        if matches!(reply, Reply::Error(_)) {
            errors.fetch_add(1, Relaxed);
        }
    }

    fn by_command<T>(
        &self,
        read: fn(&Histogram, &AtomicUsize) -> T,
    ) -> impl Iterator<Item = (Labels, T)> {
        let names = COMMANDS.iter().map(|spec| spec.name).chain(["unknown"]);
        let labels = names.map(|name| vec![("command", name.to_owned())]);
        labels.zip(self.commands.iter().map(move |(latencies, errors)| read(latencies, errors)))
    }
}
