//! Telling idle followers what is committed.
//!
//! The next entries say so, and where there are none, the next heartbeat: up to 100 ms later, in which a read on a follower
//! would wait. So a leader tells its followers when all is committed and nothing new has come for a moment. Under load it says
//! nothing: a message for each commit would cost a group with one write at a time a third of its speed.

use jraft_spi::LogIndex;

use crate::raft::state::effect::{Step, TimerAction, TimerKind};
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log::Log;
use crate::raft::state::node_state::NodeState;

impl Leadership {
    /// What followers should be told that have everything but the news that it is committed. Nothing while entries are
    /// under way: the next ones tell them.
    fn commit_to_broadcast(&self, log: &Log) -> Option<LogIndex> {
        let committed = log.committed();
        let is_idle = committed == log.last().index;
        let any_lacks_commit =
            || self.replicators.values().any(|peer| peer.lacks_commit(committed));
        (is_idle && any_lacks_commit()).then_some(committed)
    }

    /// Ends a turn: starts the timer if there may be something to tell.
    pub(in crate::raft::handler) fn schedule_commit_broadcast(
        &mut self,
        log: &Log,
        step: &mut Step,
    ) {
        if self.commit_broadcast.is_none() {
            self.commit_broadcast = self.commit_to_broadcast(log);
            if self.commit_broadcast.is_some() {
                step.timer(TimerKind::CommitBroadcast, TimerAction::Restart);
            }
        }
    }

    pub(in crate::raft::handler) fn broadcast_commit(
        &mut self,
        committed: LogIndex,
        log: &Log,
        step: &mut Step,
    ) {
        for to in self.replicators.values_mut().filter(|to| to.lacks_commit(committed)) {
            self.sender.send_heartbeat(to, log, step);
        }
    }

    /// Whether the timer for news runs.
    #[cfg(test)]
    pub(in crate::raft) const fn has_commit_broadcast(&self) -> bool {
        self.commit_broadcast.is_some()
    }
}

impl NodeState {
    /// Leaders, every heartbeat period: says that this leader lives.
    pub(crate) fn on_heartbeat_tick(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        for to in leadership.replicators.values_mut() {
            leadership.sender.send_heartbeat(to, &self.log, step);
        }
    }

    /// Leaders, a moment after a commit: tells those whom no entries have told since.
    pub(crate) fn on_commit_broadcast_tick(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        let Some(committed) = leadership.commit_broadcast else { return };
        leadership.broadcast_commit(committed, &self.log, step);
        leadership.commit_broadcast = leadership.commit_to_broadcast(&self.log);
        if leadership.commit_broadcast.is_none() {
            step.timer(TimerKind::CommitBroadcast, TimerAction::Stop);
        }
    }
}
