//! Heartbeats, and the broadcast of the commit index to idle followers.
//!
//! Followers normally learn the commit index from the next AppendEntries request or heartbeat. In
//! an idle group, that takes up to 100 ms by default, and reads on followers have to wait for it.
//! The leader therefore broadcasts the commit index once all entries are committed and no new ones
//! have arrived for a short time. A broadcast after every commit would be too expensive: the extra
//! messages would reduce the throughput of sequential writes by a third.

use jraft_spi::LogIndex;

use crate::effect::{Step, TimerAction, TimerKind};
use crate::leadership::Leadership;
use crate::log::Log;
use crate::node_state::NodeState;

impl Leadership {
    /// Returns the commit index if some caught-up follower has not been sent it yet. While any
    /// entry is uncommitted, returns `None`, and leaves it to later requests to carry the commit
    /// index.
    fn commit_to_broadcast(&self, log: &Log) -> Option<LogIndex> {
        let committed = log.committed();
        if committed != log.last().index {
            return None;
        }
        let is_needed = self.replicators.values().any(|peer| peer.needs_commit_index(committed));
        is_needed.then_some(committed)
    }

    /// Starts the broadcast timer if a follower lacks the commit index.
    pub(crate) fn schedule_commit_broadcast(&mut self, log: &Log, step: &mut Step) {
        if self.pending_commit_broadcast.is_none() {
            self.pending_commit_broadcast = self.commit_to_broadcast(log);
            if self.pending_commit_broadcast.is_some() {
                step.update_timer(TimerKind::CommitBroadcast, TimerAction::Restart);
            }
        }
    }

    /// Sends a heartbeat to each idle follower that has not been sent `committed` yet.
    pub(crate) fn broadcast_commit(&mut self, committed: LogIndex, log: &Log, step: &mut Step) {
        for replicator in self.replicators.values_mut() {
            if replicator.needs_commit_index(committed) {
                self.outbound.send_heartbeat(replicator, log, step);
            }
        }
    }

    /// Returns whether the broadcast timer is running.
    #[cfg(test)]
    pub(crate) const fn has_pending_commit_broadcast(&self) -> bool {
        self.pending_commit_broadcast.is_some()
    }
}

impl NodeState {
    /// Sends the periodic heartbeats.
    pub(crate) fn on_heartbeat_tick(&mut self, step: &mut Step) {
        self.maintain_group_time(step.now);
        let Some(leadership) = &mut self.leadership else { return };
        for replicator in leadership.replicators.values_mut() {
            if replicator.heartbeats.is_due(&self.setup.timing, step.now) {
                replicator.is_voter_of_other_history =
                    replicator.contact.rejects_history() && self.conf.contains(&replicator.peer);
                leadership.outbound.send_heartbeat(replicator, &self.log, step);
            }
        }
    }

    /// Sends a heartbeat to each follower that still lacks the commit index for which the broadcast
    /// timer was started.
    pub(crate) fn on_commit_broadcast_tick(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        let Some(committed) = leadership.pending_commit_broadcast else { return };
        leadership.broadcast_commit(committed, &self.log, step);
        leadership.pending_commit_broadcast = leadership.commit_to_broadcast(&self.log);
        if leadership.pending_commit_broadcast.is_none() {
            step.update_timer(TimerKind::CommitBroadcast, TimerAction::Stop);
        }
    }
}
