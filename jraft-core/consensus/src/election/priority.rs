//! Election priorities (`NodeImpl#allowLaunchElection` in SOFAJRaft).
//!
//! While there is no leader, each election timeout starts a round with a *target priority*: only
//! members with at least that priority campaign. The first target is the highest priority, and each
//! round moves to the next lower one in the configuration. Priority 0 comes last, after a long
//! delay. Then the sequence repeats.
//!
//! Priority 0 is `PRIORITY_NEVER`. Despite that name, such a member campaigns as a last resort. A
//! member with `PRIORITY_DISABLED` (-1) has no priority, and may campaign in every round.

use jraft_spi::{ConfigurationEntry, PeerId};

use crate::setup::Setup;

/// Additional election timeouts that members with priority 0 wait after all other rounds.
const PRIORITY_ZERO_DELAY: usize = 5;

/// Decides in which rounds this node may campaign.
#[derive(Debug)]
pub(crate) struct Priority {
    own_priority: i32,
    /// The target priority of each round.
    targets: Vec<i32>,
    round: usize,
    /// Set by `stop_deferring_to_higher_priorities`: this node may campaign in every round.
    never_defers: bool,
}

impl Priority {
    /// Builds the rounds from the priorities in `conf`. The `election_priority` option, if set,
    /// overrides the priority that `conf` lists for this node. `lost_leader` is the previous
    /// leader, which is probably down, so no round is reserved for it.
    pub(crate) fn new(
        setup: &Setup,
        conf: &ConfigurationEntry,
        lost_leader: Option<&PeerId>,
    ) -> Self {
        let peers = conf.conf.peers();
        let configured_priority = setup.options.election_priority;
        let listed_priority = peers.iter().find(|peer| *peer == setup.me()).map(PeerId::priority);
        let own_priority = if configured_priority == PeerId::PRIORITY_DISABLED {
            listed_priority.unwrap_or(configured_priority)
        } else {
            configured_priority
        };
        Self {
            own_priority,
            targets: targets(own_priority, peers, lost_leader),
            round: 0,
            never_defers: false,
        }
    }

    /// Returns this node's priority.
    pub(crate) const fn own_priority(&self) -> i32 {
        self.own_priority
    }

    /// Returns the priority that a member needs to campaign in the current round.
    pub(crate) fn target(&self) -> i32 {
        self.targets.get(self.round).copied().unwrap_or(PeerId::PRIORITY_DISABLED)
    }

    /// Returns whether this node has priority 0, and so leads only if no other member can.
    pub(crate) const fn has_priority_zero(&self) -> bool {
        self.own_priority == PeerId::PRIORITY_NEVER
    }

    /// Returns whether the current round is reserved for higher priorities.
    pub(crate) fn defers_to_higher_priority(&self) -> bool {
        !self.never_defers && self.defers_to(self.target())
    }

    fn defers_to(&self, target: i32) -> bool {
        match self.own_priority {
            PeerId::PRIORITY_NEVER => target != PeerId::PRIORITY_NEVER,
            own_priority => own_priority > PeerId::PRIORITY_NEVER && own_priority < target,
        }
    }

    /// Returns whether any round has a target other than this node's priority.
    pub(crate) fn has_mixed_priorities(&self) -> bool {
        self.targets.iter().any(|target| *target != self.own_priority)
    }

    /// Returns the number of rounds before the first in which this node may campaign.
    pub(crate) fn campaign_rank(&self) -> u32 {
        let rank = self.targets.iter().take_while(|target| self.defers_to(**target)).count();
        u32::try_from(rank).unwrap_or(u32::MAX)
    }

    /// Stops waiting for members with higher priorities. Called when a candidate lacks entries that
    /// this node has. Such a candidate cannot get this node's vote, so waiting for it may be
    /// futile.
    pub(crate) const fn stop_deferring_to_higher_priorities(&mut self) {
        self.never_defers = true;
    }

    /// Returns whether this node may campaign at this election timeout, and starts the next round.
    pub(crate) fn may_campaign_and_advance_round(&mut self) -> bool {
        let defers = self.defers_to_higher_priority();
        self.round = (self.round + 1) % self.targets.len().max(1);
        !defers
    }
}

/// Returns the target of each round, for a member with priority `own_priority`.
fn targets(own_priority: i32, peers: &[PeerId], lost_leader: Option<&PeerId>) -> Vec<i32> {
    let candidates = peers.iter().filter(|peer| !has_priority_zero(peer));
    let eligible_peers = candidates.clone().filter(|peer| Some(*peer) != lost_leader);
    let mut targets: Vec<i32> = eligible_peers.map(PeerId::priority).collect();
    targets.sort_unstable();
    targets.dedup();
    targets.reverse();

    if own_priority == PeerId::PRIORITY_NEVER {
        if let Some(lowest_priority) = candidates.map(PeerId::priority).min() {
            targets.extend([lowest_priority; PRIORITY_ZERO_DELAY]);
        }
        targets.push(own_priority);
    } else if targets.last().is_some_and(|lowest| (1..*lowest).contains(&own_priority)) {
        // The option `election_priority` can be lower than every listed priority.
        targets.push(own_priority);
    }
    targets
}

/// Returns whether `peer` is listed with priority 0, and so leads only if no other member can.
pub(crate) fn has_priority_zero(peer: &PeerId) -> bool {
    peer.priority() == PeerId::PRIORITY_NEVER
}

/// Returns a sort key for priorities. Priority 0 sorts lowest, even below the negative values,
/// which mean that a member has no priority.
pub(crate) const fn priority_sort_key(priority: i32) -> (bool, i32) {
    (priority != PeerId::PRIORITY_NEVER, priority)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many election timeouts elapse until a member with `own_priority` first
    /// campaigns. `lost_leader` is the position of the failed leader in `priorities`.
    fn timeouts_until_campaign(
        own_priority: i32,
        priorities: &[i32],
        lost_leader: Option<usize>,
    ) -> usize {
        let peer = |(i, priority): (usize, &i32)| format!("a:{}:0:{priority}", i + 1).parse();
        let peers: Vec<PeerId> =
            priorities.iter().enumerate().map(|member| peer(member).unwrap()).collect();
        let targets = targets(own_priority, &peers, lost_leader.map(|position| &peers[position]));
        let mut priority = Priority { own_priority, targets, round: 0, never_defers: false };
        (1..).find(|_| priority.may_campaign_and_advance_round()).unwrap()
    }

    #[test]
    fn waits_one_timeout_per_higher_priority() {
        let priorities = [100, 50, 50, 10, 1];
        assert_eq!(
            priorities.map(|own_priority| timeouts_until_campaign(own_priority, &priorities, None)),
            [1, 2, 2, 3, 4]
        );
    }

    #[test]
    fn skips_round_of_lost_leader() {
        assert_eq!(timeouts_until_campaign(50, &[100, 50, 0], Some(0)), 1);
        assert_eq!(timeouts_until_campaign(10, &[100, 10, 10], Some(0)), 1);
        assert_eq!(
            timeouts_until_campaign(10, &[100, 100, 10], Some(0)),
            2,
            "the round for priority 100 must remain, because another member also has that \
             priority"
        );
        assert_eq!(
            timeouts_until_campaign(10, &[100, 50, 10], Some(1)),
            2,
            "the member must wait for the member with the highest priority, which may be alive"
        );
    }

    #[test]
    fn always_campaigns_without_priority() {
        assert_eq!(timeouts_until_campaign(-1, &[100, -1, 0], None), 1);
        assert_eq!(timeouts_until_campaign(-7, &[-7, -1], None), 1);
    }

    #[test]
    fn priority_zero_campaigns_last() {
        assert_eq!(timeouts_until_campaign(0, &[100, 50, 0], None), 8);
        assert_eq!(timeouts_until_campaign(0, &[100, 50, 0], Some(0)), 7);
        assert_eq!(
            timeouts_until_campaign(0, &[100, 0, 0], Some(0)),
            6,
            "the member must wait for the lost leader, which may return"
        );
        assert_eq!(timeouts_until_campaign(0, &[-1, -1, 0], None), 7);
        assert_eq!(
            timeouts_until_campaign(0, &[-1, -1, -1], None),
            7,
            "priority 0 must also apply if it is set by the option and not in the configuration"
        );
        assert_eq!(
            timeouts_until_campaign(0, &[0, 0, 0], None),
            1,
            "there must be no delay if all members have priority 0"
        );
    }
}
