//! The processes that a command addresses.

use std::time::Duration;

use jraft_core::admin::{CliService, ClusterOverview, Inventory};
use jraft_core::members::Endpoint;
use jraft_core::{RaftError, Runtime};
use serde_json::json;

use crate::output::{Failure, Output};

/// How long to wait for each page of a process's groups.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs commands against all groups of a cluster.
pub(crate) struct Cluster {
    pub(crate) cli: CliService,
    pub(crate) runtime: Runtime,
    /// The PEERS argument, from which the other processes are discovered.
    pub(crate) seeds: Vec<Endpoint>,
    /// How long `reset-peers` waits for leaders.
    pub(crate) election_wait: Duration,
}

impl Cluster {
    /// Lists all groups, starting from the seeds and from `others`.
    pub(super) async fn try_inventory(&self, others: &[Endpoint]) -> Inventory {
        self.cli.inventory(&[&self.seeds, others].concat(), LIST_TIMEOUT).await
    }

    /// Like [`Self::try_inventory`], but fails if no process responds.
    pub(super) async fn inventory(&self, others: &[Endpoint]) -> Result<Inventory, Failure> {
        let inventory = self.try_inventory(others).await;
        inventory.check_any_listed().map_err(Failure::rejected)?;
        Ok(inventory)
    }

    /// Assesses all groups. `previous` is the result of the preceding call, for a command that
    /// polls.
    pub(super) fn overview(
        &self,
        inventory: &Inventory,
        previous: Option<&ClusterOverview>,
    ) -> ClusterOverview {
        ClusterOverview::new(inventory, self.runtime.env().clock.now(), previous)
    }

    /// Adds to `output` which groups `inventory` may lack.
    ///
    /// A process that did not list its groups may host some that no other process knows, so the
    /// command fails, unless the operator has declared that process `lost`. It does not fail for
    /// groups that no run could find: those of SOFAJRaft, and those with `disable_cli`.
    pub(super) fn add_coverage(
        &self,
        mut output: Output,
        inventory: &Inventory,
        lost: &[Endpoint],
    ) -> Output {
        let mut gaps = Vec::new();
        for (address, listed) in &inventory.processes {
            // Any other process is known only from the outdated configuration of a removed member.
            if let Err(error) = listed
                && (self.seeds.contains(address) || inventory.has_member_at(address))
            {
                let reason = error.message();
                gaps.push((address, format!("any group that only {address} hosts ({reason})")));
                output = output.fail_if(!error.is(RaftError::ENOENT) && !lost.contains(address));
            }
        }
        for (address, count) in &inventory.hidden {
            let groups = count_groups(*count);
            gaps.push((address, format!("{groups} with the option `disable_cli` on {address}")));
        }
        output.json["not_covered"] = json!({});
        for (address, gap) in gaps {
            output.text += &format!("\nnot covered: {gap}");
            output.json["not_covered"][address.to_string()] = json!(gap);
        }
        output
    }
}

/// Formats `1 group` or `2 groups`.
pub(super) fn count_groups(count: usize) -> String {
    format!("{count} group{}", if count == 1 { "" } else { "s" })
}
