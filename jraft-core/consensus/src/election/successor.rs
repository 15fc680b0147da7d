//! Selects the target of a leadership transfer, and sends it TimeoutNow.
//!
//! Corresponds to `ReplicatorGroupImpl#findTheNextCandidate` in SOFAJRaft.

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, TimeoutNowRequest};
use jraft_spi::{Cause, PeerId};

use super::priority::priority_sort_key;
use crate::effect::{Effect, RequestKind, SentRequest, Step};
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

impl NodeState {
    /// Returns the voter with the highest match index, breaking ties by priority and then by the
    /// group's hash, so that a process that shuts down spreads its leaderships over its peers.
    ///
    /// Skips voters that are unresponsive, whose last request failed, or whose state machine has
    /// halted. Also skips those with priority 0, unless all voters have priority 0. A voter ranks
    /// last if its disk is almost full, or if it cannot campaign until an earlier lease expires.
    pub(crate) fn best_successor(&self, now: MonoTime) -> Option<&Replicator> {
        let leadership = self.leadership.as_ref()?;
        let voters = self.conf.list_peers();
        let may_lead = |peer: &&PeerId| peer.priority() != PeerId::PRIORITY_NEVER;
        let all_priority_zero = !voters.iter().any(|peer| may_lead(&peer));
        let candidates = voters
            .iter()
            .filter(|peer| (all_priority_zero || may_lead(peer)) && self.is_alive(peer, now))
            .filter_map(|peer| Some((leadership.replicators.get(peer)?, peer.priority())))
            .filter(|(successor, _)| successor.contact.is_reachable())
            .filter(|(successor, _)| !self.cannot_apply(successor));
        // Leases can delay a voter's campaign only if this leader requests them.
        let can_campaign_at_once = |successor: &Replicator| {
            !leadership.is_requesting_lease() || successor.contact.can_campaign()
        };
        let rank = |(successor, priority): &(&Replicator, i32)| {
            let has_space = !self.is_low_on_space(&successor.peer);
            (has_space, can_campaign_at_once(successor), successor.matched(), *priority)
        };
        let best_rank = candidates.clone().map(|candidate| rank(&candidate)).max()?;
        let mut best = candidates.filter(|candidate| rank(candidate) == best_rank);
        let choice = self.setup.group_hash % best.clone().count() as u64;
        best.nth_back(choice as usize).map(|(successor, _)| successor)
    }

    /// Returns whether the peer is known to have halted or to have lost its database, either from
    /// its heartbeat responses or from its rejection of a leadership transfer.
    fn cannot_apply(&self, replicator: &Replicator) -> bool {
        let reports = self.leadership.as_ref().map(|leadership| &leadership.reports);
        reports.is_some_and(|reports| reports.cannot_apply(&replicator.peer))
            // `health.halt` is set if this leader's own state machine has halted. It lists the
            // peers that have rejected a transfer since the current attempt began.
            || self
                .health
                .halt
                .as_ref()
                .is_some_and(|halt| halt.was_transfer_rejected_by(&replicator.peer))
    }

    /// Transfers leadership to the caught-up voter with the highest priority, if its priority is
    /// higher than this node's. Does so only if the option `prefer_higher_priority` is set or this
    /// node has priority 0.
    pub(super) fn maybe_transfer_to_higher_priority(&mut self, step: &mut Step) {
        let is_enabled = self.setup.options.raft.prefer_higher_priority
            || self.election.priority.has_priority_zero();
        let timeout = self.timing().election_timeout;
        let Some(leadership) = &self.leadership else { return };
        if !is_enabled || !self.election.priority_transfer.is_due(step.now, timeout) {
            return;
        }
        let last = self.log.last().index;
        let is_ready = |peer: &&PeerId| {
            let replicator = leadership.replicators.get(peer);
            replicator.is_some_and(|replicator| {
                replicator.has_been_sent_up_to(last) && !self.cannot_apply(replicator)
            }) && self.is_alive(peer, step.now)
                && !self.is_low_on_space(peer)
        };
        let ready_peers = self.conf.conf.peers().iter().filter(is_ready);
        let best_peer = ready_peers.max_by_key(|peer| priority_sort_key(peer.priority()));
        let own_key = priority_sort_key(self.election.priority.own_priority());
        let Some(target) = best_peer
            .filter(|best_peer| priority_sort_key(best_peer.priority()) > own_key)
            .cloned()
        else {
            return;
        };
        let can_start_transfer =
            self.resolve_transfer_target(Some(target.clone()), step.now).is_ok();
        if can_start_transfer {
            self.election.priority_transfer.record_attempt(step.now, timeout);
            // No caller is waiting for the result of this transfer.
            let responder = None;
            self.start_transfer(target, timeout, Cause::Priority, responder, step);
        }
    }

    /// Sends TimeoutNow, which makes `peer` campaign immediately.
    pub(super) fn send_timeout_now(&self, peer: PeerId, cause: Cause, step: &mut Step) {
        let request = RaftRequest::TimeoutNow(TimeoutNowRequest {
            group: self.id().group.clone(),
            server: self.me().clone(),
            peer: peer.clone(),
            term: self.term,
            cluster_id: self.cluster_id(),
            cause,
        });
        let timeout = self.timing().election_timeout;
        let kind = RequestKind::TimeoutNow;
        let sent = SentRequest { peer: peer.clone(), term: self.term, at: step.now, kind };
        step.push(Effect::Send { to: peer, request, timeout, sent });
    }
}
