//! Which members stand for election first (`NodeImpl#allowLaunchElection`).
//!
//! While there is no leader, each election timeout has a *target*: members of this priority or a higher one stand. The first target is the
//! highest priority, the next one the next lower priority that a member has. Priority 0 comes last, and only after a long wait. Then all
//! begins again.

use jraft_spi::{ConfigurationEntry, PeerId};

use crate::raft::state::setup::Setup;

/// After all others had their turn, members of priority 0 wait for so many election timeouts more.
const PRIORITY_ZERO_DELAY: usize = 5;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Priority {
    own: i32,
    /// One for each election timeout.
    targets: Vec<i32>,
    round: usize,
    never_defers: bool,
}

impl Priority {
    /// The priorities in `conf`. `election_priority` replaces what it says of this node. The leader that was `lost` has no turn: most
    /// likely it is down.
    pub(crate) fn new(setup: &Setup, conf: &ConfigurationEntry, lost: Option<&PeerId>) -> Self {
        let peers = conf.conf.peers();
        let option = setup.options.election_priority;
        let listed = peers.iter().find(|peer| *peer == setup.me()).map(PeerId::priority);
        let own =
            if option == PeerId::PRIORITY_DISABLED { listed.unwrap_or(option) } else { option };
        Self { own, targets: targets(own, peers, lost), round: 0, never_defers: false }
    }

    /// The priority of this node.
    pub(crate) const fn own(&self) -> i32 {
        self.own
    }

    /// What a member needs at the moment to stand.
    pub(crate) fn target(&self) -> i32 {
        self.targets.get(self.round).copied().unwrap_or(PeerId::PRIORITY_DISABLED)
    }

    /// Whether this node leads only if no other member does.
    pub(crate) const fn is_last_resort(&self) -> bool {
        self.own == PeerId::PRIORITY_NEVER
    }

    /// Whether it is the turn of others.
    pub(crate) fn defers(&self) -> bool {
        !self.never_defers && self.defers_to(self.target())
    }

    fn defers_to(&self, target: i32) -> bool {
        match self.own {
            PeerId::PRIORITY_NEVER => target != PeerId::PRIORITY_NEVER,
            own => own > PeerId::PRIORITY_NEVER && own < target,
        }
    }

    /// Whether some members should lead rather than others.
    pub(crate) fn has_mixed_priorities(&self) -> bool {
        self.targets.iter().any(|target| *target != self.own)
    }

    /// How many turns others have before this node.
    pub(crate) fn campaign_rank(&self) -> u32 {
        let rank = self.targets.iter().take_while(|target| self.defers_to(**target)).count();
        u32::try_from(rank).unwrap_or(u32::MAX)
    }

    /// Another member cannot lead, since it lacks entries that this node has. So this node waits for nobody any more.
    pub(crate) const fn stop_deferring(&mut self) {
        self.never_defers = true;
    }

    /// Whether this node stands, now that an election timeout has passed without a leader. The next one has the next target.
    pub(crate) fn allows_election(&mut self) -> bool {
        let defers = self.defers();
        self.round = (self.round + 1) % self.targets.len().max(1);
        !defers
    }
}

/// The targets of a member of priority `own`.
fn targets(own: i32, peers: &[PeerId], lost: Option<&PeerId>) -> Vec<i32> {
    let may_lead = |peer: &&PeerId| peer.priority() != PeerId::PRIORITY_NEVER;
    let others = peers.iter().filter(may_lead).filter(|peer| Some(*peer) != lost);
    let mut targets: Vec<i32> = others.map(PeerId::priority).collect();
    targets.sort_unstable();
    targets.dedup();
    targets.reverse();
    if own == PeerId::PRIORITY_NEVER {
        if let Some(lowest) = peers.iter().filter(may_lead).map(PeerId::priority).min() {
            targets.extend([lowest; PRIORITY_ZERO_DELAY]);
        }
        targets.push(own);
    }
    targets
}

/// Orders priorities by who should lead: 0 is the least of them.
pub(crate) const fn rank(peer: i32) -> (bool, i32) {
    (peer != PeerId::PRIORITY_NEVER, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In which election timeout a member of priority `own` stands for the first time, after the leader `lost` has gone.
    fn timeouts_until_campaign(own: i32, all: &[i32], lost: Option<usize>) -> usize {
        let peer = |(i, priority): (usize, &i32)| format!("a:{}:0:{priority}", i + 1).parse();
        let peers: Vec<PeerId> = all.iter().enumerate().map(|one| peer(one).unwrap()).collect();
        let targets = targets(own, &peers, lost.map(|place| &peers[place]));
        let mut priority = Priority { own, targets, round: 0, never_defers: false };
        (1..).find(|_| priority.allows_election()).unwrap()
    }

    #[test]
    fn a_member_waits_one_timeout_for_each_priority_above_it() {
        let all = [100, 50, 50, 10, 1];
        assert_eq!(all.map(|own| timeouts_until_campaign(own, &all, None)), [1, 2, 2, 3, 4]);
    }

    #[test]
    fn a_lost_leader_is_not_waited_for() {
        assert_eq!(timeouts_until_campaign(50, &[100, 50, 0], Some(0)), 1);
        assert_eq!(timeouts_until_campaign(10, &[100, 10, 10], Some(0)), 1);
        assert_eq!(
            timeouts_until_campaign(10, &[100, 100, 10], Some(0)),
            2,
            "another one is as high"
        );
        assert_eq!(timeouts_until_campaign(10, &[100, 50, 10], Some(1)), 2, "the first may live");
    }

    #[test]
    fn members_without_a_priority_always_stand() {
        assert_eq!(timeouts_until_campaign(-1, &[100, -1, 0], None), 1);
        assert_eq!(timeouts_until_campaign(-7, &[-7, -1], None), 1);
    }

    #[test]
    fn priority_0_comes_long_after_all_others() {
        assert_eq!(timeouts_until_campaign(0, &[100, 50, 0], None), 8);
        assert_eq!(timeouts_until_campaign(0, &[100, 50, 0], Some(0)), 7);
        assert_eq!(timeouts_until_campaign(0, &[100, 0, 0], Some(0)), 6, "the first may come back");
        assert_eq!(timeouts_until_campaign(0, &[-1, -1, 0], None), 7);
        assert_eq!(timeouts_until_campaign(0, &[-1, -1, -1], None), 7, "by its option");
        assert_eq!(timeouts_until_campaign(0, &[0, 0, 0], None), 1, "there is no other");
    }
}
