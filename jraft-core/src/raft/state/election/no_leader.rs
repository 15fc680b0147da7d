//! `NoLeader`: why there is no leader. What hinders this node, and what each voter said when it was asked for its vote.

use std::collections::BTreeMap;

use jraft_spi::message::VoteRejection;
use jraft_spi::{Cause, PeerId, RaftError, Status};

use crate::raft::state::reason::OTHER_GROUP;

/// What is known of the time without a leader.
#[derive(Debug, Default)]
pub(crate) struct NoLeader {
    /// Election timeouts in it.
    timeouts: u32,
    /// The last word of each voter.
    result: BTreeMap<PeerId, VoteResult>,
    diagnosis: Option<Status>,
}

/// What a voter said.
#[derive(Debug)]
pub(crate) enum VoteResult {
    Granted,
    Rejected(Option<VoteRejection>),
    /// It agrees, but it lost its data.
    GrantedAfterDataLoss,
    /// It agrees, but has the data directory of another member.
    GrantedWithDirectoryOf(PeerId),
    /// It answers, but not for the member that was asked: there is another one at its address, for example.
    Error(String),
    /// There was no answer. The text says why.
    Unreachable(String),
}

/// Why a node does not stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignBlocker {
    NotVoter,
    LogDiverged,
    DataLoss,
    DiskStalled,
    DiskFull,
    GroupExists,
    /// For the first timeouts without a leader.
    Halted,
    LeaseActive,
    /// For this election timeout only.
    LowPriority,
}

/// The node that looks for a leader.
pub(crate) struct ElectionContext {
    pub(crate) me: PeerId,
    pub(crate) others: Vec<PeerId>,
    pub(crate) blocker: Option<CampaignBlocker>,
    pub(crate) has_log: bool,
    /// The newest configuration in its log is one without it.
    pub(crate) is_excluded: bool,
    /// Its members were named by hand, and have not elected a leader yet.
    pub(crate) has_forced_conf: bool,
    /// The member whose data directory this node has, if it is another one.
    pub(crate) directory_owner: Option<PeerId>,
}

impl NoLeader {
    /// A voter has answered, or has not.
    pub(crate) fn record(&mut self, peer: &PeerId, result: VoteResult) {
        self.result.insert(peer.clone(), result);
    }

    /// Whether any voter has said anything to this node.
    pub(crate) fn has_results(&self) -> bool {
        !self.result.is_empty()
    }

    /// An election timeout has passed.
    pub(crate) const fn on_election_timeout(&mut self) {
        self.timeouts += 1;
    }

    /// Whether it is time to say why there is no leader.
    pub(crate) const fn is_prolonged(&self) -> bool {
        self.timeouts >= 3
    }

    /// Whether a node may stand that should rather not lead: so long nobody else could.
    pub(crate) const fn allows_halted_candidate(&self) -> bool {
        self.timeouts >= 10
    }

    /// Whether to log it: first after three timeouts, then ever more rarely.
    pub(crate) const fn should_log(&self) -> bool {
        self.timeouts.is_multiple_of(3) && (self.timeouts / 3).is_power_of_two()
    }

    /// What was said last.
    pub(crate) const fn diagnosis(&self) -> Option<&Status> {
        self.diagnosis.as_ref()
    }

    /// There is a reason that no voter can know.
    pub(crate) fn set_diagnosis(&mut self, reason: Status) {
        self.diagnosis = Some(reason);
    }

    /// Says why there is no leader.
    pub(crate) fn diagnose(&mut self, context: &ElectionContext) -> Status {
        let text = match self.was_removed(context) {
            true => format!(
                "{} was removed from the group: stop it. If it shall be a member again, add it with `jraft-admin .. add`",
                context.me
            ),
            false => self.explain(context),
        };
        let reason = Status::new(RaftError::EAGAIN, text);
        self.diagnosis = Some(reason.clone());
        reason
    }

    /// The same in one word, as far as this node can know it.
    pub(crate) fn cause(&self, context: &ElectionContext) -> Cause {
        if let Some(blocker) = context.blocker {
            return blocker.cause();
        }
        let count = |predicate: fn(Option<&VoteResult>) -> bool| {
            context.others.iter().filter(|peer| predicate(self.result.get(*peer))).count()
        };
        let silent = count(|result| {
            matches!(result, None | Some(VoteResult::Unreachable(_) | VoteResult::Error(_)))
        });
        let lost = count(|result| {
            matches!(
                result,
                Some(VoteResult::GrantedAfterDataLoss | VoteResult::GrantedWithDirectoryOf(_))
            )
        });
        let voters = context.others.len() + 1;
        // All have to vote for the first leader of a group.
        let needs_all_votes = !context.has_log || context.has_forced_conf;
        let needed = if needs_all_votes { voters } else { voters / 2 + 1 };
        if voters - silent - lost < needed {
            return if silent > 0 { Cause::NoQuorum } else { Cause::DataLoss };
        }
        let is_rejected = |wanted: &[VoteRejection]| {
            let result = context.others.iter().filter_map(|peer| self.result.get(peer));
            result.into_iter().any(|result| match result {
                VoteResult::Rejected(Some(reason)) => wanted.contains(reason),
                _ => false,
            })
        };
        match () {
            () if is_rejected(&[VoteRejection::NewerLog, VoteRejection::BootstrapDenied]) => {
                Cause::StaleLog
            }
            () if is_rejected(&[VoteRejection::LeaseActive]) => Cause::WaitingForLease,
            () if is_rejected(&[VoteRejection::AlreadyVoted]) => Cause::SplitVote,
            () => Cause::Unknown,
        }
    }

    /// A removal that is not committed may still be undone. Then the others know this node.
    fn was_removed(&self, context: &ElectionContext) -> bool {
        context.is_excluded
            && (context.blocker == Some(CampaignBlocker::NotVoter) || self.is_unknown_to_others())
    }

    /// Whether a voter belongs to a group without this node.
    fn is_unknown_to_others(&self) -> bool {
        let is_unknown = |result: &VoteResult| {
            matches!(result, VoteResult::Rejected(Some(VoteRejection::NotMember)))
        };
        self.result.values().any(is_unknown)
    }

    /// Whether a voter has data that this node lacks, or knows of a member that has.
    fn is_rejected_for_stale_log(&self) -> bool {
        let has_data = |result: &VoteResult| {
            matches!(
                result,
                VoteResult::Rejected(Some(
                    VoteRejection::NewerLog | VoteRejection::BootstrapDenied
                ))
            )
        };
        self.result.values().any(has_data)
    }

    fn explain(&self, context: &ElectionContext) -> String {
        let mut parts = vec![format!("no leader for {} election timeouts", self.timeouts)];
        match context.blocker {
            Some(blocker) => {
                parts.push(format!(
                    "{} does not stand for election: {}",
                    context.me,
                    blocker.text()
                ));
            }
            None => {
                parts.extend(context.others.iter().filter_map(|peer| self.describe_result(peer)))
            }
        }
        if let Some(owner) = &context.directory_owner {
            parts.push(format!("its data directory belongs to {owner}"));
        }
        let lost = |result: &VoteResult| matches!(result, VoteResult::GrantedAfterDataLoss);
        let swapped = |result: &VoteResult| matches!(result, VoteResult::GrantedWithDirectoryOf(_));
        let is_apart = |result: &VoteResult| matches!(result, VoteResult::Error(reason) if reason.contains(OTHER_GROUP));
        let advice = match () {
            () if !context.has_log => self.bootstrap_advice(context),
            () if context.has_forced_conf && self.is_rejected_for_stale_log() => STALE_LOG_ADVICE,
            () if context.has_forced_conf => FORCED_CONF_ADVICE,
            () if context.directory_owner.is_some() || self.result.values().any(swapped) => {
                SWAP_ADVICE
            }
            () if self.result.values().any(lost) => DATA_LOSS_ADVICE,
            () if context.blocker == Some(CampaignBlocker::DataLoss) => DATA_LOSS_ADVICE,
            () if self.is_unknown_to_others() => REMOVED_ADVICE,
            () if self.result.values().any(is_apart) => CLUSTER_ID_ADVICE,
            () => "",
        };
        parts.join("; ") + advice
    }

    /// What a voter says, unless it agrees.
    fn describe_result(&self, peer: &PeerId) -> Option<String> {
        Some(match self.result.get(peer) {
            Some(VoteResult::Granted) => return None,
            Some(VoteResult::Rejected(reason)) => {
                format!("{peer} refuses{}", rejection_suffix(*reason))
            }
            Some(VoteResult::GrantedAfterDataLoss) => {
                format!("{peer} does not count, since it lost its data")
            }
            Some(VoteResult::GrantedWithDirectoryOf(owner)) => {
                format!("{peer} does not count, since it has the data directory of {owner}")
            }
            Some(VoteResult::Error(reason)) => format!("{peer} answers with an error ({reason})"),
            Some(VoteResult::Unreachable(reason)) => format!("{peer} does not answer ({reason})"),
            None => format!("{peer} has not answered"),
        })
    }

    /// What to do about a node without data. A missing member may have the only copy: first of all it must come back.
    fn bootstrap_advice(&self, context: &ElectionContext) -> &'static str {
        if self.is_unknown_to_others() {
            return ". This node has no data, and a node in its list belongs to a group without it. If this node shall join that group, add it with \
                    `jraft-admin .. add`. If not, correct the list";
        }
        if context.blocker == Some(CampaignBlocker::GroupExists) || self.is_rejected_for_stale_log()
        {
            return ". This node has no data, and another one has. Start all members that have data. If most of them are lost for ever, run \
                    `jraft-admin .. reset-peers` on one that has data";
        }
        ". This node has no data. A new group begins when all of its members are up. If a missing one has data, start it. Only if this \
         group never had data, name fewer members"
    }
}

impl CampaignBlocker {
    const fn cause(self) -> Cause {
        match self {
            Self::DataLoss | Self::GroupExists => Cause::DataLoss,
            Self::DiskStalled => Cause::DiskHung,
            Self::DiskFull => Cause::DiskFull,
            Self::Halted => Cause::StateMachineFailed,
            Self::LeaseActive => Cause::WaitingForLease,
            Self::NotVoter | Self::LogDiverged | Self::LowPriority => Cause::Unknown,
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::NotVoter => "it is no voter of its group under this name",
            Self::LogDiverged => "a leader contradicts what is committed here",
            Self::DataLoss => "it lost its data since it became a member",
            Self::DiskStalled => "its disk hangs",
            Self::DiskFull => "its disk is full",
            Self::GroupExists => "it has no data, and has heard of a member that has",
            Self::Halted => "its state machine has halted, so others should lead",
            Self::LeaseActive => "it has just started, or has granted a lease to a leader",
            Self::LowPriority => "it waits for members of higher priority",
        }
    }
}

/// The end of a sentence about a voter that refuses.
pub(crate) const fn rejection_suffix(reason: Option<VoteRejection>) -> &'static str {
    match reason {
        Some(VoteRejection::HasLeader) => ": it hears a leader",
        Some(VoteRejection::NewerLog) => ": it has entries that this node lacks",
        Some(VoteRejection::NotMember) => ": it does not know this node as a member",
        Some(VoteRejection::LeaseActive) => {
            ": it has just started, or has granted a lease to a leader"
        }
        Some(VoteRejection::AlreadyVoted) => ": it votes for another one, or is in a later term",
        Some(VoteRejection::BootstrapDenied) => ": it has heard of a member that has data",
        None => "",
    }
}

const SWAP_ADVICE: &str = ". Stop the nodes and give each one its own data directory. If the members have new addresses, see \"New addresses\" in \
    docs/operations.md";
const REMOVED_ADVICE: &str = ". It was probably removed from the group. If it shall be a member again, move its data directory away, start it without members, \
    and add it with `jraft-admin .. add`";
const FORCED_CONF_ADVICE: &str = ". Members that were named by hand elect their first leader when all of them run. If one is lost for ever, run \
    `jraft-admin .. reset-peers` without it";
const STALE_LOG_ADVICE: &str = ". Members that were named by hand follow the one with the newest data. If that does not lead soon, run \
    `jraft-admin .. reset-peers` on it, and name all members that run";
const CLUSTER_ID_ADVICE: &str = ". If this member has newer data than the others, run `jraft-admin .. reset-peers` on it, and name all members that run. \
    Otherwise see \"Two groups of one name\" in docs/operations.md";
const DATA_LOSS_ADVICE: &str = ". Start all members that have their data. If too few are left for ever, run `jraft-admin .. reset-peers` on the one \
    that has the most complete log, and name all members that run";
