//! Collects the state of every replica.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jraft_core::admin::CliService;
use jraft_core::members::Endpoint;
use jraft_core::status::{NodeReport, NodeStatus};

use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::placement::{DrainedMachine, Group, Machine, Placement};
use crate::protocol::Report;

/// What the machines reported at about one moment.
pub(super) struct Survey {
    /// The newest copy on any machine.
    pub(super) placement: Arc<Placement>,
    /// For each machine of the placement, its report or why it is down.
    pub(super) machines: BTreeMap<Endpoint, Result<Arc<Report>>>,
    replicas: BTreeMap<Group, BTreeMap<Endpoint, NodeReport>>,
}

/// The result of asking one machine for its replicas.
enum Listing {
    Up { report: Arc<Report>, nodes: Vec<NodeReport> },
    Down(Error),
}

impl Survey {
    pub(super) async fn take(directory: &Directory) -> Result<Self> {
        Self::of(directory, directory.fetch().await?).await
    }

    /// Like [`Self::take`], but a drained machine that still has replicas counts as draining.
    pub(super) async fn take_with_drained(directory: &Directory) -> Result<Self> {
        let known = directory.fetch().await?;
        for machine in &known.drained {
            directory.add_hint(machine.address.clone());
        }

        let mut placement = Placement::clone(&*directory.fetch().await?);
        for position in (0..placement.drained.len()).rev() {
            let DrainedMachine { address, id } = placement.drained[position].clone();
            if let Ok(report) = directory.report(&address)
                && !report.replicas.is_empty()
                && let Entry::Vacant(entry) = placement.machines.entry(address)
            {
                entry.insert(Machine { id, is_draining: true, ..report.machine.clone() });
                placement.drained.remove(position);
            }
        }
        Self::of(directory, placement.into()).await
    }

    async fn of(directory: &Directory, placement: Arc<Placement>) -> Result<Self> {
        let cli = CliService::new(&directory.runtime);
        let requests =
            placement.machines.keys().map(|machine| list_replicas(directory, &cli, machine));
        let listings = try_join_all(requests.collect::<Vec<_>>()).await?;

        let groups = placement.groups_by_name();
        let mut machines = BTreeMap::new();
        let mut replicas = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (machine, listing) in placement.machines.keys().zip(listings) {
            let report = match listing {
                Listing::Down(error) => Err(error),
                Listing::Up { report, nodes } => {
                    for node in nodes {
                        if let Some(group) = groups.get(&node.status.group) {
                            replicas.entry(*group).or_default().insert(machine.clone(), node);
                        }
                    }
                    Ok(report)
                }
            };
            machines.insert(machine.clone(), report);
        }
        assert_eq!(machines.len(), placement.machines.len(), "a survey covers every machine");
        Ok(Self { placement, machines, replicas })
    }

    pub(super) fn replicas(&self, group: Group) -> impl Iterator<Item = &NodeReport> {
        self.replicas.get(&group).into_iter().flat_map(BTreeMap::values)
    }

    pub(super) fn replica(&self, group: Group, machine: &Endpoint) -> Option<&NodeReport> {
        self.replicas.get(&group)?.get(machine)
    }

    /// Returns the leader of a group, if a quorum of the machines that responded follows it.
    pub(super) fn leader(&self, group: Group) -> Option<&NodeReport> {
        self.replicas(group).find(|replica| {
            let leader = &replica.status;
            leader.is_leader()
                && leader.is_quorum(|voter| {
                    self.replica(group, voter.endpoint())
                        .is_some_and(|voter| follows(&voter.status, leader))
                })
        })
    }

    /// Returns whether `machine` is part of the placement, and has responded.
    pub(super) fn is_up(&self, machine: &Endpoint) -> bool {
        self.machines.get(machine).is_some_and(Result::is_ok)
    }
}

/// Fails only if the machine denies the request, because it is not down in that case.
async fn list_replicas(
    directory: &Directory,
    cli: &CliService,
    machine: &Endpoint,
) -> Result<Listing> {
    let report = match directory.report(machine) {
        Ok(report) => report,
        Err(error) => return Ok(Listing::Down(error)),
    };
    match cli.list_groups(machine).await.map_err(Error::from) {
        Ok(nodes) => Ok(Listing::Up { report, nodes }),
        Err(error @ Error::AccessDenied(_)) => Err(error),
        Err(error) => Ok(Listing::Down(error)),
    }
}

/// Returns whether `voter` follows `leader` in its term, and counts toward its quorum.
fn follows(voter: &NodeStatus, leader: &NodeStatus) -> bool {
    voter.term == leader.term
        && voter.leader == leader.leader
        && !leader.awaiting_readmission.contains(&voter.id)
}
