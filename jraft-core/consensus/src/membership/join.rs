//! Members that have seeds: how they create a group, join it, and move to another address.
//!
//! *Seeds* are addresses at which a member looks for its group. Unlike an initial configuration,
//! they never cause a bootstrap, so one command line is safe for the member's whole life. This
//! module has the decisions, and `service/seeds` in `jraft-core` sends the requests.
//!
//! # Creating the group
//!
//! An operator gives all waiting members the same initial configuration, which they keep only in
//! memory. An ordinary bootstrap follows, which needs all their votes. If all seeds have lost their
//! disks, only the requests of other members show that the group exists. `init` therefore waits
//! until each seed has listened for those.
//!
//! # Joining
//!
//! After every start, a member sends a [`JoinRequest`] to the leader, until that confirms its
//! membership. The member persists its address then, or when a committed configuration records its
//! directory. The leader distinguishes these cases:
//!
//! | the configuration lists | the directory has been a member | the leader |
//! | --- | --- | --- |
//! | the member's address | yes or no | changes nothing, and repairs the member if necessary |
//! | its directory, at another address | yes | replaces that address, unless it still responds |
//! | neither | no | adds the member, unless the quorum would then depend on it |
//! | neither | yes | refuses, because the member was removed |
//!
//! A voter raises the quorum for good, even if it was only a job that ran the same command for some
//! seconds. A new member is therefore a learner until it has run for [`LEARNER_TIME`], unless it is
//! a seed of the leader or the group has fewer than three voters. It repeats its request until the
//! leader has promoted it.
//!
//! Each change is an ordinary one, by joint consensus, so a wrong decision could not lose a write.
//! The tests are in `joining.rs`.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{
    Configuration, ConfigurationChange, Endpoint, HistoryId, LogId, LogIndex, NodeId, PeerId,
};
use serde::{Deserialize, Serialize};

use super::is_member;
use crate::effect::Step;
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::reason::Reason;
use crate::recovery::history_id::check_history;
use crate::recovery::lone_founder::MAX_LISTEN_TIME;
use crate::report::NodeReport;

/// What a member reports after [`JoinProgress::Refused`].
pub const REFUSED: &str = "this data directory is no longer that of a member: it was removed from \
    the group, or another directory has taken its place. To join as a new member, start with an \
    empty one";

/// How long a new member must have run to become a voter.
pub const LEARNER_TIME: Duration = Duration::from_secs(60);
/// A group with fewer voters tolerates no failure, so a new member becomes a voter at once.
const MIN_VOTERS: usize = 3;

/// Where a member looks for its group, and how it joins.
#[derive(Clone, Debug)]
pub struct Seeds {
    /// The addresses, which include that of the member itself.
    pub addresses: Vec<Endpoint>,
    /// Whether a new member becomes a learner instead of a voter.
    pub joins_as_learner: bool,
}

/// What a member reports to the leader about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The member's current address.
    pub peer: PeerId,
    /// The address at which its directory was last confirmed as a member, if it ever was.
    pub confirmed_as: Option<PeerId>,
    /// The ID of its data, or 0 if it has none.
    pub incarnation: u64,
    /// The history of its log.
    pub history_id: HistoryId,
    /// Its last entry.
    pub last_log: LogId,
    /// See [`Seeds::joins_as_learner`].
    pub joins_as_learner: bool,
    /// Whether it has joined as a new member to become a voter, and is not one yet. The leader
    /// promotes no other learner, because an operator may have chosen that role.
    #[serde(default)]
    pub seeks_vote: bool,
    /// Whether it has run for less than [`LEARNER_TIME`].
    #[serde(default)]
    pub is_recent: bool,
}

/// What the leader makes of a [`JoinRequest`].
#[derive(Debug, PartialEq)]
pub enum JoinDecision {
    /// The sender is a member.
    Member,
    /// The sender is a member once this change has committed.
    Change(ConfigurationChange),
    /// The sender's directory has been a member, and must not become one again by itself.
    Removed,
}

/// The result of a member's latest attempt to join.
#[derive(Debug)]
pub enum JoinProgress {
    /// The surveys of a node without data show only this history, or else none or several.
    Found(Option<u64>),
    /// This node has never been a member, and is about to ask for a vote.
    Unlisted,
    /// The leader has confirmed the membership, but may not have made this node a voter yet.
    Added,
    /// The leader has confirmed the membership, and this node has the role that it asks for.
    Confirmed,
    /// This node has a copy of the directory of that member, which is running.
    Copy(PeerId),
    /// The leader has decided on [`JoinDecision::Removed`].
    Refused,
    /// The attempt has failed, with this explanation for the operator.
    Failed(String),
}

impl NodeState {
    /// Returns whether this node was started with seeds.
    pub fn has_seeds(&self) -> bool {
        self.setup.seeds.is_some()
    }

    /// Records the start of this node.
    pub(crate) fn start_joining(&mut self, now: MonoTime) {
        self.membership.started_at = now;
        self.membership.seeks_vote &= self.has_seeds() && !self.joins_as_learner();
    }

    fn joins_as_learner(&self) -> bool {
        self.setup.seeds.as_ref().is_some_and(|seeds| seeds.joins_as_learner)
    }

    /// Returns the time within which a member that has no leader would ask this node for its vote.
    fn listen_time(&self) -> Duration {
        let max_delay = Duration::from_millis(self.setup.options.raft.max_election_delay_ms);
        self.timing().election_timeout + max_delay + MAX_LISTEN_TIME
    }

    /// Fills in the fields of `report` by which `init` and other members find the group.
    pub(crate) fn add_seeds_to_report(&self, now: MonoTime, report: &mut NodeReport) {
        let Some(seeds) = &self.setup.seeds else { return };
        report.seeds.clone_from(&seeds.addresses);
        report.joins_as_learner = seeds.joins_as_learner;
        if !self.has_log() {
            report.is_listening = now < self.membership.started_at + self.listen_time();
            report.known_member = self.member_of_existing_group(now).cloned();
        }
    }

    /// Sets the initial configuration, with which this node then bootstraps the group.
    /// `incarnation` is the one that the operator has seen here.
    pub(crate) fn on_init(
        &mut self,
        members: Configuration,
        incarnation: u64,
        step: &mut Step,
    ) -> Result<(), Reason> {
        self.check_active()?;
        if let Some(member) = self.member_of_existing_group(step.now) {
            return Err(Reason::GroupExists(member.clone()));
        }
        let invalid =
            |problem: &str| Err(Reason::InvalidChange(format!("{} {problem}", self.me())));
        if !self.has_seeds() {
            return invalid("was started without seeds");
        }
        if incarnation != self.data.incarnation {
            return invalid("has another data directory than a moment ago");
        }
        let is_listed = members.contains(self.me()) || members.is_learner(self.me());
        if !members.is_valid() || !is_listed {
            return invalid(&format!("cannot create a group of {members}"));
        }

        // Two bootstraps that overlap in this node could both succeed.
        let pending = &self.membership.initial_conf;
        if pending.has_same_members(&members) {
            return Ok(());
        }
        if !pending.is_empty() {
            return invalid(&format!(
                "is creating a group of {pending}; restart it to cancel that"
            ));
        }
        self.membership.initial_conf = members;
        self.reload_conf(step);
        self.campaign_without_timeout(step);
        Ok(())
    }

    /// Returns a node that is or was in a group with this name, if this node knows any.
    fn member_of_existing_group(&self, now: MonoTime) -> Option<&PeerId> {
        let has_been_member =
            self.has_log() || self.data.lost_data || self.membership.confirmed_as.is_some();
        let me = has_been_member.then(|| self.me());
        // A rejected leader comes first, because only this report makes the next survey ask it.
        let rejected = self.rejected_leaders(now).last().map(|(leader, _)| leader);
        rejected.or(me).or(self.leader.as_ref()).or_else(|| self.recent_candidate_with_log(now))
    }

    /// Returns the request with which this node asks the leader about its membership.
    pub fn join_request(&self, now: MonoTime) -> JoinRequest {
        JoinRequest {
            peer: self.me().clone(),
            confirmed_as: self.membership.confirmed_as.clone().or_else(|| self.recorded_address()),
            incarnation: self.data.incarnation,
            history_id: self.history_id(),
            last_log: self.log.last(),
            joins_as_learner: self.joins_as_learner(),
            seeks_vote: self.membership.seeks_vote,
            is_recent: now < self.membership.started_at + LEARNER_TIME,
        }
    }

    /// Returns the last address at which this node's log lists its directory as a voter. A member
    /// that has run without seeds has no other record of that.
    fn recorded_address(&self) -> Option<PeerId> {
        let stable = self.log.confs_since(LogIndex::ZERO).filter(|conf| conf.is_stable());
        let recorded = stable.flat_map(|conf| conf.incarnations.iter());
        let (address, _) = recorded.filter(|(_, id)| **id == self.data.incarnation).last()?;
        Some(address.clone())
    }

    /// Decides about `request`, by the table in the module's description. The caller must have
    /// confirmed the leadership since the request arrived.
    ///
    /// # Errors
    ///
    /// Fails if the sender should retry later: this node is not the leader, a change is in
    /// progress, or the sender's directory or address conflicts with the configuration.
    pub fn decide_join(
        &self,
        request: &JoinRequest,
        now: MonoTime,
    ) -> Result<JoinDecision, Reason> {
        let Some(leadership) = &self.leadership else { return Err(Reason::NotLeader) };
        let JoinRequest { peer, incarnation, history_id, last_log, .. } = request;
        let sender = NodeId::new(self.id().group.clone(), peer.clone());
        check_history(*history_id, *last_log, LogIndex::ZERO, leadership.outbound.history_id)
            .map_err(|mismatch| Reason::HistoryIdMismatch(sender, mismatch))?;
        if !self.is_stable_conf_committed_in_term() {
            return Err(Reason::ChangeInProgress(None));
        }

        // A configuration records no incarnations of learners.
        let is_old_learner = |old: &PeerId| old != peer && self.conf.is_learner(old);
        let old_learner = request.confirmed_as.clone().filter(is_old_learner);
        let old_address = self.directory_owner(peer, *incarnation).or(old_learner);
        let decision = if is_member(&self.conf, peer) {
            self.check_listed_member(request, old_address)?;
            self.decide_promotion(request, now)?
        } else {
            self.decide_admission(request, old_address, now)?
        };
        let JoinDecision::Change(change) = decision else { return Ok(decision) };
        if !self.has_seeds() {
            return Err(Reason::LeaderWithoutSeeds(self.me().clone()));
        }
        leadership.check_no_membership_change()?;
        Ok(JoinDecision::Change(change.only_if(self.conf.conf.clone())))
    }

    /// Decides about a sender that is a member.
    fn decide_promotion(
        &self,
        request: &JoinRequest,
        now: MonoTime,
    ) -> Result<JoinDecision, Reason> {
        if !(request.seeks_vote && self.conf.is_learner(&request.peer) && self.may_vote(request)) {
            return Ok(JoinDecision::Member);
        }
        self.check_quorum_without_new_voter(now)?;
        Ok(JoinDecision::Change(ConfigurationChange::promote(request.peer.clone())))
    }

    /// Decides about a sender whose address the configuration does not list. It may list its
    /// directory at an `old_address`.
    fn decide_admission(
        &self,
        request: &JoinRequest,
        old_address: Option<PeerId>,
        now: MonoTime,
    ) -> Result<JoinDecision, Reason> {
        let peer = request.peer.clone();
        Ok(JoinDecision::Change(match old_address {
            Some(old) if self.is_alive(&old, now) => return Err(Reason::OldAddressResponds(old)),
            Some(old) => self.replacement(old, peer),
            None if self.has_been_member(request) => return Ok(JoinDecision::Removed),
            None if !self.may_vote(request) => ConfigurationChange::add_learners([peer]),
            None => {
                self.check_quorum_without_new_voter(now)?;
                ConfigurationChange::add_peers([peer])
            }
        }))
    }

    /// Fails unless the sender, whose address the configuration lists, is that member and stays it.
    /// The configuration may list its directory at an `old_address` too.
    fn check_listed_member(
        &self,
        request: &JoinRequest,
        old_address: Option<PeerId>,
    ) -> Result<(), Reason> {
        let JoinRequest { peer, incarnation, .. } = request;
        let is_recorded = self.conf.incarnation(peer) == Some(*incarnation);
        if let Some(old) = old_address.filter(|_| !is_recorded) {
            return Err(Reason::AddressInUse(peer.clone(), old));
        }
        // Its directory is not yet that of a member, and would join anew at another address.
        if !self.conf.matches_incarnation(peer, *incarnation) {
            return Err(Reason::BeingRepaired(peer.clone()));
        }
        let leadership = self.leadership.required();
        let stays = |conf: &Configuration| conf.contains(peer) || conf.is_learner(peer);
        if leadership.change.as_ref().is_some_and(|change| !stays(&change.new_conf)) {
            leadership.check_no_membership_change()?;
        }
        Ok(())
    }

    /// Returns whether the sender, which is a new member, is due to become a voter.
    fn may_vote(&self, request: &JoinRequest) -> bool {
        let mut seeds = self.setup.seeds.iter().flat_map(|seeds| &seeds.addresses);
        let is_seed = seeds.any(|seed| seed.is_same_address(request.peer.endpoint()));
        let is_needed = self.conf.conf.peers().len() < MIN_VOTERS;
        !request.joins_as_learner && (!request.is_recent || is_seed || is_needed)
    }

    /// Fails if a voter is unavailable, and the others would not be a quorum beside a new voter. A
    /// process that joins and then fails must not stop a group that was serving without it.
    fn check_quorum_without_new_voter(&self, now: MonoTime) -> Result<(), Reason> {
        let voters = self.conf.conf.peers();
        let (alive, unavailable): (Vec<_>, Vec<_>) =
            voters.iter().partition(|voter| self.is_alive(voter, now));
        let new_size = voters.len() + 1;
        match unavailable.first() {
            Some(&voter) if alive.len() <= new_size / 2 => {
                Err(Reason::VoterUnavailable(voter.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the change that gives the voter or learner `old` the address `new`.
    fn replacement(&self, old: PeerId, new: PeerId) -> ConfigurationChange {
        if self.conf.contains(&old) {
            return ConfigurationChange::replace(old, new);
        }
        let others = self.conf.conf.learners().iter().filter(|learner| **learner != old);
        ConfigurationChange::set_learners(others.cloned().chain([new]).collect::<Vec<_>>())
    }

    /// Returns whether the directory of the sender has been a member. The sender may not know, if
    /// it has stopped right after it was added.
    fn has_been_member(&self, request: &JoinRequest) -> bool {
        let mut recorded =
            self.log.confs_since(LogIndex::ZERO).flat_map(|conf| conf.incarnations.iter());
        request.confirmed_as.is_some() || recorded.any(|(_, id)| *id == request.incarnation)
    }

    /// Records the result of an attempt to join.
    pub(crate) fn on_join_progress(&mut self, progress: JoinProgress, step: &mut Step) {
        match progress {
            JoinProgress::Found(history) => self.membership.found_history = history,
            JoinProgress::Unlisted => {
                self.membership.seeks_vote = true;
                self.mark_membership_changed();
            }
            JoinProgress::Failed(problem) => self.membership.join_problem = Some(problem),
            JoinProgress::Copy(original) => self.stop_as_copy(original, step),
            JoinProgress::Refused => {
                self.membership.join_problem = None;
                self.membership.is_join_refused = true;
            }
            JoinProgress::Added | JoinProgress::Confirmed => {
                self.membership.join_problem = None;
                if self.role.is_active() && self.membership.copy_of.take().is_some() {
                    self.mark_membership_changed();
                }
                self.confirm_membership(matches!(progress, JoinProgress::Confirmed));
            }
        }
    }

    /// Persists that this directory is a member at this address, so that it does not join again
    /// after a removal. With `has_final_role`, it stops seeking a vote.
    pub(crate) fn confirm_membership(&mut self, has_final_role: bool) {
        let stops_seeking = has_final_role && self.membership.seeks_vote;
        if (self.is_joining() || stops_seeking) && self.role.is_active() {
            self.membership.confirmed_as = Some(self.me().clone());
            self.membership.seeks_vote &= !has_final_role;
            self.mark_membership_changed();
        }
    }

    /// Returns why this node is still a learner, if it has joined to become a voter.
    pub(crate) fn promotion_warning(&self) -> Option<String> {
        let is_waiting = self.membership.seeks_vote
            && !self.membership.is_join_refused
            && self.conf.is_learner(self.me());
        is_waiting.then(|| match &self.membership.join_problem {
            Some(problem) => format!("is still a learner: {problem}"),
            None => format!("is a learner until it has run for {LEARNER_TIME:?}, and then a voter"),
        })
    }

    /// Returns whether this node has seeds, and has not been confirmed as a member at its address.
    pub(crate) fn is_joining(&self) -> bool {
        self.has_seeds() && self.membership.confirmed_as.as_ref() != Some(self.me())
    }

    /// Returns why this node has not joined, unless its own configuration lists it with its data.
    pub fn join_problem(&self) -> Option<&str> {
        if self.membership.is_join_refused {
            return Some(REFUSED);
        }
        let has_moved = self.directory_owner(self.me(), self.data.incarnation).is_some();
        let is_outside = has_moved || self.copy_of().is_some() || !is_member(&self.conf, self.me());
        self.membership.join_problem.as_deref().filter(|_| is_outside)
    }
}
