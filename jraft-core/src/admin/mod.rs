//! Remote administration: membership changes, leader lookup, and diagnosis of leader changes.
//!
//! [`CliService`] and [`RouteTable`] correspond to the classes of SOFAJRaft.

mod cli_service;
mod cluster_overview;
mod hash_check;
mod inventory;
mod leader;
mod members;
mod overview;
mod rebalance;
mod records;
mod replace;
mod route_table;
mod split_brain;

#[doc(inline)]
pub use jraft_spi::Cause;

pub use self::cli_service::CliService;
#[doc(hidden)]
pub use self::cluster_overview::{ClusterOverview, GroupRow, Problem, ProcessRow, SharedProblem};
pub use self::hash_check::{HashCheck, StateHash};
pub(crate) use self::hash_check::{
    HashCheckRequest, HashChecker, HashProgress, StateHashes, hash_check_rpc_name,
};
pub use self::inventory::GroupResults;
#[doc(hidden)]
pub use self::inventory::Inventory;
pub use self::members::{MemberState, MemberStatus};
#[doc(hidden)]
pub use self::overview::{LeaderLoad, MemberRole, MemberRow, Membership, Overview};
#[cfg(feature = "http")]
pub(crate) use self::overview::{format_duration, leader_load};
#[doc(hidden)]
pub use self::records::ClusterRecords;
pub use self::records::MemberRecords;
pub use self::route_table::RouteTable;
#[doc(hidden)]
pub use self::split_brain::{check_same_group, leader_with_quorum};
pub use crate::explain::{Diagnosis, Record, explain, explain_no_leader, timeline};
pub use crate::group_summary::GroupSummary;
#[doc(hidden)]
pub use crate::node::NodeManager;
