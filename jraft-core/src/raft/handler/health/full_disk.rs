//! A full disk: new entries are refused until there is room. All else goes on.
//!
//! `LogStorage::append` returns `StorageError::Full` and says how many entries it has taken. The log lane keeps the write that found no room, and
//! all writes after it, and tries again every second. Heartbeats, pre-votes and other answers that need no write continue. A new term or a vote
//! needs one: it waits for room, too. A call is repeated only if it left the storage unchanged: creating a file, or renaming it. A write or a sync
//! that fails in a segment in use ends the node, whatever the reason.

use jraft_spi::{RaftError, Status};

use crate::raft::state::effect::Step;
use crate::raft::state::health::disk_watchdog::FullDisk;
use crate::raft::state::ids::WriteId;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

impl NodeState {
    /// There was no room on the disk for what has this ticket. It is tried again, with all behind it.
    pub(crate) fn on_full_disk(&mut self, blocked_write: WriteId, reason: &str, step: &mut Step) {
        if !self.role.is_active() || self.persist.writes.is_durable(blocked_write) {
            return;
        }
        if let Some(full) = &mut self.health.disk.full {
            full.blocked_write = full.blocked_write.max(blocked_write);
            return;
        }
        let text = format!("{reason}; until then this node takes no new entries");
        let reason = Status::new(RaftError::EBUSY, text);
        step.record(LogEvent::DiskFull(reason.clone()));
        self.health.disk.full = Some(FullDisk { blocked_write, reason });
    }

    /// Something became durable: perhaps what waited for room.
    pub(in crate::raft) fn check_disk_space(&mut self, step: &mut Step) {
        if self
            .health
            .disk
            .full
            .as_ref()
            .is_some_and(|full| self.persist.writes.is_durable(full.blocked_write))
        {
            self.health.disk.full = None;
            step.record(LogEvent::DiskSpaceAvailable);
        }
    }

    /// Why the disk takes nothing at the moment.
    pub(crate) fn disk_full_status(&self) -> Option<&Status> {
        self.health.disk.full.as_ref().map(|full| &full.reason)
    }

    /// What is refused while the log is full, on the disk or in memory, hears this.
    pub(in crate::raft) fn log_full_reason(&self) -> Reason {
        let full = self.disk_full_status().cloned().map(Reason::DiskFull);
        full.unwrap_or_else(|| Reason::LogFull(self.id().clone()))
    }
}
