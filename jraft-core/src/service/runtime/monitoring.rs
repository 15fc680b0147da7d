//! What a layer above the groups adds to the metrics and the readiness of its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Runtime;

type Callback<T> = Arc<dyn Fn() -> T + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct CustomMonitoring {
    /// The help text and the source of each gauge, by name.
    pub(crate) gauges: BTreeMap<&'static str, (&'static str, Callback<Option<f64>>)>,
    pub(crate) readiness: Option<Callback<Vec<String>>>,
}

impl Runtime {
    /// Adds the gauge `jraft_<name>` to the metrics, or replaces it. It has no sample while `read`
    /// returns `None`. `read` runs for each scrape, and must not block.
    pub fn register_gauge(
        &self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> Option<f64> + Send + Sync + 'static,
    ) {
        self.inner.monitoring.lock().gauges.insert(name, (help, Arc::new(read)));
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
