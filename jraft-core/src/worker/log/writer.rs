//! The implementation of the log worker: ordered writes, batched fsyncs and error handling.
//!
//! The cost of an fsync depends on the number of groups that wrote, not on the number of groups.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use jraft_consensus::effect::{LogChange, Write};
use jraft_consensus::event::Event;
use jraft_consensus::ids::WriteId;
use jraft_consensus::log::{LogBudget, LogShare};
use jraft_spi::env::{Clock, Env, SpawnTarget};
use jraft_spi::sim::threshold;
use jraft_spi::storage::{LogEngine, LogStorage, RaftMeta, StorageError};
use jraft_spi::{GroupId, LogIndex, sim_point};
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use self::sync::{SyncFailures, Unsynced};
use super::{Command, LogThread, QueuedWrite, closed_error};
use crate::sync::Mutex;
use crate::worker::thread::Worker;
use crate::worker::{Inbox, storage_error_status};

/// Once this many payload bytes are unsynced, an fsync starts without waiting for the end of the
/// batch. This bounds the latency of a large batch.
const SYNC_BYTES: usize = 4 << 20;

impl LogThread {
    /// Starts the log worker for `engine`. The worker runs on its own thread, or on the event loop
    /// if the engine never blocks.
    ///
    /// `loop_owner` must keep the event loop of `env` running, which the worker needs for its
    /// timer. It is dropped after the engine.
    pub(crate) fn start(
        env: &Env,
        name: &str,
        engine: Box<dyn LogEngine>,
        loop_owner: impl Send + 'static,
    ) -> Arc<Self> {
        let target = if engine.may_block() {
            SpawnTarget::Thread(format!("log {name}"))
        } else {
            SpawnTarget::Loop
        };
        let handle = Arc::<Self>::default();
        let mut worker = LogWorker::new(Arc::clone(&handle), engine, Arc::clone(&env.clock));
        worker._loop_owner = Box::new(loop_owner);
        handle.thread.start(env, "log", &target, worker);
        let timer = Arc::clone(&handle).maintain_periodically(env.clone());
        env.spawn_on_loop("log maintenance", timer);
        handle
    }
}

struct Group {
    id: GroupId,
    storage: Box<dyn LogStorage>,
    /// The event queue of the group's node, which is notified of durable writes and of errors.
    /// `None` until `Command::Attach` provides it.
    inbox: Option<Arc<Inbox>>,
    /// Whether this group's entries require an fsync, rather than only a flush to the OS.
    requires_fsync: bool,
    /// The latest of this group's writes that no fsync or flush covers yet.
    last_unsynced_write: Option<WriteId>,
    /// The writes that are waiting for disk space, in order. The queue is bounded, because the node
    /// limits the size of its unpersisted entries.
    deferred_writes: VecDeque<(Write, WriteId)>,
    budget: LogBudget,
    /// The share that was last reported to the node.
    share: Option<LogShare>,
}

impl Group {
    fn save_meta(&mut self, meta: &RaftMeta) -> Result<(), StorageError> {
        sim_point!("before meta save");
        let result = self.storage.save_meta(&meta.encode());
        sim_point!("after meta save");
        result
    }

    /// Queues a write until there is disk space. A metadata write replaces an immediately preceding
    /// one.
    fn defer(&mut self, write: Write, write_id: WriteId) {
        if self.deferred_writes.back().is_some_and(|(last, _)| write.makes_obsolete(last)) {
            self.deferred_writes.pop_back();
        }
        self.deferred_writes.push_back((write, write_id));
    }

    fn notify(&self, event: Event) {
        if let Some(inbox) = &self.inbox {
            inbox.send(event);
        }
    }
}

struct LogWorker {
    handle: Arc<LogThread>,
    engine: Box<dyn LogEngine>,
    clock: Arc<dyn Clock>,
    /// The open groups by slot, a number that this worker assigns when it opens a group.
    groups: FxHashMap<u64, Group>,
    slots: BTreeMap<GroupId, u64>,
    next_slot: u64,
    unsynced: Unsynced,
    /// The groups to close at the end of the batch, so that they share its fsync.
    closing: Vec<(u64, oneshot::Sender<()>)>,
    /// The slots of the groups with deferred writes, in the order in which they began to wait.
    waiting_for_space: VecDeque<u64>,
    /// The compactions that are waiting for disk space: the first index to keep, by slot.
    deferred_compactions: BTreeMap<u64, LogIndex>,
    /// The message of the latest disk-full error.
    full_disk_message: String,
    /// The value of `LogUsage::is_low_on_space` that was last reported to the nodes.
    is_low_on_space: bool,
    maintenance_rounds: u64,
    /// The number of fsyncs in flight that cover a metadata save.
    meta_syncs_in_flight: Arc<AtomicUsize>,
    /// Shared with the completion callbacks of fsyncs.
    failures: Arc<Mutex<SyncFailures>>,
    /// Whether the nodes were notified of the fatal error.
    failure_reported: bool,
    /// Declared last, so that it is dropped after the engine. See [`LogThread::start`].
    _loop_owner: Box<dyn Send>,
}

impl Worker for LogWorker {
    type Work = Command;

    async fn execute(&mut self, command: Command) {
        match command {
            Command::Open(group, reply) => {
                let result = self.open(group);
                let is_durable = result.as_ref().is_ok_and(|opened| opened.is_durable);
                self.reply_after_sync(reply, result, is_durable);
            }
            Command::RecordDataLoss { slot, meta, reply } => {
                let result = self.record_data_loss(slot, &meta);
                self.reply_after_sync(reply, result, /* is_durable */ false);
            }
            Command::Attach { slot, inbox } => self.attach(slot, inbox),
            Command::Write(batch) => {
                for QueuedWrite { slot, write, write_id } in batch.writes {
                    self.write(slot, write, write_id);
                }
            }
            Command::Compact { slot, first_kept } => self.compact(slot, first_kept),
            Command::Maintain(sender) => {
                self.retry_compactions();
                self.maintain();
                self.retry();
                // Ignore a send error, which means that the event loop has stopped.
                let _ = sender.send(());
            }
            Command::CloseGroup { slot, closed } => self.closing.push((slot, closed)),
            Command::Remove(group, reply) => {
                let result = self.remove(&group);
                self.reply_after_sync(reply, result, /* is_durable */ false);
            }
            #[cfg(feature = "wal")]
            Command::ListGroups(reply) => {
                drop(reply.send(self.check_not_failed().and_then(|()| self.engine.groups())));
            }
        }
    }

    fn end_batch(&mut self) {
        self.sync();
        for (slot, closed) in mem::take(&mut self.closing) {
            self.close_group(slot);
            sim_point!("group closed");
            // Ignore a send error, which means that the shutdown has timed out.
            let _ = closed.send(());
        }
    }

    fn close(&mut self) {
        drop(self.engine.close());
    }

    /// Fails all groups.
    fn fail(&mut self) {
        self.fail_all_groups(closed_error());
    }
}

impl LogWorker {
    fn new(handle: Arc<LogThread>, engine: Box<dyn LogEngine>, clock: Arc<dyn Clock>) -> Self {
        Self {
            handle,
            engine,
            clock,
            groups: FxHashMap::default(),
            slots: BTreeMap::new(),
            next_slot: 0,
            unsynced: Unsynced::default(),
            closing: Vec::new(),
            waiting_for_space: VecDeque::new(),
            deferred_compactions: BTreeMap::new(),
            full_disk_message: String::new(),
            is_low_on_space: false,
            maintenance_rounds: 0,
            meta_syncs_in_flight: Arc::default(),
            failures: Arc::default(),
            failure_reported: false,
            _loop_owner: Box::new(()),
        }
    }

    /// Removes a log prefix immediately, even if earlier writes are still waiting for disk space.
    ///
    /// This reordering is safe because compaction affects only committed entries, and it is useful
    /// because compaction frees space. If the disk is full, the compaction is retried later,
    /// because the node does not repeat it.
    fn compact(&mut self, slot: u64, first_kept: LogIndex) {
        self.deferred_compactions.remove(&slot);
        if self.report_if_failed() {
            return;
        }
        let Some(group) = self.groups.get_mut(&slot) else { return };
        sim_point!("before compact");
        match group.storage.truncate_prefix(first_kept) {
            Ok(()) => {}
            Err(error) if error.is_full() => {
                self.deferred_compactions.insert(slot, first_kept);
            }
            Err(error) => self.fail_all_groups(error),
        }
    }

    /// Retries the deferred compactions until one fails again.
    fn retry_compactions(&mut self) {
        while let Some((slot, first_kept)) = self.deferred_compactions.pop_first() {
            self.compact(slot, first_kept);
            if self.deferred_compactions.contains_key(&slot) {
                return;
            }
        }
    }

    /// Executes a write, or defers it if the disk is full.
    fn write(&mut self, slot: u64, write: Write, write_id: WriteId) {
        // While one group waits, the others do not try to write. Each attempt could make the engine
        // create a segment file and fill it until the disk is full again.
        if !self.waiting_for_space.is_empty() {
            let Some(group) = self.groups.get_mut(&slot) else { return };
            let was_waiting = !group.deferred_writes.is_empty();
            let is_reset = matches!(write, Write::Log(LogChange::Reset(_)));
            if is_reset {
                // The reset would discard the effect of the group's deferred log writes anyway.
                group.deferred_writes.retain(|(write, _)| matches!(write, Write::Meta(_)));
            }
            if is_reset && group.deferred_writes.is_empty() {
                // A reset frees space, so it does not wait for other groups.
                self.waiting_for_space.retain(|waiting| *waiting != slot);
            } else {
                group.defer(write, write_id);
                if !was_waiting {
                    group.notify(Event::DiskFull(write_id, self.full_disk_message.clone()));
                    self.waiting_for_space.push_back(slot);
                }
                return;
            }
        }
        if !self.try_write(slot, write, write_id) {
            self.waiting_for_space.push_back(slot);
        }
    }

    /// Retries the deferred writes, group by group, until one fails again.
    fn retry(&mut self) {
        while let Some(&slot) = self.waiting_for_space.front() {
            let next =
                self.groups.get_mut(&slot).and_then(|group| group.deferred_writes.pop_front());
            let Some((write, write_id)) = next else {
                self.waiting_for_space.pop_front();
                continue;
            };
            if !self.try_write(slot, write, write_id) {
                return;
            }
        }
    }

    /// Executes a write. If the disk is full, makes the rest of the write the group's first
    /// deferred write, notifies the node, and returns `false`.
    fn try_write(&mut self, slot: u64, mut write: Write, write_id: WriteId) -> bool {
        if self.report_if_failed() {
            return true;
        }
        self.handle.metrics.start_write(&*self.clock);
        let Err(error) = self.write_log(slot, &write, write_id) else { return true };
        let StorageError::Full { appended, .. } = error else {
            self.fail_all_groups(error);
            return true;
        };
        // Do not retry the entries that were appended before the disk filled up.
        write.skip_entries(appended);
        self.full_disk_message = error.to_string();
        if let Some(group) = self.groups.get_mut(&slot) {
            group.deferred_writes.push_front((write, write_id));
            group.notify(Event::DiskFull(write_id, self.full_disk_message.clone()));
        }
        false
    }

    fn write_log(
        &mut self,
        slot: u64,
        write: &Write,
        write_id: WriteId,
    ) -> Result<(), StorageError> {
        let Some(group) = self.groups.get_mut(&slot) else { return Ok(()) };
        sim_point!("before log write");
        match write {
            Write::Meta(meta) => {
                group.save_meta(meta)?;
                self.unsynced.has_meta = true;
                if meta.copy_of.is_some() {
                    self.handle.copy_of.lock().clone_from(&meta.copy_of);
                }
            }
            Write::Log(LogChange::Append(slice)) => {
                group.storage.append(slice.entries())?;
                let bytes = slice.entries().iter().map(|entry| entry.data.len()).sum::<usize>();
                self.unsynced.bytes += bytes;
                self.handle.metrics.entries.add(slice.entries().len() as u64);
                self.handle.metrics.bytes.add(bytes as u64);
            }
            Write::Log(LogChange::TruncateSuffix(last_kept)) => {
                group.storage.truncate_suffix(*last_kept)?;
            }
            Write::Log(LogChange::Reset(next)) => {
                group.storage.reset(*next)?;
                // An earlier compaction must not remove entries of the new log.
                self.deferred_compactions.remove(&slot);
            }
        }
        sim_point!("after log write");

        let is_first_unsynced_write = group.last_unsynced_write.is_none();
        group.last_unsynced_write = Some(write_id);
        if is_first_unsynced_write {
            self.unsynced.slots.push(slot);
            self.unsynced.requires_fsync |= group.requires_fsync;
        }
        if self.unsynced.bytes >= threshold("sync_bytes", SYNC_BYTES) {
            self.sync();
        }
        Ok(())
    }

    fn fail_all_groups(&mut self, error: StorageError) {
        self.failures.lock().fatal.get_or_insert(error);
        self.report_if_failed();
    }

    /// Returns whether the engine has failed. See [`Self::check_not_failed`].
    fn report_if_failed(&mut self) -> bool {
        self.check_not_failed().is_err()
    }

    /// Returns the error if the engine has failed. The first call after a failure notifies all
    /// nodes. All groups fail together, because the contents of the disk are then unknown.
    fn check_not_failed(&mut self) -> Result<(), StorageError> {
        let Some(error) = self.failures.lock().fatal.clone() else { return Ok(()) };
        if !self.failure_reported {
            self.failure_reported = true;
            for group in self.groups.values() {
                group.notify(Event::Failed(storage_error_status(&error)));
            }
        }
        Err(error)
    }
}

mod groups;
mod sync;
#[cfg(test)]
mod tests;
