//! The implementation of the log worker: ordered writes, batched fsyncs and error handling.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jraft_spi::env::{Clock, Env, SpawnTarget};
use jraft_spi::storage::{
    LogEngine, LogStorage, OpenedLog, RaftMeta, RaftMetaStorage, StorageError, SyncCallback,
};
use jraft_spi::{LogIndex, sim_point};
use tokio::sync::oneshot;

use super::{Command, LogThread, OpenGroup, OpenedGroup, closed_error};
use crate::raft::state::effect::{LogChange, Write};
use crate::raft::state::event::Event;
use crate::raft::state::ids::WriteId;
use crate::sync::Mutex;
use crate::worker::thread::Worker;
use crate::worker::{Inbox, describe_corruption, storage_error_status};

/// Once this many payload bytes are unsynced, an fsync starts without waiting for the end of the
/// batch. This bounds the latency of a large batch.
const SYNC_BYTES: usize = 4 << 20;

/// Converts a disk-full error from an fsync into a fatal error. A write that fails because the disk
/// is full can be retried. A failed fsync cannot, because the contents of the disk are then
/// unknown.
fn into_fatal(error: StorageError) -> StorageError {
    if error.is_full() { StorageError::Other(error.to_string()) } else { error }
}

impl LogThread {
    /// Starts the log worker for `engine`. The worker runs on its own thread, or on the event loop
    /// if the engine never blocks.
    pub(crate) fn start(env: &Env, name: &str, engine: Box<dyn LogEngine>) -> Arc<Self> {
        let target = if engine.may_block() {
            SpawnTarget::Thread(format!("log {name}"))
        } else {
            SpawnTarget::Loop
        };
        let handle = Arc::<Self>::default();
        handle.thread.start(
            env,
            "log",
            &target,
            LogWorker::new(Arc::clone(&handle), engine, Arc::clone(&env.clock)),
        );
        if target != SpawnTarget::Loop {
            let check = Self::check_files_periodically(Arc::downgrade(&handle), env.clone());
            env.spawn_on_loop("file check", check);
        }
        handle
    }
}

struct Group {
    storage: Box<dyn LogStorage>,
    meta: Box<dyn RaftMetaStorage>,
    /// The event queue of the group's node, which is notified of durable writes and of errors.
    /// `None` until `Command::Attach` provides it.
    inbox: Option<Arc<Inbox>>,
    /// Whether this group's writes require an fsync, rather than only a flush to the OS.
    requires_fsync: bool,
    /// The latest of this group's writes that no fsync or flush covers yet.
    last_unsynced_write: Option<WriteId>,
}

impl Group {
    async fn save_meta(&mut self, meta: &RaftMeta) -> Result<(), StorageError> {
        sim_point!("before meta save");
        let (sender, receiver) = oneshot::channel();
        self.meta.save(meta, SyncCallback::new(|result| drop(sender.send(result))));
        let result = receiver.await.unwrap_or_else(|_| Err(closed_error()));
        sim_point!("after meta save");
        result
    }
}

struct LogWorker {
    handle: Arc<LogThread>,
    engine: Box<dyn LogEngine>,
    clock: Arc<dyn Clock>,
    /// The open groups by slot, a number that this worker assigns when it opens a group.
    groups: BTreeMap<u64, Group>,
    next_slot: u64,
    /// The write that failed on a full disk, and all later writes, each with its group's slot. The
    /// queue is bounded, because each node limits the size of its unpersisted entries.
    deferred_writes: Vec<(u64, Write, WriteId)>,
    /// Payload bytes written since the last fsync.
    unsynced_bytes: usize,
    /// Resolves when the latest fsync completes.
    sync_in_flight: Option<oneshot::Receiver<()>>,
    /// The first fatal error. Once it is set, the worker calls no engine method except `close`.
    /// Shared with the completion callbacks of asynchronous fsyncs.
    fatal_error: Arc<Mutex<Option<StorageError>>>,
    /// Whether the nodes were notified of `fatal_error`.
    failure_reported: bool,
}

impl Worker for LogWorker {
    type Work = Command;

    async fn execute(&mut self, command: Command) {
        match command {
            Command::Open(group, reply) => drop(reply.send(self.open(group))),
            Command::RecordDataLoss { slot, meta, reply } => {
                drop(reply.send(self.record_data_loss(slot, &meta).await));
            }
            Command::Attach { slot, inbox } => self.attach(slot, inbox),
            Command::Write { slot, writes } => {
                for (write, write_id) in writes {
                    self.write(slot, write, write_id).await;
                }
            }
            Command::Compact { slot, first_kept } => self.compact(slot, first_kept),
            Command::Retry => self.retry().await,
            Command::CheckFiles(sender) => {
                self.check_files();
                // Ignore a send error, which means that the event loop has stopped.
                let _ = sender.send(());
            }
            Command::CloseGroup { slot, closed } => {
                self.sync();
                self.groups.remove(&slot);
                self.deferred_writes.retain(|(write_slot, ..)| *write_slot != slot);
                // Retry now, because other groups' writes may have been deferred behind those of
                // the closed group. No periodic retry would follow: the closed group's node
                // requested those retries, and it has stopped.
                self.retry().await;
                sim_point!("group closed");
                let _ = closed.send(());
            }
        }
    }

    fn end_batch(&mut self) {
        self.sync();
    }

    fn close(&mut self) {
        drop(self.engine.close());
    }

    /// Fails all groups.
    fn fail(&mut self) {
        self.fatal_error.lock().get_or_insert_with(closed_error);
        self.report_if_failed();
    }
}

impl LogWorker {
    fn new(handle: Arc<LogThread>, engine: Box<dyn LogEngine>, clock: Arc<dyn Clock>) -> Self {
        Self {
            handle,
            engine,
            clock,
            groups: BTreeMap::new(),
            next_slot: 0,
            deferred_writes: Vec::new(),
            unsynced_bytes: 0,
            sync_in_flight: None,
            fatal_error: Arc::default(),
            failure_reported: false,
        }
    }

    /// Fails all groups if one of the engine's open files has been deleted.
    fn check_files(&mut self) {
        if !self.report_if_failed()
            && let Err(error) = self.engine.check_files()
        {
            self.fatal_error.lock().get_or_insert(error);
            self.report_if_failed();
        }
    }

    async fn retry(&mut self) {
        for (slot, write, write_id) in std::mem::take(&mut self.deferred_writes) {
            self.write(slot, write, write_id).await;
        }
    }

    /// Removes a log prefix immediately, even if earlier writes are still waiting for disk space.
    ///
    /// This reordering is safe because compaction affects only committed entries, and it is useful
    /// because compaction frees space. A disk-full error is ignored, since the next compaction
    /// covers the same entries.
    fn compact(&mut self, slot: u64, first_kept: LogIndex) {
        if self.report_if_failed() {
            return;
        }
        let Some(group) = self.groups.get_mut(&slot) else { return };
        sim_point!("before compact");
        if let Err(error) = group.storage.truncate_prefix(first_kept)
            && !error.is_full()
        {
            self.fatal_error.lock().get_or_insert(error);
            self.report_if_failed();
        }
    }

    fn attach(&mut self, slot: u64, inbox: Arc<Inbox>) {
        let fatal_error = self.fatal_error.lock().clone();
        if let Some(error) = fatal_error {
            inbox.send(Event::Failed(storage_error_status(&error)));
        }
        if let Some(group) = self.groups.get_mut(&slot) {
            group.inbox = Some(inbox);
        }
    }

    fn open(&mut self, open: OpenGroup) -> Result<OpenedGroup, StorageError> {
        let fatal_error = self.fatal_error.lock().clone();
        if let Some(fatal_error) = fatal_error {
            return Err(fatal_error);
        }
        let OpenedLog { storage, reader, mut recovered, .. } = self.engine.open(&open.group)?;
        let mut meta_storage = open.meta;
        let meta = meta_storage.load().or_else(|error| {
            let Some(corruption) = describe_corruption(&error) else { return Err(error) };
            recovered.data_loss.get_or_insert(corruption);
            Ok(None)
        })?;
        sim_point!("group opened");
        let slot = self.next_slot;
        self.next_slot += 1;
        let group = Group {
            storage,
            meta: meta_storage,
            inbox: None,
            requires_fsync: open.sync,
            last_unsynced_write: None,
        };
        self.groups.insert(slot, group);
        Ok(OpenedGroup { slot, reader, recovered, meta })
    }

    async fn record_data_loss(&mut self, slot: u64, meta: &RaftMeta) -> Result<(), StorageError> {
        let group = self.groups.get_mut(&slot).ok_or_else(closed_error)?;
        group.save_meta(meta).await?;
        let result = group.storage.clear_data_loss();
        if let Some(error) = result.as_ref().err().filter(|error| !error.is_full()) {
            self.fatal_error.lock().get_or_insert_with(|| error.clone());
            self.report_if_failed();
        }
        result
    }

    async fn write(&mut self, slot: u64, mut write: Write, write_id: WriteId) {
        if self.report_if_failed() {
            return;
        }
        if matches!(write, Write::Log(LogChange::Reset(_))) {
            // Drop this group's deferred log writes, because the reset would discard their effect
            // anyway. Its deferred metadata writes are kept.
            self.deferred_writes.retain(|(write_slot, write, _)| {
                *write_slot != slot || matches!(write, Write::Meta(_))
            });
        }
        if !self.deferred_writes.is_empty() {
            return self.defer_until_space(slot, write, write_id);
        }
        self.handle.metrics.start_write(&*self.clock);
        let result = match &write {
            Write::Meta(meta) => self.save_meta(slot, meta, write_id).await,
            Write::Log(change) => self.write_log(slot, change, write_id),
        };
        match result {
            Ok(()) => {}
            Err(error) if error.is_full() => {
                if let StorageError::Full { appended, .. } = error {
                    // Do not retry the entries that were appended before the disk filled up.
                    write.skip_entries(appended);
                }
                self.defer_until_space(slot, write, write_id);
                self.notify(slot, Event::DiskFull(write_id, error.to_string()));
            }
            Err(error) => {
                self.fatal_error.lock().get_or_insert(error);
                self.report_if_failed();
            }
        }
    }

    /// Queues a write until there is disk space. A metadata write replaces an immediately preceding
    /// metadata write of the same group.
    fn defer_until_space(&mut self, slot: u64, write: Write, write_id: WriteId) {
        if self
            .deferred_writes
            .last()
            .is_some_and(|(write_slot, last, _)| *write_slot == slot && write.makes_obsolete(last))
        {
            self.deferred_writes.pop();
        }
        self.deferred_writes.push((slot, write, write_id));
    }

    fn write_log(
        &mut self,
        slot: u64,
        change: &LogChange,
        write_id: WriteId,
    ) -> Result<(), StorageError> {
        let Some(group) = self.groups.get_mut(&slot) else { return Ok(()) };
        sim_point!("before log write");
        match change {
            LogChange::Append(slice) => {
                group.storage.append(slice.entries())?;
                let bytes = slice.entries().iter().map(|entry| entry.data.len()).sum::<usize>();
                self.unsynced_bytes += bytes;
                self.handle.metrics.entries.add(slice.entries().len() as u64);
                self.handle.metrics.bytes.add(bytes as u64);
            }
            LogChange::TruncateSuffix(last_kept) => group.storage.truncate_suffix(*last_kept)?,
            LogChange::Reset(next) => group.storage.reset(*next)?,
        }
        sim_point!("after log write");
        group.last_unsynced_write = Some(write_id);
        if self.unsynced_bytes >= SYNC_BYTES {
            self.sync();
        }
        Ok(())
    }

    /// Persists the metadata after all earlier writes and before all later ones, so that a crash
    /// leaves a prefix of the node's writes.
    async fn save_meta(
        &mut self,
        slot: u64,
        meta: &RaftMeta,
        write_id: WriteId,
    ) -> Result<(), StorageError> {
        self.sync();
        if let Some(sync_in_flight) = self.sync_in_flight.take() {
            // A receive error means that the engine dropped the fsync without completing it. The
            // fsync's callback has already reported that as a failure.
            drop(sync_in_flight.await);
        }
        if self.report_if_failed() {
            return Ok(());
        }
        let Some(group) = self.groups.get_mut(&slot) else { return Ok(()) };
        let start = self.clock.now();
        let result = group.save_meta(meta).await;
        self.handle.metrics.end_meta_fsync(start, &*self.clock);
        self.handle.meta_saves.fetch_add(1, Ordering::Relaxed);
        match result {
            Err(error) if error.is_full() => return Err(error),
            Err(error) => {
                self.notify(slot, Event::Failed(storage_error_status(&error)));
                // Accept no more writes for this group. Otherwise its log could get entries of a
                // higher term than the term in its persisted metadata.
                self.groups.remove(&slot);
            }
            Ok(()) => self.notify(slot, Event::Durable(write_id)),
        }
        Ok(())
    }

    fn notify(&self, slot: u64, event: Event) {
        if let Some(inbox) = self.groups.get(&slot).and_then(|group| group.inbox.as_ref()) {
            inbox.send(event);
        }
    }

    /// Starts one fsync for the unsynced writes of all groups. If none of the groups with such
    /// writes requires an fsync, only flushes the writes to the operating system.
    fn sync(&mut self) {
        self.unsynced_bytes = 0;
        let mut written = self.groups.values().filter(|group| group.last_unsynced_write.is_some());
        let needs_fsync = written.any(|group| group.requires_fsync);
        let notifications: Vec<(WriteId, Arc<Inbox>)> = (self.groups.values_mut())
            .filter_map(|group| group.last_unsynced_write.take().zip(group.inbox.clone()))
            .collect();
        if notifications.is_empty() || self.report_if_failed() {
            return self.handle.metrics.set_idle();
        }
        sim_point!("before log sync");
        let metrics = Arc::clone(&self.handle.metrics);
        let clock = Arc::clone(&self.clock);
        let start = metrics.start_sync(&*clock);
        let fatal_error = Arc::clone(&self.fatal_error);
        let (sync_sender, sync_in_flight) = oneshot::channel();
        // The callback that receives the result of the fsync or flush.
        let done = SyncCallback::new(move |result| {
            metrics.end_sync(start, &*clock);
            let result = result.map_err(into_fatal);
            for (write_id, inbox) in notifications {
                inbox.send(match &result {
                    Ok(()) => Event::Durable(write_id),
                    Err(error) => Event::Failed(storage_error_status(error)),
                });
            }
            if let Err(error) = result {
                fatal_error.lock().get_or_insert(error);
            }
            // Ignore a send error, which means that the worker no longer waits for this fsync.
            let _ = sync_sender.send(());
        });
        if needs_fsync {
            self.engine.sync(done);
            self.sync_in_flight = Some(sync_in_flight);
        } else {
            done.finish(self.engine.flush());
        }
        sim_point!("after log sync");
        self.handle.log_syncs.store(self.engine.sync_count(), Ordering::Relaxed);
        self.report_if_failed();
    }

    /// Returns whether the engine has failed. The first call after a failure notifies all nodes.
    /// All groups fail together, because the contents of the disk are unknown after an error.
    fn report_if_failed(&mut self) -> bool {
        let Some(error) = self.fatal_error.lock().clone() else { return false };
        if !std::mem::replace(&mut self.failure_reported, true) {
            for inbox in self.groups.values().filter_map(|group| group.inbox.as_ref()) {
                inbox.send(Event::Failed(storage_error_status(&error)));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
