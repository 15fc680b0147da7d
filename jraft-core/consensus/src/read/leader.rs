//! The leader's side of ReadIndex: confirms leadership with a quorum.
//!
//! Under load, the responses to ordinary AppendEntries requests provide the confirmation. Otherwise
//! a heartbeat is sent immediately. Corresponds to `NodeImpl#readLeader` in SOFAJRaft.

use jraft_spi::env::MonoTime;
use jraft_spi::message::ReadIndexRequest;
use jraft_spi::{Configuration, ConfigurationEntry, LogIndex};

use crate::effect::{Effect, ReadResponder, Step};
use crate::leadership::{Leadership, ReadBatch};
use crate::log::Log;
use crate::node_state::NodeState;
use crate::reason::Reason;
use crate::replication::contact::Contact;

impl Leadership {
    /// Queues reads until a quorum confirms this node's leadership. The reads also wait for this
    /// leader's first entry to commit, because until then the leader's commit index may be stale.
    pub(super) fn add_reads(
        &mut self,
        responders: Vec<ReadResponder>,
        committed: LogIndex,
        now: MonoTime,
    ) {
        let index = self.first_own_index_if_uncommitted().unwrap_or(committed);
        match self.reads.back_mut() {
            Some(last_batch) if last_batch.at == now && last_batch.index == index => {
                last_batch.responders.extend(responders)
            }
            _ => self.reads.push_back(ReadBatch { at: now, index, responders }),
        }
    }

    /// Returns whether `request` itself confirms this leadership for its reads, so that the commit
    /// index is their read index.
    ///
    /// The follower sent it after the reads began. If it was in this term then, the request proves
    /// as much as its response to a heartbeat. With up to three voters, that completes a quorum.
    pub(super) fn is_confirmed_by(
        &self,
        request: &ReadIndexRequest,
        conf: &ConfigurationEntry,
    ) -> bool {
        let me = self.outbound.setup.me();
        let sender = &request.server;
        let confirming = conf.conf.peers().iter().filter(|voter| [me, sender].contains(voter));
        request.term == self.outbound.term
            // A follower that has lost its data may have forgotten a later term.
            && conf.incarnation(sender) == Some(request.incarnation)
            && self.replicators.get(sender).is_some_and(|peer| !peer.is_awaiting_readmission())
            && self.is_first_entry_committed()
            && conf.is_stable()
            && confirming.count() >= conf.conf.quorum()
    }

    /// Removes and returns all queued reads.
    pub(crate) fn take_responders(&mut self) -> Vec<ReadResponder> {
        std::mem::take(&mut self.reads).into_iter().flat_map(|batch| batch.responders).collect()
    }

    /// Completes the reads that a quorum has confirmed, and fails those that have timed out.
    fn complete_reads(&mut self, conf: &ConfigurationEntry, log: &Log, step: &mut Step) {
        let confirmed_at =
            self.time_reached_by_quorum(conf, step.now, Contact::leadership_confirmed_at);
        let is_confirmed = |batch: &mut ReadBatch| {
            Some(batch.at) <= confirmed_at && batch.index <= log.committed()
        };
        while let Some(ReadBatch { index, responders, .. }) = self.reads.pop_front_if(is_confirmed)
        {
            self.respond_to_reads(responders, index, log, step);
        }

        let now = step.now;
        let read_timeout = self.outbound.setup.timing.read_timeout;
        let has_timed_out = |batch: &mut ReadBatch| now.since(batch.at) >= read_timeout;
        while let Some(ReadBatch { responders, .. }) = self.reads.pop_front_if(has_timed_out) {
            step.push(Effect::RespondReads { responders, result: Err(Reason::ReadTimedOut) });
        }
    }

    /// Responds to the reads with the read index `index`.
    pub(super) fn respond_to_reads(
        &mut self,
        responders: Vec<ReadResponder>,
        index: LogIndex,
        log: &Log,
        step: &mut Step,
    ) {
        let has_remote =
            responders.iter().any(|responder| matches!(responder, ReadResponder::Remote(_)));
        step.push(Effect::RespondReads { responders, result: Ok(index) });
        if has_remote {
            // A follower can serve its read only after applying the entries up to the read index,
            // so it needs the commit index now.
            self.broadcast_commit(log.committed(), log, step);
        }
    }

    /// Returns the latest time `t` such that `peer_time` is at least `t` for a quorum of voters.
    /// The leader itself counts with the time `now`. A joint configuration needs a majority of both
    /// the old and the new voters.
    pub(super) fn time_reached_by_quorum(
        &self,
        conf: &ConfigurationEntry,
        now: MonoTime,
        peer_time: fn(&Contact) -> Option<MonoTime>,
    ) -> Option<MonoTime> {
        let new_majority_time = self.majority_time(&conf.conf, now, peer_time);
        if conf.is_stable() {
            new_majority_time
        } else {
            new_majority_time.min(self.majority_time(&conf.old_conf, now, peer_time))
        }
    }

    fn majority_time(
        &self,
        voters: &Configuration,
        now: MonoTime,
        peer_time: fn(&Contact) -> Option<MonoTime>,
    ) -> Option<MonoTime> {
        let voter_time = |peer| {
            if peer == self.outbound.setup.me() {
                return Some(now);
            }
            peer_time(&self.replicators.get(peer)?.contact)
        };
        let mut times: Vec<Option<MonoTime>> = voters.peers().iter().map(voter_time).collect();
        times.sort_unstable();
        // In ascending order, the voters from this position on are a majority.
        let position = times.len().checked_sub(voters.quorum())?;
        times.get(position).copied().flatten()
    }

    /// Sends a heartbeat to each voter that has not been sent a request since the latest read
    /// arrived.
    fn confirm_leadership(&mut self, conf: &ConfigurationEntry, log: &Log, step: &mut Step) {
        let Some(last_read_at) = self.reads.back().map(|batch| batch.at) else { return };
        for replicator in self.replicators.values_mut() {
            if conf.contains(&replicator.peer)
                && !replicator.contact.was_request_sent_since(last_read_at)
                && replicator.heartbeats.has_room(step.now)
            {
                self.outbound.send_heartbeat(replicator, log, step);
            }
        }
    }
}

impl NodeState {
    /// Completes the reads that are confirmed, and requests confirmation for the others. Runs after
    /// this step's AppendEntries requests are sent, because their responses can confirm the reads
    /// without an extra heartbeat.
    pub(crate) fn advance_reads(&mut self, step: &mut Step) {
        if let Some(leadership) = &mut self.leadership
            && leadership.has_pending_reads()
        {
            leadership.complete_reads(&self.conf, &self.log, step);
            leadership.confirm_leadership(&self.conf, &self.log, step);
        }
    }
}
