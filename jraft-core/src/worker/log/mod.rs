//! The log worker, which owns a log engine and writes the logs and metadata of its groups.
//!
//! Corresponds to the disk thread of SOFAJRaft's `LogManagerImpl`. The worker drains its queue,
//! writes in order, fsyncs once for all groups of the engine, and reports the durable write IDs to
//! the nodes. A log engine is the storage backend for logs. The groups of a data directory share
//! one, so they also share the fsyncs of their elections, starts and shutdowns.
//!
//! Appends, truncations and metadata saves (term and vote) are executed in the order in which the
//! node issued them. A crash therefore leaves a prefix of the node's writes, and the log never has
//! a higher term than the metadata. The script `terms_persist_in_order` and the test
//! `writes_resume_in_order_after_full_disk` check this order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_consensus::effect::Write;
use jraft_consensus::event::Event;
use jraft_consensus::ids::WriteId;
use jraft_consensus::log::LogBudget;
use jraft_spi::env::Env;
use jraft_spi::storage::{LogReader, RaftMeta, Recovered, StorageError};
use jraft_spi::{GroupId, LogIndex, PeerId};
use tokio::sync::oneshot;

use super::log::metrics::LogCounters;
use super::thread::{Work, WorkerThread};
use super::{Inbox, storage_error_status};
use crate::sync::Mutex;

/// The parameters for opening a group's log.
pub(crate) struct OpenGroup {
    pub(crate) group: GroupId,
    /// The `sync` option. If `false`, entries are flushed to the operating system but not fsynced.
    pub(crate) sync: bool,
    pub(crate) budget: LogBudget,
}

/// An opened group and its recovered state.
pub(crate) struct OpenedGroup {
    /// Identifies the group in later commands.
    pub(crate) slot: u64,
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) recovered: Recovered,
    /// `None` if the metadata is missing or lost.
    pub(crate) meta: Option<RaftMeta>,
    /// See `OpenedLog::is_durable`.
    is_durable: bool,
}

/// Receives the result of a command.
type Reply<T> = oneshot::Sender<Result<T, StorageError>>;

pub(crate) enum Command {
    /// Open or create a group, and respond once it is durable.
    Open(OpenGroup, Reply<OpenedGroup>),
    /// Save metadata that records a data loss, then make the engine stop reporting that loss.
    RecordDataLoss {
        slot: u64,
        meta: Box<RaftMeta>,
        reply: Reply<()>,
    },
    /// Report the group's durable writes and errors to the node that owns `inbox`.
    Attach {
        slot: u64,
        inbox: Arc<Inbox>,
    },
    Write(WriteBatch),
    /// Remove the entries before `first_kept`.
    Compact {
        slot: u64,
        first_kept: LogIndex,
    },
    /// Do the periodic work, then respond.
    Maintain(oneshot::Sender<()>),
    CloseGroup {
        slot: u64,
        closed: oneshot::Sender<()>,
    },
    /// Remove a closed group, and respond once the removal is durable.
    Remove(GroupId, Reply<()>),
    #[cfg(feature = "wal")]
    ListGroups(Reply<Vec<GroupId>>),
}

/// Consecutively queued writes of any groups.
#[derive(Default)]
pub(crate) struct WriteBatch {
    /// The writes in order.
    writes: Vec<QueuedWrite>,
    /// For each slot whose last write is a metadata save, the position of that write.
    last_meta_saves: BTreeMap<u64, usize>,
}

struct QueuedWrite {
    /// The slot of the group that issued the write.
    slot: u64,
    write: Write,
    write_id: WriteId,
}

impl WriteBatch {
    /// Adds a write. It replaces the group's previous write if both save the metadata.
    fn push(&mut self, slot: u64, write: Write, write_id: WriteId) {
        if let Some(position) = self.last_meta_saves.remove(&slot)
            && write.makes_obsolete(&self.writes[position].write)
        {
            self.last_meta_saves.insert(slot, position);
            self.writes[position] = QueuedWrite { slot, write, write_id };
            return;
        }
        if matches!(write, Write::Meta(_)) {
            self.last_meta_saves.insert(slot, self.writes.len());
        }
        self.writes.push(QueuedWrite { slot, write, write_id });
    }
}

/// The writes of one iteration of an event loop, by log worker.
#[derive(Default)]
pub(crate) struct LogWrites(Vec<(Arc<LogThread>, WriteBatch)>);

impl LogWrites {
    /// Adds a write of the group in `slot`. Its ID is reported once it is durable. Callers must add
    /// writes in the order in which the protocol issued them.
    pub(crate) fn add(&mut self, log: &Arc<LogThread>, slot: u64, write: Write, write_id: WriteId) {
        if let Some((_, batch)) = self.0.iter_mut().find(|(worker, _)| Arc::ptr_eq(log, worker)) {
            batch.push(slot, write, write_id);
            return;
        }
        let mut batch = WriteBatch::default();
        batch.push(slot, write, write_id);
        self.0.push((Arc::clone(log), batch));
    }

    /// Queues the writes at their workers.
    pub(crate) fn submit(&mut self) {
        for (log, batch) in self.0.drain(..) {
            log.thread.push_or_merge(Command::Write(batch), Command::merge);
        }
    }
}

/// Interval of [`Command::Maintain`].
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the log worker.
#[derive(Default)]
pub(crate) struct LogThread {
    pub(crate) thread: WorkerThread<Command>,
    pub(super) log_syncs: AtomicU64,
    pub(crate) metrics: Arc<LogCounters>,
    /// The groups that the engine stores, for callers that must not wait for the disk. `None` until
    /// the first group has been opened.
    pub(crate) stored_groups: Mutex<Option<BTreeSet<GroupId>>>,
    /// The [`RaftMeta::copy_of`] of any group of the engine, open or not. A process exits when its
    /// first group has recorded that, so one record must count for all.
    pub(crate) copy_of: Mutex<Option<PeerId>>,
}

impl LogThread {
    /// Opens a group's log and metadata.
    pub(crate) async fn open(&self, group: OpenGroup) -> Result<OpenedGroup, StorageError> {
        self.request(|reply| Command::Open(group, reply)).await
    }

    /// Removes the log and metadata of a closed group, and waits until that is durable.
    pub(crate) async fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.request(|reply| Command::Remove(group, reply)).await
    }

    /// Returns the stored groups, open or not.
    #[cfg(feature = "wal")]
    pub(crate) async fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        self.request(Command::ListGroups).await
    }

    async fn request<T>(
        &self,
        command: impl FnOnce(Reply<T>) -> Command,
    ) -> Result<T, StorageError> {
        let (reply, receiver) = oneshot::channel();
        self.thread.push(command(reply));
        receiver.await.map_err(|_| closed_error())?
    }

    /// Persists `meta`, which records that the group has lost data, and then clears the loss in the
    /// log engine. After a crash at any point, at least one of the two still reports the loss.
    pub(crate) async fn record_data_loss(
        &self,
        slot: u64,
        meta: RaftMeta,
    ) -> Result<(), StorageError> {
        self.request(|reply| Command::RecordDataLoss { slot, meta: Box::new(meta), reply }).await
    }

    /// Registers a node's `inbox` to receive the IDs of the group's durable writes, and its errors.
    ///
    /// [`Event::DiskFull`] is not fatal. The write that did not fit and all later ones stay queued,
    /// and the worker retries them every [`MAINTENANCE_INTERVAL`].
    pub(crate) fn attach(&self, slot: u64, inbox: Arc<Inbox>) {
        self.thread.push(Command::Attach { slot, inbox });
    }

    /// Removes the entries before `first_kept`. Those entries must be durable and covered by a
    /// snapshot. Completion is not reported.
    pub(crate) fn compact(&self, slot: u64, first_kept: LogIndex) {
        self.thread.push(Command::Compact { slot, first_kept });
    }

    /// Runs the log's only timer until the worker stops. It waits for each command to complete, so
    /// commands do not accumulate while the disk is stalled.
    async fn maintain_periodically(self: Arc<Self>, env: Env) {
        while env.timeout(MAINTENANCE_INTERVAL, self.thread.wait_stopped()).await.is_none() {
            let (sender, receiver) = oneshot::channel();
            self.thread.push(Command::Maintain(sender));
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

    /// Returns the number of log fsyncs.
    pub(crate) fn fsync_count(&self) -> u64 {
        self.log_syncs.load(Ordering::Relaxed)
    }
}

pub(super) fn closed_error() -> StorageError {
    StorageError::Other("the log is closed: its worker has stopped or failed to start".into())
}

impl Command {
    /// Merges `next` into this command if both are writes. Otherwise returns `next`.
    pub(super) fn merge(&mut self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Write(batch), Self::Write(next)) => {
                for QueuedWrite { slot, write, write_id } in next.writes {
                    batch.push(slot, write, write_id);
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
