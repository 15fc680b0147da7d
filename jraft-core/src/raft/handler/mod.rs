//! Event handlers: the transitions of the Raft protocol, as methods on `NodeState`.
//!
//! Together they correspond to SOFAJRaft's `NodeImpl`. `dispatch` routes events, and `role` handles
//! startup, step down, failure and shutdown. Each submodule documents its part of the protocol:
//!
//! | module | topics |
//! | --- | --- |
//! | `election` | pre-vote, campaign, bootstrap, priorities, step down, leadership transfer |
//! | `replication` | AppendEntries, commit quorum, persist-before-respond, backpressure |
//! | `membership` | joint consensus, cluster ID, data loss, log divergence, versions, group time |
//! | `read` | ReadIndex and leader leases |
//! | `snapshot` | saving and installing snapshots, log compaction |
//! | `health` | failure detection, full disks, halted state machines, the log hash check |

mod dispatch;
mod election;
mod health;
#[cfg(feature = "sim")]
pub(crate) mod inspect;
mod membership;
mod read;
pub(crate) mod replication;
mod role;
pub(crate) mod snapshot;
