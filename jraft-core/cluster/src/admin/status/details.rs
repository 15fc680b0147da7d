//! The state of a cluster, as plain data.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::time::Duration;

use jraft_core::GroupId;
use jraft_core::internal::health::format_seconds;
use jraft_core::members::Endpoint;
use jraft_core::status::{Overview, ProblemKind, TransferReport, Verdict};
use serde::{Serialize, Serializer};

use crate::placement::{Group, Settings};
use crate::protocol::{DiskUsage, Event};

/// The result of [`Admin::status`](crate::admin::Admin::status).
///
/// It dereferences to its [`overview`](Self::overview), so `status.verdict` and `status.problems`
/// work. It serializes as that overview, with its other fields in the field `cluster`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The verdict, the problems and the versions, as any groups have them.
    pub overview: Overview,
    /// The name of the cluster.
    pub name: String,
    /// The settings of the cluster.
    pub settings: Settings,
    /// Whether no replica is moving, or needs to move and has room to.
    pub is_balanced: bool,
    /// Whether the other machines have the disk space to rebuild the replicas of those that are
    /// down, or else of any one machine.
    pub has_spare_room: bool,
    /// The machines, by address.
    pub machines: Vec<MachineStatus>,
    /// The placement group, and then the shards. Empty until the cluster is created.
    pub groups: Vec<GroupStatus>,
    /// The latest events that one of the machines that have run longest has logged, oldest first.
    pub events: Vec<Event>,
}

/// The field `cluster` of the JSON.
#[derive(Serialize)]
pub(super) struct Details<'a> {
    name: &'a str,
    settings: Settings,
    is_balanced: bool,
    has_spare_room: bool,
    machines: &'a [MachineStatus],
    groups: &'a [GroupStatus],
    events: &'a [Event],
}

impl Deref for ClusterStatus {
    type Target = Overview;

    fn deref(&self) -> &Overview {
        &self.overview
    }
}

impl Serialize for ClusterStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Fields<'a> {
            #[serde(flatten)]
            overview: &'a Overview,
            cluster: Details<'a>,
        }
        Fields { overview: &self.overview, cluster: self.details() }.serialize(serializer)
    }
}

/// The state of one machine.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MachineStatus {
    /// Its Raft address.
    pub address: Endpoint,
    /// Its failure domain.
    pub zone: Option<String>,
    /// The value that the application has attached to it.
    pub metadata: String,
    /// Whether it has responded.
    pub is_up: bool,
    /// The application version of its binary, if it has responded.
    pub app_version: Option<u32>,
    /// Whether it is being removed.
    pub is_draining: bool,
    /// The number of shards that it stores.
    pub shards: usize,
    /// The number of shards that it leads.
    pub leaders: usize,
    /// The version of this library in its binary, if it has responded.
    pub version: Option<String>,
    /// The database library of its shards, such as `SQLite 3.51.1`, if their store reports one.
    pub database_engine: Option<String>,
    /// The time since its start, if it has responded.
    pub uptime: Option<Duration>,
    /// For how long it has not responded, as far as the machine that has run longest has seen.
    pub down_for: Option<Duration>,
    /// The size of its data and of its disk, once it has measured them.
    pub disk: Option<DiskUsage>,
    /// The kind of the first problem that names it.
    pub problem: Option<ProblemKind>,
    /// The groups that cannot serve without it. If there are none, it may be restarted.
    pub needed_by: Vec<Group>,
}

/// The state of one group.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Which group it is.
    pub group: Group,
    /// Its health.
    pub verdict: Verdict,
    /// Its name in logs.
    pub name: GroupId,
    /// Whether it has been created or restored. Until then, it is normal that it has no leader.
    pub is_created: bool,
    /// The leader, if a quorum follows one.
    pub leader: Option<Endpoint>,
    /// The application version that a shard has reached, if a replica has reported one.
    pub app_version: Option<u32>,
    /// The desired members.
    pub replicas: BTreeSet<Endpoint>,
    /// The machines to which it is moving.
    pub joining: BTreeSet<Endpoint>,
    /// The machines from which it is moving.
    pub leaving: BTreeSet<Endpoint>,
    /// The snapshots that its replicas are sending: for a repair, a move or a backup.
    pub transfers: Vec<TransferReport>,
}

impl ClusterStatus {
    pub(super) fn details(&self) -> Details<'_> {
        let Self { settings, is_balanced, has_spare_room, .. } = *self;
        let Self { name, machines, groups, events, .. } = self;
        Details { name, settings, is_balanced, has_spare_room, machines, groups, events }
    }

    /// Returns whether everything serves, and the next failure can be survived.
    pub fn is_healthy(&self) -> bool {
        self.overview.is_healthy()
    }

    /// Returns the groups without the placement group.
    pub fn shards(&self) -> &[GroupStatus] {
        self.groups.get(1..).unwrap_or_default()
    }

    /// Returns the number of shards that have `verdict`.
    pub fn count_shards(&self, verdict: Verdict) -> usize {
        self.shards().iter().filter(|shard| shard.verdict == verdict).count()
    }

    /// Returns the groups whose replicas are moving.
    pub fn moves(&self) -> impl Iterator<Item = &GroupStatus> {
        self.groups.iter().filter(|group| group.is_moving())
    }

    /// Describes the settings, in one sentence each.
    pub fn describe_settings(&self) -> Vec<String> {
        if self.groups.is_empty() {
            return Vec::new();
        }
        let mut lines =
            vec![format!("Each shard has {} replicas when it is healthy.", self.settings.replicas)];
        lines.push(match self.settings.replace_after.map(humantime::format_duration) {
            Some(time) => format!("An unhealthy replica is rebuilt after {time}."),
            None => "Unhealthy replicas are not rebuilt automatically.".to_owned(),
        });
        lines
    }
}

impl MachineStatus {
    /// Describes the machine in a few words, such as `down for 40 s` or `disk stalled, draining`.
    pub fn state(&self) -> String {
        let health = match (self.problem, self.down_for) {
            (None, _) => "up".to_owned(),
            (Some(ProblemKind::Down), Some(time)) => format!("down for {}", format_seconds(time)),
            (Some(ProblemKind::NotRunning), _) => "starting".to_owned(),
            (Some(kind), _) => kind.name().replace('_', " "),
        };
        if self.is_draining { health + ", draining" } else { health }
    }
}

impl GroupStatus {
    /// Returns whether a group that has been created is changing its replicas.
    pub fn is_moving(&self) -> bool {
        self.is_created && !(self.joining.is_empty() && self.leaving.is_empty())
    }
}
