//! Opens, closes and maintains the groups of the log worker.

use std::collections::VecDeque;
use std::sync::Arc;

use jraft_consensus::event::{DiskUser, Event};
use jraft_spi::storage::{OpenedLog, RaftMeta, StorageError};
use jraft_spi::{GroupId, sim_point};

use super::{Group, LogWorker};
use crate::worker::log::{OpenGroup, OpenedGroup, closed_error};
use crate::worker::thread::Worker;
use crate::worker::{Inbox, storage_error_status};

/// The engine's files are checked in one of this many rounds of maintenance.
const CHECK_FILES_ROUNDS: u64 = 5;

impl LogWorker {
    pub(super) fn open(&mut self, open: OpenGroup) -> Result<OpenedGroup, StorageError> {
        let advice = "each member of a group needs its own data directory or log engine";
        self.check_closed(&open.group, advice)?;
        let OpenedLog { storage, reader, recovered, is_durable, .. } =
            self.engine.open(&open.group)?;
        self.list_stored_once();
        self.handle.stored_groups.lock().get_or_insert_default().insert(open.group.clone());
        let meta = storage.load_meta()?.as_deref().map(RaftMeta::decode).transpose()?;
        sim_point!("group opened");

        let slot = self.next_slot;
        self.next_slot += 1;
        let previous_slot = self.slots.insert(open.group.clone(), slot);
        assert!(previous_slot.is_none(), "a group must not be open twice on one log");
        let group = Group {
            id: open.group,
            storage,
            inbox: None,
            requires_fsync: open.sync,
            last_unsynced_write: None,
            deferred_writes: VecDeque::new(),
            budget: open.budget,
            share: None,
        };
        self.groups.insert(slot, group);
        Ok(OpenedGroup { slot, reader, recovered, meta, is_durable })
    }

    /// Publishes what the engine stores, after it has opened its first group.
    fn list_stored_once(&mut self) {
        if self.handle.stored_groups.lock().is_some() {
            return;
        }
        // The engine has just opened a group, so listing does not fail.
        let groups = self.engine.groups().unwrap_or_default();
        *self.handle.stored_groups.lock() = Some(groups.into_iter().collect());
        // Metadata that cannot be decoded fails the start of its own group.
        let stored = self.engine.stored_meta();
        let copy_of = stored.iter().find_map(|meta| RaftMeta::decode(meta).ok()?.copy_of);
        *self.handle.copy_of.lock() = copy_of;
    }

    pub(super) fn remove(&mut self, group: &GroupId) -> Result<(), StorageError> {
        self.check_closed(group, /* advice */ "shut it down first")?;
        self.engine.remove(group)?;
        if let Some(stored) = &mut *self.handle.stored_groups.lock() {
            stored.remove(group);
        }
        Ok(())
    }

    /// Fails if the engine has failed, or with `advice` if `group` is open.
    pub(super) fn check_closed(
        &mut self,
        group: &GroupId,
        advice: &str,
    ) -> Result<(), StorageError> {
        let slot = self.slots.get(group);
        if self.closing.iter().any(|(closing, _)| Some(closing) == slot) {
            // The group's shutdown has stopped waiting for a stalled disk.
            self.end_batch();
        }
        self.check_not_failed()?;
        if !self.slots.contains_key(group) {
            return Ok(());
        }
        Err(StorageError::Other(format!("group {group} is already running on this log: {advice}")))
    }

    pub(super) fn attach(&mut self, slot: u64, inbox: Arc<Inbox>) {
        if let Err(error) = self.check_not_failed() {
            inbox.send(Event::Failed(storage_error_status(&error)));
        }
        if self.is_low_on_space {
            inbox.send(Event::LowSpace(DiskUser::Log, true));
        }
        if let Some(group) = self.groups.get_mut(&slot) {
            group.inbox = Some(inbox);
        }
    }

    /// Drops a group. Its deferred writes are neither executed nor reported as durable.
    pub(super) fn close_group(&mut self, slot: u64) {
        let Some(group) = self.groups.remove(&slot) else { return };
        self.slots.remove(&group.id);
        if !group.deferred_writes.is_empty() {
            self.waiting_for_space.retain(|waiting| *waiting != slot);
        }
    }

    pub(super) fn record_data_loss(
        &mut self,
        slot: u64,
        meta: &RaftMeta,
    ) -> Result<(), StorageError> {
        self.check_not_failed()?;
        let group = self.groups.get_mut(&slot).ok_or_else(closed_error)?;
        let result = group.save_meta(meta).and_then(|()| group.storage.clear_data_loss());
        if let Err(error) = &result
            && !error.is_full()
        {
            self.fail_all_groups(error.clone());
        }
        result
    }

    pub(super) fn maintain(&mut self) {
        if let Err(error) = self.check_not_failed().and_then(|()| self.maintain_engine()) {
            self.fail_all_groups(error);
            return;
        }
        let usage = self.engine.usage();
        self.report_low_space(usage.is_low_on_space);
        for group in self.groups.values_mut().filter(|group| group.inbox.is_some()) {
            let share = group.budget.share(usage.groups, usage.live_bytes, usage.max_live_bytes);
            if group.share != share {
                group.share = share;
                group.notify(Event::LogShare(share));
            }
        }
    }

    pub(super) fn report_low_space(&mut self, is_low: bool) {
        if std::mem::replace(&mut self.is_low_on_space, is_low) != is_low {
            for group in self.groups.values() {
                group.notify(Event::LowSpace(DiskUser::Log, is_low));
            }
        }
    }

    fn maintain_engine(&mut self) -> Result<(), StorageError> {
        if !self.engine.may_block() {
            return Ok(());
        }
        self.maintenance_rounds += 1;
        if self.maintenance_rounds.is_multiple_of(CHECK_FILES_ROUNDS) {
            self.engine.check_files()?;
        }
        for (id, index) in self.engine.maintain()? {
            if let Some(group) = self.slots.get(&id).and_then(|slot| self.groups.get(slot)) {
                group.notify(Event::LogCorrupt(index));
            }
        }
        Ok(())
    }
}
