//! Keeps commands from filling the disks, so that there is room to delete data and to elect a
//! leader.
//!
//! A committed command must be applied, so only the leader can refuse one. Each member reports in
//! its heartbeat responses whether its database or its log is *low* on space. The leader accepts
//! commands while the responsive voters with enough space are a quorum, and otherwise only those
//! that free space in a database. One small disk therefore does not stop the group: that member
//! fills up, and then waits for space (`full_disk`).
//!
//! The transfer of a database to a peer holds space on the leader: a spill file, or the changed
//! rows that its store cannot reuse. A leader that runs low on space during such a transfer rejects
//! commands too, because a high rate of writes could otherwise abort every repair. A backup has no
//! such priority, and is ended before the disk is low.

use jraft_spi::env::MonoTime;
use jraft_spi::{PeerId, RaftError, Status};

use crate::effect::Step;
use crate::event::DiskUser;
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;

impl NodeState {
    pub(crate) fn on_low_space(&mut self, user: DiskUser, is_low: bool, step: &mut Step) {
        let low = &mut self.health.disk.low_space;
        let has_changed = if is_low { low.insert(user) } else { low.remove(&user) };
        if !has_changed {
            return;
        }
        step.record(match self.low_space_warning() {
            Some(warning) => LogEvent::DiskFull(warning),
            None => LogEvent::DiskSpaceAvailable,
        });
    }

    pub(super) fn low_space_warning(&self) -> Option<Status> {
        let message = match self.health.disk.low_space.first()? {
            DiskUser::Database => {
                "the disk of the database has less free space than `min_free_disk_bytes`: delete \
                 data, or enlarge the disk. The log needs two segments of `wal_segment_bytes` \
                 beside the database"
            }
            DiskUser::Log => {
                "the disk has no room for the next log segment, and the current one is almost \
                 full: free some space, or on a small disk, lower `wal_segment_bytes`"
            }
        };
        Some(Status::new(RaftError::ENOSPC, message))
    }

    pub(crate) fn is_own_disk_low(&self) -> bool {
        !self.health.disk.low_space.is_empty()
    }

    /// Returns whether this node, or a peer of this leader, is low on space.
    pub(crate) fn is_low_on_space(&self, peer: &PeerId) -> bool {
        if peer == self.me() {
            return self.is_own_disk_low();
        }
        self.leadership.as_ref().is_some_and(|leader| leader.reports.is_low_on_space(peer))
    }

    /// Returns the error for a command that does not free space, if a repair needs the rest.
    fn space_shortage_during_export(&self) -> Option<Status> {
        let is_exporting = self.leadership.is_some()
            && self.has_database()
            && self.snapshots.activity.exports_to_peer;
        (is_exporting && self.is_own_disk_low()).then(|| {
            let message = format!(
                "the disk of {} is almost full (option `min_free_disk_bytes`), so the group accepts \
                 only commands that free space, at least until it has sent its database to a member",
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
        if !self.has_database() {
            let message = format!(
                "no space left for the log of {low}; the group rejects commands until a quorum can \
                 write"
            );
            return Some(Status::new(RaftError::EBUSY, message));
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
        self.is_own_disk_low() && !is_preparing_entries && self.space_shortage(now).is_none()
    }
}
