//! The state machine of the placement group.
//!
//! A change that fails has no effect, which the test `rejected_change_has_no_effect` checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::client::Api;
use jraft_core::members::Endpoint;
use jraft_core::{App, Status};
use serde::{Deserialize, Serialize};

use super::state::{Assignment, DrainedMachine, Group, MAX_MACHINES, Machine, Placement, Version};
use crate::error::{Error, Result, ensure, list};

/// A command of the placement group. Each is safe to repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Sets the first placement of a generation.
    Start(Arc<Placement>),
    /// Adds a machine, or updates its zone and metadata.
    Register(Endpoint, Machine),
    Drain(BTreeSet<Endpoint>),
    CancelDrain(BTreeSet<Endpoint>),
    ReplaceAfter(Option<Duration>),
    /// Changes the desired replicas of some groups.
    Assign(Vec<(Group, BTreeSet<Endpoint>)>),
    /// Gives replicas to a shard that is missing.
    Fill(Group, Assignment),
    /// Reports that a restored shard has only the data of its own slots.
    FinishPruning(Group),
    /// Reports that the members of a group are the desired replicas of this epoch.
    Settle(Group, u64),
    /// Reports that all machines run this application version.
    AllowAppVersion(u32),
    /// Reports that a shard has reached this application version.
    ActivateAppVersion(u32),
    /// Applies a change only if the placement still has this version.
    OnlyAt(Version, Box<Self>),
}

/// The placement, or `None` until [`Change::Start`] is applied.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PlacementApp(pub(super) Option<Arc<Placement>>);

impl PlacementApp {
    pub(crate) fn placement(&self) -> Option<Arc<Placement>> {
        self.0.clone()
    }
}

impl App for PlacementApp {
    type Command = Change;
    type Reply = Result<Version, Status>;

    fn apply(&mut self, change: Change) -> Self::Reply {
        let mut next = match (&self.0, &change) {
            (Some(current), _) | (None, Change::Start(current)) => Placement::clone(current),
            (None, _) => {
                return Err(
                    Error::Unavailable("the placement group is starting".into()).to_status()
                );
            }
        };
        next.apply(change).and_then(|()| next.validate()).map_err(|error| error.to_status())?;

        next.remove_drained_machines();
        next.version.changes += 1;
        let version = next.version;
        self.0 = Some(next.into());
        Ok(version)
    }
}

impl Api for PlacementApp {
    type Command = Change;
    type Reply = Result<Version, Status>;
    type Query = Group;
    type Answer = Option<Assignment>;
}

impl Placement {
    fn apply(&mut self, change: Change) -> Result<()> {
        match change {
            Change::Start(_) => {}
            Change::Register(address, machine) => self.register(address, machine)?,
            Change::Drain(machines) => self.drain(&machines)?,
            Change::CancelDrain(machines) => self.cancel_drain(&machines)?,
            Change::ReplaceAfter(time) => self.settings.replace_after = time,
            Change::Assign(moves) => {
                for (group, replicas) in moves {
                    self.existing(group)?.set_replicas(replicas);
                }
            }
            Change::Fill(group, new) => {
                let old = self.existing(group)?;
                ensure!(old.is_missing(), InvalidInput, "{group} has replicas");
                *old = Assignment { epoch: old.epoch + 1, ..new };
            }
            Change::FinishPruning(group) => self.existing(group)?.needs_pruning = false,
            Change::Settle(group, epoch) => self.settle(group, epoch)?,
            Change::AllowAppVersion(version) => {
                self.app_versions.allowed = self.app_versions.allowed.max(version);
            }
            Change::ActivateAppVersion(version) => {
                // A recovery may have continued from a copy that predates the upgrade.
                self.app_versions.allowed = self.app_versions.allowed.max(version);
                self.app_versions.active = self.app_versions.active.max(version);
            }
            Change::OnlyAt(version, change) => {
                ensure!(version == self.version, Unavailable, "the placement has changed");
                self.apply(*change)?;
            }
        }
        Ok(())
    }

    fn existing(&mut self, group: Group) -> Result<&mut Assignment> {
        self.assignment_mut(group)
            .ok_or_else(|| Error::InvalidInput(format!("there is no {group}").into()))
    }

    fn settle(&mut self, group: Group, epoch: u64) -> Result<()> {
        let assignment = self.existing(group)?;
        ensure!(
            assignment.epoch == epoch,
            Unavailable,
            "the replicas of {group} have changed again"
        );
        assignment.settle();
        if self.are_all_shards_created() {
            self.restoring = None;
        }
        Ok(())
    }

    fn register(&mut self, address: Endpoint, machine: Machine) -> Result<()> {
        ensure!(!self.has_drained_id(&address, machine.id), InvalidInput, "{address} is drained");
        let entry = self.machines.entry(address).or_insert_with(|| machine.clone());
        ensure!(
            entry.id == machine.id,
            InvalidInput,
            "another machine has joined with this address"
        );
        *entry = Machine { is_draining: entry.is_draining, ..machine };
        Ok(())
    }

    fn drain(&mut self, machines: &BTreeSet<Endpoint>) -> Result<()> {
        for address in machines {
            match self.machines.get_mut(address) {
                Some(machine) => machine.is_draining = true,
                None => {
                    ensure!(
                        self.has_drained(address),
                        InvalidInput,
                        "{address} is not a machine of this cluster"
                    )
                }
            }
        }

        let remaining = self.count_active_machines();
        ensure!(
            remaining >= self.settings.replicas,
            InvalidInput,
            "draining {} would leave {remaining} machines for {} replicas: first start more",
            list(machines),
            self.settings.replicas
        );
        Ok(())
    }

    fn cancel_drain(&mut self, machines: &BTreeSet<Endpoint>) -> Result<()> {
        for address in machines {
            let Some(machine) = self.machines.get_mut(address) else {
                let reason = if self.has_drained(address) {
                    "is drained already: it can join again with an empty data directory"
                } else {
                    "is not a machine of this cluster"
                };
                return Err(Error::InvalidInput(format!("{address} {reason}").into()));
            };
            machine.is_draining = false;
        }
        Ok(())
    }

    /// Removes the draining machines that host no replica, and records them as drained.
    fn remove_drained_machines(&mut self) {
        let hosts: BTreeSet<_> =
            self.groups().flat_map(|(_, assignment)| assignment.hosts()).cloned().collect();
        let removed = self
            .machines
            .extract_if(.., |address, machine| machine.is_draining && !hosts.contains(address));
        for (address, machine) in removed {
            self.drained.push(DrainedMachine { address, id: machine.id });
        }

        // A machine whose record is gone counts as lost, and keeps its files.
        let excess = self.drained.len().saturating_sub(MAX_MACHINES);
        self.drained.drain(..excess);
    }
}
