//! Selects the target of a leadership transfer, and sends it TimeoutNow.
//!
//! Corresponds to `ReplicatorGroupImpl#findTheNextCandidate` in SOFAJRaft.

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, TimeoutNowRequest};
use jraft_spi::{Cause, LogIndex, PeerId};

use super::priority::{has_priority_zero, priority_sort_key};
use crate::effect::{Effect, RequestKind, SentRequest, Step};
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

/// How suitable a voter is as the next leader. Fields are compared in the order of declaration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suitability {
    has_space: bool,
    can_campaign_at_once: bool,
    matched: LogIndex,
    /// A member whose state machine is stuck has all entries, but rejects a transfer.
    is_ready: bool,
    priority: i32,
}

impl NodeState {
    /// Returns the voter with the highest match index, breaking ties by readiness, priority and the
    /// group's hash, so that a process that shuts down spreads its leaderships over its peers.
    ///
    /// Skips voters that are unresponsive, whose last request failed, or whose state machine has
    /// halted. Also skips those with priority 0, unless all voters have priority 0. A voter ranks
    /// last if its disk is almost full, or if it cannot campaign until an earlier lease expires.
    pub(crate) fn best_successor(&self, now: MonoTime) -> Option<&Replicator> {
        let leadership = self.leadership.as_ref()?;
        let voters = self.conf.list_peers();
        let all_priority_zero = voters.iter().all(has_priority_zero);
        let mut candidates = Vec::new();
        for voter in &voters {
            if let Some(replicator) = leadership.replicators.get(voter)
                && (all_priority_zero || !has_priority_zero(voter))
                && self.is_alive(voter, now)
                && replicator.contact.is_reachable()
                && !self.cannot_apply(replicator)
            {
                candidates.push((replicator, self.suitability(replicator, voter.priority())));
            }
        }

        let best = candidates.iter().map(|&(_, suitability)| suitability).max()?;
        candidates.retain(|&(_, suitability)| suitability == best);
        let choice = self.setup.group_hash % candidates.len() as u64;
        candidates.into_iter().nth_back(choice as usize).map(|(successor, _)| successor)
    }

    fn suitability(&self, successor: &Replicator, priority: i32) -> Suitability {
        // Leases can delay a voter's campaign only if this leader requests them.
        let requests_lease = self.leadership.required().is_requesting_lease();
        Suitability {
            has_space: !self.is_low_on_space(&successor.peer),
            can_campaign_at_once: !requests_lease || successor.contact.can_campaign(),
            matched: successor.matched(),
            is_ready: successor.is_ready,
            priority,
        }
    }

    /// Returns whether the peer is known to have halted or to have lost its database, either from
    /// its heartbeat responses or from its rejection of a leadership transfer.
    fn cannot_apply(&self, replicator: &Replicator) -> bool {
        let peer = &replicator.peer;
        // Only a leader that has halted itself records which peers rejected its transfer.
        let has_rejected_transfer =
            self.health.halt.as_ref().is_some_and(|halt| halt.was_transfer_rejected_by(peer));
        self.leadership.required().reports.cannot_apply(peer) || has_rejected_transfer
    }

    /// Transfers leadership to the caught-up voter with the highest priority, if its priority is
    /// higher than this node's. Does so only if the option `prefer_higher_priority` is set or this
    /// node has priority 0.
    pub(super) fn maybe_transfer_to_higher_priority(&mut self, step: &mut Step) {
        let is_enabled = self.setup.options.raft.prefer_higher_priority
            || self.election.priority.has_priority_zero();
        let timeout = self.timing().election_timeout;
        if !is_enabled || !self.election.priority_transfer.is_due(step.now, timeout) {
            return;
        }

        let voters = self.conf.conf.peers().iter();
        let ready_voters = voters.filter(|voter| self.is_ready_to_lead(voter, step.now));
        let best_voter = ready_voters.max_by_key(|voter| priority_sort_key(voter.priority()));
        let Some(target) = best_voter.cloned() else { return };
        let own_priority = self.election.priority.own_priority();
        if priority_sort_key(target.priority()) <= priority_sort_key(own_priority) {
            return;
        }

        let can_start_transfer =
            self.resolve_transfer_target(Some(target.clone()), step.now).is_ok();
        if can_start_transfer {
            self.election.priority_transfer.record_attempt(step.now, timeout);
            self.start_own_transfer(target, Cause::Priority, step);
        }
    }

    /// Returns whether this leader has sent its whole log to `peer`, and knows of nothing that
    /// would keep that peer from serving as the leader.
    fn is_ready_to_lead(&self, peer: &PeerId, now: MonoTime) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let Some(replicator) = leadership.replicators.get(peer) else { return false };
        replicator.has_been_sent_up_to(self.log.last().index)
            && !self.cannot_apply(replicator)
            && self.is_alive(peer, now)
            && !self.is_low_on_space(peer)
    }

    /// Sends TimeoutNow, which makes `peer` campaign immediately.
    pub(super) fn send_timeout_now(&self, peer: PeerId, cause: Cause, step: &mut Step) {
        let request = RaftRequest::TimeoutNow(TimeoutNowRequest {
            group: self.id().group.clone(),
            server: self.me().clone(),
            peer: peer.clone(),
            term: self.term,
            history_id: self.history_id(),
            cause,
        });
        let timeout = self.timing().election_timeout;
        let kind = RequestKind::TimeoutNow;
        let sent = SentRequest { peer: peer.clone(), term: self.term, at: step.now, kind };
        step.push(Effect::Send { to: peer, request, timeout, sent });
    }
}
