//! Summarizes the application versions of some groups, for an operator who may want to roll back.

#![allow(missing_docs, reason = "hidden from the documentation")]

use std::fmt;

use jraft_consensus::NodeReport;
use serde::Serialize;

/// The application versions of one group, or the highest ones of several groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct UpgradeState {
    /// The highest version that the replicated state has reached. No older binary can run.
    pub active: u32,
    /// The highest version of any binary.
    pub newest: u32,
    /// Whether a migration is running. It can commit at any moment.
    pub is_migrating: bool,
    /// Whether the members that run `newest` can still return to `active`. `None` if that is
    /// unknown, because members without a leader may not have applied their log yet.
    pub can_roll_back: Option<bool>,
}

impl UpgradeState {
    /// Returns `None` if no node has an application with a version.
    pub(super) fn of<'a>(
        nodes: impl Iterator<Item = &'a NodeReport>,
        has_leaders: bool,
    ) -> Option<Self> {
        let mut active = 0;
        let mut newest = 0;
        let mut is_migrating = false;
        for node in nodes {
            is_migrating |= node.is_migrating;
            active = active.max(node.active_app_version);
            newest = newest.max(node.app_version);
        }
        let is_pending = newest > active && !is_migrating;
        let can_roll_back = (has_leaders || !is_pending).then_some(is_pending);
        (active > 0).then_some(Self { active, newest, is_migrating, can_roll_back })
    }

    /// Returns whether the application has ever had a second version. Until then, a status for
    /// people omits the versions.
    pub const fn is_relevant(&self) -> bool {
        self.active > 1 || self.newest > 1
    }
}

impl fmt::Display for UpgradeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { active, newest, is_migrating, can_roll_back } = *self;
        write!(f, "App version {active} is active. ")?;
        match can_roll_back {
            _ if is_migrating => {
                write!(f, "The migration to {newest} is running: do not roll back.")
            }
            Some(true) => write!(f, "A rollback from version {newest} is still possible."),
            Some(false) => f.write_str("A rollback to an earlier version is no longer possible."),
            None => f.write_str("Without a leader, it is unknown whether a rollback is possible."),
        }
    }
}
