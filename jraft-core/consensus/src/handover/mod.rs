//! Decides when a leader hands its leadership over to another voter, and to which.
//!
//! Raft replaces a leader only if its heartbeats stop. A leader that still sends them can be unable
//! to serve, or serve much worse than another member would. One policy covers all such cases, and
//! runs every half election timeout:
//!
//! 1. Find the most urgent [reason](HandoverReason) for which some voter is a remedy (`reason.rs`).
//!    Without such a voter the leader stays.
//! 2. Wait until the backoff of the previous attempt has ended (`backoff.rs`).
//! 3. Start a leadership transfer to the best of those voters. If it rejects the transfer, try the
//!    next. If the transfer times out because of the leader's own problem, step down instead.
//!
//! A member that hands over because of a problem of its own is then in *quarantine*. It tells the
//! next leader so, which keeps priorities and load balancing from returning the leadership to it.
//! It still votes and campaigns as usual, so the quarantine cannot leave a group without a leader.
//!
//! `fitness.rs` measures the links and disks by which a leader compares itself with the other
//! voters. `starvation.rs` detects a peer that gets heartbeats but no entries.
//!
//! None of this affects safety, because the successor must win an ordinary election. SOFAJRaft has
//! no equivalent. Omni-Paxos elects by connectivity too, and TiKV moves leaders off slow stores.

mod backoff;
pub mod fitness;
pub mod reason;
pub(crate) mod starvation;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

use self::backoff::Backoff;
use self::fitness::Links;
use self::reason::HandoverReason;
use crate::effect::Step;
use crate::election::priority::priority_sort_key;
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::reason::Reason;
use crate::replication::replicator::Replicator;

/// What a node keeps for handovers across its terms.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    pub(crate) backoff: Backoff,
    /// The latest results of this node's pings, once it has one for each voter.
    links: Option<Links>,
    /// The number of consecutive samples in which the current leader did not respond to a ping.
    failed_leader_pings: u32,
}

impl Handover {
    /// Records that this node has begun to follow a leader, to which no earlier ping refers.
    pub(crate) const fn on_new_leader(&mut self) {
        self.failed_leader_pings = 0;
    }
}

/// What a leader keeps for handovers during its term.
#[derive(Debug, Default)]
pub(crate) struct LeaderHandover {
    /// Since when another voter has been fitter without interruption.
    less_fit_since: Option<MonoTime>,
    /// Whether the state machine has failed to evaluate commands for too long.
    cannot_evaluate: bool,
    /// The voters that have rejected the current attempt.
    rejected_by: Vec<PeerId>,
}

impl NodeState {
    /// Starts a handover if this node is a leader that has a reason and a successor, and the
    /// backoff has ended.
    pub(crate) fn hand_over_if_due(&mut self, step: &mut Step) {
        if self.check_can_transfer().is_err() {
            return;
        }
        self.leadership.required_mut().handover.rejected_by.clear();
        let with_successor = |reason| Some((reason, self.successor_for(reason, step.now)?));
        let Some((reason, successor)) = self.handover_reasons(step.now).find_map(with_successor)
        else {
            return;
        };

        let timeout = self.timing().election_timeout;
        let backoff = &mut self.handover.backoff;
        if backoff.is_due(reason, step.now) {
            backoff.record_attempt(reason, timeout, step.now);
            self.start_handover(reason, successor, step);
        }
    }

    /// Records whether the state machine has failed to evaluate commands for so long that another
    /// member should lead.
    pub(crate) fn set_cannot_evaluate(&mut self, cannot_evaluate: bool) {
        self.leadership.required_mut().handover.cannot_evaluate = cannot_evaluate;
    }

    /// Tries the next successor after `peer` has rejected a handover. It most likely has the same
    /// problem as this leader.
    pub(crate) fn on_handover_rejected(
        &mut self,
        reason: HandoverReason,
        peer: PeerId,
        step: &mut Step,
    ) {
        if self.check_can_transfer().is_err() {
            return;
        }
        let rejected_by = &mut self.leadership.required_mut().handover.rejected_by;
        debug_assert!(!rejected_by.contains(&peer), "a handover must try each voter at most once");
        rejected_by.push(peer);
        if let Some(successor) = self.successor_for(reason, step.now) {
            self.start_handover(reason, successor, step);
        }
    }

    /// Returns the reason to step down after a handover to `successor` has timed out, if the
    /// problem of this leader can be the cause, and the other voters can do without it.
    pub(crate) fn forced_handover(
        &self,
        reason: HandoverReason,
        successor: &PeerId,
        now: MonoTime,
    ) -> Option<Reason> {
        let voters = &self.conf.conf;
        let is_other_live_voter =
            |voter: &&PeerId| *voter != self.me() && self.is_alive(voter, now);
        let others_have_quorum =
            voters.peers().iter().filter(is_other_live_voter).count() >= voters.quorum();
        let is_forced =
            reason.delays_transfer() && others_have_quorum && self.is_alive(successor, now);
        is_forced.then(|| Reason::HandingOver(successor.clone(), reason))
    }

    /// Returns why the leadership should not move to `peer` without need, although it is healthy.
    pub(crate) fn objection_to(&self, peer: &PeerId, now: MonoTime) -> Option<&'static str> {
        if self.leadership.required().reports.is_quarantined(peer) {
            return Some("has recently given up the leadership");
        }
        Some(match self.compare_fitness(peer, now)? {
            HandoverReason::PoorlyConnected => "is connected to fewer voters than another member",
            _ => "is much slower than another member",
        })
    }

    fn start_handover(&mut self, reason: HandoverReason, successor: PeerId, step: &mut Step) {
        debug_assert!(self.check_can_transfer().is_ok(), "a handover must not replace a transfer");
        step.record(LogEvent::HandingOver { successor: successor.clone(), reason });
        self.start_handover_transfer(successor, reason, step);
    }

    /// Returns the best of the voters that would not have the problem `reason`.
    fn successor_for(&self, reason: HandoverReason, now: MonoTime) -> Option<PeerId> {
        let rejected_by = &self.leadership.required().handover.rejected_by;
        let is_candidate = |voter: &&Replicator| {
            !rejected_by.contains(&voter.peer) && self.is_remedy(voter, reason, now)
        };
        let candidates = self.possible_successors(now).filter(is_candidate);
        let successor = if reason == HandoverReason::LowPriority {
            candidates.max_by_key(|voter| priority_sort_key(self.priority_of(&voter.peer)))
        } else {
            self.best_of(candidates)
        };
        successor.map(|successor| successor.peer.clone())
    }
}
