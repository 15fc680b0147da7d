//! Excludes voters that lost their data from the quorum, and readmits them once they catch up.
//!
//! Each data directory has a random ID, called its incarnation. A node sends its incarnation with
//! every response, and each configuration entry stores the incarnations of the voters
//! (`ConfigurationEntry::incarnations`). Once a voter's incarnation is stored there, its votes and
//! acknowledgements count only if they carry that incarnation. A leader's first entry stores the
//! incarnations of the voters that elected it. When the remaining voters have responded, the leader
//! appends another entry that includes their incarnations too.
//!
//! When a voter responds with a new incarnation, the leader resets that voter's replication
//! progress and sends it a recent snapshot, or the log if the leader cannot save snapshots. A
//! snapshot is preferred because an entry may have halted the voter's state machine or made it
//! diverge, which is one reason for an operator to wipe a directory. Replaying that entry could
//! have the same effect again (see `Sender::min_snapshot_index_for`).
//!
//! Once the voter has caught up, a joint configuration readmits it: the old voter set omits the
//! voter, and the new set contains it with its new incarnation. Committing that entry, or any
//! earlier one that is still uncommitted, requires a majority of the other *n - 1* voters. Such a
//! majority and any majority of all *n* voters have at least one voter in common that kept its
//! data. It therefore does not matter what the old incarnation acknowledged or voted for, or
//! whether its directory reappears.
//!
//! # Backoff
//!
//! Without a backoff, a member whose disk is wiped at every restart would be readmitted immediately
//! each time, and the group would rely on a copy that keeps disappearing. If another member then
//! lost its disk, no quorum might have the data.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::ApplyProgress;
use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, PeerId};

use crate::effect::{RequestKind, SentRequest, Step};
use crate::leadership::LeaderOnly;
use crate::log_event::LogEvent;
use crate::membership::change::respond_to_change;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;
use crate::replication::responses::AppendResult;

/// Maximum number of times that the backoff doubles.
const MAX_BACKOFF_DOUBLINGS: u32 = 10;

/// How the leader must treat a response, given the incarnation of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IncarnationCheck {
    /// The sender is not known to have lost data, so the response counts toward the quorum.
    Current,
    /// The sender is a voter that lost its data. The leader treats it like a learner.
    AwaitingReadmission,
    /// The response must be ignored, because the progress to which it refers has been discarded.
    Stale,
}

/// The readmissions of each member. The history survives a step-down, but not a restart.
#[derive(Debug, Default)]
pub(crate) struct DataLossHistory(BTreeMap<PeerId, Readmissions>);

#[derive(Debug)]
struct Readmissions {
    doublings: u32,
    /// The time of the last readmission.
    readmitted_at: MonoTime,
}

impl DataLossHistory {
    pub(crate) fn record_readmission(&mut self, peer: &PeerId, now: MonoTime) {
        let previous_doublings = self.0.get(peer).map_or(0, |past| past.doublings);
        let doublings = (previous_doublings + 1).min(MAX_BACKOFF_DOUBLINGS);
        self.0.insert(peer.clone(), Readmissions { doublings, readmitted_at: now });
    }

    /// Returns whether enough time has passed since the member's last readmission. The required
    /// time is `backoff`, doubled once for each readmission so far.
    pub(crate) fn has_backoff_elapsed(
        &self,
        peer: &PeerId,
        now: MonoTime,
        backoff: Duration,
    ) -> bool {
        self.0
            .get(peer)
            .is_none_or(|past| now.since(past.readmitted_at) >= backoff * (1 << past.doublings))
    }

    /// Discards the history of peers that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| is_member(peer));
    }
}

impl NodeState {
    /// Checks the incarnation in an AppendEntries response.
    ///
    /// The first response with a new incarnation excludes the voter from the quorum, and resets its
    /// replication progress. That response is stale, as are those to all earlier requests.
    pub(crate) fn check_incarnation(
        &mut self,
        sent: &SentRequest,
        result: &AppendResult,
        step: &mut Step,
    ) -> IncarnationCheck {
        let peer = &sent.peer;
        let leadership = self.leadership.required_mut();
        let Some(replicator) = leadership.replicators.get(peer) else {
            return IncarnationCheck::Stale;
        };
        let (RequestKind::Heartbeat { version } | RequestKind::Append { version, .. }) = sent.kind
        else {
            return IncarnationCheck::Current;
        };
        if replicator.was_sent_to_previous_incarnation(version) {
            return IncarnationCheck::Stale;
        }
        let incarnation = match result {
            Ok(response) => response.incarnation,
            Err(_) if replicator.is_awaiting_readmission() => {
                return IncarnationCheck::AwaitingReadmission;
            }
            Err(_) => return IncarnationCheck::Current,
        };

        // Incarnation 0 means that the peer does not report one.
        let previous_incarnation = leadership.incarnations.get(peer).filter(|_| incarnation != 0);
        let has_changed = previous_incarnation.is_some_and(|previous| previous != incarnation);
        if has_changed {
            // This includes a peer that is not a voter, because it may become one.
            leadership.ballot_box.forget(peer);
        }
        if incarnation != 0 && self.conf.contains(peer) {
            // If the recorded incarnation returns, it replaces the pending one. It must catch up
            // too, because it may be an old copy of the directory.
            let is_pending = replicator.is_awaiting_readmission();
            if has_changed || is_pending || !self.conf.matches_incarnation(peer, incarnation) {
                if replicator.pending_incarnation() == Some(incarnation) {
                    return IncarnationCheck::AwaitingReadmission;
                }
                self.exclude_voter(peer, incarnation, step);
                return IncarnationCheck::Stale;
            }
        }
        leadership.incarnations.record(peer, incarnation);
        IncarnationCheck::Current
    }

    /// Excludes a voter from the quorum until `incarnation` is readmitted, and resets its progress.
    fn exclude_voter(&mut self, peer: &PeerId, incarnation: u64, step: &mut Step) {
        debug_assert_ne!(incarnation, 0, "no configuration could readmit an unknown incarnation");
        step.record(LogEvent::DataLoss(peer.clone()));
        let leadership = self.leadership.required_mut();
        if !leadership.awaiting_readmission.contains(peer) {
            leadership.awaiting_readmission.push(peer.clone());
        }
        leadership.last_exclusion_at = step.now;
        let version = leadership.next_replicator_version();
        let replicator = leadership.replicators.get_mut(peer).expect("a voter has a replicator");
        replicator.reset_after_data_loss(incarnation, version, self.log.last().index, step.now);
    }

    /// Readmits one voter that has caught up after data loss, by appending a joint configuration.
    /// The module documentation explains why this is safe.
    pub(crate) fn readmit_voter(&mut self, step: &mut Step) {
        let Some(peer) = self.voter_to_readmit(step.now) else { return };
        debug_assert!(self.conf.contains(&peer), "only a voter can be readmitted");
        debug_assert!(
            self.awaiting_readmission().contains(&peer),
            "an excluded voter must be listed"
        );
        let leadership = self.leadership.required_mut();
        let replicator = leadership
            .replicators
            .get_mut(&peer)
            .expect("the voter to readmit must have a replicator");
        let incarnation = replicator.readmit();
        leadership.earliest_readmission_at = step.now + self.setup.timing.election_timeout;
        leadership.incarnations.record(&peer, incarnation);
        leadership.log_hash_check.forget(&peer);
        self.data.data_losses.record_readmission(&peer, step.now);

        let conf = self.conf.conf.clone();
        let learners = self.conf.conf.learners().to_vec();
        let other_voters = conf.peers().iter().filter(|voter| **voter != peer).cloned().collect();
        let mut entry =
            ConfigurationEntry::new(LogId::NONE, conf, Configuration::new(other_voters, learners));
        entry.record_incarnation(&peer, incarnation);
        step.record(LogEvent::VoterReadmitted(peer.clone()));
        self.append_conf_entry(entry, step);
        let recorded = self.log.last_conf().incarnation(&peer);
        debug_assert_eq!(recorded, Some(incarnation), "a readmission must record the incarnation");
    }

    /// Returns a voter that has caught up after data loss and can be readmitted now. Readmissions
    /// happen one at a time, at least an election timeout apart.
    fn voter_to_readmit(&self, now: MonoTime) -> Option<PeerId> {
        let leadership = self.leadership.as_ref()?;
        let is_settled =
            self.is_stable_conf_committed_in_term() && self.committed() >= self.conf.id.index;
        // A change whose new voters are catching up has appended nothing, and may take hours.
        if leadership.transfer.is_some() || !is_settled || now < leadership.earliest_readmission_at
        {
            return None;
        }
        let mut replicators = leadership.replicators.values();
        let voter = replicators.find(|replicator| self.can_readmit(replicator, now))?;
        Some(voter.peer.clone())
    }

    /// Returns whether the peer is an excluded voter that has caught up, and whose backoff is over.
    fn can_readmit(&self, replicator: &Replicator, now: MonoTime) -> bool {
        let peer = &replicator.peer;
        let timing = self.timing();
        // An operator who replaces the member with itself does not wait for the backoff.
        let is_requested = !self.leadership.required().readmission_waiters.is_empty();
        let data_losses = &self.data.data_losses;
        // The directory of another voter would count twice.
        let is_distinct = |incarnation| self.directory_owner(peer, incarnation).is_none();
        replicator.pending_incarnation().is_some_and(is_distinct)
            && self.can_commit_without(&replicator.peer)
            && !self.lacks_database(replicator)
            && replicator.contact.has_responded_within(timing.leader_lease, now)
            && replicator.has_been_sent_up_to(self.catch_up_index())
            && (is_requested || data_losses.has_backoff_elapsed(peer, now, timing.election_timeout))
    }

    /// Returns whether the peer has no copy of the database, because it has not loaded the
    /// snapshot.
    fn lacks_database(&self, replicator: &Replicator) -> bool {
        let progress = &replicator.state_machine;
        let has_applied_nothing = *progress == ApplyProgress::Applied(LogIndex::ZERO);
        self.has_database() && (has_applied_nothing || matches!(progress, ApplyProgress::Halted(_)))
    }

    /// Returns whether a majority of the other voters has confirmed this leader since it excluded
    /// `peer`. A readmission that cannot commit would keep the recorded incarnation from voting.
    fn can_commit_without(&self, peer: &PeerId) -> bool {
        let leadership = self.leadership.required();
        let has_confirmed = |replicator: &Replicator| {
            replicator.contact.leadership_confirmed_at() >= Some(leadership.last_exclusion_at)
        };
        let other_voters = self.conf.conf.peers().iter().filter(|voter| *voter != peer);
        let confirmed = other_voters.clone().filter(|voter| {
            *voter == self.me() || leadership.replicators.get(voter).is_some_and(has_confirmed)
        });
        confirmed.count() > other_voters.count() / 2
    }

    /// Returns the voters that lost their data and are not readmitted yet. While there are any, the
    /// group tolerates fewer failures.
    #[inline]
    pub fn awaiting_readmission(&self) -> &[PeerId] {
        self.leadership.as_ref().map_or(&[], |leadership| &leadership.awaiting_readmission)
    }

    /// Completes the readmissions in the configuration that has just committed.
    pub(crate) fn finish_readmissions(&mut self, step: &mut Step) {
        self.data.data_losses.retain(|peer| self.conf.contains(peer));
        let leadership = self.leadership.required_mut();
        let replicators = &leadership.replicators;
        leadership
            .awaiting_readmission
            .retain(|peer| replicators.get(peer).is_some_and(Replicator::is_awaiting_readmission));
        if leadership.awaiting_readmission.is_empty() {
            for responder in leadership.readmission_waiters.drain(..) {
                respond_to_change(responder, Ok(self.conf.conf.clone()), step);
            }
        }
    }

    /// Records the history ID and all known incarnations in `entry`.
    pub(crate) fn record_incarnations(&self, entry: &mut ConfigurationEntry) {
        entry.inherit_incarnations(&self.conf);
        entry.record_incarnation(self.me(), self.data.incarnation);
        let leadership = self.leadership.required();
        entry.history_id = leadership.outbound.history_id;
        for peer in entry.list_peers() {
            // An unknown incarnation becomes 0, which `record_incarnation` ignores.
            entry.record_incarnation(&peer, leadership.incarnations.get(&peer).unwrap_or_default());
        }
    }

    /// Appends a copy of the current configuration if the leader has learned incarnations that are
    /// not in the log yet. This is needed because a leader's first entry covers only the voters
    /// that elected it.
    pub(crate) fn append_conf_if_incarnations_changed(&mut self, step: &mut Step) {
        let Some(leadership) = &self.leadership else { return };
        let is_busy = leadership.is_changing_or_transferring();
        if is_busy || !self.conf.is_stable() || self.committed() < self.conf.id.index {
            return;
        }
        let mut entry = ConfigurationEntry::clone(&self.conf);
        self.record_incarnations(&mut entry);
        if entry.incarnations != self.conf.incarnations {
            self.append_conf(entry.conf, entry.old_conf, step);
        }
    }

    /// Returns whether the active configuration is not joint, and was committed in the current
    /// term. The result is still `true` if a later, uncommitted configuration entry has the same
    /// members, because such an entry only adds incarnations.
    pub(crate) fn is_stable_conf_committed_in_term(&self) -> bool {
        let committed_conf = self.log.conf_at(self.committed());
        committed_conf.id.term == self.term
            && committed_conf.is_stable()
            && committed_conf.conf == self.conf.conf
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_with_each_readmission() {
        let (mut history, peer) = (DataLossHistory::default(), "a:1".parse().unwrap());
        let at = |seconds: u64| MonoTime::from_nanos(seconds * 1_000_000_000);
        let is_allowed = |history: &DataLossHistory, seconds| {
            history.has_backoff_elapsed(&peer, at(seconds), Duration::from_secs(1))
        };
        assert!(is_allowed(&history, 5));
        history.record_readmission(&peer, at(5));
        assert_eq!([6, 7].map(|now| is_allowed(&history, now)), [false, true]);
        history.record_readmission(&peer, at(10));
        assert_eq!([13, 14].map(|now| is_allowed(&history, now)), [false, true]);
        history.retain(|_| false);
        assert!(is_allowed(&history, 10));
    }
}
