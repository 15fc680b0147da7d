//! Membership changes by joint consensus (Raft thesis 4.3; `NodeImpl.ConfigurationCtx` in
//! SOFAJRaft).
//!
//! The [parent module](super) describes the stages of a change.
//!
//! For a new voter, catching up includes applying the log. Otherwise the group could move to
//! members whose state machines cannot load its snapshot or apply its commands.
//!
//! A removed voter still campaigns until it knows that its removal is committed. Otherwise the
//! group could deadlock, because the removed voters may be the only ones with the latest log (test
//! `membership::removed_leader_campaigns_if_removal_is_unreplicated`).

use jraft_spi::env::MonoTime;
use jraft_spi::message::ApplyProgress;
use jraft_spi::{
    Cause, Configuration, ConfigurationChange, ConfigurationEntry, ConfigurationError, LogEntry,
    LogId, LogIndex, PeerId,
};

use crate::effect::{ChangeError, ChangeResponder, Effect, Step};
use crate::leadership::{Change, ChangeStage, LeaderOnly, Leadership};
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The number of election timeouts for which a new voter may be unresponsive before the change is
/// aborted.
const CATCH_UP_TIMEOUTS: u32 = 5;
/// The number of consecutive failed requests to a new voter after which the change is aborted.
const MAX_CATCH_UP_ERRORS: u32 = 10;
/// A voter that lost its data does not count toward the quorum until it is *readmitted*. This is
/// the maximum number of callers that may wait for a readmission.
const MAX_READMISSION_WAITERS: usize = 64;

impl Leadership {
    /// Fails if a membership change is in progress, during which neither another change nor a
    /// transfer may start.
    pub(crate) fn check_no_membership_change(&self) -> Result<(), Reason> {
        match &self.change {
            Some(change) => Err(Reason::ChangeInProgress(Some(change.new_conf.clone()))),
            None => Ok(()),
        }
    }
}

impl NodeState {
    /// Returns the members. If `only_alive` is set, omits those that have not responded within the
    /// leader lease timeout.
    ///
    /// # Errors
    ///
    /// Returns [`Reason::NotLeader`] unless this node is the leader.
    pub fn list_members(&self, only_alive: bool, now: MonoTime) -> Result<Configuration, Reason> {
        if self.leadership.is_none() {
            return Err(Reason::NotLeader);
        }
        // `self.conf` is the active configuration entry. Its field `conf` holds the members, or the
        // new members if the entry is joint.
        let conf = &self.conf.conf;
        let filter_peers = |peers: &[PeerId]| {
            let filtered = peers.iter().filter(|peer| !only_alive || self.is_alive(peer, now));
            filtered.cloned().collect()
        };
        Ok(Configuration::new(filter_peers(conf.peers()), filter_peers(conf.learners())))
    }

    /// Starts a membership change. `responder` receives the outcome.
    pub(crate) fn on_change_members(
        &mut self,
        change: &ConfigurationChange,
        responder: ChangeResponder,
        step: &mut Step,
    ) {
        let new_conf = match self.plan_change(change) {
            Ok(new_conf) => new_conf,
            Err(reason) => {
                respond_to_change(responder, Err(ChangeError::Rejected(reason)), step);
                return;
            }
        };
        let last = self.log.last().index;
        let apply_target = self.committed();
        let leadership = self.leadership.required_mut();
        // A change that alters nothing succeeds as soon as all voters that lost their data are
        // readmitted.
        if new_conf.is_identical(&self.conf.conf) {
            if leadership.awaiting_readmission.is_empty() {
                respond_to_change(responder, Ok(new_conf), step);
            } else if leadership.readmission_waiters.len() < MAX_READMISSION_WAITERS {
                leadership.readmission_waiters.push(responder);
            } else {
                let error = ChangeError::Rejected(Reason::ChangeInProgress(None));
                respond_to_change(responder, Err(error), step);
            }
            return;
        }

        let new_members = [new_conf.peers(), new_conf.learners()].concat();
        leadership.add_replicators(new_members, last, step.now);
        leadership.change = Some(Box::new(Change {
            new_conf,
            stage: ChangeStage::CatchingUp,
            apply_target,
            forced: change.is_forced(),
            responder,
        }));
    }

    /// Returns the configuration that results from `change`, if the change can start now.
    ///
    /// The change cannot start until this leader has committed an entry of its own term, and with
    /// it the active configuration. Otherwise an uncommitted change from an earlier term could
    /// still take effect (see "bug in single-server membership changes" on the raft-dev list).
    fn plan_change(&self, change: &ConfigurationChange) -> Result<Configuration, Reason> {
        let Some(leadership) = &self.leadership else { return Err(Reason::NotLeader) };
        if leadership.transfer.is_some() {
            return Err(Reason::TransferInProgress);
        }
        leadership.check_no_membership_change()?;
        if !self.is_stable_conf_committed_in_term() {
            return Err(Reason::ChangeInProgress(None));
        }

        let new_conf = change.apply(&self.conf.conf).map_err(|error| match error {
            ConfigurationError::Mismatch { .. } => Reason::ConditionFailed(error.to_string()),
            _ => Reason::InvalidChange(error.to_string()),
        })?;
        self.check_founder_may_grow(&new_conf)?;
        match self.conf.conf.peers().iter().find(|peer| new_conf.is_learner(peer)) {
            Some(peer) => Err(Reason::InvalidChange(format!(
                "{peer} is a voter; remove it before adding it as a learner"
            ))),
            None => Ok(new_conf),
        }
    }

    /// Returns whether a new change is blocked only because this leader's first entry, or the entry
    /// of the previous change, is not committed yet. This condition is brief, so callers can retry.
    pub fn is_waiting_for_conf_commit(&self) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        !self.is_stable_conf_committed_in_term() && !leadership.is_changing_or_transferring()
    }

    /// Appends the new configuration once the new voters have caught up, or aborts the change.
    pub(crate) fn advance_conf_change(&mut self, step: &mut Step) {
        let Some(leadership) = &self.leadership else { return };
        let Some(change) = leadership.change.as_ref() else { return };
        // The leader also appends configuration entries that only record the members' incarnations.
        // `plan_change` does not wait for such an entry to commit, so wait for it here.
        if change.stage != ChangeStage::CatchingUp || self.committed() < self.conf.id.index {
            return;
        }

        assert!(
            self.conf.is_stable(),
            "a leader must leave a committed joint configuration at once"
        );
        let (added, removed) = change.new_conf.diff(&self.conf.conf);
        match self.is_ready_to_log(leadership, change, &added, step.now) {
            Ok(true) => {}
            Ok(false) => return,
            Err(reason) => {
                self.abort_change(reason, step);
                return;
            }
        }

        let new_conf = change.new_conf.clone();
        let is_joint = !(added.is_empty() && removed.is_empty());
        let old_conf = if is_joint { self.conf.conf.clone() } else { Configuration::default() };
        let change = self.leadership.as_mut().and_then(|leadership| leadership.change.as_mut());
        change.expect("a change must be in progress").stage = ChangeStage::Logged;
        self.append_conf(new_conf, old_conf, step);
    }

    /// Returns whether the `added` voters have caught up, so that `change` can be appended. Fails
    /// if the change must be aborted.
    fn is_ready_to_log(
        &self,
        leadership: &Leadership,
        change: &Change,
        added: &[PeerId],
        now: MonoTime,
    ) -> Result<bool, Reason> {
        let timeout = self.timing().election_timeout * CATCH_UP_TIMEOUTS;
        let mut have_log = true;
        for peer in added {
            let Some(replicator) = leadership.replicators.get(peer) else {
                return Err(Reason::NotCaughtUp(peer.clone(), None));
            };
            if !replicator.contact.has_responded_within(timeout, now) {
                return Err(Reason::NotCaughtUp(peer.clone(), replicator.contact.last_error()));
            }
            // A peer with a full disk responds for ever, and would block all other changes.
            let contact = &replicator.contact;
            if contact.rejects_entries() && replicator.error_count() >= MAX_CATCH_UP_ERRORS {
                return Err(Reason::NotCaughtUp(peer.clone(), contact.replication_error.clone()));
            }
            have_log &= replicator.has_been_sent_up_to(self.catch_up_index());
        }

        self.check_distinct_directories(leadership, &change.new_conf, added)?;
        let have_applied_log = self.have_new_voters_applied_log(leadership, change, added)?;
        if !have_log || !have_applied_log {
            return Ok(false);
        }
        if !change.forced {
            self.check_new_quorum(leadership, &change.new_conf, now)?;
        }
        Ok(true)
    }

    /// Fails if one of the `added` voters has the directory of another voter in `conf`, or a copy
    /// of it. The group would count two copies of its data where there may be only one.
    fn check_distinct_directories(
        &self,
        leadership: &Leadership,
        conf: &Configuration,
        added: &[PeerId],
    ) -> Result<(), Reason> {
        let incarnation =
            |voter| self.conf.incarnation(voter).or_else(|| leadership.incarnations.get(voter));
        for peer in added.iter().filter(|peer| incarnation(peer).is_some()) {
            let mut others = conf.peers().iter().filter(|other| *other != peer);
            if let Some(owner) = others.find(|other| incarnation(other) == incarnation(peer)) {
                return Err(Reason::DirectoryOfVoter(peer.clone(), owner.clone()));
            }
        }
        Ok(())
    }

    /// Returns the index up to which a peer must have been sent the log to count as caught up.
    pub(crate) fn catch_up_index(&self) -> LogIndex {
        LogIndex(self.log.last().index.0.saturating_sub(self.setup.options.catchup_margin))
    }

    /// Fails unless a quorum of the voters of `conf` responds and accepts entries. Without one, the
    /// configuration entry would not commit, and neither would any entry after it.
    fn check_new_quorum(
        &self,
        leadership: &Leadership,
        conf: &Configuration,
        now: MonoTime,
    ) -> Result<(), Reason> {
        let replicator = |peer: &PeerId| leadership.replicators.get(peer);
        let failure = |peer: &PeerId| {
            // An added voter has just caught up, and may still count as lagging.
            if !self.conf.contains(peer) {
                return None;
            }
            replicator(peer)?.lasting_error(self.timing(), now)
        };
        let is_available = |peer: &&PeerId| self.is_alive(peer, now) && failure(peer).is_none();
        let voters = conf.peers();
        let available = voters.iter().filter(is_available).count();
        if available >= conf.quorum() {
            return Ok(());
        }

        let error =
            |peer| replicator(peer)?.contact.last_error().or_else(|| failure(peer).cloned());
        let errors = voters.iter().filter_map(error).collect();
        Err(Reason::NewVotersLackQuorum { available, total: voters.len(), errors })
    }

    /// Returns whether the `added` voters have applied what was committed when the change began.
    /// Fails if one of them has halted or runs too old a version, or if no voter of the new
    /// configuration can apply entries.
    ///
    /// A halted leader skips this check. Its group already rejects commands, and must remain able
    /// to replace a lost member.
    fn have_new_voters_applied_log(
        &self,
        leadership: &Leadership,
        change: &Change,
        added: &[PeerId],
    ) -> Result<bool, Reason> {
        if change.forced || self.halted().is_some() {
            return Ok(true);
        }

        let progress = |peer: &PeerId| Some(&leadership.replicators.get(peer)?.state_machine);
        let reports = &leadership.reports;
        let halt = |peer: &PeerId| match progress(peer)? {
            ApplyProgress::Halted(reason) => {
                Some(Reason::VoterHalted(peer.clone(), reason.clone()))
            }
            _ => None,
        };
        let voters = change.new_conf.peers();
        if let Some(reason) = added.iter().find_map(halt) {
            return Err(reason);
        }
        if voters.iter().all(|peer| halt(peer).is_some() || reports.has_lost_database(peer)) {
            let lost_database = || Reason::VoterLostDatabase(voters[0].clone());
            return Err(voters.iter().find_map(halt).unwrap_or_else(lost_database));
        }

        // Only forwarding groups, which are the ones with a group time, record versions in the log.
        let has_versions = self.setup.has_group_time();
        if has_versions {
            for peer in added {
                self.check_new_voter_version(reports, peer)?;
            }
        }
        let is_behind = |peer: &PeerId| match progress(peer) {
            Some(ApplyProgress::Applied(index)) => *index < change.apply_target,
            // SOFAJRaft reports no progress. Wait for its versions, which exclude it.
            Some(_) => has_versions && reports.reported_versions(peer).is_none(),
            None => false,
        };
        Ok(!added.iter().any(is_behind))
    }

    /// Aborts a change that is not in the log yet.
    fn abort_change(&mut self, reason: Reason, step: &mut Step) {
        let leadership = self.leadership.required_mut();
        let change = leadership.change.take();
        let is_logged = change.as_ref().is_some_and(|change| change.stage == ChangeStage::Logged);
        assert!(!is_logged, "a change that may still commit must not be reported as rejected");
        leadership.drop_replicators_of_non_members(&self.conf);
        if let Some(change) = change {
            respond_to_change(change.responder, Err(ChangeError::Rejected(reason)), step);
        }
    }

    /// Cancels a change that is waiting for new voters. A change in the log cannot be cancelled.
    pub(crate) fn on_cancel_change(&mut self, step: &mut Step) -> Result<(), Reason> {
        let Some(leadership) = &self.leadership else { return Err(Reason::NotLeader) };
        match leadership.change.as_ref().map(|change| change.stage) {
            Some(ChangeStage::Logged) => Err(Reason::ChangeInProgress(None)),
            Some(ChangeStage::CatchingUp) => {
                self.abort_change(Reason::Cancelled, step);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Appends a configuration entry, which takes effect immediately. `old_conf` is empty unless
    /// the configuration is joint.
    pub(crate) fn append_conf(
        &mut self,
        conf: Configuration,
        old_conf: Configuration,
        step: &mut Step,
    ) {
        self.append_conf_entry(ConfigurationEntry::new(LogId::NONE, conf, old_conf), step);
    }

    /// Appends `entry` after adding the history ID and the members' known incarnations.
    /// Incarnations that `entry` already has are kept.
    pub(crate) fn append_conf_entry(&mut self, mut entry: ConfigurationEntry, step: &mut Step) {
        let id = LogId::new(self.log.last().index.next(), self.term);
        self.assert_conf_can_follow(&entry, id.index);
        self.record_incarnations(&mut entry);
        let entry = LogEntry::configuration(id, entry.to_peers());
        self.append_as_leader(vec![self.with_checksum(entry)], step);
    }

    /// Asserts the two rules by which the quorums of consecutive configurations overlap. Only a
    /// leader's first entry, which repeats the active configuration, may follow an uncommitted one.
    fn assert_conf_can_follow(&self, entry: &ConfigurationEntry, index: LogIndex) {
        let is_first = self.leadership.required().first_own_index_if_uncommitted() == Some(index);
        let is_previous_committed = self.committed() >= self.conf.id.index;
        assert!(is_first || is_previous_committed, "a configuration must follow a committed one");

        let (added, removed) = entry.conf.diff(&self.conf.conf);
        let keeps_voters = added.is_empty() && removed.is_empty();
        assert!(keeps_voters || !entry.is_stable(), "only a joint configuration may change voters");
    }

    /// Continues a membership change after the active configuration has committed, even if an
    /// earlier leader began it. Does nothing on a follower.
    pub(crate) fn on_conf_committed(&mut self, step: &mut Step) {
        let is_committed = self.committed() >= self.conf.id.index;
        assert!(is_committed, "a change must continue only from a committed configuration");
        let Some(leadership) = &mut self.leadership else { return };
        leadership.send_commit_index_to_removed_members(&self.conf, &self.log, step);
        leadership.drop_replicators_of_non_members(&self.conf);
        if !self.conf.is_stable() {
            let conf = self.conf.conf.clone();
            self.append_conf(conf, Configuration::default(), step);
            return;
        }

        self.finish_readmissions(step);
        let leadership = self.leadership.required_mut();
        if let Some(change) =
            leadership.change.take_if(|change| change.stage == ChangeStage::Logged)
        {
            let is_reached = change.new_conf.has_same_members(&self.log.last_conf().conf);
            debug_assert!(is_reached, "a change must succeed only with its own members");
            respond_to_change(change.responder, Ok(self.conf.conf.clone()), step);
        }
        if !self.conf.contains(self.me()) {
            self.leave_group(step);
        }
    }

    /// Transfers leadership after this leader was removed. Stepping down at once would leave the
    /// outcome of pending entries unknown, whereas a transfer gives them time to commit.
    fn leave_group(&mut self, step: &mut Step) {
        // A running transfer has a caller. It ends the leadership too, whether or not it succeeds.
        if self.leadership.required().transfer.is_some() {
            return;
        }
        match self.best_successor(step.now).map(|successor| successor.peer.clone()) {
            Some(successor) => self.start_own_transfer(successor, Cause::Removed, step),
            None => self.step_down(self.term, Reason::Removed, step),
        }
    }

    /// Called when this node steps down. Returns an error to the caller of the pending change, and
    /// to the callers that wait for a readmission. `ChangeError::Unknown` means that the operation
    /// may still complete under the next leader.
    pub(crate) fn abandon_conf_change(&mut self, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        for responder in leadership.readmission_waiters.drain(..) {
            respond_to_change(responder, Err(ChangeError::Unknown(Reason::SteppedDown)), step);
        }
        let Some(change) = leadership.change.take() else { return };
        let reason = Reason::SteppedDown;
        let error = match change.stage {
            ChangeStage::CatchingUp => ChangeError::Rejected(reason),
            ChangeStage::Logged => ChangeError::Unknown(reason),
        };
        respond_to_change(change.responder, Err(error), step);
    }

    /// Returns the leader, unless it is unresponsive or has lost its quorum.
    fn live_leader(&self, now: MonoTime) -> Option<PeerId> {
        let is_alive = match self.leadership {
            Some(_) => self.detect_quorum_loss(now).is_none(),
            None => self.is_leader_alive(now),
        };
        if is_alive { self.leader.clone() } else { None }
    }

    /// Forces `conf` as the configuration without consensus, after permanent quorum loss. `conf` is
    /// written to the log only once its members have elected a leader.
    pub(crate) fn on_reset_peers(
        &mut self,
        conf: Configuration,
        step: &mut Step,
    ) -> Result<(), Reason> {
        self.check_active()?;
        if let Some(reason) = self.lost_database_reason() {
            return Err(reason);
        }
        if let Some(leadership) = &self.leadership {
            leadership.check_no_membership_change()?;
        }
        if !conf.is_valid() {
            return Err(Reason::InvalidChange(format!(
                "{conf:?} has no voters, or lists a voter as a learner"
            )));
        }
        if !conf.contains(self.me()) {
            let message =
                format!("{} is not a voter in {conf}; send the request to one that is", self.me());
            return Err(Reason::InvalidChange(message));
        }
        let is_same = self.conf.is_stable() && self.conf.conf.is_identical(&conf);
        match self.live_leader(step.now) {
            Some(leader) if !is_same => return Err(Reason::HasLeader(leader)),
            Some(_) => return Ok(()),
            None if is_same && self.has_forced_conf() && self.data.divergence.is_none() => {
                return Ok(());
            }
            // Force the configuration even if the members are unchanged: some of them may have lost
            // their data, and would not count toward the quorum of the configuration in the log.
            None => {}
        }

        // Forcing a configuration clears `divergence`, the record of a conflict between this node's
        // committed log and a leader's log. Whether or not there was a conflict, `fork_history_id`
        // then gives the node a new history ID, which makes it reject the former members.
        self.clear_divergence();
        // The member with the right state may be among those that are lost.
        self.trust_state_at_next_start();
        self.force_conf(conf, step);
        self.fork_history_id(step);
        Ok(())
    }
}

pub(crate) fn respond_to_change(
    responder: ChangeResponder,
    result: Result<Configuration, ChangeError>,
    step: &mut Step,
) {
    step.push(Effect::RespondChange { responder, result });
}
