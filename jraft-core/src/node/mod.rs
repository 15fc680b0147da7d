//! A node: one member of one Raft group. Corresponds to SOFAJRaft's `NodeImpl`.
//!
//! [`Node`] is the public handle. The consensus logic is in `jraft_consensus` and performs no I/O.
//! In this module, `driver` passes events to that logic and executes the resulting effects,
//! `scheduler` runs the drivers of an event loop, `lifecycle` opens, starts and stops the node, and
//! `view` publishes the node's status to other threads.

pub(crate) mod api;
mod app_status;
mod applied;
mod callback_watchdog;
mod driver;
mod event_loop;
mod forwarded_batches;
mod group_info;
mod leader_probe;
mod lifecycle;
mod limits;
pub(crate) mod metrics;
mod node_impl;
mod overload;
mod pings;
mod proposal_queue;
mod query;
mod scheduler;
mod slots;
mod snapshot;
mod startup;
mod timers;
mod view;

#[cfg(test)]
mod tests;

pub use self::api::handle::Node;
pub(crate) use self::api::join::JoinResponse;
pub(crate) use self::api::manager::NodeManager;
pub use self::api::proposal::Proposal;
pub use self::api::reads::ReadIndex;
pub use self::api::user_log::UserLog;
pub(crate) use self::app_status::{AppPart, AppStatus};
pub(crate) use self::event_loop::EventLoop;
pub(crate) use self::lifecycle::NodeParts;
pub(crate) use self::limits::{Charge, LimitSettings, ProcessLimits};
pub(crate) use self::metrics::calls::{CallName, CallTimer, Calls, CallsCell};
pub(crate) use self::node_impl::{ExtractCommand, NodeImpl};
pub(crate) use self::overload::LastOverload;
pub(crate) use self::query::STATE_MACHINE_IS_BUSY;
#[cfg(feature = "sim")]
pub use self::snapshot::export::copy_state;
pub(crate) use self::snapshot::{export::Spills, progress::ListedTransfer};
pub use self::view::StatusWatch;
pub(crate) use driver::CAUSED_BY_PEER;
#[cfg(feature = "sim")]
pub use jraft_consensus::inspect::{Inspector, NodeView, PeerProgress};
