//! Makes the writes of all groups durable with one fsync, and reports the result.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jraft_consensus::event::Event;
use jraft_consensus::ids::WriteId;
use jraft_spi::sim_point;
use jraft_spi::storage::{StorageError, SyncCallback};
use tokio::sync::oneshot;

use super::LogWorker;
use crate::worker::log::{Command, Reply};
use crate::worker::{Inbox, storage_error_status};

/// What the next fsync or flush will cover.
#[derive(Default)]
pub(super) struct Unsynced {
    /// The slots of the groups that wrote.
    pub(super) slots: Vec<u64>,
    /// The payload bytes of their entries.
    pub(super) bytes: usize,
    /// Whether one of these groups has the `sync` option.
    pub(super) requires_fsync: bool,
    /// Whether one of the writes saves metadata, which requires an fsync regardless of that option.
    pub(super) has_meta: bool,
    replies: Vec<PendingReply>,
}

/// A response to a command, which is sent after an fsync.
struct PendingReply {
    send: SyncCallback,
    /// Whether the response holds without that fsync, and so need not wait for disk space.
    is_durable: bool,
}

/// What an fsync or flush in flight covers.
struct Syncing {
    /// The latest write of each group.
    writes: Vec<SyncingWrite>,
    requires_fsync: bool,
    has_meta: bool,
    replies: Vec<PendingReply>,
}

struct SyncingWrite {
    slot: u64,
    id: WriteId,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
pub(super) struct SyncFailures {
    /// The first fatal error. Once it is set, the worker calls no engine method except `close`. See
    /// the test `failed_engine_is_not_synced`.
    pub(super) fatal: Option<StorageError>,
    /// The sync that has just found the disk full, and can be repeated.
    rejected: Option<(Syncing, StorageError)>,
}

/// Converts a disk-full error from an fsync into a fatal error. A write that fails because the disk
/// is full can be retried. A failed fsync cannot, because the contents of the disk are then
/// unknown.
fn into_fatal(error: StorageError) -> StorageError {
    if error.is_full() { StorageError::Other(error.to_string()) } else { error }
}

impl Syncing {
    fn report(self, result: &Result<(), StorageError>) {
        for write in self.writes {
            write.inbox.send(match result {
                Ok(()) => Event::Durable(write.id),
                Err(error) => Event::Failed(storage_error_status(error)),
            });
        }
        for reply in self.replies {
            reply.send.finish(result.clone());
        }
    }
}

impl LogWorker {
    /// Sends an error at once, and any other result after the next fsync. If that must wait for
    /// disk space, so does the result, unless it `is_durable`.
    pub(super) fn reply_after_sync<T: Send + 'static>(
        &mut self,
        reply: Reply<T>,
        result: Result<T, StorageError>,
        is_durable: bool,
    ) {
        match result {
            Err(error) => drop(reply.send(Err(error))),
            Ok(value) => {
                let send =
                    SyncCallback::new(move |synced| drop(reply.send(synced.map(|()| value))));
                self.unsynced.replies.push(PendingReply { send, is_durable });
            }
        }
    }

    /// Starts one fsync for the unsynced writes of all groups. If nothing requires an fsync, only
    /// flushes the writes to the operating system.
    pub(super) fn sync(&mut self) {
        let Unsynced { mut slots, requires_fsync, has_meta, replies, .. } =
            mem::take(&mut self.unsynced);
        if slots.is_empty() && replies.is_empty() {
            self.handle.metrics.set_idle();
            return;
        }
        let writes = self.take_unsynced_writes(&slots);
        // Keep the allocation for the next batch.
        slots.clear();
        self.unsynced.slots = slots;
        if let Err(error) = self.check_not_failed() {
            for reply in replies {
                reply.send.fail(error.clone());
            }
            self.handle.metrics.set_idle();
            return;
        }

        // Reporting a write as durable also reports the group's earlier writes. A flush must
        // therefore not overtake the fsync of a term or vote.
        let may_overtake_meta = self.meta_syncs_in_flight.load(Ordering::Acquire) > 0;
        let needs_fsync = requires_fsync || has_meta || may_overtake_meta || !replies.is_empty();
        sim_point!("before log sync");
        let done = self.start_sync(Syncing { writes, requires_fsync, has_meta, replies });
        if needs_fsync {
            self.engine.sync(done);
        } else {
            done.finish(self.engine.flush());
        }
        sim_point!("after log sync");
        self.postpone_rejected_sync();
        self.handle.log_syncs.store(self.engine.sync_count(), Ordering::Relaxed);
        if !self.report_if_failed() {
            self.report_low_space(self.engine.usage().is_low_on_space);
        }
    }

    /// Returns the callback that receives the result of the fsync or flush.
    fn start_sync(&self, syncing: Syncing) -> SyncCallback {
        let clock = Arc::clone(&self.clock);
        let handle = Arc::clone(&self.handle);
        let start = handle.metrics.start_sync(&*clock);
        let failures = Arc::clone(&self.failures);
        let can_retry = self.engine.can_retry_full_sync();
        let meta_syncs = syncing.has_meta.then(|| Arc::clone(&self.meta_syncs_in_flight));
        if let Some(meta_syncs) = &meta_syncs {
            meta_syncs.fetch_add(1, Ordering::Relaxed);
        }
        SyncCallback::new(move |result| {
            handle.metrics.end_sync(start, syncing.has_meta, &*clock);
            match result {
                Ok(()) => {
                    if let Some(meta_syncs) = meta_syncs {
                        meta_syncs.fetch_sub(1, Ordering::Release);
                    }
                    syncing.report(&Ok(()));
                }
                Err(error) if can_retry && error.is_full() => {
                    failures.lock().rejected = Some((syncing, error));
                }
                Err(error) => {
                    let error = into_fatal(error);
                    failures.lock().fatal.get_or_insert_with(|| error.clone());
                    // The fsync may have completed on another thread. Idle groups must fail too.
                    handle.thread.push(Command::Maintain(oneshot::channel().0));
                    syncing.report(&Err(error));
                }
            }
        })
    }

    /// If the disk was too full for the last sync, notifies its groups, and leaves its writes to
    /// the next one. That follows the next command, and so the next round of maintenance at latest.
    fn postpone_rejected_sync(&mut self) {
        let Some((syncing, error)) = self.failures.lock().rejected.take() else { return };
        if syncing.has_meta {
            self.meta_syncs_in_flight.fetch_sub(1, Ordering::Release);
        }
        self.unsynced.has_meta |= syncing.has_meta;
        self.unsynced.requires_fsync |= syncing.requires_fsync;
        for write in syncing.writes {
            write.inbox.send(Event::DiskFull(write.id, error.to_string()));
            if let Some(group) = self.groups.get_mut(&write.slot) {
                group.last_unsynced_write.get_or_insert(write.id);
                self.unsynced.slots.push(write.slot);
            }
        }
        for reply in syncing.replies {
            if reply.is_durable {
                reply.send.succeed();
            } else {
                self.unsynced.replies.push(reply);
            }
        }
    }

    /// Takes the latest unsynced write of each group in `slots`.
    fn take_unsynced_writes(&mut self, slots: &[u64]) -> Vec<SyncingWrite> {
        let mut writes = Vec::with_capacity(slots.len());
        for &slot in slots {
            if let Some(group) = self.groups.get_mut(&slot)
                && let Some(id) = group.last_unsynced_write.take()
                && let Some(inbox) = &group.inbox
            {
                writes.push(SyncingWrite { slot, id, inbox: Arc::clone(inbox) });
            }
        }
        writes
    }
}
