//! The repair of a node whose database is lost or stale.
//!
//! A node is in this state too if it has discarded its database for a
//! [stream](crate::snapshot::stream), or is offered a [repair](super::repair). It reports its
//! commit index in place of that of its checkpoint.
//!
//! The node cannot rebuild the state, because the log before its checkpoint is compacted. Its term,
//! vote and log are intact, however, so it has not lost data in the sense of `readmission`.
//!
//! 1. The node votes and persists entries like any follower, and deletes nothing. It does not
//!    campaign or advance its commit index. If the database returns, a restart resumes from it.
//! 2. Its heartbeat responses report the index of its checkpoint.
//! 3. The leader streams a snapshot that ends after that index, which the node installs like any
//!    other. The node receives entries until the download starts.
//!
//! Its votes are safe, because they elect only a candidate with all committed entries, and every
//! candidate has its database.

use jraft_spi::message::AppendEntriesResponse;
use jraft_spi::{Cause, LogIndex, Status};

use crate::effect::{RequestKind, SentRequest, Step};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Why a node has no database.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LostDatabase {
    /// The database was missing or stale when the node started. Holds a description.
    #[error("{0}")]
    AtStartup(String),
    /// The node has discarded its database, and imports the leader's.
    #[error("the database is being replaced with the leader's")]
    Importing,
    /// That import has failed, with this message.
    #[error("the database is being replaced with the leader's, which has failed: {0}")]
    ImportFailed(String),
}

impl NodeState {
    /// Returns why this node has no state, if it waits for a leader to repair its database.
    pub(crate) fn lost_database_reason(&self) -> Option<Reason> {
        let description = match (&self.data.lost_database, &self.data.corruption) {
            (Some(lost), _) => lost.to_string(),
            (None, _) if !self.data.is_repair_offered => return None,
            (None, Some(page)) => format!("the database is corrupt, and is being replaced: {page}"),
            (None, None) => "the state has diverged, and is being replaced".to_owned(),
        };
        Some(Reason::DatabaseLost(description))
    }

    /// Returns whether this node applies nothing until a leader has sent it a snapshot.
    pub(crate) const fn awaits_database(&self) -> bool {
        self.data.lost_database.is_some() || self.data.is_repair_offered
    }

    /// If this node waits for a repair, returns the index after which the snapshot must end.
    pub(crate) fn lost_checkpoint(&self) -> Option<LogIndex> {
        self.awaits_database().then(|| self.snapshots.last.index.max(self.committed()))
    }

    /// Records that this node gives up its database, corrupt or not, to import the leader's.
    pub(crate) fn on_database_discarded(&mut self) {
        assert_eq!(self.role, Role::Follower, "only a follower may discard its database");
        self.data.corruption = None;
        self.data.is_repair_offered = false;
        self.data.lost_database = Some(LostDatabase::Importing);
    }

    /// Returns whether this node has discarded its database, and the import has not ended yet.
    pub(crate) const fn is_importing_database(&self) -> bool {
        matches!(self.data.lost_database, Some(LostDatabase::Importing))
    }

    /// Records why the import has failed. This node remains without a database.
    pub(crate) fn on_import_failed(&mut self, status: &Status) {
        debug_assert!(self.is_importing_database(), "only a running import can fail");
        self.data.lost_database = Some(LostDatabase::ImportFailed(status.message().to_owned()));
    }

    /// Reports a lost database at startup.
    pub(crate) fn report_if_database_lost(&mut self, step: &mut Step) {
        let Some(reason) = self.lost_database_reason() else { return };
        self.no_leader.set_diagnosis(&reason.status());
        step.record(LogEvent::NoLeader(reason.status(), Cause::Unknown));
    }

    /// Schedules a snapshot for a peer whose heartbeat response reports a lost database, and
    /// cancels it if the database has returned.
    pub(crate) fn repair_database_of_peer(
        &mut self,
        sent: &SentRequest,
        response: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        let checkpoint = response.report.lost_checkpoint;
        let needs_repair = response.report.needs_repair;
        if self.role == Role::Leader && checkpoint == Some(self.log.last().index) {
            // A snapshot must be newer than the checkpoint that it replaces.
            self.append_no_op(step);
        }

        let Some(leadership) = &mut self.leadership else { return };
        let Some(replicator) = leadership.replicators.get_mut(&sent.peer) else { return };
        // A heartbeat with an older version may precede the end of the install.
        if sent.kind == (RequestKind::Heartbeat { version: replicator.version() }) {
            let can_save = leadership.outbound.can_save_snapshot;
            let committed = self.log.committed();
            replicator.is_offered_repair &= needs_repair;
            let can_repair = can_save && (!needs_repair || replicator.is_offered_repair);
            replicator
                .set_lost_checkpoint(checkpoint.filter(|&last| can_repair && last < committed));
            if needs_repair {
                self.offer_repair_if_needed(step);
            }
        }
    }
}
