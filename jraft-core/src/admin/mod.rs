//! Remote administration: membership changes, leader lookup, and diagnosis of leader changes.
//!
//! [`CliService`] and [`RouteTable`] correspond to the classes of SOFAJRaft.

mod cli_service;
mod discovery;
mod hash_check;
mod leader;
mod rebalance;
pub(crate) mod records;
mod replace;
mod route_table;
mod sql;

#[doc(inline)]
pub use jraft_spi::Cause;

pub use self::cli_service::{CliService, GroupResults};
pub use self::route_table::RouteTable;
pub use crate::command::hash_check::result::{HashCheck, StateHash};
pub use crate::command::sql::{SqlResult, SqlStatement, SqlTable, SqlValue};
pub use crate::explain::{Diagnosis, Record, explain, explain_no_leader, timeline};
