//! Handles a full disk: new entries are rejected until there is space, and the node keeps running.
//!
//! `LogStorage::append` returns `StorageError::Full` with the number of entries that it accepted.
//! The log worker keeps the rest of that write and all later writes, and retries them every second.
//! Meanwhile, the node still responds to heartbeats, pre-votes and other requests that need no
//! write. A response that depends on a new term or a vote is delayed, because those must be
//! persisted first.
//!
//! An operation is retried only if its failure leaves the storage unchanged, as when a file cannot
//! be created or renamed, for whatever reason. A failed write or fsync of the current log segment
//! is fatal, even if the cause is a full disk.
//!
//! A group that does not compact would eventually fill the disk for all groups that share its log.
//! It therefore behaves as if the disk were full while the log is over budget and the group has far
//! more entries after its latest snapshot than its share allows (`log::LogShare`). The
//! cause does not matter. Compaction itself limits the entries that a snapshot covers.

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, RaftError, Status};

use super::disk_watchdog::{FullDisk, OverShare};
use crate::effect::Step;
use crate::ids::WriteId;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// A leader that exceeds its share transfers leadership after this many election timeouts. A
/// shorter period of backpressure is normal while a snapshot is being saved.
const MAX_TIMEOUTS_OVER_SHARE: u32 = 10;

impl NodeState {
    /// Handles a write that failed for lack of space. The log worker retries `blocked_write` and
    /// all later writes.
    pub(crate) fn on_full_disk(&mut self, blocked_write: WriteId, reason: &str, step: &mut Step) {
        if !self.role.is_active() || self.persist.writes.is_durable(blocked_write) {
            return;
        }
        if let Some(full_disk) = &mut self.health.disk.full {
            full_disk.blocked_write = full_disk.blocked_write.max(blocked_write);
            return;
        }
        let message = format!("{reason}; this node rejects new entries until it can write");
        let reason = Status::new(RaftError::EBUSY, message);
        step.record(LogEvent::DiskFull(reason.clone()));
        self.health.disk.full = Some(FullDisk { blocked_write, reason });
    }

    /// Clears the disk-full condition if the blocked write has become durable.
    pub(crate) fn clear_disk_full_if_unblocked(&mut self, step: &mut Step) {
        if let Some(full_disk) = &self.health.disk.full
            && self.persist.writes.is_durable(full_disk.blocked_write)
        {
            self.health.disk.full = None;
            step.record(LogEvent::DiskSpaceAvailable);
        }
    }

    /// Starts or stops rejecting entries, depending on whether the log exceeds its share.
    pub(crate) fn enforce_log_share(&mut self, applied: LogIndex, step: &mut Step) {
        let was_rejecting = self.health.disk.over_share.is_some();
        // The compactions of other groups do not end the backpressure while the log is over budget.
        let share = self.health.shares.log.filter(|share| share.is_exhausted || was_rejecting);
        let max_bytes = share.map(|share| share.max_bytes_after_snapshot(self.snapshots.bytes));
        match max_bytes.filter(|max_bytes| self.bytes_awaiting_snapshot(applied) > *max_bytes) {
            Some(max_bytes) if !was_rejecting => {
                let message = format!(
                    "the data directory exceeds `log_dir_bytes`, and this group has more than \
                     {max_bytes} bytes of entries that no snapshot covers; this node rejects new \
                     entries until it has one"
                );
                let reason = Status::new(RaftError::EBUSY, message);
                step.record(LogEvent::DiskFull(reason.clone()));
                self.health.disk.over_share = Some(OverShare { reason, since: step.now });
            }
            None if was_rejecting => {
                self.health.disk.over_share = None;
                step.record(LogEvent::DiskSpaceAvailable);
            }
            _ => {}
        }
    }

    /// Returns whether this node has exceeded its share for so long that another member should
    /// lead, which may be able to compact.
    pub(crate) fn is_over_share_for_long(&self, now: MonoTime) -> bool {
        let limit = self.timing().election_timeout * MAX_TIMEOUTS_OVER_SHARE;
        self.health.disk.over_share.as_ref().is_some_and(|share| now.since(share.since) >= limit)
    }

    /// Returns the size of the entries that a snapshot could free without any further entry.
    /// Backpressure for the others could deadlock: uncommitted entries may need an entry of a later
    /// term, and a database that is ahead of the log needs the entries up to its position.
    fn bytes_awaiting_snapshot(&self, applied: LogIndex) -> u64 {
        if !self.snapshots.can_capture(self.committed()) {
            return 0;
        }
        let covered = self.snapshots.last.index.min(applied).max(self.log.first().prev());
        let retention = &self.snapshots.retention;
        let committed = match self.health.leader_commit {
            // A node without its database commits nothing, and gets its snapshot from the leader.
            Some(leader_commit) if self.awaits_database() => leader_commit.index,
            _ => self.committed(),
        };
        retention.bytes_after(covered).saturating_sub(retention.bytes_after(committed))
    }

    /// Returns the error if the disk is currently full, or this group has used up its share of it.
    #[inline]
    pub fn disk_full_status(&self) -> Option<&Status> {
        let disk = &self.health.disk;
        let over_share = disk.over_share.as_ref().map(|over_share| &over_share.reason);
        disk.full.as_ref().map(|full_disk| &full_disk.reason).or(over_share)
    }

    /// Returns the reason for rejecting new entries: a full disk, or an exhausted memory budget.
    pub(crate) fn log_full_reason(&self) -> Reason {
        match self.disk_full_status() {
            Some(status) => Reason::DiskFull(status.clone()),
            None => Reason::LogFull(self.id().clone()),
        }
    }

    /// Returns whether the in-memory log exceeds its budget or the disk is full. A leader then
    /// rejects proposals and a follower rejects entries, which applies backpressure to their
    /// senders.
    pub(crate) fn is_log_full(&self) -> bool {
        let bytes = self.bytes_in_memory();
        // A negative budget means that there is no limit.
        let budget = usize::try_from(self.setup.options.raft.max_logs_in_memory_bytes);
        let exceeds_budget = budget.is_ok_and(|budget| bytes > budget);
        let exceeds_share = self.health.shares.memory.is_some_and(|share| bytes > share);
        exceeds_budget || exceeds_share || self.disk_full_status().is_some()
    }

    /// Returns the estimated size of the entries in memory.
    #[inline]
    pub const fn bytes_in_memory(&self) -> usize {
        self.log.bytes_in_memory()
    }

    /// Returns the limit for the entries in memory, if the process is short of memory.
    pub(crate) const fn memory_share(&self) -> Option<usize> {
        self.health.shares.memory
    }

    /// Sets the limits that apply while the process is short of memory: the bytes in the in-memory
    /// log, and the bytes that it keeps for lagging peers.
    pub const fn set_memory_shares(&mut self, log: Option<usize>, retained: Option<usize>) {
        self.health.shares.memory = log;
        self.health.shares.retention = retained;
    }
}
