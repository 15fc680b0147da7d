//! Applies committed entries. Consecutive data entries form one batch, and all other entries are
//! applied between batches.

use std::iter::Peekable;
use std::sync::Arc;

use jraft_consensus::completion::{AcceptedTask, wrap_reply};
use jraft_consensus::event::Event;
use jraft_consensus::health::FsmMethod;
use jraft_consensus::log::EntrySlice;
use jraft_consensus::recovery::diverged_state::Evidence;
use jraft_consensus::{Committed, Outcome};
use jraft_spi::storage::{ReadLimit, StorageError};
use jraft_spi::{ConfigurationEntry, EntryType, LogEntry, LogIndex, RaftError, Status, sim_point};

use super::queue::ApplyRange;
use super::{FsmWorker, replaced_by_snapshot_status, shutdown_status, watched_call};
use crate::state_machine::{ApplyError, Entries, Slot};
use crate::tasks::take_commit_callback;
use crate::worker::{READ_RETRY_DELAY, read_error_status};

/// Limit for one read of committed entries from disk.
const READ_LIMIT: ReadLimit = ReadLimit { entries: 1024, bytes: 1 << 20 };

/// The proposed tasks that are waiting for these entries to be applied, in log order.
type PendingTasks = Peekable<std::vec::IntoIter<AcceptedTask>>;
/// With many groups, most batches have one entry.
type Slots = smallvec::SmallVec<Slot, 1>;

impl FsmWorker {
    /// Applies a range of committed entries and completes their tasks. The range is skipped if the
    /// node has failed, if the state machine has halted after a failed apply, or if a snapshot from
    /// the leader has replaced these entries.
    pub(super) async fn apply(&mut self, range: ApplyRange) {
        let mut tasks = range.tasks.into_iter().peekable();
        if self.stop_reason().is_none()
            && !self.log_replaced_by_snapshot
            && let Err(status) = self.apply_all(range.from_disk, &range.slices, &mut tasks).await
            && self.halted.is_none()
        {
            if self.host.is_shutting_down() {
                self.error = Some(status);
            } else {
                self.fail(status);
            }
        }

        let replaced_status = self.log_replaced_by_snapshot.then(replaced_by_snapshot_status);
        if let Some(status) = self.stop_reason().or(replaced_status) {
            for task in tasks {
                self.complete(task.done, task.context, Outcome::Unknown(status.clone()));
            }
        } else {
            assert_eq!(self.applied, range.upto, "all committed entries must be applied");
        }
        // Orphans are the tasks that were still uncommitted when this node stepped down as leader.
        // An "applied callback" is a callback that waits until a given index is applied.
        self.resolve_orphans_and_applied_callbacks();
    }

    /// Applies the entries in the inclusive range `from_disk`, which must be read from disk, and
    /// then the in-memory entries in `slices`.
    async fn apply_all(
        &mut self,
        from_disk: Option<(LogIndex, LogIndex)>,
        slices: &[EntrySlice],
        tasks: &mut PendingTasks,
    ) -> Result<(), Status> {
        if let Some((mut next, last)) = from_disk {
            let mut entries = Vec::new();
            while next <= last {
                if self.host.is_shutting_down() {
                    return Err(shutdown_status());
                }
                entries.clear();
                let result = self.reader.read(next, READ_LIMIT, &mut entries);
                if let Err(error @ StorageError::Full { .. }) = result {
                    self.host.warn(&format!("cannot read committed entries, retrying: {error}"));
                    self.host.sleep(READ_RETRY_DELAY).await;
                    continue;
                }
                if let Err(status) = Self::check_read(result, next, &entries) {
                    self.log_replaced_by_snapshot = self.is_log_replaced_by_snapshot();
                    return if self.log_replaced_by_snapshot { Ok(()) } else { Err(status) };
                }
                entries.retain(|entry| entry.id.index <= last);
                self.apply_entries(&entries, tasks)?;
                next = self.applied.next();
                // A long replay must not starve the other groups that share the worker pool.
                tokio::task::yield_now().await;
            }
        }
        for slice in slices {
            self.apply_entries(slice.entries(), tasks)?;
        }
        Ok(())
    }

    fn check_read(
        result: Result<(), StorageError>,
        from: LogIndex,
        entries: &[LogEntry],
    ) -> Result<(), Status> {
        result.map_err(|error| read_error_status(&error))?;
        match entries.first() {
            Some(first) if first.id.index == from => Ok(()),
            _ => {
                let text = format!("Corrupted entry at index={from}, not found");
                Err(Status::new(RaftError::EIO, text))
            }
        }
    }

    /// Applies `entries`. Checks those that the database already holds against its position.
    fn apply_entries(
        &mut self,
        entries: &[LogEntry],
        tasks: &mut PendingTasks,
    ) -> Result<(), Status> {
        let replay_until = self.replay_until.id().index;
        let replayed_count = entries.partition_point(|entry| entry.id.index <= replay_until);
        let (replayed, new) = entries.split_at(replayed_count);
        if let Some(last) = replayed.last() {
            self.check_replay(last.id)?;
            self.apply_in_batches(replayed, tasks)?;
            self.check_replay(last.id)?;
        }
        self.apply_in_batches(new, tasks)
    }

    /// Applies consecutive data entries as one batch, and all other entries one by one.
    fn apply_in_batches(
        &mut self,
        entries: &[LogEntry],
        tasks: &mut PendingTasks,
    ) -> Result<(), Status> {
        assert!(self.halted.is_none(), "a halted state machine must not be passed entries");
        let mut rest = entries;
        while let Some(first) = rest.first() {
            assert_eq!(first.id.index, self.applied.next(), "entries must be applied in order");
            if first.kind != EntryType::Data {
                self.apply_non_data_entry(first);
                self.term = first.id.term;
                self.publish_applied(first.id.index);
                rest = &rest[1..];
                continue;
            }
            let batch_len = rest.iter().take_while(|entry| entry.kind == EntryType::Data).count();
            let (batch, remainder) = rest.split_at(batch_len);
            self.apply_batch(batch, tasks)?;
            self.term = batch.last().map_or(self.term, |last| last.id.term);
            rest = remainder;
        }
        // Update the running hash of the applied entries, and periodically send it to the node. The
        // leader compares the members' hashes to detect diverging logs.
        self.hasher.add(entries, |hash| self.inbox.send(Event::Applied(hash)));
        Ok(())
    }

    fn apply_non_data_entry(&mut self, entry: &LogEntry) {
        // Of the non-data entries, only configuration entries have an effect.
        let Some(mut conf) = ConfigurationEntry::from_entry(entry) else { return };
        // An entry from a SOFAJRaft leader lacks the history ID and the data directory IDs, so take
        // them from the previous configuration.
        conf.inherit_missing(&self.applied_conf);
        self.set_configuration(conf);
    }

    pub(super) fn set_configuration(&mut self, conf: ConfigurationEntry) {
        let method = "on_configuration_committed";
        let result = self.call(method, |machine| machine.apply_configuration(&conf));
        self.log_if_panicked(result, method);
        self.applied_conf = conf;
    }

    fn apply_batch(&mut self, batch: &[LogEntry], tasks: &mut PendingTasks) -> Result<(), Status> {
        let mut slots = self.take_slots(batch, tasks);
        self.run_commit_callbacks(&mut slots);
        let host = Arc::clone(&self.host);
        let applied_before = self.applied;
        // The state machine can mark entries as applied in the middle of the batch, with
        // `Entries::commit`. `published` is the highest such index. A rollback cannot go below it.
        let mut published = applied_before;
        let mut publish = |index: LogIndex| {
            published = published.max(index);
            host.set_applied(index);
        };
        let is_past_shutdown_deadline = || host.is_past_shutdown_deadline();
        let mut entries = Entries::new(batch, &mut slots, &mut publish, &is_past_shutdown_deadline);
        sim_point!("before apply batch");
        let machine = &mut self.machine;
        let result = watched_call(&*host, FsmMethod::Apply, || machine.apply(&mut entries));
        sim_point!("after apply batch");

        // The state machine has consumed the entries up to index `yielded`. If it fails, its error
        // reports how many of the consumed entries it rolled back.
        let yielded = entries.last_yielded().map_or(applied_before, |id| id.index);
        let remaining = entries.len();
        let result =
            result.unwrap_or_else(|panic| Err(ApplyError::from_panic("on_apply", &*panic)));
        let mut applied = yielded;
        let mut halted = None;
        let mut has_diverged = false;
        if let Err(error) = result.and_then(|()| entries.check_consumed()) {
            let rolled_back = error.rolled_back() as u64;
            applied = LogIndex(yielded.0.saturating_sub(rolled_back)).max(published);
            has_diverged = error.is_divergence();
            halted = Some(Self::halted_at_entry(applied.next(), &error.to_string()));
        }
        self.publish_applied(applied);

        let status = match &halted {
            Some(halted) => Some(halted.reason.clone()),
            // Without an error, entries remain only if the shutdown deadline has passed.
            None if remaining > 0 => Some(shutdown_status()),
            None => None,
        };
        if slots.iter().any(|slot| slot.task.is_some() || slot.reply.is_some()) {
            self.run_task_closures(|worker| {
                worker.complete_batch(batch, slots, applied, status.as_ref())
            });
        }
        match halted {
            Some(halted) if has_diverged => self.halt_diverged(halted, Evidence::Replay),
            Some(halted) => self.halt(halted),
            None => {}
        }
        status.map_or(Ok(()), Err)
    }

    /// Returns a slot for each entry of `batch`, with the entry's task if this node has it.
    fn take_slots(&mut self, batch: &[LogEntry], tasks: &mut PendingTasks) -> Slots {
        let mut slots = Slots::with_capacity(batch.len());
        for entry in batch {
            let task = tasks
                .next_if(|task| task.id == entry.id)
                // The task may have been proposed before this node stepped down as leader.
                .or_else(|| self.orphans.take(entry.id));
            slots.push(Slot { task, ..Slot::default() });
        }
        slots
    }

    fn run_commit_callbacks(&mut self, slots: &mut [Slot]) {
        for task in slots.iter_mut().filter_map(|slot| slot.task.as_mut()) {
            if let Some(callback) = take_commit_callback(task) {
                self.run_task_closures(|worker| worker.catch_panic(|| callback(task.id)));
            }
        }
    }

    /// Completes the tasks of a batch. If `error` is set, the tasks after index `applied` get an
    /// unknown outcome.
    fn complete_batch(
        &self,
        batch: &[LogEntry],
        slots: Slots,
        applied: LogIndex,
        error: Option<&Status>,
    ) {
        for (entry, slot) in batch.iter().zip(slots) {
            let Some(AcceptedTask { done, context, .. }) = slot.task else { continue };
            let outcome = match error {
                Some(status) if entry.id.index > applied => Outcome::Unknown(status.clone()),
                _ => Outcome::Committed(Committed { id: entry.id, reply: wrap_reply(slot.reply) }),
            };
            self.complete(done, context, outcome);
        }
    }

    /// Sets the applied index, and reports it to the node.
    pub(in crate::worker) fn publish_applied(&mut self, index: LogIndex) {
        assert!(index >= self.applied, "the applied index must not decrease");
        self.applied = index;
        self.host.set_applied(index);
        sim_point!("applied published");
    }
}
