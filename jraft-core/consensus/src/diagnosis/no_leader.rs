//! Diagnoses why a group has no leader. The inputs are the voters' last responses, and any
//! condition that prevents this node from campaigning.

use std::collections::BTreeMap;

use jraft_spi::message::VoteRejection;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, PeerId, RaftError, Status};

use crate::reason::HISTORY_ID_MISMATCH;

/// The state of the current period without a leader.
#[derive(Debug, Default)]
pub(crate) struct NoLeader {
    /// The number of election timeouts so far.
    timeouts: u32,
    /// The result of the last vote request to each voter.
    results: BTreeMap<PeerId, VoteResult>,
    diagnosis: Option<Status>,
    /// Whether `diagnosis` describes a leader that this node has rejected since the last timeout.
    has_rejected_leader: bool,
}

/// The result of a vote or pre-vote request.
#[derive(Debug)]
pub(crate) enum VoteResult {
    Granted,
    Rejected(Option<VoteRejection>),
    /// The voter lost its data. It rejected the request, or its vote does not count.
    LostData,
    /// Granted, but it does not count because the voter is using a data directory that belongs to
    /// the given member.
    GrantedWithDirectoryOf(PeerId),
    /// The peer responded with an error, for example because another node runs at that address.
    Error(String),
    /// The peer belongs to another history, and rejected the request with this message.
    HistoryIdMismatch(String),
    /// There was no response, because of this error.
    Unreachable(String),
}

impl VoteResult {
    pub(crate) const fn rejected(reason: Option<VoteRejection>) -> Self {
        match reason {
            Some(VoteRejection::DataLoss) => Self::LostData,
            reason => Self::Rejected(reason),
        }
    }

    /// Classifies a failed request. `error` is `None` for a response of an unexpected type.
    pub(crate) fn failed(error: Option<RpcError>) -> Self {
        match error {
            Some(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {
                Self::Error(format!("not a member of this group: {}", status.message()))
            }
            Some(RpcError::Remote(status)) if status.is(HISTORY_ID_MISMATCH) => {
                Self::HistoryIdMismatch(status.message().to_owned())
            }
            Some(RpcError::Remote(status)) => Self::Error(status.message().to_owned()),
            Some(error) => Self::Unreachable(error.to_string()),
            None => Self::Error("unexpected response type".to_owned()),
        }
    }
}

/// A condition that prevents a node from campaigning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignBlocker {
    NotVoter,
    LogDiverged,
    DataLoss,
    DatabaseLost,
    DiskStalled,
    DiskFull,
    PersistingVote,
    /// This node has no log, but has seen that another member has one, so it must not bootstrap the
    /// group again.
    GroupExists,
    /// A [lone founder](crate::recovery::lone_founder) has just started without data.
    Listening,
    /// A lone founder has created a second group.
    VoterOfOtherGroup,
    /// The state machine has halted. This stops being a blocker once the group has had no leader
    /// for a long time (see [`NoLeader::allows_halted_candidate`]).
    Halted,
    LeaseActive,
    /// Members with a higher election priority get to campaign first. This is evaluated again at
    /// each election timeout.
    LowPriority,
}

/// The facts about the local node that the diagnosis needs.
pub(crate) struct ElectionContext {
    pub(crate) me: PeerId,
    pub(crate) other_voters: Vec<PeerId>,
    pub(crate) blocker: Option<CampaignBlocker>,
    pub(crate) has_log: bool,
    /// Whether the latest configuration in this node's log excludes it.
    pub(crate) is_excluded_from_conf: bool,
    /// Whether this node's configuration was forced with `reset-peers`, and no leader has been
    /// elected since.
    pub(crate) has_forced_conf: bool,
    /// The owner of this node's data directory, if the directory belongs to another member.
    pub(crate) directory_owner: Option<PeerId>,
    /// A candidate with a non-empty log that requested a vote recently.
    pub(crate) candidate_with_log: Option<PeerId>,
}

impl NoLeader {
    /// Ends the period without a leader, and discards what is known about it.
    pub(crate) fn on_new_leader(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn record(&mut self, peer: &PeerId, result: VoteResult) {
        self.results.insert(peer.clone(), result);
    }

    /// Returns whether any vote request has completed or failed.
    pub(crate) fn has_vote_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub(crate) const fn on_election_timeout(&mut self) {
        self.timeouts += 1;
    }

    /// Returns whether the group has been without a leader long enough to report a diagnosis.
    pub(crate) const fn is_prolonged(&self) -> bool {
        self.timeouts >= 3
    }

    /// Returns whether the group has been without a leader for so long that even a halted node
    /// should campaign.
    pub(crate) const fn allows_halted_candidate(&self) -> bool {
        self.timeouts >= 10
    }

    /// Returns whether to log the diagnosis: after 3 timeouts, and then at doubling intervals.
    pub(crate) const fn should_log(&self) -> bool {
        self.timeouts.is_multiple_of(3) && (self.timeouts / 3).is_power_of_two()
    }

    /// Returns the latest diagnosis.
    pub(crate) const fn diagnosis(&self) -> Option<&Status> {
        self.diagnosis.as_ref()
    }

    /// Sets a diagnosis that does not depend on the voters.
    pub(crate) fn set_diagnosis(&mut self, reason: &Status) {
        let message = format!("no leader since it started: {}", reason.message());
        self.diagnosis = Some(Status::new(reason.error(), message));
    }

    /// Records that this node rejected a request of `leader` for `reason`. That explains the
    /// missing leader better than the results of vote requests do.
    pub(crate) fn on_leader_rejected(&mut self, leader: &PeerId, reason: &Status) {
        // Discarding data helps only if the histories differ.
        let advice = if reason.is(RaftError::ESTALE) { REJECTED_LEADER_ADVICE } else { "" };
        let reason = reason.message();
        let message = format!("rejected the leader {leader} ({reason}){advice}");
        self.diagnosis = Some(Status::new(RaftError::EAGAIN, message));
        self.has_rejected_leader = true;
    }

    /// Updates and returns the diagnosis.
    pub(crate) fn diagnose(&mut self, context: &ElectionContext) -> Status {
        if std::mem::take(&mut self.has_rejected_leader)
            && let Some(diagnosis) = &self.diagnosis
        {
            return diagnosis.clone();
        }
        let message = if self.was_removed(context) {
            format!(
                "{} was removed from the group; stop it, or add it again with `jraft-admin \
                 .. add`",
                context.me
            )
        } else {
            self.explain(context)
        };
        let reason = Status::new(RaftError::EAGAIN, message);
        self.diagnosis = Some(reason.clone());
        reason
    }

    /// Returns the most likely cause, as far as it can be determined locally.
    pub(crate) fn cause(&self, context: &ElectionContext) -> Cause {
        if let Some(blocker) = context.blocker {
            return blocker.cause();
        }

        let mut unresponsive_voters = 0;
        let mut voters_without_data = 0;
        let mut rejections = Vec::new();
        for voter in &context.other_voters {
            match self.results.get(voter) {
                None
                | Some(
                    VoteResult::Unreachable(_)
                    | VoteResult::Error(_)
                    | VoteResult::HistoryIdMismatch(_),
                ) => unresponsive_voters += 1,
                Some(VoteResult::LostData | VoteResult::GrantedWithDirectoryOf(_)) => {
                    voters_without_data += 1;
                }
                Some(VoteResult::Rejected(Some(reason))) => rejections.push(*reason),
                Some(VoteResult::Granted | VoteResult::Rejected(None)) => {}
            }
        }

        let voters = context.other_voters.len() + 1;
        // The first election of a new group, or of a forced configuration, needs every voter's
        // vote.
        let needs_all_votes = !context.has_log || context.has_forced_conf;
        let votes_needed = if needs_all_votes { voters } else { voters / 2 + 1 };
        if voters - unresponsive_voters - voters_without_data < votes_needed {
            return if unresponsive_voters > 0 { Cause::NoQuorum } else { Cause::DataLoss };
        }

        if rejections.contains(&VoteRejection::NewerLog)
            || rejections.contains(&VoteRejection::BootstrapDenied)
        {
            Cause::StaleLog
        } else if rejections.contains(&VoteRejection::LeaseActive) {
            Cause::WaitingForLease
        } else if rejections.contains(&VoteRejection::AlreadyVoted) {
            Cause::SplitVote
        } else {
            Cause::Unknown
        }
    }

    /// Returns whether this node was removed from the group. An uncommitted removal can be
    /// reverted. It therefore does not count while the other voters still accept this node as a
    /// member.
    fn was_removed(&self, context: &ElectionContext) -> bool {
        context.is_excluded_from_conf
            && (context.blocker == Some(CampaignBlocker::NotVoter)
                || self.is_rejected_as_non_member())
    }

    /// Returns a voter that rejected this node's last request for `reason`.
    fn voter_that_rejected(&self, reason: VoteRejection) -> Option<&PeerId> {
        self.results.iter().find_map(|(peer, result)| {
            matches!(result, VoteResult::Rejected(Some(given)) if *given == reason).then_some(peer)
        })
    }

    /// Returns whether a voter rejected this node as a non-member.
    pub(crate) fn is_rejected_as_non_member(&self) -> bool {
        self.voter_that_rejected(VoteRejection::NotMember).is_some()
    }

    /// Lists what prevents an election, followed by advice for the operator.
    fn explain(&self, context: &ElectionContext) -> String {
        let mut parts = vec![format!("no leader for {} election timeouts", self.timeouts)];
        match context.blocker {
            Some(blocker) => {
                parts.push(format!("{} cannot campaign: {}", context.me, blocker.description()));
            }
            None => {
                let voters = context.other_voters.iter();
                parts.extend(voters.filter_map(|voter| self.describe_result(voter)));
            }
        }
        if let Some(owner) = &context.directory_owner {
            parts.push(format!("this node's data directory belongs to {owner}"));
        }

        let problems = parts.join("; ");
        if !context.has_log && context.blocker != Some(CampaignBlocker::DataLoss) {
            return format!("{problems}. {}", self.bootstrap_advice(context));
        }
        problems + self.advice(context).unwrap_or_default()
    }

    /// Returns advice for a node that has data, or knows that it has lost some.
    fn advice(&self, context: &ElectionContext) -> Option<&'static str> {
        let results = || self.results.values();
        let has_lost_data = results().any(|result| matches!(result, VoteResult::LostData))
            || context.blocker == Some(CampaignBlocker::DataLoss);
        let has_swapped_directory = context.directory_owner.is_some()
            || results().any(|result| matches!(result, VoteResult::GrantedWithDirectoryOf(_)));
        let has_other_history =
            results().any(|result| matches!(result, VoteResult::HistoryIdMismatch(_)));
        let has_stale_log = self.voter_that_rejected(VoteRejection::NewerLog).is_some();

        let advice = if context.blocker == Some(CampaignBlocker::DatabaseLost) {
            DATABASE_ADVICE
        } else if context.has_forced_conf && has_other_history {
            OTHER_BACKUP_ADVICE
        } else if context.has_forced_conf && has_stale_log {
            STALE_LOG_ADVICE
        } else if context.has_forced_conf {
            FORCED_CONF_ADVICE
        } else if has_swapped_directory {
            SWAP_ADVICE
        } else if has_lost_data {
            DATA_LOSS_ADVICE
        } else if self.is_rejected_as_non_member() {
            REMOVED_ADVICE
        } else if has_other_history {
            HISTORY_ID_ADVICE
        } else {
            return None;
        };
        Some(advice)
    }

    /// Describes a voter's last result. Returns `None` if it granted a valid vote.
    fn describe_result(&self, peer: &PeerId) -> Option<String> {
        Some(match self.results.get(peer) {
            Some(VoteResult::Granted) => return None,
            Some(VoteResult::Rejected(reason)) => {
                format!("{peer} rejected the vote request{}", rejection_suffix(*reason))
            }
            Some(VoteResult::LostData) => {
                format!("{peer} is excluded from the quorum because it lost its data")
            }
            Some(VoteResult::GrantedWithDirectoryOf(owner)) => {
                format!(
                    "{peer} is excluded from the quorum because it has the data directory of {owner}"
                )
            }
            Some(VoteResult::Error(reason) | VoteResult::HistoryIdMismatch(reason)) => {
                format!("{peer} responded with an error ({reason})")
            }
            Some(VoteResult::Unreachable(reason)) => format!("{peer} is unreachable ({reason})"),
            None => format!("{peer} has not responded"),
        })
    }

    /// Returns advice for a node without data. An unreachable member may have the only copy of the
    /// group's data, so the advice is to start such members before changing the configuration.
    fn bootstrap_advice(&self, context: &ElectionContext) -> String {
        if self.is_rejected_as_non_member() {
            return "This node has no data, and one of its peers belongs to a group that excludes \
                    it. To join that group, add this node with `jraft-admin .. add`. Otherwise \
                    correct the peer list"
                .to_owned();
        }
        let candidate = context.candidate_with_log.as_ref();
        if let Some(peer) = candidate.or_else(|| self.voter_that_rejected(VoteRejection::NewerLog))
        {
            return format!(
                "{peer} has data of a group with this name. Check that this member's volume is \
                 mounted, and start all members that have data. If a majority is permanently \
                 lost, run `jraft-admin .. reset-peers`, listing all running members. If that \
                 group was destroyed, stop {peer}, and discard its data for this group"
            );
        }
        if let Some(voter) = self.voter_that_rejected(VoteRejection::BootstrapDenied) {
            return format!("The status of {voter} names that member, and the remedy");
        }
        "This node has no data. A new group bootstraps when all of its members are up. If a \
         missing member has data, start it. Configure fewer members only if this group never had \
         data"
            .to_owned()
    }
}

impl CampaignBlocker {
    const fn cause(self) -> Cause {
        match self {
            Self::DataLoss | Self::DatabaseLost => Cause::DataLoss,
            Self::GroupExists | Self::VoterOfOtherGroup => Cause::DataLoss,
            Self::DiskStalled | Self::PersistingVote => Cause::DiskHung,
            Self::DiskFull => Cause::DiskFull,
            Self::Halted => Cause::StateMachineFailed,
            Self::LeaseActive => Cause::WaitingForLease,
            Self::NotVoter | Self::LogDiverged | Self::LowPriority | Self::Listening => {
                Cause::Unknown
            }
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::NotVoter => "its peer ID is not a voter in the configuration",
            Self::LogDiverged => "a leader's log conflicts with its committed entries",
            Self::DataLoss => "it lost its data since it became a member",
            Self::DatabaseLost => "its database is lost, stale or corrupt",
            Self::DiskStalled => "its disk is stalled",
            Self::DiskFull => "its disk is full",
            Self::PersistingVote => "its disk has not yet persisted its term and vote",
            Self::GroupExists => "it has no data, but another member does",
            Self::Listening => "it has no data, and first listens for a leader",
            Self::VoterOfOtherGroup => "another group with this name counts it as a voter",
            Self::Halted => "its state machine has halted, so it defers to other members",
            Self::LeaseActive => "it has just started, or has granted a lease to a leader",
            Self::LowPriority => "it is waiting for members with a higher priority",
        }
    }
}

/// Returns a message suffix that explains a vote rejection.
pub(crate) const fn rejection_suffix(reason: Option<VoteRejection>) -> &'static str {
    match reason {
        Some(VoteRejection::HasLeader) => ": it has a live leader",
        Some(VoteRejection::NewerLog) => ": it has entries that this node lacks",
        Some(VoteRejection::NotMember) => ": this node is not in its configuration",
        Some(VoteRejection::LeaseActive) => {
            ": it has just started, or has granted a lease to a leader"
        }
        Some(VoteRejection::AlreadyVoted) => {
            ": it voted for another candidate, or has a higher term"
        }
        Some(VoteRejection::BootstrapDenied) => ": it knows of a member that has data",
        Some(VoteRejection::DataLoss) => ": it lost data, and has not been readmitted",
        Some(VoteRejection::PersistingVote) => ": its disk has not yet persisted its term and vote",
        None => "",
    }
}

const SWAP_ADVICE: &str = ". If the members have new addresses, see \
    docs/tasks/members.md#changing-addresses. Otherwise stop the nodes and give each one its own data \
    directory";
const REMOVED_ADVICE: &str = ". This node was probably removed from the group. To add it again, discard its data for this group \
 (see docs/tasks/disk.md#discarding-a-members-data), start it without initial members, and \
 run `jraft-admin .. add`";
const FORCED_CONF_ADVICE: &str = ". A forced configuration elects its first leader only when all of its members are up. If \
 one is permanently lost, run `jraft-admin .. reset-peers` without it";
const STALE_LOG_ADVICE: &str = ". A forced configuration elects the member with the most recent log. If that member does \
 not become leader soon, run `jraft-admin .. reset-peers` on it, listing all running members";
const REJECTED_LEADER_ADVICE: &str = ". To join that leader's group, stop this node, discard its data for this group, and start it \
 without a backup. Keep a copy, which may hold writes that the group lacks; see \
 docs/tasks/divergence.md#split-brain";
const OTHER_BACKUP_ADVICE: &str = ". All members must start from the same history, so choose the data to keep; `jraft-admin .. \
 status` shows each member's last entry. Stop each member that has other data, discard its data \
 for this group (see docs/tasks/disk.md#discarding-a-members-data), and start it without a \
 backup, or with the chosen one";
const HISTORY_ID_ADVICE: &str = ". If this member has newer data than the others, and `jraft-admin .. status` reports no split \
 brain, run `jraft-admin .. reset-peers`, listing all running members. Otherwise see \
 docs/tasks/divergence.md#split-brain";
const DATABASE_ADVICE: &str = ". See docs/tasks/disk.md#lost-and-swapped-databases";
const DATA_LOSS_ADVICE: &str = ". Start all members that still have their data, each with the directory that it had when the \
 group was last healthy. If the quorum is permanently lost, run `jraft-admin .. reset-peers`, \
 listing all running members";
