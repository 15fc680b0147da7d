//! The client side of group administration. Provides SOFAJRaft's `CliService` and `RouteTable`. It
//! can also query each member's status and recorded events (the flight recorder), and compare the
//! hashes of the members' states. `inventory` lists all groups of a cluster, for the operations on
//! all of them.

mod cluster_overview;
mod hash_check;
mod inventory;
mod leader;
mod members;
mod overview;
mod rebalance;
mod records;
mod replace;
mod route;
mod service;
mod split_brain;

pub use cluster_overview::{ClusterOverview, GroupRow, Problem, ProcessRow, SharedProblem};
pub use hash_check::{HashCheck, StateHash};
pub(crate) use hash_check::{
    HashCheckRequest, HashChecker, HashProgress, StateHashes, hash_check_rpc_name,
};
pub use inventory::{GroupResults, Inventory};
pub use members::{MemberState, MemberStatus};
pub use overview::{LeaderLoad, MemberRole, MemberRow, Membership, Overview};
#[cfg(feature = "http")]
pub(crate) use overview::{format_duration, leader_load};
pub use records::{ClusterRecords, MemberRecords};
pub use route::RouteTable;
pub use service::CliService;
pub use split_brain::{check_same_group, leader_with_quorum};
