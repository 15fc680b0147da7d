//! Keeps a database from filling its disk, so that there is always room to delete data.
//!
//! A committed command must be applied, so only the leader can refuse one. Each member reports in
//! its heartbeat responses whether its free space is below `min_free_disk_bytes`. The leader
//! accepts commands while the responsive voters with enough space are a quorum, and otherwise only
//! those that free space. One small disk therefore does not stop the group: that member fills up,
//! and then waits for space (`full_disk`).
//!
//! While a database is exported, its store cannot reuse the space of changed rows. A leader that
//! runs low on space during an export therefore rejects commands too. Otherwise a high rate of
//! writes could abort every repair and every backup.

use jraft_spi::env::MonoTime;
use jraft_spi::{PeerId, RaftError, Status};

use crate::effect::Step;
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;

impl NodeState {
    pub(crate) fn on_low_space(&mut self, is_low: bool, step: &mut Step) {
        if self.health.disk.is_low_on_space == is_low {
            return;
        }
        self.health.disk.is_low_on_space = is_low;
        step.record(match self.low_space_warning() {
            Some(warning) => LogEvent::DiskFull(warning),
            None => LogEvent::DiskSpaceAvailable,
        });
    }

    pub(super) fn low_space_warning(&self) -> Option<Status> {
        let message = "the disk of the database has less free space than `min_free_disk_bytes`: \
                       delete data, or enlarge the disk. The log needs two segments of \
                       `wal_segment_bytes` beside the database";
        self.health.disk.is_low_on_space.then(|| Status::new(RaftError::ENOSPC, message))
    }

    /// Returns whether this node, or a peer of this leader, is low on space.
    pub(crate) fn is_low_on_space(&self, peer: &PeerId) -> bool {
        if peer == self.me() {
            return self.health.disk.is_low_on_space;
        }
        self.leadership.as_ref().is_some_and(|leader| leader.reports.is_low_on_space(peer))
    }

    /// Returns the error for a command that does not free space, if an export needs the rest.
    pub(super) fn space_shortage_during_export(&self) -> Option<Status> {
        let is_exporting = self.leadership.is_some() && self.snapshots.activity.open_exports > 0;
        (is_exporting && self.health.disk.is_low_on_space).then(|| {
            let message = format!(
                "the disk of {} is almost full (option `min_free_disk_bytes`), so the group accepts \
                 only commands that free space, at least until a repair or a backup has finished",
                self.me()
            );
            Status::new(RaftError::ENOSPC, message)
        })
    }

    /// Returns the error for a command that does not free space, if this leader must reject it.
    pub fn space_shortage(&self, now: MonoTime) -> Option<Status> {
        if let Some(error) = self.space_shortage_during_export() {
            return Some(error);
        }
        let voters = &self.conf.conf;
        let low = voters.peers().iter().find(|peer| self.is_low_on_space(peer))?;
        let has_space = |peer: &&PeerId| self.is_alive(peer, now) && !self.is_low_on_space(peer);
        let has_quorum = voters.peers().iter().filter(has_space).count() >= voters.quorum();
        if self.leadership.is_none() || has_quorum {
            return None;
        }
        let message = format!(
            "the disk of {low} is almost full (option `min_free_disk_bytes`), so the group accepts \
             only commands that free space"
        );
        Some(Status::new(RaftError::ENOSPC, message))
    }

    /// Returns whether this leader is low on space, and the group continues to fill its disk.
    pub(crate) fn is_filling_own_disk(&self, now: MonoTime) -> bool {
        let is_preparing_entries = self.leadership.required().is_preparing_entries;
        // Entries take extra space only while they are prepared, and a transfer would discard them.
        self.health.disk.is_low_on_space
            && !is_preparing_entries
            && self.space_shortage(now).is_none()
    }
}
