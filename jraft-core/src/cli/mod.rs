//! Administers groups from outside, over the network (`com.alipay.sofa.jraft.CliService`, `RouteTable`).

mod compare;
mod leader;
mod members;
mod overview;
mod rebalance;
mod records;
mod route;
mod service;
mod together;

pub(crate) use compare::{
    BEGIN, Comparer, Digests, SHOW, compare_request_name, read_difference, write_digests,
    write_progress,
};
pub use compare::{Comparison, StateDigest};
pub use members::{MemberAnswer, Standing};
pub use overview::{MemberRow, Overview, Work};
#[cfg(feature = "http")]
pub(crate) use overview::{in_words, work};
pub use records::MemberRecords;
pub use route::RouteTable;
pub use service::CliService;
