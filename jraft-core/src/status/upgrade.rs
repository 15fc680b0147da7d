//! Summarizes the application versions of some groups, for an operator who may want to roll back.

#![allow(missing_docs, reason = "hidden from the documentation")]

use std::fmt;

use jraft_consensus::NodeReport;
use serde::Serialize;

use super::inventory::Group;

/// The application versions of one group, or the highest ones of several groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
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
}

impl UpgradeState {
    /// Returns `None` if no node has an application with a version.
    pub(super) fn of<'a>(
        groups: impl IntoIterator<Item = &'a Group>,
        has_leaders: bool,
    ) -> Option<Self> {
        let mut active = 0;
        let mut newest = 0;
        let mut is_upgrading = false;
        for group in groups {
            for node in group.nodes.values() {
                is_upgrading |= node.is_migrating || will_raise_version(node, group);
                active = active.max(node.active_app_version);
                newest = newest.max(node.app_version);
            }
        }
        let is_pending = newest > active && !is_upgrading;
        let can_roll_back = (has_leaders || !is_pending).then_some(is_pending);
        (active > 0).then_some(Self { active, newest, is_upgrading, can_roll_back })
    }

    /// Returns whether the application has ever had a second version. Until then, a status for
    /// people omits the versions.
    pub const fn is_relevant(&self) -> bool {
        self.active > 1 || self.newest > 1
    }
}

/// Returns whether `node` leads `group`, and nothing keeps it from raising the version. A new
/// leader does that only after a delay, which is too short for a rollback.
fn will_raise_version(node: &NodeReport, group: &Group) -> bool {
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
        && !node.has_version_limit
        && node.app_failures.is_empty()
        && node.status.members().all(is_upgraded)
}

impl fmt::Display for UpgradeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { active, newest, is_upgrading, can_roll_back } = *self;
        write!(f, "App version {active} is active. ")?;
        match can_roll_back {
            _ if is_upgrading => {
                write!(f, "The upgrade to version {newest} is in progress: do not roll back.")
            }
            Some(true) => write!(f, "A rollback from version {newest} is still possible."),
            Some(false) => f.write_str("A rollback to an earlier version is no longer possible."),
            None => f.write_str("Without a leader, it is unknown whether a rollback is possible."),
        }
    }
}
