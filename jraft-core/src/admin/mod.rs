//! Remote administration: membership changes, leader lookup, and diagnosis of leader changes.
//!
//! [`CliService`] and [`RouteTable`] correspond to the classes of SOFAJRaft.

mod cli_service;
mod cluster_health;
mod discovery;
mod group_health;
mod hash_check;
mod inventory;
mod leader;
mod rebalance;
mod records;
mod replace;
mod route_table;
#[cfg(test)]
mod tests;
mod upgrade_state;

#[doc(inline)]
pub use jraft_spi::Cause;

pub use self::cli_service::{CliService, GroupResults};
pub use self::route_table::RouteTable;
pub use crate::command::hash_check::checker::{HashCheck, StateHash};
pub use crate::explain::{Diagnosis, Record, explain, explain_no_leader, timeline};

/// What `jraft-admin` shares with the status page. Not a stable API.
#[doc(hidden)]
pub mod health {
    pub use super::cluster_health::{ClusterHealth, ProcessHealth, SharedProblem};
    pub use super::group_health::{
        GroupHealth, Load, MemberHealth, MemberRole, Membership, Problem, format_duration,
    };
    pub use super::inventory::{Group, Inventory, Listing, NodeReportExt};
    pub use super::records::ClusterRecords;
    pub use super::upgrade_state::UpgradeState;
}
