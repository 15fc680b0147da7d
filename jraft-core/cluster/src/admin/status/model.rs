//! The state of a cluster, as plain data.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_core::GroupId;
use jraft_core::internal::health::{TransferTable, format_seconds};
use jraft_core::members::Endpoint;
use jraft_core::status::{ProblemKind, ProtocolState, TransferReport, Verdict};
use serde::Serialize;

use super::problem::Problem;
use crate::placement::{Group, Settings};
use crate::protocol::{DiskUsage, Event};

/// The result of [`Admin::status`](crate::admin::Admin::status).
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The severity of the worst problem.
    pub verdict: Verdict,
    /// One or two sentences that count the affected shards and machines.
    pub summary: String,
    /// The name of the cluster.
    pub name: String,
    /// The settings of the cluster.
    pub settings: Settings,
    /// The highest application version that a shard has reached. No older binary can run.
    pub active_app_version: u32,
    /// Whether the shards are migrating to a new version, or are about to.
    pub is_upgrading: bool,
    /// Whether some machines run a newer version than the active one, and can still return to it.
    pub can_roll_back: bool,
    /// Explains `can_roll_back`, and names the machines for which an upgrade waits.
    pub rollback: String,
    /// How far an upgrade of jraft itself has come. `None` while some shard has no leader, and if
    /// all machines have protocol version 1.
    pub protocol_versions: Option<ProtocolState>,
    /// Whether no replica is moving, or needs to move and has room to.
    pub is_balanced: bool,
    /// Each cause once, the most severe first. Empty if the cluster is healthy.
    pub problems: Vec<Problem>,
    /// What deserves attention even in a healthy cluster, such as a wrong clock.
    pub warnings: Vec<String>,
    /// The machines, by address.
    pub machines: Vec<MachineStatus>,
    /// The placement group, and then the shards. Empty until the cluster is created.
    pub groups: Vec<GroupStatus>,
    /// The latest events that one of the machines that have run longest has logged, oldest first.
    pub events: Vec<Event>,
    /// The machines that would refuse another one after its restart.
    #[serde(skip)]
    pub(super) secret_conflicts: Vec<String>,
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
    /// Returns whether everything serves, and the next failure can be survived.
    pub fn is_healthy(&self) -> bool {
        self.verdict == Verdict::Healthy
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

    /// Returns the transfers that `jraft-admin` and the status page list.
    #[doc(hidden)]
    pub fn transfer_table(&self) -> TransferTable<'_> {
        let groups = self.groups.iter().filter(|status| !status.transfers.is_empty());
        TransferTable::new(
            groups.map(|status| (&status.name, status.group.to_string(), &*status.transfers)),
        )
    }

    /// Describes the settings and the application version, in one sentence each.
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
        if self.active_app_version > 1
            || self.machines.iter().any(|machine| machine.app_version > Some(1))
        {
            lines.push(format!(
                "App version {} is active; {}.",
                self.active_app_version, self.rollback
            ));
        }
        let upgrade = self.protocol_versions.iter().filter(|versions| versions.is_relevant());
        lines.extend(upgrade.map(ToString::to_string));
        lines
    }

    /// Returns why `machine` must not be stopped now, or with `None`, why some machine must not.
    ///
    /// This is narrower than the verdict. For example, a failed migration or a halted shard makes
    /// the cluster unhealthy, but does not keep a fix from being rolled out.
    pub fn restart_problems(&self, machine: Option<&Endpoint>) -> Vec<String> {
        if self.machines.is_empty() {
            return vec![self.summary.clone()];
        }
        let mut problems = self.secret_conflicts.clone();
        for MachineStatus { address, needed_by, is_up, .. } in &self.machines {
            if needed_by.is_empty() || machine.is_some_and(|machine| machine != address) {
                continue;
            }
            let remark =
                if *is_up { "" } else { ", which does not respond: if it has stopped, start it" };
            problems.push(format!(
                "{} cannot serve without {address}{remark}",
                Group::abbreviate(needed_by)
            ));
        }
        problems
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
