//! The replicated state of the placement group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use jraft_core::client::Api;
use jraft_core::members::Endpoint;
use jraft_core::{App, GroupId};
use serde::{Deserialize, Serialize};

use super::addresses;

/// The number of hash slots, as in Redis Cluster.
pub const SLOTS: usize = 16_384;
/// The number of replicas of each group, unless the cluster is a single machine.
pub const REPLICAS: usize = 3;

/// Returns which of `shards` shards stores a hash slot. [`Placement::slots`] is the inverse.
pub fn shard_of(slot: u16, shards: usize) -> usize {
    usize::from(slot) * shards / SLOTS
}

/// A Raft group of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Group {
    /// The group that stores the [`Placement`].
    Placement,
    /// A shard, numbered from 0.
    Shard(u16),
}

/// The machines of a cluster and their replicas. A machine is identified by its Raft address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// A random number that distinguishes clusters which use the same addresses.
    pub cluster_id: u32,
    /// A hash of the initial machines, which names the placement group before the ID exists.
    pub origin: u32,
    /// Increases with each change. It is 0 until the cluster is bootstrapped.
    pub version: u64,
    /// All machines, including those that are being drained.
    pub machines: BTreeMap<Endpoint, Machine>,
    /// The replicas of the placement group.
    pub placement: Assignment,
    /// The replicas of each shard.
    pub shards: Vec<Assignment>,
    /// The ID of the backup from which the cluster was bootstrapped.
    pub backup_id: Option<u64>,
    /// The machine that is still loading that backup. No machine serves clients meanwhile.
    pub restoring: Option<Endpoint>,
    /// The machines that wait for the bootstrap.
    requests: BTreeMap<Endpoint, BootstrapRequest>,
}

/// One process of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The address for Redis clients.
    pub address: Endpoint,
    /// Whether the machine is removed once it has no replicas.
    pub is_draining: bool,
}

/// The replicas of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The number of times that `replicas` has changed.
    pub epoch: u64,
    /// The desired members.
    pub replicas: BTreeSet<Endpoint>,
    /// The replicas that may not be members yet.
    pub joining: BTreeSet<Endpoint>,
    /// The machines that may still be members, and must keep their replica.
    pub leaving: BTreeSet<Endpoint>,
}

/// The arguments with which one of the first machines was started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRequest {
    /// The address for Redis clients.
    pub address: Endpoint,
    /// All initial machines.
    pub peers: BTreeSet<Endpoint>,
    /// The number of shards.
    pub shards: u16,
    /// A proposal for the cluster ID.
    pub cluster_id: u32,
    /// The backup that this machine can load.
    pub backup_id: Option<u64>,
}

/// A command of the placement group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Registers an initial machine. The last one bootstraps the cluster.
    Bootstrap(Endpoint, BootstrapRequest),
    /// Adds a machine with its address for clients.
    Join(Endpoint, Endpoint),
    /// Changes the address for clients of a machine.
    SetAddress(Endpoint, Endpoint),
    /// Starts to remove machines.
    Drain(BTreeSet<Endpoint>),
    /// Changes the desired replicas of some groups, if the placement still has this version.
    Assign(u64, Vec<(Group, BTreeSet<Endpoint>)>),
    /// Reports that the members of a group are the desired replicas of this epoch.
    Settle(Group, u64),
    /// Reports that the backup is loaded.
    FinishRestore,
}

impl App for Placement {
    /// A change, and the ID of the cluster for which it is meant.
    type Command = (u32, Change);
    type Reply = Result<(), String>;

    fn apply(&mut self, (cluster_id, change): (u32, Change)) -> Result<(), String> {
        match change {
            Change::Bootstrap(machine, request) => return self.register(machine, request),
            _ if self.version == 0 => return Err("the cluster is not bootstrapped yet".into()),
            _ if cluster_id != self.cluster_id => return Err("this is another cluster".into()),
            Change::Join(..) if !self.can_grow() => return Err("the cluster cannot grow".into()),
            Change::Join(machine, address) => {
                self.machines.entry(machine).or_insert(Machine { address, is_draining: false });
            }
            Change::SetAddress(machine, address) => self.machine_mut(&machine)?.address = address,
            Change::Drain(machines) => self.drain(&machines)?,
            Change::Assign(version, _) if version != self.version => {
                return Err("the placement has changed".into());
            }
            Change::Assign(_, moves) => {
                moves.into_iter().for_each(|(group, replicas)| self.assign(group, replicas));
            }
            Change::Settle(group, epoch) => {
                let assignment = self.assignment_mut(group).filter(|it| it.epoch == epoch);
                let assignment = assignment.ok_or("the replicas have changed again")?;
                (assignment.joining, assignment.leaving) = Default::default();
            }
            Change::FinishRestore => self.restoring = None,
        }
        let used: BTreeSet<_> = self.groups().flat_map(|(_, it)| it.hosts()).cloned().collect();
        self.machines.retain(|id, machine| !machine.is_draining || used.contains(id));
        self.version += 1;
        Ok(())
    }
}

/// A query names the cluster ID and version that the caller has. The answer is `None` if they are
/// current.
impl Api for Placement {
    type Command = (u32, Change);
    type Reply = Result<(), String>;
    type Query = (u32, u64);
    type Answer = Option<Self>;
}

impl Placement {
    /// Returns the placement with which `peers` start to bootstrap a cluster. Its version is 0.
    pub fn initial(peers: &BTreeSet<Endpoint>) -> Self {
        let origin = crc32fast::hash(addresses::join(peers).as_bytes());
        let placement =
            Assignment { replicas: peers.clone(), joining: peers.clone(), ..Assignment::default() };
        Self { origin, placement, ..Self::default() }
    }

    /// Returns whether machines may join. A cluster of one machine must stay so: if that machine
    /// lost its disk, it would bootstrap a second cluster without asking any other.
    pub fn can_grow(&self) -> bool {
        self.machines.len() > 1
    }

    /// Returns all groups with their replicas.
    pub fn groups(&self) -> impl Iterator<Item = (Group, &Assignment)> {
        let shards = (0..).map(Group::Shard).zip(&self.shards);
        [(Group::Placement, &self.placement)].into_iter().chain(shards)
    }

    /// Returns the replicas of a group, or `None` if there is no such shard.
    pub fn assignment(&self, group: Group) -> Option<&Assignment> {
        match group {
            Group::Placement => Some(&self.placement),
            Group::Shard(shard) => self.shards.get(usize::from(shard)),
        }
    }

    /// Returns the Raft name of a group. Names differ between clusters, so that one which reuses an
    /// address can neither fill an empty replica nor receive commands.
    #[expect(clippy::missing_panics_doc, reason = "the names are valid")]
    pub fn name(&self, group: Group) -> GroupId {
        let name = match group {
            Group::Placement => format!("placement-{:08x}", self.origin),
            Group::Shard(shard) => format!("shard{shard:02}-{:08x}", self.cluster_id),
        };
        name.parse().expect("letters, digits and hyphens form a valid name")
    }

    /// Returns the hash slots of a shard.
    pub fn slots(&self, shard: usize) -> RangeInclusive<usize> {
        let first = |shard: usize| (shard * SLOTS).div_ceil(self.shards.len());
        first(shard)..=first(shard + 1) - 1
    }

    /// Returns the machines that are not being drained.
    pub fn active_machines(&self) -> impl Iterator<Item = &Endpoint> {
        self.machines.iter().filter(|(_, machine)| !machine.is_draining).map(|(id, _)| id)
    }

    /// Returns the number of shards of which `machine` is a desired replica.
    pub fn load(&self, machine: &Endpoint) -> usize {
        self.shards.iter().filter(|shard| shard.replicas.contains(machine)).count()
    }

    /// Returns the number of shards that each machine has at least, once the cluster is balanced.
    pub fn fair_share(&self) -> usize {
        let machines = self.active_machines().count().max(REPLICAS);
        self.shards.len() * REPLICAS / machines
    }

    /// Returns whether no replica is moving or needs to move.
    pub fn is_balanced(&self) -> bool {
        let loads = || self.machines.keys().map(|machine| self.load(machine));
        self.groups().all(|(_, it)| it.is_settled())
            && self.machines.values().all(|machine| !machine.is_draining)
            && loads().max() <= loads().min().map(|min| min + 1)
    }

    pub(super) fn assign(&mut self, group: Group, replicas: BTreeSet<Endpoint>) {
        let Some(old) = self.assignment_mut(group) else { return };
        let members = &old.replicas - &old.joining;
        *old = Assignment {
            epoch: old.epoch + 1,
            joining: &replicas - &members,
            leaving: &(&old.replicas | &old.leaving) - &replicas,
            replicas,
        };
    }

    fn assignment_mut(&mut self, group: Group) -> Option<&mut Assignment> {
        match group {
            Group::Placement => Some(&mut self.placement),
            Group::Shard(shard) => self.shards.get_mut(usize::from(shard)),
        }
    }

    fn machine_mut(&mut self, id: &Endpoint) -> Result<&mut Machine, String> {
        self.machines.get_mut(id).ok_or_else(|| format!("{id} is not a machine of this cluster"))
    }

    fn drain(&mut self, machines: &BTreeSet<Endpoint>) -> Result<(), String> {
        machines.iter().try_for_each(|id| self.machine_mut(id).map(drop))?;
        if let Some(machine) = self.restoring.as_ref().filter(|id| machines.contains(*id)) {
            return Err(format!("{machine} is restoring a backup"));
        }
        let remaining = self.active_machines().filter(|id| !machines.contains(*id)).count();
        let needed = self.placement.replicas.len();
        if remaining < needed {
            return Err(format!(
                "draining {} would leave {remaining} machines for {needed} replicas: first add \
                 more with `serve --join`",
                addresses::join(machines)
            ));
        }
        machines.iter().try_for_each(|id| self.machine_mut(id).map(|it| it.is_draining = true))
    }

    fn register(&mut self, machine: Endpoint, request: BootstrapRequest) -> Result<(), String> {
        if self.version > 0 {
            return Ok(());
        }
        self.requests.insert(machine, request.clone());
        for peer in &request.peers {
            let other = self.requests.get(peer).ok_or_else(|| format!("{peer} has not started"))?;
            if other.shards != request.shards {
                return Err(format!("{peer} was started with --shards {}", other.shards));
            }
        }
        self.bootstrap(&request);
        Ok(())
    }

    fn bootstrap(&mut self, request: &BootstrapRequest) {
        for (id, other) in std::mem::take(&mut self.requests) {
            if self.backup_id.is_none() && other.backup_id.is_some() {
                (self.backup_id, self.restoring) = (other.backup_id, Some(id.clone()));
            }
            self.machines.insert(id, Machine { address: other.address, is_draining: false });
        }
        let count = request.peers.len().min(REPLICAS);
        let mut peers = request.peers.iter().cycle();
        let mut next_assignment = |leaving: &BTreeSet<Endpoint>| {
            let replicas: BTreeSet<_> = peers.by_ref().take(count).cloned().collect();
            let (joining, leaving) = (replicas.clone(), leaving - &replicas);
            Assignment { epoch: 0, replicas, joining, leaving }
        };
        self.shards = (0..request.shards).map(|_| next_assignment(&BTreeSet::new())).collect();
        // The placement group has started on all initial machines.
        self.placement = Assignment { epoch: 1, ..next_assignment(&request.peers) };
        self.origin = Self::initial(&request.peers).origin;
        (self.cluster_id, self.version) = (request.cluster_id, 1);
    }
}

impl Assignment {
    /// Returns the machines that must run a replica.
    pub fn hosts(&self) -> impl Iterator<Item = &Endpoint> {
        self.replicas.iter().chain(&self.leaving)
    }

    /// Returns whether `machine` must run a replica.
    pub fn is_hosted_on(&self, machine: &Endpoint) -> bool {
        self.replicas.contains(machine) || self.leaving.contains(machine)
    }

    /// Returns whether the members are known to be the desired replicas.
    pub fn is_settled(&self) -> bool {
        self.joining.is_empty() && self.leaving.is_empty()
    }

    /// Returns whether the group may not have elected its first leader. Only then does a replica
    /// start with a configuration, so that lost disks never result in a new, empty shard.
    pub fn is_new(&self) -> bool {
        self.epoch == 0 && !self.is_settled()
    }
}
