//! Threads that may block: the owner of the disk (`log`), the reader of old entries (`reader`), the owner of a state machine
//! (`fsm`), the owner of snapshots (`snapshot`, and `fetch` for those of other nodes). Each is a
//! [`lane::WorkerThread`]: it takes its work from a queue, and tells its node what came of it.

pub(crate) mod fsm;
pub(crate) mod log;
pub(crate) mod snapshot;
pub(crate) mod thread;

use jraft_spi::storage::StorageError;
use jraft_spi::{RaftError, Status};

use crate::raft::state::event::Event;
use crate::sync::WorkQueue;

/// The one way into a node: what others have to tell it, for its next turn. Bounded by what the node has asked for, and by the open
/// requests of each connection.
pub(crate) type Inbox = WorkQueue<Event>;

/// What a failed disk looks like to a node.
pub(crate) fn disk_status(error: &StorageError) -> Status {
    Status::new(RaftError::EIO, error.to_string())
}

#[cfg(test)]
#[cfg(feature = "shuttle")]
mod tests;
