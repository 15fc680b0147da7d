//! Collects the state of every replica.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::RuntimeExt;
use jraft_core::internal::health::{self, Inventory, Listing, assess_group};
use jraft_core::members::Endpoint;
use jraft_core::status::{GroupHealth, NodeReport, NodeStatus};
use jraft_core::{GroupId, RaftError, Status};

use crate::directory::Directory;
use crate::error::{Error, Result, ensure};
use crate::placement::{DrainedMachine, Group, Machine, Placement, Space};
use crate::protocol::Report;

/// How long an operation waits for each page of the replicas of a machine.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// What the machines reported at about one moment.
pub(super) struct Survey {
    /// The newest copy on any machine.
    pub(super) placement: Arc<Placement>,
    /// For each machine of the placement, its report or why it is down.
    pub(super) machines: BTreeMap<Endpoint, Result<Arc<Report>>>,
    /// The replicas on the machines that are up.
    pub(super) inventory: Inventory,
    names: BTreeMap<Group, GroupId>,
}

impl Survey {
    pub(super) async fn take(directory: &Directory) -> Result<Self> {
        Self::of(directory, directory.fetch().await?, LIST_TIMEOUT).await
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
        Self::of(directory, placement.into(), LIST_TIMEOUT).await
    }

    /// Lists the replicas of the machines that have responded to their last probe. Fails only if
    /// one denies the request, because it is not down in that case.
    pub(super) async fn of(
        directory: &Directory,
        placement: Arc<Placement>,
        timeout: Duration,
    ) -> Result<Self> {
        let mut machines = BTreeMap::new();
        let mut remote = Vec::new();
        for address in placement.machines.keys() {
            let report = directory.report(address);
            if report.is_ok() && Some(address) != directory.me() {
                remote.push(address.clone());
            }
            machines.insert(address.clone(), report);
        }

        // Behind NAT, a machine may not reach its own address.
        let mut inventory = Inventory::default();
        if let Some(me) = directory.me() {
            inventory = directory.runtime.inventory(/* selected */ None);
            inventory.process_reports.insert(me.clone(), directory.runtime.process_report());
        }
        CliService::new(&directory.runtime).list_processes(&mut inventory, remote, timeout).await;
        for (address, report) in &mut machines {
            if let Some(error) = inventory.processes.get(address).and_then(Listing::error) {
                ensure!(!error.is(RaftError::EACCES), AccessDenied, "{}", error.message());
                *report = Err(Error::Unavailable(error.message().into()));
            }
            add_report(&mut inventory, address, report);
        }

        let names =
            placement.groups().map(|(group, _)| (group, placement.group_name(group))).collect();
        Ok(Self { placement, machines, inventory, names })
    }

    pub(super) fn nodes(&self, group: Group) -> Option<&health::Group> {
        self.inventory.groups.get(self.names.get(&group)?)
    }

    /// Assesses a group, unless none of its replicas runs.
    pub(super) fn health(&self, group: Group) -> Option<GroupHealth> {
        Some(assess_group(&self.inventory, self.nodes(group)?, /* previous */ None))
    }

    pub(super) fn replicas(&self, group: Group) -> impl Iterator<Item = &NodeReport> {
        self.nodes(group).into_iter().flat_map(|group| group.nodes.values())
    }

    pub(super) fn replica(&self, group: Group, machine: &Endpoint) -> Option<&NodeReport> {
        self.nodes(group)?.nodes.get(&machine.clone().into())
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

    pub(super) fn space(&self) -> Space {
        Space::new(self.machines.values().flatten().map(|report| report.space_of_machine()))
    }

    /// Returns for how long `machine` has been down, according to the machine that has run longest.
    pub(super) fn down_for(&self, machine: &Endpoint) -> Option<Duration> {
        let reports = self.machines.values().flatten();
        let witness = reports.max_by_key(|report| report.health.uptime)?;
        witness.health.down_for.get(machine).copied().filter(|_| !self.is_up(machine))
    }

    /// Returns whether `machine` is part of the placement, and has responded.
    pub(super) fn is_up(&self, machine: &Endpoint) -> bool {
        self.machines.get(machine).is_some_and(Result::is_ok)
    }
}

/// Adds what the probe of a machine has shown to `inventory`.
pub(super) fn add_report(
    inventory: &mut Inventory,
    address: &Endpoint,
    report: &Result<Arc<Report>>,
) {
    match report {
        Ok(report) => {
            let process = inventory.process_reports.entry(address.clone()).or_default();
            process.disk_stall = report.health.disk_stall;
            inventory.processes.entry(address.clone()).or_insert(Listing::Listed { hidden: 0 });
        }
        Err(error) => {
            let is_denied = matches!(error, Error::AccessDenied(_));
            let code = if is_denied { RaftError::EACCES } else { RaftError::EHOSTDOWN };
            let failure = Listing::Failed(Status::new(code, error.to_string()));
            inventory.processes.entry(address.clone()).or_insert(failure);
        }
    }
}

/// Returns whether `voter` follows `leader` in its term, and counts toward its quorum.
fn follows(voter: &NodeStatus, leader: &NodeStatus) -> bool {
    voter.term == leader.term
        && voter.leader == leader.leader
        && !leader.awaiting_readmission.contains(&voter.id)
}
