//! The log worker, which owns a log engine and writes the logs and metadata of its groups.
//!
//! Corresponds to the disk thread of SOFAJRaft's `LogManagerImpl`. The worker drains its queue,
//! writes in order, fsyncs once for all groups of the engine, and reports the durable write IDs to
//! the nodes. A log engine is the storage backend for logs. Several groups may share one, but the
//! built-in engine that a node opens in its data directory serves only that node's group.
//!
//! Appends, truncations and metadata saves (term and vote) are executed in the order in which the
//! node issued them. A metadata save starts after all earlier writes are durable, and finishes
//! before any later write starts. A crash therefore leaves a prefix of the node's writes, and the
//! log never has a higher term than the metadata.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::storage::{LogReader, RaftMeta, RaftMetaStorage, Recovered, StorageError};
use jraft_spi::{GroupId, LogIndex};
use tokio::sync::oneshot;

use super::log::metrics::LogMetrics;
use super::thread::{Work, WorkerThread};
use super::{Inbox, storage_error_status};
use crate::raft::state::effect::Write;
use crate::raft::state::event::Event;
use crate::raft::state::ids::WriteId;

/// The parameters for opening a group's log.
pub(crate) struct OpenGroup {
    pub(crate) group: GroupId,
    pub(crate) meta: Box<dyn RaftMetaStorage>,
    /// The `sync` option. If `false`, writes are flushed to the operating system but not fsynced.
    pub(crate) sync: bool,
}

/// An opened group and its recovered state.
pub(crate) struct OpenedGroup {
    /// Identifies the group in later commands.
    pub(crate) slot: u64,
    pub(crate) reader: Arc<dyn LogReader>,
    /// The log. Its `data_loss` also reports corrupt metadata.
    pub(crate) recovered: Recovered,
    /// `None` if the metadata is missing or corrupt.
    pub(crate) meta: Option<RaftMeta>,
}

/// Writes of one group, in order.
pub(crate) type Writes = Vec<(Write, WriteId)>;

pub(crate) enum Command {
    Open(OpenGroup, oneshot::Sender<Result<OpenedGroup, StorageError>>),
    /// Save metadata that records a data loss, then make the engine stop reporting that loss.
    RecordDataLoss {
        slot: u64,
        meta: RaftMeta,
        reply: oneshot::Sender<Result<(), StorageError>>,
    },
    /// Report the group's durable writes and errors to the node that owns `inbox`.
    Attach {
        slot: u64,
        inbox: Arc<Inbox>,
    },
    Write {
        slot: u64,
        writes: Writes,
    },
    /// Remove the entries before `first_kept`.
    Compact {
        slot: u64,
        first_kept: LogIndex,
    },
    /// Retry the writes that are waiting for disk space.
    Retry,
    /// Check that the engine's files still exist, then respond.
    CheckFiles(oneshot::Sender<()>),
    CloseGroup {
        slot: u64,
        closed: oneshot::Sender<()>,
    },
}

/// Interval between checks that the engine's files still exist.
const CHECK_FILES_INTERVAL: Duration = Duration::from_secs(5);

/// A handle to the log worker.
#[derive(Default)]
pub(crate) struct LogThread {
    pub(crate) thread: WorkerThread<Command>,
    pub(super) log_syncs: AtomicU64,
    pub(super) meta_saves: AtomicU64,
    pub(crate) metrics: Arc<LogMetrics>,
}

impl LogThread {
    /// Opens a group's log and metadata.
    pub(crate) async fn open(&self, group: OpenGroup) -> Result<OpenedGroup, StorageError> {
        let (sender, receiver) = oneshot::channel();
        self.thread.push(Command::Open(group, sender));
        receiver.await.map_err(|_| closed_error())?
    }

    /// Persists `meta`, which records that the group has lost data, and then clears the loss in the
    /// log engine. After a crash at any point, at least one of the two still reports the loss.
    pub(crate) async fn record_data_loss(
        &self,
        slot: u64,
        meta: RaftMeta,
    ) -> Result<(), StorageError> {
        let (reply, receiver) = oneshot::channel();
        self.thread.push(Command::RecordDataLoss { slot, meta, reply });
        receiver.await.map_err(|_| closed_error())?
    }

    /// Registers a node's `inbox` to receive the IDs of the group's durable writes, and its errors.
    ///
    /// [`Event::DiskFull`] is not fatal. The write that did not fit and all later ones stay queued
    /// until [`Self::retry`] succeeds.
    pub(crate) fn attach(&self, slot: u64, inbox: Arc<Inbox>) {
        self.thread.push(Command::Attach { slot, inbox });
    }

    /// Queues `writes`. Their IDs are reported once they are durable. Callers must submit writes in
    /// the order in which the protocol issued them.
    pub(crate) fn write(&self, slot: u64, writes: Writes) {
        self.thread.push_or_merge(Command::Write { slot, writes }, Command::merge);
    }

    /// Removes the entries before `first_kept`. Those entries must be durable and covered by a
    /// snapshot. Completion is not reported.
    pub(crate) fn compact(&self, slot: u64, first_kept: LogIndex) {
        self.thread.push(Command::Compact { slot, first_kept });
    }

    /// Retries the writes that are waiting for disk space.
    pub(crate) fn retry(&self) {
        self.thread.push(Command::Retry);
    }

    /// Periodically checks that the engine's files have not been deleted. Using a timer keeps this
    /// check off the write path.
    pub(super) async fn check_files_periodically(handle: Weak<Self>, env: Env) {
        loop {
            env.sleep(CHECK_FILES_INTERVAL).await;
            let (sender, receiver) = oneshot::channel();
            let Some(handle) = handle.upgrade() else { return };
            handle.thread.push(Command::CheckFiles(sender));
            drop(handle);
            // An error means that the worker has stopped.
            let Ok(()) = receiver.await else { return };
        }
    }

    /// Closes a group after its queued writes have been passed to the engine, and waits until it is
    /// closed.
    pub(crate) async fn close_group(&self, slot: u64) {
        let (closed, receiver) = oneshot::channel();
        self.thread.push(Command::CloseGroup { slot, closed });
        // An error means that the worker has stopped, in which case the group is closed too.
        drop(receiver.await);
    }

    /// Returns the number of log fsyncs plus metadata saves so far.
    pub(crate) fn fsync_count(&self) -> u64 {
        self.log_syncs.load(Ordering::Relaxed) + self.meta_saves.load(Ordering::Relaxed)
    }
}

pub(super) fn closed_error() -> StorageError {
    StorageError::Other("the log is closed: its worker has stopped or failed to start".into())
}

impl Command {
    /// Merges `next` into this command if both are writes of the same group. Otherwise returns
    /// `next`.
    pub(super) fn merge(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (
                Self::Write { slot, writes },
                Self::Write { slot: next_slot, writes: next_writes },
            ) if *slot == next_slot => {
                for (write, write_id) in next_writes {
                    if writes.last().is_some_and(|(last, _)| write.makes_obsolete(last)) {
                        writes.pop();
                    }
                    writes.push((write, write_id));
                }
                None
            }
            (_, next) => Some(next),
        }
    }
}

impl Work for Command {
    /// Handles a command that arrives after the worker has stopped: a node that tries to attach is
    /// sent a fatal error. The worker itself reports the error to the nodes that were already
    /// attached.
    fn abandon(self) {
        if let Self::Attach { inbox, .. } = self {
            inbox.send(Event::Failed(storage_error_status(&closed_error())));
        }
    }
}
pub(crate) mod metrics;
pub(crate) mod reader;
pub(crate) mod writer;
