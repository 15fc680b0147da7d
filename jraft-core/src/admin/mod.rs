//! Remote administration: membership changes, leader lookup, and diagnosis of leader changes.
//!
//! [`CliService`] and [`RouteTable`] correspond to the classes of SOFAJRaft.

mod cli_service;
mod discovery;
mod group_health;
mod group_problems;
mod hash_check;
mod inventory;
mod inventory_health;
mod leader;
pub(crate) mod problem;
pub(crate) mod protocol_state;
mod rebalance;
mod records;
mod replace;
mod route_table;
mod sql;
#[cfg(test)]
mod tests;
mod transfer_table;
mod upgrade_state;

#[doc(inline)]
pub use jraft_spi::Cause;

pub use self::cli_service::{CliService, GroupResults};
pub use self::route_table::RouteTable;
pub use crate::command::hash_check::checker::{HashCheck, StateHash};
pub use crate::command::sql::{SqlResult, SqlTable, SqlValue};
pub use crate::explain::{Diagnosis, Record, explain, explain_no_leader, timeline};

/// What the status page, `jraft-cluster` and `jraft-admin` share.
pub(crate) mod health {
    pub use super::group_health::{GroupHealth, Load, MemberHealth, MemberRole, Membership};
    pub use super::inventory::{Group, Inventory, Listing, NodeReportExt};
    pub use super::inventory_health::{InventoryHealth, ProcessHealth, SharedProblem};
    pub use super::problem::{
        DISK_STALL_LIMIT, Problem, format_bytes, format_duration, format_seconds,
    };
    pub use super::protocol_state::{ProtocolState, protocol_state};
    pub use super::records::ClusterRecords;
    pub use super::transfer_table::{TransferRow, TransferTable};
    pub use super::upgrade_state::UpgradeState;
    pub use crate::service::admin::reports::ProcessReport;
    pub use crate::service::{ClusterMonitor, ClusterView};
}
