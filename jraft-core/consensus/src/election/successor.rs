//! Selects the target of a leadership transfer, and sends it TimeoutNow.
//!
//! Corresponds to `ReplicatorGroupImpl#findTheNextCandidate` in SOFAJRaft.

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, TimeoutNowRequest};
use jraft_spi::{Cause, LogIndex, PeerId};

use super::priority::has_priority_zero;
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
    is_out_of_quarantine: bool,
    priority: i32,
}

impl NodeState {
    /// Returns the most suitable voter to take over, if this node is the leader.
    pub(crate) fn best_successor(&self, now: MonoTime) -> Option<&Replicator> {
        self.leadership.as_ref()?;
        self.best_of(self.possible_successors(now))
    }

    /// Returns the voters to which this leader may transfer its leadership on its own.
    ///
    /// Skips voters that are unresponsive, whose last request failed, or that cannot apply entries.
    /// Also skips those with priority 0, unless all voters have priority 0.
    pub(crate) fn possible_successors(&self, now: MonoTime) -> impl Iterator<Item = &Replicator> {
        let leadership = self.leadership.required();
        let voters = self.conf.list_peers();
        let all_priority_zero = voters.iter().all(has_priority_zero);
        let eligible =
            voters.into_iter().filter(move |voter| all_priority_zero || !has_priority_zero(voter));
        eligible.filter_map(|voter| leadership.replicators.get(&voter)).filter(move |voter| {
            self.is_alive(&voter.peer, now)
                && voter.contact.is_reachable()
                && !leadership.reports.cannot_apply(&voter.peer)
        })
    }

    /// Returns the candidate with the highest match index, breaking ties by readiness, priority and
    /// the group's hash, so that a process that shuts down spreads its leaderships over its peers.
    ///
    /// A voter ranks last if its disk is almost full, or if it cannot campaign until an earlier
    /// lease expires.
    pub(crate) fn best_of<'a>(
        &self,
        candidates: impl Iterator<Item = &'a Replicator>,
    ) -> Option<&'a Replicator> {
        let mut candidates: Vec<_> =
            candidates.map(|candidate| (candidate, self.suitability(candidate))).collect();
        let best = candidates.iter().map(|&(_, suitability)| suitability).max()?;
        candidates.retain(|&(_, suitability)| suitability == best);
        let choice = self.setup.group_hash % candidates.len() as u64;
        candidates.into_iter().nth_back(choice as usize).map(|(successor, _)| successor)
    }

    fn suitability(&self, successor: &Replicator) -> Suitability {
        let leadership = self.leadership.required();
        // Leases can delay a voter's campaign only if this leader requests them.
        let requests_lease = leadership.is_requesting_lease();
        Suitability {
            has_space: !self.is_low_on_space(&successor.peer),
            can_campaign_at_once: !requests_lease || successor.contact.can_campaign(),
            matched: successor.matched(),
            is_ready: successor.is_ready,
            is_out_of_quarantine: !leadership.reports.is_quarantined(&successor.peer),
            priority: self.priority_of(&successor.peer),
        }
    }

    /// Returns the priority that the current configuration lists for `voter`.
    pub(crate) fn priority_of(&self, voter: &PeerId) -> i32 {
        let mut voters = self.conf.conf.peers().iter().chain(self.conf.old_conf.peers());
        voters.find(|listed| *listed == voter).unwrap_or(voter).priority()
    }

    /// Sends TimeoutNow, which makes `peer` campaign immediately.
    pub(super) fn send_timeout_now(&self, peer: PeerId, cause: Cause, step: &mut Step) {
        // The successor campaigns at once, so this leader must no longer serve reads on its own.
        let uses_lease = self.leadership.required().is_requesting_lease();
        assert!(!uses_lease, "a leader must release its lease before it sends TimeoutNow");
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
