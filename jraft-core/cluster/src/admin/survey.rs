//! Collects the state of every replica.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jraft_core::admin::CliService;
use jraft_core::members::Endpoint;
use jraft_core::status::NodeReport;

use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::placement::{Group, Machine, Placement};
use crate::protocol::Report;

/// What the machines reported at about one moment.
pub(super) struct Survey {
    /// The newest copy on any machine.
    pub(super) placement: Arc<Placement>,
    /// For each machine of the placement, its report or why it is down.
    pub(super) machines: BTreeMap<Endpoint, Result<Arc<Report>>>,
    replicas: BTreeMap<Group, BTreeMap<Endpoint, NodeReport>>,
}

impl Survey {
    pub(super) async fn take(directory: &Directory) -> Result<Self> {
        Self::of(directory, directory.fetch().await?).await
    }

    /// Like [`Self::take`], but a drained machine that still has replicas counts as draining.
    pub(super) async fn take_with_drained(directory: &Directory) -> Result<Self> {
        directory.fetch().await?.drained.iter().for_each(|it| directory.add_hint(it.0.clone()));
        let mut placement = Placement::clone(&*directory.fetch().await?);
        for position in (0..placement.drained.len()).rev() {
            let (address, id) = placement.drained[position].clone();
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
        let cli = &CliService::new(&directory.runtime);
        let list = |machine: Endpoint| async move {
            let report = match directory.report(&machine) {
                Ok(report) => report,
                Err(error) => return Ok(Err(error)),
            };
            match cli.list_groups(&machine).await.map_err(Error::from) {
                // A machine that denies the request is not down.
                Err(error @ Error::AccessDenied(_)) => Err(error),
                nodes => Ok(nodes.map(|nodes| (report, nodes))),
            }
        };
        let lists =
            try_join_all(Vec::from_iter(placement.machines.keys().cloned().map(list))).await?;
        let groups = placement.groups_by_name();
        let (mut machines, mut replicas) = (BTreeMap::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
        for (machine, mut list) in placement.machines.keys().zip(lists) {
            for node in list.iter_mut().flat_map(|(_, nodes)| nodes.drain(..)) {
                if let Some(group) = groups.get(&node.status.group) {
                    replicas.entry(*group).or_default().insert(machine.clone(), node);
                }
            }
            machines.insert(machine.clone(), list.map(|(report, _)| report));
        }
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
        self.replicas(group).find(|NodeReport { status: leader, .. }| {
            let follows = |it: &NodeReport| {
                (it.status.term, &it.status.leader) == (leader.term, &leader.leader)
                    && !leader.awaiting_readmission.contains(&it.status.id)
            };
            leader.is_leader()
                && leader.is_quorum(|it| self.replica(group, it.endpoint()).is_some_and(follows))
        })
    }
}
