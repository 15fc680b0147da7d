//! Keeps the first member of a group from creating it again after it has lost its data.
//!
//! A bootstrap needs the votes of all initial voters, so it fails while any of them has data. That
//! proves nothing to a *lone founder*, whose initial configuration has no other voter: the group
//! may have grown since. It therefore adds no voter. A group can still have grown from it, with an
//! older release or with `start`, which behaves as SOFAJRaft does. Two rules limit that risk:
//!
//! 1. Without a log, it listens before it campaigns. A leader that contacts it meanwhile repairs it
//!    like any other member.
//! 2. If it has created a second group, and a leader or candidate of the first one counts it as a
//!    voter, it stops leading. It keeps its data, because it may have acknowledged writes.
//!
//! A member with [seeds](crate::membership::join) needs no rule, because it creates no group by
//! itself. The exception is one that is given a backup, whose seeds are its initial configuration.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::StartMethod;
use jraft_spi::{Configuration, HistoryId, PeerId, Term};

use super::history_id::HistoryMismatch;
use crate::diagnosis::no_leader::CampaignBlocker;
use crate::effect::Step;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The longest time for which a lone founder listens. A leader retries a failed connection after up
/// to 1.25 s.
pub(crate) const MAX_LISTEN_TIME: Duration = Duration::from_millis(1500);
/// A lone founder does not lead for this many election timeouts after the last request of another
/// group. That group may need a few to elect its next leader.
const OTHER_GROUP_TIMEOUTS: u32 = 10;

/// What a lone founder knows about a group that may exist elsewhere.
#[derive(Debug, Default)]
pub(crate) struct LoneFounder {
    listens_until: MonoTime,
    /// Until when another history is assumed to count this node as a voter.
    counted_elsewhere_until: MonoTime,
}

impl NodeState {
    /// Returns whether the active configuration has no other voter.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.conf.is_stable() && self.conf.conf.peers() == std::slice::from_ref(self.me())
    }

    /// Fails if this node is a lone founder, and `new_conf` would give its group another voter.
    ///
    /// A group that has grown already gains nothing from this, and may need to replace a voter.
    pub(crate) fn check_founder_may_grow(&self, new_conf: &Configuration) -> Result<(), Reason> {
        let adds_voter = new_conf.peers().iter().any(|voter| voter != self.me());
        if adds_voter && self.is_only_voter() && self.must_stay_alone() {
            return Err(Reason::LoneFounder(self.me().clone()));
        }
        Ok(())
    }

    /// Returns a warning if this node is a lone founder whose group has grown.
    pub(crate) fn grown_founder_warning(&self) -> Option<String> {
        const WARNING: &str = "would create a second group after the loss of its disk: restart it \
                               with seeds, and without `initial_conf` or `recover_from`";
        (self.must_stay_alone() && !self.is_only_voter()).then(|| WARNING.to_owned())
    }

    /// Returns whether this node is a lone founder with a data directory, and may add no voter.
    fn must_stay_alone(&self) -> bool {
        self.membership.initial_conf.peers() == std::slice::from_ref(self.me())
            && self.bootstraps_by_itself()
            && self.setup.start_method != StartMethod::Start
    }

    /// A group without data directories does not outlive its processes.
    fn bootstraps_by_itself(&self) -> bool {
        !self.setup.is_bootstrap_requested && self.data.incarnation != 0
    }

    /// Starts to listen if this node is a lone founder without a log, and returns for how long.
    pub(crate) fn listen_for_leader(&mut self, now: MonoTime) -> Option<Duration> {
        if !self.may_create_group_again() {
            return None;
        }
        let time = (self.timing().election_timeout * 3 / 2).min(MAX_LISTEN_TIME);
        self.data.lone_founder.listens_until = now + time;
        Some(time)
    }

    /// Returns why this node must not lead a group of its own, if it must not.
    pub(crate) fn lone_founder_blocker(&self, now: MonoTime) -> Option<CampaignBlocker> {
        let founder = &self.data.lone_founder;
        if now < founder.counted_elsewhere_until && self.is_alone_in_own_history() {
            return Some(CampaignBlocker::VoterOfOtherGroup);
        }
        if !self.may_create_group_again() {
            return None;
        }
        // Unlike a known leader, a term that another member has begun outlasts a restart.
        if self.term > Term::ZERO && self.voted_for.as_ref() != Some(self.me()) {
            return Some(CampaignBlocker::GroupExists);
        }
        (now < founder.listens_until).then_some(CampaignBlocker::Listening)
    }

    /// Steps down if `sender`, which counts this node as a voter, shows that this node has created
    /// a second group.
    pub(crate) fn detect_second_group(
        &mut self,
        sender: &PeerId,
        history: HistoryId,
        step: &mut Step,
    ) {
        let is_counted_elsewhere =
            self.check_sender_history(history) == Err(HistoryMismatch::Unrelated);
        if !is_counted_elsewhere || !self.is_alone_in_own_history() {
            return;
        }
        let time = self.timing().election_timeout * OTHER_GROUP_TIMEOUTS;
        self.data.lone_founder.counted_elsewhere_until = step.now + time;
        if self.leadership.is_some() {
            self.step_down(self.term, Reason::VoterOfOtherGroup(sender.clone()), step);
        }
    }

    /// A forced configuration is the decision of an operator.
    fn may_create_group_again(&self) -> bool {
        !self.has_log()
            && self.is_only_voter()
            && self.bootstraps_by_itself()
            && !self.has_forced_conf()
    }

    /// Returns whether this node is the only voter of a history that no recovery has begun.
    fn is_alone_in_own_history(&self) -> bool {
        self.is_only_voter() && self.history_id().parent == 0
    }
}
