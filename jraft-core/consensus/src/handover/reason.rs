//! The reasons for a handover: when each applies, and which voter is a remedy for it.

use jraft_spi::env::MonoTime;
use jraft_spi::{Cause, PeerId};

use crate::election::priority::priority_sort_key;
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

/// Why a leader should hand its leadership over. The most urgent reason is the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[allow(missing_docs, reason = "the message of a variant describes it")]
pub enum HandoverReason {
    #[error("its state machine has halted")]
    Halted,
    #[error("a quorum responds to its heartbeats, but does not receive its entries")]
    EntriesLost,
    #[error("commands wait for its database, which has stalled")]
    DatabaseStalled,
    #[error("its state machine is stuck in a call")]
    StuckCall,
    #[error("its database fails to run commands")]
    CannotEvaluate,
    #[error("its database is corrupt")]
    CorruptDatabase,
    #[error("it cannot save the snapshot that another member needs")]
    SaveStalled,
    #[error("its log exceeds its share of the data directory")]
    OverShare,
    #[error("the disk of its database is almost full")]
    LowSpace,
    #[error("another member is connected to more voters")]
    PoorlyConnected,
    #[error("another member can commit at least four times as fast")]
    Slow,
    #[error("another member has a higher priority")]
    LowPriority,
}

impl HandoverReason {
    const ALL: [Self; 12] = [
        Self::Halted,
        Self::EntriesLost,
        Self::DatabaseStalled,
        Self::StuckCall,
        Self::CannotEvaluate,
        Self::CorruptDatabase,
        Self::SaveStalled,
        Self::OverShare,
        Self::LowSpace,
        Self::PoorlyConnected,
        Self::Slow,
        Self::LowPriority,
    ];

    /// Returns the cause that both members record for the leader change.
    pub(crate) const fn cause(self) -> Cause {
        match self {
            Self::Halted
            | Self::StuckCall
            | Self::CannotEvaluate
            | Self::CorruptDatabase
            | Self::SaveStalled => Cause::StateMachineFailed,
            Self::EntriesLost | Self::DatabaseStalled => Cause::NoProgress,
            Self::OverShare | Self::LowSpace => Cause::DiskFull,
            Self::PoorlyConnected => Cause::PoorlyConnected,
            Self::Slow => Cause::Slow,
            Self::LowPriority => Cause::Priority,
        }
    }

    /// Returns whether the leader can serve, and the handover would only be an improvement.
    pub(super) const fn is_optional(self) -> bool {
        matches!(self, Self::PoorlyConnected | Self::Slow | Self::LowPriority)
    }

    /// Returns whether the problem can keep a transfer from completing in time, because that waits
    /// until the pending entries are committed.
    pub(super) const fn delays_transfer(self) -> bool {
        matches!(self, Self::EntriesLost | Self::Slow)
    }
}

/// A quorum may wait for the leader's entries for this many election timeouts.
const MAX_STARVED_TIMEOUTS: u32 = 3;
/// After this many, even a voter in quarantine is tried, because it may have been repaired.
const STARVED_TIMEOUTS_TO_IGNORE_QUARANTINE: u32 = 30;
/// Commands may wait for the leader's database for this many election timeouts.
const MAX_DATABASE_STALL_TIMEOUTS: u32 = 2;

impl NodeState {
    /// Returns the reasons that apply to this leader, the most urgent first.
    pub(super) fn handover_reasons(&self, now: MonoTime) -> impl Iterator<Item = HandoverReason> {
        HandoverReason::ALL.into_iter().filter(move |reason| self.has_reason(*reason, now))
    }

    /// Returns why this node completes no command, although it is the leader and has a quorum.
    pub(crate) fn lack_of_progress(&self, now: MonoTime) -> Option<HandoverReason> {
        self.leadership.as_ref()?;
        let reasons = [HandoverReason::EntriesLost, HandoverReason::DatabaseStalled];
        reasons.into_iter().find(|reason| self.has_reason(*reason, now))
    }

    fn has_reason(&self, reason: HandoverReason, now: MonoTime) -> bool {
        let leadership = self.leadership.required();
        match reason {
            HandoverReason::Halted => self.health.halt.is_some(),
            HandoverReason::EntriesLost => self.is_quorum_starved(MAX_STARVED_TIMEOUTS, now),
            HandoverReason::DatabaseStalled => {
                let limit = self.timing().election_timeout * MAX_DATABASE_STALL_TIMEOUTS;
                leadership.is_preparing_entries && self.database_stall() >= limit
            }
            HandoverReason::StuckCall => self.health.fsm.requires_handover(),
            HandoverReason::CannotEvaluate => leadership.handover.cannot_evaluate,
            HandoverReason::CorruptDatabase => self.data.corruption.is_some(),
            HandoverReason::SaveStalled => self.is_repair_blocked_by_save(now),
            HandoverReason::OverShare => self.is_over_share_for_long(now),
            HandoverReason::LowSpace => self.is_filling_own_disk(now),
            HandoverReason::PoorlyConnected | HandoverReason::Slow => {
                self.lasting_lack_of_fitness(now) == Some(reason)
            }
            HandoverReason::LowPriority => {
                self.setup.options.raft.prefer_higher_priority
                    || self.election.priority.has_priority_zero()
            }
        }
    }

    /// Returns whether the problem `reason` would end if `voter` led, as far as this leader knows.
    pub(super) fn is_remedy(
        &self,
        voter: &Replicator,
        reason: HandoverReason,
        now: MonoTime,
    ) -> bool {
        let peer = &voter.peer;
        let is_quarantined = self.leadership.required().reports.is_quarantined(peer);
        let is_fit = || match self.compare_fitness(peer, now) {
            // Priority 0 means that any member that can lead is better, however slow it is.
            Some(HandoverReason::Slow) => self.election.priority.has_priority_zero(),
            shortfall => shortfall.is_none(),
        };
        match reason {
            // A voter that has the same problem rejects the transfer.
            HandoverReason::Halted
            | HandoverReason::StuckCall
            | HandoverReason::CannotEvaluate
            | HandoverReason::SaveStalled
            | HandoverReason::OverShare => true,
            HandoverReason::CorruptDatabase => {
                voter.is_ready && !self.leadership.required().reports.needs_repair(peer)
            }
            HandoverReason::LowSpace => !self.is_low_on_space(peer),
            // This problem shows only in a leader, so the voters are tried in turn.
            HandoverReason::EntriesLost => {
                !is_quarantined
                    || self.is_quorum_starved(STARVED_TIMEOUTS_TO_IGNORE_QUARANTINE, now)
            }
            HandoverReason::DatabaseStalled => {
                self.is_rival(voter, now) && self.writes_faster(peer, now)
            }
            HandoverReason::PoorlyConnected | HandoverReason::Slow => {
                self.is_rival(voter, now) && is_fit()
            }
            HandoverReason::LowPriority => {
                self.has_higher_priority(peer)
                    && voter.has_been_sent_up_to(self.log.last().index)
                    && !self.is_low_on_space(peer)
                    && !is_quarantined
                    && is_fit()
            }
        }
    }

    fn has_higher_priority(&self, peer: &PeerId) -> bool {
        let own_priority = self.election.priority.own_priority();
        priority_sort_key(self.priority_of(peer)) > priority_sort_key(own_priority)
    }
}
