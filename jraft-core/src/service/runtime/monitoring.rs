//! What a layer above the groups adds to the metrics and the readiness of its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::metrics::Samples;

use super::Runtime;

type Callback<T> = Arc<dyn Fn() -> T + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct CustomMonitoring {
    /// The metrics by name.
    pub(crate) metrics: BTreeMap<&'static str, CustomMetric>,
    pub(crate) readiness: Option<Callback<Vec<String>>>,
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

    pub(crate) fn custom_monitoring(&self) -> CustomMonitoring {
        self.inner.monitoring.lock().clone()
    }
}
