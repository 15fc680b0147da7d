//! Dispatches the commands, and collects the inventory from which most of them start.

use std::slice;
use std::time::Duration;

use indicatif::ProgressBar;
use jraft_core::admin::CliService;
use jraft_core::admin::health::{ClusterHealth, Group, Inventory, Listing};
use jraft_core::members::Endpoint;
use jraft_core::{Configuration, Error, GroupId, PeerId, RaftError, Rejection, Runtime};
use serde_json::json;

use crate::args::Command;
use crate::members::{LEADER_TIMEOUT, Members};
use crate::output::{Failure, Output, count_groups, rejection, summarize};

/// How long to wait for each page of a process's groups.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of groups whose states are hashed at a time.
const CONCURRENT_HASH_CHECKS: usize = 8;

/// Runs commands against one group or all groups of a cluster.
pub(crate) struct Admin {
    pub(crate) cli: CliService,
    pub(crate) runtime: Runtime,
    /// The PEERS argument, from which the other processes are discovered.
    pub(crate) peers: Configuration,
    pub(crate) group: Option<GroupId>,
    /// How long `reset-peers` waits for leaders.
    pub(crate) election_wait: Duration,
    /// How long `cluster` waits for replicas to move.
    pub(crate) timeout: Duration,
}

impl Admin {
    pub(crate) async fn run(
        &self,
        command: &Command,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let members = self.group.as_ref().map(|group| Members { admin: self, group });
        match command {
            Command::Status => Ok(self.status().await),
            Command::Groups(filter) => self.list_groups(filter).await,
            Command::Why(args) => self.why(args).await,
            Command::Top { once } => Ok(self.top(*once).await),
            Command::Dashboard { listen } => self.dashboard(listen).await,
            Command::Cluster(command) => {
                let seeds = crate::cluster::join(&endpoints(&self.peers));
                let admin = jraft_cluster::admin::Admin::new(&self.runtime, &seeds)?;
                command.run(admin.timeout(self.timeout), bar).await
            }
            Command::OneGroup(command) => {
                members.expect("the arguments were checked").run(command).await
            }
            Command::Replace { old, new } => match members {
                Some(members) => members.replace(old, new).await,
                None => self.replace_everywhere(old.endpoint(), new.endpoint()).await,
            },
            Command::Snapshot { on } => self.snapshot(&on.clone().unwrap_or_default()).await,
            Command::CheckHash => self.check_hash().await,
            Command::Rebalance { groups } if groups.is_empty() && self.group.is_none() => {
                self.rebalance_everywhere().await
            }
            Command::Rebalance { groups } => self.rebalance(groups).await,
            Command::ResetPeers { survivors, yes } => self.reset_peers(survivors, *yes).await,
        }
    }

    /// Lists the selected groups, starting from PEERS and from `others`.
    pub(crate) async fn try_inventory(&self, others: &[PeerId]) -> Inventory {
        let seeds = [self.peers.peers(), self.peers.learners(), others].concat();
        self.cli.discover(Inventory::new(self.group.clone()), &seeds, LIST_TIMEOUT).await
    }

    /// Like [`Self::try_inventory`], but fails if no process lists its nodes.
    pub(crate) async fn inventory(&self, others: &[PeerId]) -> Result<Inventory, Failure> {
        let inventory = self.try_inventory(others).await;
        inventory.check_any_listed().map_err(Failure::rejected)?;
        Ok(inventory)
    }

    /// `previous` is the result of the preceding call, for a command that polls.
    pub(crate) fn assess(
        &self,
        inventory: &Inventory,
        previous: Option<&ClusterHealth>,
    ) -> ClusterHealth {
        ClusterHealth::new(inventory, self.runtime.env().clock.now(), previous)
    }

    pub(crate) fn is_in_peers(&self, process: &Endpoint) -> bool {
        endpoints(&self.peers).contains(process)
    }

    /// Adds to `output` which groups `inventory` may lack.
    ///
    /// A process that did not list its groups may host some that no other process knows, so the
    /// command fails, unless the operator has declared that process `lost`. It does not fail for
    /// groups that no run could find: those of SOFAJRaft, and those with `disable_cli`.
    pub(crate) fn add_coverage(
        &self,
        mut output: Output,
        inventory: &Inventory,
        lost: &[Endpoint],
    ) -> Output {
        if inventory.selected.is_some() {
            return output;
        }
        output.json["not_covered"] = json!({});
        for (address, listing) in &inventory.processes {
            // Any other process is known only from the outdated configuration of a removed member.
            let is_current = || self.is_in_peers(address) || inventory.has_member_at(address);
            let gap = match listing {
                Listing::Listed { hidden: 0 } => continue,
                Listing::Listed { hidden } => {
                    format!("{} with the option `disable_cli` on {address}", count_groups(*hidden))
                }
                Listing::Unsupported(error) | Listing::Failed(error) if is_current() => {
                    let has_failed = matches!(listing, Listing::Failed(_));
                    output = output.fail_if(has_failed && !lost.contains(address));
                    let is_stale = has_failed && !inventory.has_member_at(address);
                    let advice =
                        if is_stale { "; if it was replaced, remove it from PEERS" } else { "" };
                    format!("any group that only {address} hosts ({}){advice}", error.message())
                }
                _ => continue,
            };
            output.text += &format!("\nnot covered: {gap}");
            output.json["not_covered"][address.to_string()] = json!(gap);
        }
        output
    }

    async fn replace_everywhere(&self, old: &Endpoint, new: &Endpoint) -> Result<Output, Failure> {
        let results = self.cli.replace_everywhere(&endpoints(&self.peers), old, new).await?;
        let mut output = summarize(&format!("replaced {old} with {new} in"), &results);
        output.hint = Some(match output.exit_code {
            0 if results.is_empty() => {
                format!("{old} is in no group, and {new} is already a member.")
            }
            0 => format!(
                "Run `rebalance` to give {new} its share of the leaders. From now on, do not start \
                 a group with a member list that contains {old}."
            ),
            _ => "Run the command again to continue with the remaining groups.".to_owned(),
        });
        let inventory = self.try_inventory(&[new.clone().into()]).await;
        Ok(self.add_coverage(output, &inventory, slice::from_ref(old)))
    }

    async fn rebalance_everywhere(&self) -> Result<Output, Failure> {
        let mut results = self.cli.rebalance_everywhere(&endpoints(&self.peers)).await?;
        let inventory = self.try_inventory(&[]).await;
        let health = self.assess(&inventory, /* previous */ None);
        // Groups without a leader and unhealthy members were left out of the balance.
        for group in &health.groups {
            if let Some(problem) = group.problems.first() {
                let error = rejection(RaftError::EAGAIN, problem.cause.clone());
                results.entry(group.group.clone()).or_insert(Err(error));
            }
        }
        let mut output = summarize("transferred the leadership of", &results);
        for process in health.processes.iter().filter(|process| process.groups > 0) {
            output.text += &format!(
                "\n{} leads {} of {}",
                process.address,
                process.leaders,
                count_groups(process.groups)
            );
        }
        output.json["processes"] = json!(health.processes);
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    /// Rebalances the named groups, and the one of `--group`.
    async fn rebalance(&self, groups: &[GroupId]) -> Result<Output, Failure> {
        let groups = [groups, self.group.as_slice()].concat();
        let leaders = self.cli.rebalance(&groups, &self.peers).await?;
        let lines = leaders.iter().map(|(group, leader)| format!("{group}  {leader}"));
        Ok(Output::new(Vec::from_iter(lines).join("\n"), json!({ "leaders": leaders })))
    }

    async fn check_hash(&self) -> Result<Output, Failure> {
        let inventory = self.inventory(&[]).await?;
        let checks = inventory
            .groups
            .iter()
            .map(|(name, group)| async move { (name.clone(), self.check_hash_of(group).await) });
        let results = self.cli.run_for_groups(checks.collect(), CONCURRENT_HASH_CHECKS).await;
        let output = summarize("the hashes match in", &results).fail_if(results.is_empty());
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    async fn check_hash_of(&self, group: &Group) -> Result<(), Error> {
        group.check_same_group().map_err(Rejection::Invalid)?;
        let view = &group.view().status;
        self.cli.wait_for_leader(&view.group, &view.conf, LEADER_TIMEOUT).await?;
        let check = self.cli.check_hash(&view.group, &view.conf).await?;
        if check.is_consistent() {
            return Ok(());
        }
        // `summarize` shows one example per code, so an incomplete check must not hide a mismatch.
        let code = if check.has_diverged() { RaftError::ESTATEMACHINE } else { RaftError::EAGAIN };
        Err(rejection(code, check.to_string()))
    }
}

/// Returns the addresses of the voters and learners.
pub(crate) fn endpoints(conf: &Configuration) -> Vec<Endpoint> {
    conf.peers().iter().chain(conf.learners()).map(|peer| peer.endpoint().clone()).collect()
}

/// Fails unless `process` has listed its nodes under that address.
pub(crate) fn check_listed(inventory: &Inventory, process: &Endpoint) -> Result<(), Failure> {
    match inventory.processes.get(process).map(Listing::error) {
        Some(None) => Ok(()),
        Some(Some(error)) => Err(Failure::rejected(error.clone())),
        None => Err(Failure::invalid(format!(
            "the nodes at {process} have another address: see `status`"
        ))),
    }
}
