//! The worker of a `LogThread`: writes what is queued, syncs once, and tells the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jraft_spi::env::{Clock, Env, Place};
use jraft_spi::storage::{
    Durable, LogEngine, LogStorage, OpenedLog, RaftMeta, RaftMetaStorage, StorageError,
};
use jraft_spi::{LogIndex, sim_point};
use tokio::sync::oneshot;

use super::{Command, LogThread, OpenGroup, OpenedGroup, gone};
use crate::raft::state::effect::{LogChange, Write};
use crate::raft::state::event::Event;
use crate::raft::state::ids::WriteId;
use crate::sync::Mutex;
use crate::worker::thread::Worker;
use crate::worker::{Inbox, disk_status};

/// One sync covers at most about this many payload bytes, so that no entry waits for a huge batch.
const SYNC_BYTES: usize = 4 << 20;

/// Only writes may be made again. After a sync that found no room the lane does not know what the disk holds.
fn for_good(error: StorageError) -> StorageError {
    if error.is_full() { StorageError::Other(error.to_string()) } else { error }
}

impl LogThread {
    /// Starts the lane of an engine: a thread, or a task of the loop if nothing there ever blocks.
    pub(crate) fn start(env: &Env, name: &str, engine: Box<dyn LogEngine>) -> Arc<Self> {
        let place =
            if engine.may_block() { Place::Thread(format!("log {name}")) } else { Place::Loop };
        let lane = Arc::<Self>::default();
        lane.lane.start(
            env,
            "log",
            &place,
            LogWorker::new(Arc::clone(&lane), engine, Arc::clone(&env.clock)),
        );
        if place != Place::Loop {
            let check = Self::keep_checking(Arc::downgrade(&lane), env.clone());
            env.spawn_on_loop("files", check);
        }
        lane
    }
}

struct Group {
    storage: Box<dyn LogStorage>,
    meta: Box<dyn RaftMetaStorage>,
    node: Option<Arc<Inbox>>,
    sync: bool,
    /// Written, and not yet known to be durable, or flushed.
    written: Option<WriteId>,
}

struct LogWorker {
    lane: Arc<LogThread>,
    engine: Box<dyn LogEngine>,
    clock: Arc<dyn Clock>,
    groups: BTreeMap<u64, Group>,
    next_slot: u64,
    /// The first one found no room on the disk; the others came after it. Nodes hand over no more than they hold in memory.
    waiting: Vec<(u64, Write, WriteId)>,
    /// Payload bytes that the next sync will have to move.
    unsynced: usize,
    /// Resolves when the last sync has ended.
    syncing: Option<oneshot::Receiver<()>>,
    /// After any error the engine is only closed. A sync may end, and fail, long after it was asked for.
    failed: Arc<Mutex<Option<StorageError>>>,
    /// Whether the groups know.
    told: bool,
}

impl Worker for LogWorker {
    type Work = Command;

    async fn carry_out(&mut self, command: Command) {
        match command {
            Command::Open(group, answer) => drop(answer.send(self.open(group))),
            Command::Attach { slot, node } => self.attach(slot, node),
            Command::Write { slot, writes } => {
                for (write, ticket) in writes {
                    self.write(slot, write, ticket).await;
                }
            }
            Command::Compact { slot, first_kept } => self.compact(slot, first_kept),
            Command::TryAgain => self.try_again().await,
            Command::CheckFiles(done) => {
                self.check_files();
                // The loop may have ended.
                let _ = done.send(());
            }
            Command::CloseGroup { slot, closed } => {
                self.sync();
                self.groups.remove(&slot);
                self.waiting.retain(|(of, ..)| *of != slot);
                // The writes of other groups may have waited behind those of this one, whose node would have asked for another try.
                self.try_again().await;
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

    /// All groups fail.
    fn fail(&mut self) {
        self.failed.lock().get_or_insert_with(gone);
        self.has_failed();
    }
}

impl LogWorker {
    fn new(lane: Arc<LogThread>, engine: Box<dyn LogEngine>, clock: Arc<dyn Clock>) -> Self {
        Self {
            lane,
            engine,
            clock,
            groups: BTreeMap::new(),
            next_slot: 0,
            waiting: Vec::new(),
            unsynced: 0,
            syncing: None,
            failed: Arc::default(),
            told: false,
        }
    }

    fn check_files(&mut self) {
        if !self.has_failed()
            && let Err(error) = self.engine.check_files()
        {
            self.failed.lock().get_or_insert(error);
            self.has_failed();
        }
    }

    async fn try_again(&mut self) {
        for (slot, write, ticket) in std::mem::take(&mut self.waiting) {
            self.write(slot, write, ticket).await;
        }
    }

    /// Overtakes what waits for room: it is what makes room, and changes only entries that are committed. What finds no room itself is
    /// made up for by the next one.
    fn compact(&mut self, slot: u64, first_kept: LogIndex) {
        if self.has_failed() {
            return;
        }
        let Some(group) = self.groups.get_mut(&slot) else { return };
        sim_point!("before compact");
        if let Err(error) = group.storage.truncate_prefix(first_kept)
            && !error.is_full()
        {
            self.failed.lock().get_or_insert(error);
            self.has_failed();
        }
    }

    fn attach(&mut self, slot: u64, node: Arc<Inbox>) {
        let failed = self.failed.lock().clone();
        if let Some(error) = failed {
            node.offer(Event::Failed(disk_status(&error)));
        }
        if let Some(group) = self.groups.get_mut(&slot) {
            group.node = Some(node);
        }
    }

    fn open(&mut self, open: OpenGroup) -> Result<OpenedGroup, StorageError> {
        let failed = self.failed.lock().clone();
        if let Some(failed) = failed {
            return Err(failed);
        }
        let OpenedLog { storage, reader, recovered, .. } = self.engine.open(&open.group)?;
        let mut meta_storage = open.meta;
        let meta = meta_storage.load()?;
        sim_point!("group opened");
        let slot = self.next_slot;
        self.next_slot += 1;
        let group =
            Group { storage, meta: meta_storage, node: None, sync: open.sync, written: None };
        self.groups.insert(slot, group);
        Ok(OpenedGroup { slot, reader, recovered, meta })
    }

    async fn write(&mut self, slot: u64, mut write: Write, ticket: WriteId) {
        if self.has_failed() {
            return;
        }
        if matches!(write, Write::Log(LogChange::Reset(_))) {
            // What waits to be written to this log would be forgotten at once.
            self.waiting.retain(|(of, write, _)| *of != slot || matches!(write, Write::Meta(_)));
        }
        if !self.waiting.is_empty() {
            return self.wait_for_room(slot, write, ticket);
        }
        self.lane.meters.write(&*self.clock);
        let result = match &write {
            Write::Meta(meta) => self.save_meta(slot, meta, ticket).await,
            Write::Log(change) => self.write_log(slot, change, ticket),
        };
        match result {
            Ok(()) => {}
            Err(error) if error.is_full() => {
                if let StorageError::Full { appended: taken, .. } = error {
                    write.skip(taken);
                }
                self.wait_for_room(slot, write, ticket);
                self.tell(slot, Event::DiskFull(ticket, error.to_string()));
            }
            Err(error) => {
                self.failed.lock().get_or_insert(error);
                self.has_failed();
            }
        }
    }

    fn wait_for_room(&mut self, slot: u64, write: Write, ticket: WriteId) {
        if self.waiting.last().is_some_and(|(of, last, _)| *of == slot && write.replaces(last)) {
            self.waiting.pop();
        }
        self.waiting.push((slot, write, ticket));
    }

    fn write_log(
        &mut self,
        slot: u64,
        change: &LogChange,
        ticket: WriteId,
    ) -> Result<(), StorageError> {
        let Some(group) = self.groups.get_mut(&slot) else { return Ok(()) };
        sim_point!("before log write");
        match change {
            LogChange::Append(slice) => {
                group.storage.append(slice.entries())?;
                let bytes = slice.entries().iter().map(|entry| entry.data.len()).sum::<usize>();
                self.unsynced += bytes;
                self.lane.meters.entries.add(slice.entries().len() as u64);
                self.lane.meters.bytes.add(bytes as u64);
            }
            LogChange::TruncateSuffix(last_kept) => group.storage.truncate_suffix(*last_kept)?,
            LogChange::Reset(next) => group.storage.reset(*next)?,
        }
        sim_point!("after log write");
        group.written = Some(ticket);
        if self.unsynced >= SYNC_BYTES {
            self.sync();
        }
        Ok(())
    }

    /// Term and vote are on the disk before anything that was decided later, and after everything before. So a crash leaves what
    /// the first decisions left, up to one of them.
    async fn save_meta(
        &mut self,
        slot: u64,
        meta: &RaftMeta,
        ticket: WriteId,
    ) -> Result<(), StorageError> {
        self.sync();
        if let Some(syncing) = self.syncing.take() {
            // An error means that the sync was given up, which its end has told already.
            drop(syncing.await);
        }
        if self.has_failed() {
            return Ok(());
        }
        let Some(group) = self.groups.get_mut(&slot) else { return Ok(()) };
        sim_point!("before meta save");
        let began = self.clock.now();
        let (sender, saved) = oneshot::channel();
        group.meta.save(meta, Durable::new(|result| drop(sender.send(result))));
        let result = saved.await.unwrap_or_else(|_| Err(gone()));
        sim_point!("after meta save");
        self.lane.meters.end_vote_save(began, &*self.clock);
        self.lane.meta_saves.fetch_add(1, Ordering::Relaxed);
        match result {
            Err(error) if error.is_full() => return Err(error),
            Err(error) => {
                self.tell(slot, Event::Failed(disk_status(&error)));
                // Nothing more is written for this group: its log would become newer than its term.
                self.groups.remove(&slot);
            }
            Ok(()) => self.tell(slot, Event::Durable(ticket)),
        }
        Ok(())
    }

    fn tell(&self, slot: u64, event: Event) {
        if let Some(node) = self.groups.get(&slot).and_then(|group| group.node.as_ref()) {
            node.offer(event);
        }
    }

    /// One sync for whatever all groups have written; or a flush, if that is enough for all of them.
    fn sync(&mut self) {
        self.unsynced = 0;
        let mut written = self.groups.values().filter(|group| group.written.is_some());
        let must_last = written.any(|group| group.sync);
        let told: Vec<(WriteId, Arc<Inbox>)> = (self.groups.values_mut())
            .filter_map(|group| group.written.take().zip(group.node.clone()))
            .collect();
        if told.is_empty() || self.has_failed() {
            return self.lane.meters.rest();
        }
        sim_point!("before log sync");
        let meters = Arc::clone(&self.lane.meters);
        let clock = Arc::clone(&self.clock);
        let began = meters.start_sync(&*clock);
        let failed = Arc::clone(&self.failed);
        let (ended, syncing) = oneshot::channel();
        let done = Durable::new(move |result| {
            meters.end_sync(began, &*clock);
            let result = result.map_err(for_good);
            for (ticket, node) in told {
                node.offer(match &result {
                    Ok(()) => Event::Durable(ticket),
                    Err(error) => Event::Failed(disk_status(error)),
                });
            }
            if let Err(error) = result {
                failed.lock().get_or_insert(error);
            }
            // The lane may be gone.
            let _ = ended.send(());
        });
        if must_last {
            self.engine.sync(done);
            self.syncing = Some(syncing);
        } else {
            done.finish(self.engine.flush());
        }
        sim_point!("after log sync");
        self.lane.syncs.store(self.engine.sync_count(), Ordering::Relaxed);
        self.has_failed();
    }

    /// After an error it is unknown what is on the disk. So all groups of the engine fail together; each is told once.
    fn has_failed(&mut self) -> bool {
        let Some(error) = self.failed.lock().clone() else { return false };
        if !std::mem::replace(&mut self.told, true) {
            for node in self.groups.values().filter_map(|group| group.node.as_ref()) {
                node.offer(Event::Failed(disk_status(&error)));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
