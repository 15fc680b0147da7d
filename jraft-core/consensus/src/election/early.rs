//! Fast failover: campaigns without waiting for the election timeout when the leader has exited.
//!
//! When a process exits, its host closes its connections and refuses new ones. A follower's RPC
//! server reports that the leader's connection has closed, and `node/leader_probe.rs` then tries to
//! connect to the leader. The leader is assumed to have exited only if that connection is refused
//! and no request from the leader has arrived since.
//!
//! A false positive is harmless: the other members are still in contact with the leader and reject
//! the pre-vote, and leader leases are still honored. Failures that do not cause a refused
//! connection, such as a power loss, are detected only by the election timeout.

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;

use crate::effect::Step;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

impl NodeState {
    /// Handles the refusal, at time `refused_at`, of an attempt to connect to the leader.
    ///
    /// Returns this node's rank by election priority, where rank 0 campaigns first. The higher the
    /// rank, the longer the caller delays the campaign. Returns `None` if the leader may be alive,
    /// for example because one of its requests arrived after `refused_at`.
    pub(crate) fn on_leader_exited(
        &mut self,
        endpoint: &Endpoint,
        refused_at: MonoTime,
        step: &mut Step,
    ) -> Option<u32> {
        let leader = self.leader.clone().filter(|leader| leader.endpoint() == endpoint)?;
        if self.role != Role::Follower || self.election.last_leader_request_arrival > refused_at {
            return None;
        }

        self.forget_leader(&Reason::LeaderExited(leader), step);
        // Forget the last pre-vote that this node granted, so that it does not delay a campaign.
        self.election.pre_vote_grant.withdraw();
        self.election.allow_early_campaign(self.term);
        Some(self.election.priority.campaign_rank())
    }

    /// Starts a pre-vote, unless another member is campaigning or a request from a leader arrived
    /// after `since`.
    ///
    /// Called repeatedly until a leader is known. The first call comes a few milliseconds after
    /// [`Self::on_leader_exited`], or after the node starts with an empty log.
    pub(crate) fn on_early_campaign(&mut self, since: MonoTime, step: &mut Step) {
        // A higher term means that an election has begun. It can take as long as the fsyncs of the
        // votes, so only the election timeout shows that it has failed.
        if self.election.early_campaign_term != Some(self.term) {
            return;
        }

        // A rival is another member to which this node recently granted a pre-vote.
        let has_no_rival = self
            .election
            .pre_vote_grant
            .candidate(step.now)
            .is_none_or(|candidate| candidate == self.me());
        // A node with priority 0 becomes leader only as a last resort. It does not campaign early
        // during a round that is reserved for higher priorities.
        let defers_to_others = self.election.priority.has_priority_zero()
            && self.election.priority.defers_to_higher_priority();
        let is_leaderless_follower = self.role == Role::Follower
            && self.leader.is_none()
            && self.election.last_leader_request_arrival <= since;
        if is_leaderless_follower && has_no_rival && !defers_to_others {
            self.start_pre_vote(step);
        }
    }
}
