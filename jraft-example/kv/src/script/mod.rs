//! Lua scripts.
//!
//! A script never runs in `apply`, where it would delay all writes to its shard. One replica
//! *evaluates* it on a copy of the shard, and records its commands as a
//! [`Replay`](crate::api::Replay), which the router then proposes. A script that exceeds a limit
//! has no effect. The test `hostile_scripts_end_and_leave_replicas_equal` checks this.
//!
//! The interpreter runs in a child process. Lua 5.1 cannot interrupt its pattern matching, and a
//! script can overflow its C stack, so a thread could neither be stopped nor survive.

mod convert;
mod evaluate;
mod interpreter;
mod process;
mod protocol;

pub(crate) use self::evaluate::{compile, evaluate};
pub(crate) use self::interpreter::run as run_interpreter;
