//! Explains elections to the operator.
//!
//! | file | topic |
//! | --- | --- |
//! | `no_leader.rs` | why the group has no leader, and what the operator can do about it |
//! | `trace.rs` | a log line for each step of an election |

pub(crate) mod no_leader;
pub mod trace;
