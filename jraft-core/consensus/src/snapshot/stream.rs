//! Repairs a member of a `StoredApp`, even if neither disk has room for a second database.
//!
//! The leader exports a view of its database into the network. A peer that has a database, and room
//! for both, stores the stream as an ordinary snapshot. Its old database then survives a transfer
//! that fails, and may be the last copy by that time.
//!
//! Any other peer imports the stream as it arrives. That install has the usual
//! [stages](super#jobs) too:
//!
//! 1. **Draft.** When the first bytes arrive, the peer *discards* its database, and imports the new
//!    one, still without a position. The draft gets only the library's state.
//! 2. **Publish.** The draft becomes a checkpoint, and the log is reset.
//! 3. **Load.** The database stores the checkpoint's position, and is fsynced.
//!
//! From step 1 to step 2, the peer behaves as if it had lost its database
//! (`recovery/lost_database.rs`). It remains in that state if the transfer breaks, and a restart
//! finds it so, because a database without a position counts as empty.
//!
//! **A peer discards its database only if its log lacks the snapshot's last entry,** or if the
//! database is already lost. That entry is committed, so such a peer could win no election, and a
//! quorum has persisted everything that it discards. A peer that has the entry may be the only
//! possible successor of the leader. It needs no snapshot, and acknowledges it without a download.
//!
//! A corrupt database is discarded only while the leader offers its repair. During an offer, any
//! database is discarded even if the log has that entry (`recovery/repair.rs`).

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{LogId, LogIndex, RaftError, Status};

use super::job::SNAPSHOT_RETRY_DELAY;
use crate::effect::{Effect, Step};
use crate::ids::JobId;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// The delay after an import that did not fit. Each attempt fills the disk again.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_secs(20);

impl NodeState {
    /// Returns whether this node must install a snapshot that ends at `last`.
    pub(super) fn needs_snapshot_at(&self, last: LogId) -> bool {
        let can_apply_log =
            self.log.term_at(last.index) == Some(last.term) && !self.awaits_database();
        last.index > self.committed() && !(self.has_database() && can_apply_log)
    }

    /// Returns whether this node has a database with entries, which may be corrupt.
    pub(super) fn has_own_database(&self) -> bool {
        let Some(checkpoints) = &self.snapshots.checkpoints else { return false };
        let last_stored = checkpoints.replay_until.index.max(self.committed());
        let is_usable = self.data.lost_database.is_none() && last_stored > LogIndex::ZERO;
        is_usable || self.data.corruption.is_some()
    }

    /// Discards the database for the running install, unless that has become obsolete.
    pub(super) fn on_ready_to_import(&mut self, job_id: JobId, step: &mut Step) {
        let install = self.snapshots.job.as_mut().and_then(|job| job.install.as_mut());
        let install = install.expect("only an install imports a database");
        install.is_imported = true;
        let follows_sender = self.role == Role::Follower && install.term == self.term;
        let last = install.last;
        let lacks_offer = self.data.corruption.is_some() && !self.data.is_repair_offered;
        if follows_sender && self.needs_snapshot_at(last) && !lacks_offer {
            self.on_database_discarded();
            step.push(Effect::ImportDatabase(job_id));
        } else {
            step.push(Effect::CancelSnapshot(job_id));
        }
    }

    /// Records why a node without a database still has none.
    pub(super) fn on_install_failed(&mut self, status: &Status, now: MonoTime) {
        if !self.is_importing_database() {
            return;
        }
        self.on_import_failed(status);
        if status.is(RaftError::ENOSPC) {
            self.snapshots.no_install_before = now + FULL_DISK_RETRY_DELAY;
        }
    }

    /// Returns why this node accepts no install at present, after one that did not fit.
    pub(super) fn install_delay_reason(&self, now: MonoTime) -> Option<Reason> {
        self.lost_database_reason().filter(|_| now < self.snapshots.no_install_before)
    }

    /// Delays the next export. Meanwhile, a peer gets the whole log if that exists.
    pub(crate) fn on_export_failed(&mut self, status: Status, step: &mut Step) {
        step.record(LogEvent::SnapshotFailed(status));
        if let Some(checkpoints) = &mut self.snapshots.checkpoints {
            checkpoints.no_export_before = step.now + SNAPSHOT_RETRY_DELAY;
        }
    }
}
