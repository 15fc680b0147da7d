//! The state that all commands share, and the inventory from which most of them start.

use std::net::IpAddr;
use std::time::Duration;

use jraft_cluster::admin::GroupStatus;
use jraft_cluster::placement::Group;
use jraft_core::admin::CliService;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{self, Gap, Inventory};
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::{Configuration, GroupId, PeerId, Runtime};
use serde_json::json;

use crate::output::{Failure, Output, count_of, list};

/// How long to wait for each page of a process's groups.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The value of `--group`. The name of a group starts with a letter.
#[derive(Clone, Debug)]
pub(crate) enum GroupChoice {
    Name(GroupId),
    Shard(usize),
}

impl GroupChoice {
    fn matches(&self, listed: &GroupStatus) -> bool {
        match self {
            Self::Shard(number) => listed.group == Group::Shard(*number),
            Self::Name(name) if name.as_str() == "placement" => listed.group == Group::Placement,
            Self::Name(name) => listed.name == *name,
        }
    }
}

impl std::str::FromStr for GroupChoice {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Shard).or_else(|_| text.parse().map(Self::Name))
    }
}

/// Runs commands against one group or all groups of some processes.
pub(crate) struct Admin {
    pub(crate) cli: CliService,
    pub(crate) runtime: Runtime,
    /// The PEERS argument, from which the other processes are discovered.
    pub(crate) peers: Configuration,
    pub(crate) group: Option<GroupId>,
    /// How long `status` and `can-restart` wait.
    pub(crate) health_wait: Duration,
    /// The longest wait for replicas to move, or for a leader after `reset-peers`.
    pub(crate) timeout: Duration,
}

impl Admin {
    /// Returns the handle of the sharded cluster at PEERS, without contacting it.
    pub(crate) fn cluster(&self) -> Result<jraft_cluster::admin::Admin, Failure> {
        let seeds = list(endpoints(&self.peers));
        Ok(jraft_cluster::admin::Admin::new(&self.runtime, &seeds)?.timeout(self.timeout))
    }

    /// Returns whether PEERS are machines of a sharded cluster.
    pub(crate) async fn is_cluster(&self) -> bool {
        self.cli.is_sharded_cluster(&endpoints(&self.peers), LIST_TIMEOUT).await
    }

    /// Returns whether the command applies to groups that a sharded cluster manages. Its machines
    /// may run other groups too.
    pub(crate) async fn selects_shards(&self) -> Result<bool, Failure> {
        if !self.is_cluster().await {
            return Ok(false);
        }
        let Some(selected) = &self.group else { return Ok(true) };
        Ok(self.cluster()?.status().await?.groups.iter().any(|group| group.name == *selected))
    }

    /// Applies `--group`. For a shard, its replicas replace PEERS, which may not store it.
    pub(crate) async fn select_group(&mut self, choice: &GroupChoice) -> Result<(), Failure> {
        if let GroupChoice::Name(name) = choice {
            self.group = Some(name.clone());
            if !self.is_cluster().await {
                return Ok(());
            }
        }
        let status = self.cluster()?.status().await?;
        match (status.groups.iter().find(|listed| choice.matches(listed)), choice) {
            (Some(selected), _) => {
                self.peers = hosts_of(selected);
                self.group = Some(selected.name.clone());
                Ok(())
            }
            // The machines may run other groups too.
            (None, GroupChoice::Name(_)) => Ok(()),
            (None, GroupChoice::Shard(number)) => {
                let shards = count_of(status.shards().len(), "shard");
                Err(Failure::invalid(format!(
                    "there is no shard {number}: the cluster has {shards}, numbered from 0"
                )))
            }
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

    /// Fails if PEERS lead to two groups with the name `group`. A request would go to either.
    pub(crate) async fn check_one_group(&self, group: &GroupId) -> Result<(), Failure> {
        let inventory = self.try_inventory(&[]).await;
        if inventory.groups.contains_key(group) {
            named_group(&inventory, group)?;
        }
        Ok(())
    }

    /// Returns whether PEERS have a host name, which may stand for any number of processes.
    pub(crate) fn has_host_name(&self) -> bool {
        let is_name =
            |peer: &Endpoint| peer.host().trim_matches(['[', ']']).parse::<IpAddr>().is_err();
        endpoints(&self.peers).iter().any(is_name)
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
        if inventory.selected.is_none() {
            output.json["not_covered"] = json!({});
        }
        for Gap { process, description, has_failed } in inventory.gaps() {
            output = output.fail_if(has_failed && !lost.contains(process));
            output.text += &format!("\nnot covered: {description}");
            output.json["not_covered"][process.to_string()] = json!(description);
        }
        output
    }
}

/// Returns the nodes of the group `name` to which PEERS lead, without those of another group that
/// it merely lists. Fails if PEERS lead to two groups.
pub(crate) fn named_group(inventory: &Inventory, name: &GroupId) -> Result<health::Group, Failure> {
    let all = &inventory.groups[name];
    let is_named = |peer: &PeerId| inventory.is_seed(peer.endpoint());
    let mut group = all.clone();
    // A node with only entries from before a recovery can be added, so a removed one is ignored.
    if all.check_same_group().is_err() {
        all.check_same_group_among(is_named).map_err(Failure::rejected)?;
        let named = || all.nodes.values().filter(|node| is_named(&node.status.id));
        group.nodes.retain(|_, node| named().all(|own| !own.is_in_other_history(node)));
    }
    Ok(group)
}

fn hosts_of(group: &GroupStatus) -> Configuration {
    let hosts = group.replicas.union(&group.leaving).cloned().map(PeerId::from);
    Configuration::new(hosts.collect(), Vec::new())
}

/// Returns the addresses of the voters and learners.
pub(crate) fn endpoints(conf: &Configuration) -> Vec<Endpoint> {
    conf.peers().iter().chain(conf.learners()).map(|peer| peer.endpoint().clone()).collect()
}

/// Fails unless `process` has listed its nodes under that address.
pub(crate) fn check_listed(inventory: &Inventory, process: &Endpoint) -> Result<(), Failure> {
    let Some(listing) = inventory.processes.get(process) else {
        let message =
            format!("the nodes at {process} have other addresses: list those, as in `status`");
        return Err(Failure::invalid(message));
    };
    match listing.error() {
        Some(error) => Err(Failure::rejected(error.clone())),
        None => Ok(()),
    }
}
