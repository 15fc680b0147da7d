//! Administers groups from outside, over the network (`com.alipay.sofa.jraft.CliService`, `RouteTable`).

mod hash_check;
mod leader;
mod members;
mod overview;
mod rebalance;
mod records;
mod route;
mod service;
mod together;

pub(crate) use hash_check::{
    BEGIN, Digests, HashChecker, SHOW, compare_request_name, read_difference, write_digests,
    write_progress,
};
pub use hash_check::{HashCheck, StateHash};
pub use members::{MemberState, MemberStatus};
pub use overview::{LeaderLoad, MemberRow, Overview};
#[cfg(feature = "http")]
pub(crate) use overview::{in_words, work};
pub use records::MemberRecords;
pub use route::RouteTable;
pub use service::CliService;
