//! What a layer above the groups adds to the metrics, the probes and the page of its process.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::BoxFuture;
use jraft_spi::metrics::Samples;
use jraft_spi::{Endpoint, GroupId};

use super::{Inner, Runtime};
use crate::service::admin::reports::ReadProcess;
use crate::status::inventory::Inventory;
use crate::status::overview::Overview;
use crate::status::process::ProcessReport;

type Callback<T> = Arc<dyn Fn() -> T + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct CustomMonitoring {
    /// The metrics by name.
    pub(crate) metrics: BTreeMap<&'static str, CustomMetric>,
    pub(crate) readiness: Option<Callback<Vec<String>>>,
    /// The monitor holds the runtime, so a strong reference would keep both alive forever.
    pub(crate) cluster: Option<Weak<dyn ClusterMonitor>>,
}

/// Lets the status port show a sharded cluster instead of a list of groups.
pub trait ClusterMonitor: Send + Sync {
    /// Assesses the cluster, unless that was done recently. This also updates its metrics.
    fn overview(&self) -> BoxFuture<'_, ClusterOverview>;

    /// Returns what distinguishes the cluster from others with its name, once this machine has
    /// joined it.
    fn cluster_id(&self) -> Option<String>;

    /// Returns the addresses of its machines.
    fn machines(&self) -> Vec<Endpoint>;

    /// Returns why `/startupz` fails, or nothing.
    fn startup_problems(&self) -> Vec<String>;

    /// Returns why `/restartz` fails, or nothing. The assessment starts after this call.
    fn restart_problems(&self) -> BoxFuture<'_, Vec<String>>;
}

/// The state of a sharded cluster at one moment.
#[derive(Debug)]
pub struct ClusterOverview {
    /// What a cluster has in common with other groups.
    pub overview: Overview,
    /// The name of the cluster.
    pub name: String,
    /// The machine that has collected the state, unless `jraft-admin` has.
    pub observer: Option<Endpoint>,
    /// The HTML of the sections that replace the tables of processes and groups.
    pub sections: String,
    /// The field `cluster` of `/status.json`.
    pub details: serde_json::Value,
}

#[derive(Clone)]
pub(crate) struct CustomMetric {
    pub(crate) help: &'static str,
    pub(crate) read: Callback<Samples>,
}

impl Runtime {
    /// Adds the metric `jraft_<name>`, or replaces it. `read` runs for each scrape, and must not
    /// block.
    pub fn register_metric(
        &self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> Samples + Send + Sync + 'static,
    ) {
        let metric = CustomMetric { help, read: Arc::new(read) };
        self.inner.monitoring.lock().metrics.insert(name, metric);
    }

    /// Replaces the check of `/readyz`, which by default needs all nodes to be ready. `problems`
    /// returns why the process is not ready, or nothing. It must not block.
    pub fn set_readiness_check(&self, problems: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        self.inner.monitoring.lock().readiness = Some(Arc::new(problems));
    }

    /// Reports that the program has rejected a request because of an overload, before that reached
    /// a group. Call this if the program has a queue of its own.
    ///
    /// For the next 10 s, the status of this process has the problem `overloaded`. The start of an
    /// overload is also logged.
    pub fn record_overload(&self) {
        self.inner.overload.record(&self.env());
    }

    /// Makes the status port and the log describe a sharded cluster, and not its single groups.
    pub(crate) fn set_cluster_monitor(&self, monitor: Weak<dyn ClusterMonitor>) {
        self.inner.repeats.details.hide();
        self.inner.monitoring.lock().cluster = Some(monitor);
    }

    /// Returns what the nodes of this process have in common.
    pub(crate) fn process_report(&self) -> ProcessReport {
        let env = self.env();
        let now = env.clock.now();
        let nodes = self.nodes();
        let logs = || nodes.iter().map(|node| &node.inner().storage.log.metrics);
        let valid_for =
            |expiry: u64| Duration::from_secs(expiry.saturating_sub(env.wall_ms() / 1000));
        let is_machine = self.inner.monitoring.lock().cluster.is_some();
        ProcessReport {
            is_machine,
            is_overloaded: self.inner.overload.is_recent(now),
            certificate_valid_for: self.inner.net.certificate_expiry().map(valid_for),
            certificate_lifetime: self.inner.net.certificate_lifetime(),
            openness: self.inner.net.openness(),
            secret_ids: self.inner.net.secret_ids(),
            disk_stall: logs().map(|log| log.stall_time(now)).max().unwrap_or_default(),
            slow_fsync: logs().filter_map(|log| log.slow_sync_time(now)).max(),
        }
    }

    /// Reads the local nodes without a request, even if they have the option `disable_cli`.
    pub(crate) fn inventory(&self, selected: Option<&GroupId>) -> Inventory {
        let mut inventory = Inventory::new(selected.cloned());
        let process = self.process_report();
        for node in selected.map_or_else(|| self.nodes(), |group| self.nodes_of(group)) {
            inventory.process_reports.insert(node.id().endpoint().clone(), process.clone());
            inventory.add(node.report(), selected.map(|_| node.metrics()));
        }
        inventory
    }

    pub(crate) fn cluster_monitor(&self) -> Option<Arc<dyn ClusterMonitor>> {
        self.inner.monitoring.lock().cluster.as_ref()?.upgrade()
    }

    pub(crate) fn custom_monitoring(&self) -> CustomMonitoring {
        self.inner.monitoring.lock().clone()
    }
}

/// Returns the function with which the ports of a runtime read its report.
pub(super) fn process_reader(inner: &Weak<Inner>) -> ReadProcess {
    let inner = Weak::clone(inner);
    Arc::new(move || {
        inner.upgrade().map(|inner| Runtime { inner }.process_report()).unwrap_or_default()
    })
}
