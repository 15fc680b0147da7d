//! The processes that a command addresses.

use std::time::Duration;

use jraft_core::Runtime;
use jraft_core::admin::{CliService, ClusterOverview, Inventory};
use jraft_core::members::Endpoint;

use crate::output::Failure;

/// How long to wait for each page of a process's groups.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs commands against all groups of a cluster.
pub(super) struct Cluster {
    pub(super) cli: CliService,
    pub(super) runtime: Runtime,
    /// The PEERS argument, from which the other processes are discovered.
    pub(super) seeds: Vec<Endpoint>,
}

impl Cluster {
    /// Lists all groups, starting from the seeds and from `others`. Fails if no process responds.
    pub(super) async fn inventory(&self, others: &[Endpoint]) -> Result<Inventory, Failure> {
        let inventory = self.cli.inventory(&[&self.seeds, others].concat(), LIST_TIMEOUT).await;
        inventory.check_any_listed().map_err(Failure::rejected)?;
        Ok(inventory)
    }

    /// Assesses all groups. `previous` is the result of the preceding call, for a command that
    /// polls.
    pub(super) async fn overview(&self, previous: Option<&ClusterOverview>) -> ClusterOverview {
        let now = self.runtime.env().clock.now();
        ClusterOverview::new(&self.cli.inventory(&self.seeds, LIST_TIMEOUT).await, now, previous)
    }
}

/// Formats `1 group` or `2 groups`.
pub(super) fn count_groups(count: usize) -> String {
    format!("{count} group{}", if count == 1 { "" } else { "s" })
}
