//! One Raft participant of one group (`com.alipay.sofa.jraft.core.NodeImpl`).
//!
//! [`Node`] is a handle of `NodeImpl`, which holds the state behind one lock. `turn` carries out what was decided, `lifecycle`
//! opens, starts and shuts down. What a node decides is in `crate::raft`.

mod batching;
mod beat;
mod cli;
mod common;
mod files;
mod gone_leader;
mod handle;
mod life;
mod lifecycle;
mod long_calls;
mod manager;
mod members;
mod meters;
mod node_impl;
mod proposal;
mod proposal_queue;
mod pulse;
mod readers;
mod reads;
mod recorder;
mod records;
mod recovery;
mod report;
mod snapshots;
mod succession;
mod timers;
mod transfer;
mod turn;
mod user_log;
mod view;

#[cfg(test)]
#[cfg(feature = "shuttle")]
mod tests;

pub use self::handle::Node;
pub(crate) use self::lifecycle::NodeParts;
pub use self::manager::NodeManager;
pub(crate) use self::node_impl::{CommandOf, NodeImpl};
pub(crate) use self::proposal::Submitted;
pub use self::proposal::{Proposal, ProposeError};
pub use self::reads::ReadIndex;
pub use self::user_log::{UserLog, UserLogError};
pub use self::view::StatusWatch;
#[cfg(feature = "sim")]
pub use crate::raft::inspect::{Inside, PeerProgress};
