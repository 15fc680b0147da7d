//! Supplies the status port and the metrics of a process with the status of the cluster.
//!
//! A status costs a report of every replica, so it is collected only on request, and is reused for
//! a moment.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, MonoTime, SpawnTarget};
use jraft_core::internal::RuntimeExt;
use jraft_core::internal::health::{ClusterMonitor, ClusterOverview};
use jraft_core::members::Endpoint;
use jraft_core::status::{Samples, Verdict};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::collect::collect;
use super::details::ClusterStatus;
use super::metrics::{GAUGES, Gauge};
use super::page;
use crate::directory::Directory;

const STATUS_TTL: Duration = Duration::from_millis(900);

type StartupCheck = Box<dyn Fn() -> Vec<String> + Send + Sync>;

pub(crate) struct Monitor {
    directory: Arc<Directory>,
    startup_problems: StartupCheck,
    /// Lets one task collect a status, while the others wait for its result.
    collector: Arc<Semaphore>,
    latest: Mutex<Option<Arc<View>>>,
}

struct View {
    status: ClusterStatus,
    collected_at: MonoTime,
}

impl Monitor {
    /// Registers a monitor with the runtime of `directory`, until it is dropped.
    pub(crate) fn start(directory: &Arc<Directory>, startup_problems: StartupCheck) -> Arc<Self> {
        let monitor = Arc::new(Self {
            directory: Arc::clone(directory),
            startup_problems,
            collector: Arc::new(Semaphore::new(1)),
            latest: Mutex::default(),
        });
        directory.runtime.set_cluster_monitor(Arc::<Self>::downgrade(&monitor));
        for Gauge { name, help, read } in GAUGES {
            let monitor = Arc::downgrade(&monitor);
            directory.runtime.register_metric(name, help, move || {
                let view = monitor.upgrade().and_then(Self::view_without_waiting);
                view.map_or_else(|| Samples::gauge(None), |view| read(&view.status))
            });
        }
        monitor
    }

    /// Returns the latest view, and replaces an old one in the background. `/metrics` has just
    /// collected one, but `Runtime::prometheus_text` cannot wait.
    fn view_without_waiting(self: Arc<Self>) -> Option<Arc<View>> {
        if self.recent_view().is_none()
            && let Ok(permit) = Arc::clone(&self.collector).try_acquire_owned()
        {
            let monitor = Arc::clone(&self);
            let task = async move {
                monitor.collect_view().await;
                drop(permit);
            };
            self.directory.env.spawn.spawn("cluster status", &SpawnTarget::Pool, Box::pin(task));
        }
        self.latest.lock().clone()
    }

    fn recent_view(&self) -> Option<Arc<View>> {
        let now = self.directory.env.clock.now();
        self.latest.lock().clone().filter(|view| now.since(view.collected_at) < STATUS_TTL)
    }

    async fn collect_view(&self) -> Arc<View> {
        let status = collect(&self.directory).await.unwrap_or_else(|error| {
            let mut unknown = ClusterStatus::default();
            unknown.overview.verdict = Verdict::Unavailable;
            unknown.overview.summary = format!("The status is unknown: {error}.");
            unknown
        });
        let view = Arc::new(View { status, collected_at: self.directory.env.clock.now() });
        *self.latest.lock() = Some(Arc::clone(&view));
        view
    }
}

impl ClusterMonitor for Monitor {
    fn overview(&self) -> BoxFuture<'_, ClusterOverview> {
        Box::pin(async move {
            let _permit = self.collector.acquire().await;
            let view = match self.recent_view() {
                Some(view) => view,
                None => self.collect_view().await,
            };
            let status = &view.status;
            ClusterOverview {
                overview: status.overview.clone(),
                name: status.name.clone(),
                observer: self.directory.me().cloned(),
                sections: page::sections(status).into_string(),
                details: serde_json::json!(status.details()),
            }
        })
    }

    fn cluster_id(&self) -> Option<String> {
        let placement = self.directory.current().ok()?;
        Some(format!("{}-{:08x}", placement.name, placement.version.cluster_id))
    }

    fn machines(&self) -> Vec<Endpoint> {
        self.directory.addresses().into_iter().collect()
    }

    fn startup_problems(&self) -> Vec<String> {
        (self.startup_problems)()
    }

    fn restart_problems(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let _permit = self.collector.acquire().await;
            self.collect_view().await.status.restart_problems(/* machine */ None)
        })
    }
}
