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
    pub(crate) fn on_full_disk(&mut self, waits: WriteId, why: &str, step: &mut Step) {
        if !self.role.is_active() || self.persist.writes.is_durable(waits) {
            return;
        }
        if let Some(full) = &mut self.health.disk.full {
            full.waits = full.waits.max(waits);
            return;
        }
        let text = format!("{why}; until then this node takes no new entries");
        let why = Status::new(RaftError::EBUSY, text);
        step.note(LogEvent::DiskFull(why.clone()));
        self.health.disk.full = Some(FullDisk { waits, why });
    }

    /// Something became durable: perhaps what waited for room.
    pub(in crate::raft) fn look_for_room(&mut self, step: &mut Step) {
        if self.health.disk.full.as_ref().is_some_and(|full| self.persist.writes.is_durable(full.waits)) {
            self.health.disk.full = None;
            step.note(LogEvent::RoomAgain);
        }
    }

    /// Why the disk takes nothing at the moment.
    pub(crate) fn disk_is_full(&self) -> Option<&Status> {
        self.health.disk.full.as_ref().map(|full| &full.why)
    }

    /// What is refused while the log is full, on the disk or in memory, hears this.
    pub(in crate::raft) fn log_is_full(&self) -> Reason {
        let full = self.disk_is_full().cloned().map(Reason::DiskFull);
        full.unwrap_or_else(|| Reason::LogFull(self.id().clone()))
    }
}
