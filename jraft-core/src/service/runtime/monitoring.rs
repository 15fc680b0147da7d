//! What a layer above the groups adds to the metrics and the readiness of its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::metrics::Samples;

use super::Runtime;

type Callback<T> = Arc<dyn Fn() -> T + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct CustomMonitoring {
    /// The help text and the source of each metric, by name.
    pub(crate) metrics: BTreeMap<&'static str, (&'static str, Callback<Samples>)>,
    pub(crate) readiness: Option<Callback<Vec<String>>>,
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
        self.inner.monitoring.lock().metrics.insert(name, (help, Arc::new(read)));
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
