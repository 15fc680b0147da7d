//! Summarizes the application versions of some groups, for an operator who may want to roll back.

use std::collections::BTreeSet;
use std::fmt;

use jraft_consensus::NodeReport;
use jraft_spi::{Endpoint, ProblemKind};
use serde::Serialize;

use super::format::list;
use super::inventory::{Group, member_versions};

/// How far an upgrade of the application has come. `Display` prints this in one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UpgradeState {
    /// The highest version that the replicated state has reached. No older binary can run.
    pub active: u32,
    /// The highest version of any binary.
    pub newest: u32,
    /// Whether a migration is running, or is about to start. It can commit at any moment.
    pub is_upgrading: bool,
    /// Whether the members that run `newest` can still return to `active`. `None` if that is
    /// unknown, because members without a leader may not have applied their log yet.
    pub can_roll_back: Option<bool>,
    /// The processes for which the upgrade to `newest` waits: they are older, or down.
    pub behind: BTreeSet<Endpoint>,
}

/// Combines `groups` with the application version of each process, which is `None` if that is down.
/// Returns `None` if no node has an application with a version.
///
/// A sharded cluster passes the version that it has `recorded` as active. It lifts the limit on the
/// version of its groups once all its processes run a newer one.
pub fn upgrade_state<'a>(
    groups: impl IntoIterator<Item = &'a Group> + Clone,
    processes: &[(&Endpoint, Option<u32>)],
    recorded: Option<u32>,
    has_leaders: bool,
) -> Option<UpgradeState> {
    let nodes = || groups.clone().into_iter().flat_map(|group| group.nodes.values());
    let active = nodes().map(|node| node.active_app_version).chain(recorded).max()?;
    let of_processes = processes.iter().filter_map(|(_, version)| *version);
    let newest = nodes().map(|node| node.app_version).chain(of_processes).max()?;
    let behind = processes.iter().filter(|(_, version)| version.unwrap_or(active) < newest);
    let behind: BTreeSet<_> = behind.map(|(process, _)| (*process).clone()).collect();

    let is_limit_lifted = recorded.is_some() && behind.is_empty();
    let is_upgrading = groups.clone().into_iter().any(|group| {
        let mut nodes = group.nodes.values();
        nodes.any(|node| node.is_migrating || will_raise_version(node, group, is_limit_lifted))
    });
    let is_pending = newest > active && !is_upgrading;
    let can_roll_back = (has_leaders || !is_pending).then_some(is_pending);
    (active > 0).then_some(UpgradeState { active, newest, is_upgrading, can_roll_back, behind })
}

impl UpgradeState {
    pub(super) fn of<'a>(
        groups: impl IntoIterator<Item = &'a Group> + Clone,
        has_leaders: bool,
    ) -> Option<Self> {
        let processes = member_versions(groups.clone(), |node| node.app_version);
        upgrade_state(groups, &processes, /* recorded */ None, has_leaders)
    }

    /// Returns whether the application has ever had a second version. Until then, a status for
    /// people omits the versions.
    pub const fn is_relevant(&self) -> bool {
        self.active > 1 || self.newest > 1
    }
}

/// Returns whether `node` leads `group`, and nothing keeps it from raising the version. A new
/// leader does that only after a delay, which is too short for a rollback.
fn will_raise_version(node: &NodeReport, group: &Group, is_limit_lifted: bool) -> bool {
    let is_upgraded = |member| match group.nodes.get(member) {
        Some(report) => report.app_version > node.active_app_version,
        // The leader takes an election timeout to notice that a member has crashed.
        None => {
            node.common_app_version > node.active_app_version
                && node.peers.get(member).is_some_and(|peer| peer.reachable)
        }
    };
    node.status.is_leader()
        && node.active_app_version > 0
        && (!node.has_version_limit || is_limit_lifted)
        && !node.has_fault(ProblemKind::MigrationFailed)
        && node.status.members().all(is_upgraded)
}

impl fmt::Display for UpgradeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { active, newest, is_upgrading, can_roll_back, behind } = self;
        write!(f, "App version {active} is active. ")?;
        match can_roll_back {
            _ if *is_upgrading => {
                write!(f, "The upgrade to version {newest} is in progress: do not roll back.")
            }
            Some(true) if behind.is_empty() => {
                write!(f, "A rollback from version {newest} is still possible.")
            }
            Some(true) => write!(
                f,
                "A rollback from version {newest} is still possible. The upgrade waits for {}.",
                list(behind)
            ),
            Some(false) => f.write_str("A rollback to an earlier version is no longer possible."),
            None => f.write_str("Without a leader, it is unknown whether a rollback is possible."),
        }
    }
}
