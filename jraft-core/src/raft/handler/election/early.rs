//! A leader whose process has ended is replaced at once, without an election timeout.

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;

use crate::node_status::Role;
use crate::raft::state::effect::Step;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

impl NodeState {
    /// The machine of the leader has refused a connection at `tried`: its process has ended. Says how many turns others have to stand before
    /// this node. Nothing if there is, or may be, a leader: then the refusal was false, or came from a network that only this node sees.
    pub(crate) fn on_leader_exited(
        &mut self,
        at: &Endpoint,
        tried: MonoTime,
        step: &mut Step,
    ) -> Option<u32> {
        let leader = self.leader.clone().filter(|leader| leader.endpoint() == at)?;
        if self.role != Role::Follower || self.election.last_leader_request > tried {
            return None;
        }
        self.forget_leader(&Reason::LeaderExited(leader), step);
        self.election.pre_vote_grant.withdraw();
        Some(self.election.priority.campaign_rank())
    }

    /// Some milliseconds after [`Self::on_leader_exited`], or after the start of a new group, and again: stands unless another member does, or there was
    /// a leader since that time.
    pub(in crate::raft) fn on_early_campaign(&mut self, since: MonoTime, step: &mut Step) {
        let is_free = self
            .election
            .pre_vote_grant
            .candidate(step.now)
            .is_none_or(|candidate| candidate == self.me());
        let defers_to_others =
            self.election.priority.is_last_resort() && self.election.priority.defers();
        let is_due = self.role == Role::Follower
            && self.leader.is_none()
            && self.election.last_leader_request <= since;
        if is_due && is_free && !defers_to_others {
            self.start_pre_vote(step);
        }
    }
}
