//! The placement, and what follows from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use jraft_core::GroupId;
use jraft_core::LogId;
use jraft_core::members::Endpoint;
use serde::{Deserialize, Serialize};

use super::addresses::AddressMapping;
use crate::error::{Result, ensure, list};

/// The number of hash slots, as in Redis Cluster. Each shard has a range of them.
pub const SLOTS: usize = 16_384;
pub(crate) const MAX_SHARDS: usize = 1024;
pub(crate) const MAX_MACHINES: usize = 256;
/// The limit of the numbers in a [`Version`], up to which JSON can represent them exactly.
const VERSION_LIMIT: u64 = 1 << 53;

/// Returns the hash slot by which [`shard_for`](crate::ClusterClient::shard_for) routes `key`: its
/// CRC-32, modulo [`SLOTS`]. Unlike the number of its shard, the slot of a key never changes.
pub fn slot_of(key: impl AsRef<[u8]>) -> usize {
    crc32fast::hash(key.as_ref()) as usize % SLOTS
}

/// A Raft group of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// The group that stores the [`Placement`].
    Placement,
    /// A shard, numbered from 0.
    Shard(usize),
}

impl Group {
    /// Formats sorted groups, as in `placement, shards 0-3, 7`.
    pub fn describe(groups: &[Self]) -> String {
        let numbers: Vec<_> = groups
            .iter()
            .filter_map(|group| match group {
                Self::Placement => None,
                Self::Shard(number) => Some(*number),
            })
            .collect();
        if numbers.len() <= 1 {
            return list(groups);
        }
        let ranges =
            numbers.chunk_by(|number, next| number + 1 == *next).map(|range| match range {
                [first, .., last] => format!("{first}-{last}"),
                single => list(single),
            });
        let prefix = if numbers.len() < groups.len() { "placement, " } else { "" };
        format!("{prefix}shards {}", list(ranges))
    }

    /// Like [`describe`](Self::describe), but replaces the end of a long list with a count.
    pub fn abbreviate(groups: &[Self]) -> String {
        const MAX_BYTES: usize = 60;
        const LISTED: usize = 8;
        let text = Self::describe(groups);
        if text.len() <= MAX_BYTES || groups.len() <= LISTED {
            return text;
        }
        format!("{} and {} more", Self::describe(&groups[..LISTED]), groups.len() - LISTED)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Placement => f.write_str("placement"),
            Self::Shard(shard) => write!(f, "shard {shard}"),
        }
    }
}

/// The settings that all machines of a cluster share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The number of replicas of each group: 3 (the default) or 5. A cluster with fewer machines
    /// has one on each.
    pub replicas: usize,
    /// How long the leader of a group must report a replica as unhealthy, until that is rebuilt on
    /// another machine: at least 10 s. Default: never. The machine stays a member of the cluster.
    pub replace_after: Option<Duration>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { replicas: 3, replace_after: None }
    }
}

/// Orders the placements of one cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// A random number that distinguishes clusters which use the same addresses.
    pub cluster_id: u32,
    /// 0, or the time of the last recovery or address change in Unix milliseconds. It increases
    /// with each of them, and by 1 while an address change is pending.
    pub generation: u64,
    /// The number of changes.
    pub changes: u64,
}

impl Version {
    /// Returns whether this is a later version of the same cluster than `known`, if there is one.
    pub(crate) fn supersedes(self, known: Option<Self>) -> bool {
        known.is_none_or(|known| {
            self.cluster_id == known.cluster_id
                && (self.generation, self.changes) > (known.generation, known.changes)
        })
    }
}

/// The application version of a cluster, which is the `VERSION` of its `App` or `StoredApp`.
///
/// An upgrade first raises `allowed`, and `active` follows once a shard has migrated. If the
/// migration fails in every shard, `active` stays, so the old binary can return. Neither number
/// ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AppVersions {
    /// The highest version that a shard has reached, or 0 in a new cluster. A machine with an older
    /// binary refuses to run.
    pub active: u32,
    /// The highest version that all machines have run at the same time. No shard migrates further.
    pub allowed: u32,
}

/// The machines of a cluster, and their replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The name with which the machines were started.
    pub name: String,
    /// The version of this copy.
    pub version: Version,
    /// The settings of the cluster.
    pub settings: Settings,
    /// The version of the application.
    pub app_versions: AppVersions,
    /// The machines by their Raft address, including those that are being drained.
    pub machines: BTreeMap<Endpoint, Machine>,
    /// The replicas of the placement group.
    pub placement_group: Assignment,
    /// The replicas of each shard.
    pub shards: Vec<Assignment>,
    /// The machines that were drained most recently, oldest first.
    pub(crate) drained: Vec<DrainedMachine>,
    /// The recoveries from which this placement descends, oldest first.
    pub(crate) recoveries: Vec<RecoveryRecord>,
    /// The ID of the backup that is being restored into a new cluster.
    pub(crate) restoring: Option<u64>,
    /// The ID of the cluster in which the data was created. A restore keeps it.
    pub(crate) first_cluster_id: u32,
    /// Set while the machines have their new addresses here, but not yet in the logs of the shards.
    /// There is no placement group during that time.
    pub(crate) pending_mapping: Option<AddressMapping>,
}

/// What a recovery or an address change was based on. Machines are named by their IDs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryRecord {
    /// The generation that it has started.
    pub(super) generation: u64,
    /// The number of changes in the newest placement that the survivors had.
    pub(super) changes: u64,
    pub(super) survivors: BTreeSet<u64>,
    /// The survivors that stored a shard.
    pub(super) survivors_with_shards: BTreeSet<u64>,
}

/// One process of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Distinguishes it from the removed machines that had its address.
    pub(crate) id: u64,
    /// Its failure domain. A machine without one fails independently of all others.
    pub zone: Option<String>,
    /// The value of [`ClusterBuilder::metadata`](crate::ClusterBuilder::metadata).
    pub metadata: String,
    /// Whether it is removed once it has no replicas.
    pub is_draining: bool,
}

impl Machine {
    pub(crate) fn validate(&self) -> Result<()> {
        ensure!(
            self.zone.iter().all(|zone| zone.len() <= 128),
            InvalidInput,
            "a zone may have at most 128 bytes"
        );
        ensure!(
            self.metadata.len() <= 1024,
            InvalidInput,
            "the metadata may have at most 1,024 bytes"
        );
        Ok(())
    }
}

/// The record of a machine that has left the cluster. It is serialized as a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Endpoint, u64)", into = "(Endpoint, u64)")]
pub(crate) struct DrainedMachine {
    pub(crate) address: Endpoint,
    /// Its [`Machine::id`].
    pub(crate) id: u64,
}

impl From<(Endpoint, u64)> for DrainedMachine {
    fn from((address, id): (Endpoint, u64)) -> Self {
        Self { address, id }
    }
}

impl From<DrainedMachine> for (Endpoint, u64) {
    fn from(machine: DrainedMachine) -> Self {
        (machine.address, machine.id)
    }
}

/// The replicas of one group. A shard without any is *missing*, until a restore fills it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The number of times that `replicas` has changed.
    pub(crate) epoch: u64,
    /// The desired members.
    pub replicas: BTreeSet<Endpoint>,
    /// The replicas that may not be members yet.
    pub joining: BTreeSet<Endpoint>,
    /// The other machines that may still be members.
    pub leaving: BTreeSet<Endpoint>,
    /// Set until the group has settled after its creation or a recovery.
    pub(crate) origin: Option<Origin>,
    /// Whether the shard was restored from a larger one, and may still have data of other slots.
    pub(crate) needs_pruning: bool,
    /// The newest log that a recovery has found of a shard without any database, or
    /// [`LogId::NONE`]. Such replicas are deleted once the shard is restored or recreated.
    pub(crate) abandoned_log: LogId,
    /// The histories that the shard had before the one from which it was last recovered. The group
    /// itself knows only its parent history, so a replica with an older one cannot follow it.
    pub(crate) ancestors: Vec<Ancestor>,
}

/// A history of a shard that a recovery or a restore has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ancestor {
    /// Its history ID.
    pub(crate) history: u64,
    /// The last of its entries that the shard has kept.
    pub(crate) fork: LogId,
}

/// How a group gets its first leader. Any other replica starts empty, and waits to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// One data directory bootstraps the group. Naming the directory and not the machine keeps
    /// a wiped machine with an outdated placement from doing so again.
    Bootstrap { directory_id: u64, source: Source },
    /// Each of `voters` forces them as the members, while its log still has this history ID.
    Forced { voters: BTreeSet<Endpoint>, history: u64 },
}

impl Origin {
    /// Returns the ID of the backup from which the group is bootstrapped, if there is one.
    pub(crate) const fn backup_id(&self) -> Option<u64> {
        match self {
            Self::Bootstrap { source: Source::Backup(backup_id), .. } => Some(*backup_id),
            _ => None,
        }
    }
}

/// The first state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Empty,
    /// Empty, but with higher terms and fencing tokens than the lost shard that it replaces.
    Recreated,
    /// The upload of the backup with this ID.
    Backup(u64),
}

impl Placement {
    /// Returns all groups with their replicas.
    pub fn groups(&self) -> impl Iterator<Item = (Group, &Assignment)> {
        let shards = (0..).map(Group::Shard).zip(&self.shards);
        [(Group::Placement, &self.placement_group)].into_iter().chain(shards)
    }

    /// Returns the replicas of a group, or `None` if there is no such shard.
    pub fn assignment(&self, group: Group) -> Option<&Assignment> {
        match group {
            Group::Placement => Some(&self.placement_group),
            Group::Shard(shard) => self.shards.get(shard),
        }
    }

    pub(crate) fn assignment_mut(&mut self, group: Group) -> Option<&mut Assignment> {
        match group {
            Group::Placement => Some(&mut self.placement_group),
            Group::Shard(shard) => self.shards.get_mut(shard),
        }
    }

    /// Returns the Raft name of a group. Names differ between clusters, so that one which reuses an
    /// address can neither fill an empty replica nor receive commands.
    ///
    /// # Panics
    /// Panics if the caller has replaced the name of the cluster with an invalid one.
    pub fn group_name(&self, group: Group) -> GroupId {
        let suffix = match group {
            Group::Placement => format!("placement-{}", self.version.generation),
            Group::Shard(shard) => format!("{shard:03}"),
        };
        (self.name_prefix() + &suffix).parse().expect("the name of the cluster is valid")
    }

    pub(crate) fn name_prefix(&self) -> String {
        format!("{}-{:08x}-", self.name, self.version.cluster_id)
    }

    pub(crate) fn groups_by_name(&self) -> BTreeMap<GroupId, Group> {
        self.groups().map(|(group, _)| (self.group_name(group), group)).collect()
    }

    /// Returns the shard that stores a hash slot.
    pub const fn shard_of(&self, slot: usize) -> usize {
        slot % SLOTS * self.shards.len() / SLOTS
    }

    /// Returns the hash slots of a shard.
    pub fn slots(&self, shard: usize) -> RangeInclusive<usize> {
        let first = |shard: usize| (shard * SLOTS).div_ceil(self.shards.len());
        first(shard)..=first(shard + 1) - 1
    }

    /// Returns the shard that stores all slots of `shard` in a cluster of `parent_count` shards.
    /// That number must divide the number of shards.
    pub(crate) const fn parent_of(&self, shard: usize, parent_count: usize) -> usize {
        shard / (self.shards.len() / parent_count)
    }

    pub(crate) fn needs_pruning(&self, group: Group) -> bool {
        self.assignment(group).is_some_and(|assignment| assignment.needs_pruning)
    }

    /// Returns whether the group exists, but no machine stores it.
    pub(crate) fn is_missing(&self, group: Group) -> bool {
        self.assignment(group).is_some_and(Assignment::is_missing)
    }

    /// Returns the groups whose assignment satisfies `condition`.
    pub(crate) fn groups_where(&self, condition: impl Fn(&Assignment) -> bool) -> Vec<Group> {
        self.groups()
            .filter(|(_, assignment)| condition(assignment))
            .map(|(group, _)| group)
            .collect()
    }

    pub(crate) fn all_groups(&self) -> Vec<Group> {
        self.groups().map(|(group, _)| group).collect()
    }

    /// Returns whether no shard is missing or being created.
    pub(crate) fn are_all_shards_created(&self) -> bool {
        self.shards.iter().all(Assignment::is_created)
    }

    /// Returns whether the machine at `address` is part of the cluster, and is not being drained.
    pub(crate) fn is_active(&self, address: &Endpoint) -> bool {
        self.machines.get(address).is_some_and(|machine| !machine.is_draining)
    }

    pub(crate) fn count_active_machines(&self) -> usize {
        self.machines.values().filter(|machine| !machine.is_draining).count()
    }

    pub(crate) fn is_any_machine_draining(&self) -> bool {
        self.machines.values().any(|machine| machine.is_draining)
    }

    /// Returns whether any machine with this address was drained recently.
    pub(crate) fn has_drained(&self, address: &Endpoint) -> bool {
        self.drained.iter().any(|machine| machine.address == *address)
    }

    /// Returns whether the machine with this address and this ID was drained recently.
    pub(crate) fn has_drained_id(&self, address: &Endpoint, id: u64) -> bool {
        self.drained.iter().any(|machine| machine.address == *address && machine.id == id)
    }

    pub(crate) fn zone(&self, machine: &Endpoint) -> Option<&str> {
        self.machines.get(machine)?.zone.as_deref()
    }

    /// Returns how many of `machines` are in the zone of `machine`.
    pub(crate) fn count_in_zone_of(
        &self,
        machine: &Endpoint,
        machines: &BTreeSet<Endpoint>,
    ) -> usize {
        let zone = self.zone(machine);
        machines.iter().filter(|other| zone.is_some() && self.zone(other) == zone).count()
    }

    /// Returns the zone that holds a quorum of the replicas, if one does.
    pub(crate) fn zone_with_quorum(&self, replicas: &BTreeSet<Endpoint>) -> Option<&str> {
        let has_quorum =
            |machine: &&Endpoint| 2 * self.count_in_zone_of(machine, replicas) > replicas.len();
        self.zone(replicas.iter().find(has_quorum)?)
    }

    /// Checks a placement from the network or from a file.
    pub(crate) fn validate(&self) -> Result<()> {
        self.name.parse::<GroupId>()?;
        ensure!(
            self.name.len() <= 64,
            InvalidInput,
            "the name of a cluster may have at most 64 bytes"
        );
        ensure!(
            (1..=MAX_SHARDS).contains(&self.shards.len()),
            InvalidInput,
            "a cluster has 1 to {MAX_SHARDS} shards"
        );
        ensure!(
            [3, 5].contains(&self.settings.replicas),
            InvalidInput,
            "a shard has 3 or 5 replicas"
        );
        ensure!(
            self.machines.len() <= MAX_MACHINES,
            InvalidInput,
            "a cluster has at most {MAX_MACHINES} machines"
        );
        let is_too_short = self.settings.replace_after.is_some_and(|time| time.as_secs() < 10);
        ensure!(
            !is_too_short,
            InvalidInput,
            "a replica must be unhealthy for at least 10 s before it is replaced"
        );
        ensure!(
            self.version.generation.max(self.version.changes) < VERSION_LIMIT,
            InvalidInput,
            "invalid version"
        );
        ensure!(
            self.app_versions.active <= self.app_versions.allowed,
            InvalidInput,
            "invalid application version"
        );
        for host in self.groups().flat_map(|(_, assignment)| assignment.hosts()) {
            ensure!(
                self.machines.contains_key(host),
                InvalidInput,
                "{host} is not a machine of this cluster"
            );
        }
        self.machines.values().try_for_each(Machine::validate)
    }
}

impl Assignment {
    /// Returns the machines that must run a replica.
    pub fn hosts(&self) -> impl Iterator<Item = &Endpoint> {
        self.replicas.iter().chain(&self.leaving)
    }

    pub(crate) fn is_hosted_on(&self, machine: &Endpoint) -> bool {
        self.replicas.contains(machine) || self.leaving.contains(machine)
    }

    /// Returns whether `machine` is a member that is to remain one.
    pub(crate) fn relies_on(&self, machine: &Endpoint) -> bool {
        self.replicas.contains(machine) && !self.joining.contains(machine)
    }

    /// Returns whether a log belongs to one of the `ancestors`, and ends at or before its fork.
    pub(crate) fn has_inherited(&self, history: u64, last_log: LogId) -> bool {
        let mut ancestors = self.ancestors.iter();
        ancestors.any(|ancestor| ancestor.history == history && last_log <= ancestor.fork)
    }

    /// Returns whether no replica is moving.
    pub fn is_settled(&self) -> bool {
        self.joining.is_empty() && self.leaving.is_empty() && self.origin.is_none()
    }

    /// Returns whether no machine stores the shard.
    pub fn is_missing(&self) -> bool {
        self.replicas.is_empty()
    }

    /// Returns whether the group is being created. It receives no calls until it has all replicas.
    pub(crate) fn is_new(&self) -> bool {
        matches!(self.origin, Some(Origin::Bootstrap { .. })) || self.is_being_pruned()
    }

    /// Returns whether a machine is loading or pruning the copy of a larger shard.
    pub(crate) fn is_being_pruned(&self) -> bool {
        // A missing shard keeps `needs_pruning`, because a later recovery may find its copy.
        self.needs_pruning && !self.is_missing()
    }

    /// Returns whether the group has been created or restored.
    pub(crate) fn is_created(&self) -> bool {
        !self.is_missing() && !self.is_new()
    }

    /// Starts a move to `replicas`. Every other host remains one until the group has settled.
    pub(crate) fn set_replicas(&mut self, replicas: BTreeSet<Endpoint>) {
        let members = &self.replicas - &self.joining;
        let hosts = &self.replicas | &self.leaving;
        self.epoch += 1;
        self.joining = &replicas - &members;
        self.leaving = &hosts - &replicas;
        self.replicas = replicas;
    }

    /// Ends a move, a creation or a recovery, once the members are the desired replicas.
    pub(crate) fn settle(&mut self) {
        self.joining.clear();
        self.leaving.clear();
        self.origin = None;
    }
}
