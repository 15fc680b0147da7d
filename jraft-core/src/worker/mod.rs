//! Workers: tasks for the blocking work that must stay off the event loop. The workers of a log
//! have their own threads, and those of a group run in a pool.
//!
//! - `log` writes the log and metadata, and `log::reader` reads old entries and snapshot files.
//! - `fsm` calls the state machine.
//! - `snapshot` writes and downloads snapshots.
//!
//! Each worker is a [`thread::WorkerThread`] that takes work from a queue and reports results to a
//! node's [`Inbox`]. If the `log`, `fsm` or `snapshot` worker stops unexpectedly, the nodes that
//! use it fail, and pending calls to those nodes return an error.

pub(crate) mod fsm;
pub(crate) mod log;
pub(crate) mod snapshot;
pub(crate) mod thread;

use std::time::Duration;

use jraft_consensus::admission::Input;
use jraft_spi::storage::StorageError;
use jraft_spi::{RaftError, Status};

use crate::sync::WorkQueue;

/// The queue of events for the next iteration of a node's event loop. It needs no size limit,
/// because its sources are already limited: each event is either the result of work that the node
/// started, or a request, and each connection limits its requests in flight.
pub(crate) type Inbox = WorkQueue<Input>;

/// The time after which a log read that returned [`StorageError::Full`] is retried.
const READ_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Converts a storage error to an `EIO` status.
pub(crate) fn storage_error_status(error: &StorageError) -> Status {
    Status::new(RaftError::EIO, error.to_string())
}

/// Converts the error of a log read to an `EIO` status. Unlike the error's own message, that for a
/// corruption does not ask the operator to replace the data directory.
pub(crate) fn read_error_status(error: &StorageError) -> Status {
    let StorageError::Corrupt { file, index, reason, .. } = error else {
        return storage_error_status(error);
    };
    let entry = if index.0 == 0 { String::new() } else { format!(" at entry {index}") };
    let remedy = "if the node stops, restart it: it then discards the corrupt entries, and the \
                  leader restores them";
    Status::new(RaftError::EIO, format!("{} is corrupt{entry}: {reason}; {remedy}", file.display()))
}

#[cfg(test)]
#[cfg(feature = "shuttle")]
mod tests;
