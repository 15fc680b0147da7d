//! Sends a snapshot to a peer that needs compacted entries (`Replicator#installSnapshot` in
//! SOFAJRaft).

use jraft_spi::env::MonoTime;
use jraft_spi::message::{ApplyProgress, InstallSnapshotResponse, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogEntry, LogId, LogIndex, RaftError, Status};

use crate::effect::{Effect, RequestKind, SentRequest, Step};
use crate::ids::Version;
use crate::leadership::Leadership;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::replicator::Replicator;
use crate::replication::responses::back_off;

impl Leadership {
    /// Queues a transfer for each responsive peer that a snapshot up to `snapshot_index` would
    /// repair. [`NodeState::start_snapshot_transfer`] chooses the snapshot that is sent.
    pub(crate) fn queue_transfers(&mut self, snapshot_index: LogIndex, step: &mut Step) {
        let recipients = self.peers_needing_snapshot(step.now).filter(|replicator| {
            snapshot_index >= self.outbound.min_snapshot_index_for(replicator)
        });
        for peer in recipients.map(|replicator| replicator.peer.clone()).collect::<Vec<_>>() {
            let version = self.next_replicator_version();
            let Some(replicator) = self.replicators.get_mut(&peer) else { continue };
            if snapshot_index == LogIndex::ZERO {
                // There is no snapshot: the one that the peer waited for could not be saved.
                // Nothing has been compacted either, so replicate the log instead.
                replicator.reset(version);
                continue;
            }
            replicator.queue_transfer(version);
            let kind = RequestKind::Snapshot { version, last: snapshot_index };
            let sent = SentRequest { peer, term: self.outbound.term, at: step.now, kind };
            // SOFAJRaft does not report the progress of its state machine.
            let reserves_slot = replicator.state_machine != ApplyProgress::Unknown;
            let cluster_id = self.outbound.cluster_id;
            step.push(Effect::SendSnapshot { sent, cluster_id, reserves_slot });
        }
    }

    /// Returns the responsive peers that are waiting for a snapshot.
    pub(super) fn peers_needing_snapshot(
        &self,
        now: MonoTime,
    ) -> impl Iterator<Item = &Replicator> {
        self.responsive_peers(now).filter(move |peer| peer.wants_snapshot(now))
    }

    pub(super) fn is_sending_snapshot(&self, now: MonoTime) -> bool {
        self.responsive_peers(now).any(Replicator::is_installing)
    }

    pub(super) fn responsive_peers(&self, now: MonoTime) -> impl Iterator<Item = &Replicator> {
        let is_responsive = self.responsive_filter(now);
        self.replicators.values().filter(move |peer| is_responsive(peer))
    }

    /// Returns a predicate for peers that responded within two election timeouts.
    fn responsive_filter(&self, now: MonoTime) -> impl Fn(&Replicator) -> bool + use<> {
        let timeout = self.outbound.setup.timing.election_timeout * 2;
        move |replicator| now.since(replicator.contact.last_response()) < timeout
    }

    /// Called after the log was compacted up to `compacted_index`. Aborts a snapshot install if the
    /// peer is unresponsive and the snapshot ends before that index. After such an install, the
    /// peer would immediately need a second snapshot, so the leader sends it a newer snapshot
    /// instead.
    pub(super) fn abort_stale_installs(&mut self, compacted_index: LogIndex, now: MonoTime) {
        let is_responsive = self.responsive_filter(now);
        let new_version = self.next_replicator_version();
        for replicator in self.replicators.values_mut() {
            if replicator.is_installing_snapshot_older_than(compacted_index)
                && !is_responsive(replicator)
            {
                // The reset ends the transfer, whose request would otherwise be retried.
                replicator.reset(new_version);
                replicator.mark_needs_snapshot();
            }
        }
    }

    /// Handles the response to an InstallSnapshot request. `version` identifies the transfer; if
    /// that has ended, the response is ignored. `last` is the snapshot's last index. `Err(None)` is
    /// a response of the wrong type.
    fn on_snapshot_response(
        &mut self,
        sent: &SentRequest,
        version: Version,
        last: LogIndex,
        result: Result<InstallSnapshotResponse, Option<RpcError>>,
        step: &mut Step,
    ) {
        let new_version = self.next_replicator_version();
        let is_current = |replicator: &&mut Replicator| replicator.has_transfer(version);
        let Some(replicator) = self.replicators.get_mut(&sent.peer).filter(is_current) else {
            return;
        };
        replicator.end_transfer();
        match result {
            Ok(result) if result.success && result.term == self.outbound.term => {
                replicator.on_response(step);
                replicator.on_snapshot_installed(last, new_version);
                // Restart the comparison of the peer's hash of applied entries with the leader's.
                self.log_hash_check.forget(&sent.peer);
                step.record(LogEvent::SnapshotSent { peer: sent.peer.clone(), last });
            }
            // The peer responded but did not confirm the install, so there is no RPC error to pass.
            Ok(_) => back_off(replicator, new_version, None, &self.outbound.setup.timing, step),
            Err(error) => {
                back_off(replicator, new_version, error, &self.outbound.setup.timing, step)
            }
        }
    }
}

impl NodeState {
    /// Starts the queued transfer `sent`, which has got its slots: returns the snapshot to send,
    /// and retains the entries after it. Returns `None` if a snapshot must be saved first.
    pub(super) fn start_snapshot_transfer(
        &mut self,
        sent: &SentRequest,
        applied: LogIndex,
        step: &Step,
    ) -> Result<Option<LogId>, Reason> {
        let existing = self.sendable_snapshot();
        let can_save = self.is_state_on_disk()
            && !self.snapshots.is_installing()
            && self.can_save_full_snapshot(step.now)
            && self.snapshots.can_capture(applied);
        let is_in_flight = self.is_install_in_flight(sent);
        let leadership = self.leadership.as_mut().filter(|_| is_in_flight);
        let leadership = leadership.ok_or(Reason::NotLeader)?;
        let is_responsive = leadership.responsive_filter(step.now);
        let version = leadership.next_replicator_version();
        let replicator = leadership.replicators.get_mut(&sent.peer).ok_or(Reason::NotLeader)?;
        let min_index = leadership.outbound.min_snapshot_index_for(replicator);
        match existing.filter(|last| last.index >= min_index) {
            Some(last) => {
                replicator.start_install(last.index, self.log.last().index, version);
                self.keep_snapshot_for_peers(step.now);
                Ok(Some(last))
            }
            None if can_save && applied >= min_index && is_responsive(replicator) => Ok(None),
            None => {
                let message = "there is no snapshot for the peer, and none can be saved now";
                Err(Reason::SnapshotFailed(Status::new(RaftError::EBUSY, message)))
            }
        }
    }

    /// Marks the latest snapshot as corrupt if it ends at `index`. The node then saves another.
    pub(crate) fn on_snapshot_corrupt(&mut self, index: LogIndex, reason: String, step: &mut Step) {
        if index == self.snapshots.last_full().index && !self.snapshots.is_corrupt {
            // A state machine on disk needs another full snapshot only if a peer still needs one.
            self.snapshots.is_corrupt = !self.is_state_on_disk();
            self.release_full_snapshot(step);
            step.record(LogEvent::SnapshotCorrupt(reason));
        }
    }

    /// Appends a no-op entry if the latest snapshot is corrupt and no entry follows it. A snapshot
    /// must be newer than the previous one, so an idle group could not replace it otherwise.
    pub(crate) fn append_entry_after_corrupt_snapshot(&mut self, step: &mut Step) {
        let last = self.log.last().index;
        if self.snapshots.is_corrupt
            && self.role == Role::Leader
            && last == self.snapshots.last.index
        {
            self.append_no_op(step);
        }
    }

    pub(crate) fn append_no_op(&mut self, step: &mut Step) {
        let id = LogId::new(self.log.last().index.next(), self.term);
        let entry = self.with_checksum(LogEntry::no_op(id));
        self.append_as_leader(vec![entry], step);
    }

    /// Returns whether this leader is still waiting for the response to this InstallSnapshot.
    pub fn is_install_in_flight(&self, sent: &SentRequest) -> bool {
        let leadership = self.leadership.as_ref().filter(|_| sent.term == self.term);
        let replicator = leadership.and_then(|leadership| leadership.replicators.get(&sent.peer));
        let RequestKind::Snapshot { version, .. } = sent.kind else { return false };
        replicator.is_some_and(|replicator| replicator.has_transfer(version))
    }

    pub(crate) fn on_snapshot_response(
        &mut self,
        sent: &SentRequest,
        version: Version,
        last: LogIndex,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(leadership) = self.leadership.as_mut().filter(|_| sent.term == self.term) else {
            return;
        };
        let result = match result {
            Ok(RaftResponse::InstallSnapshot(result)) => Ok(result),
            other => Err(other.err()),
        };
        // Step down on a higher term. SOFAJRaft ignores the term of this response, and continues as
        // a stale leader.
        if let Some(response) = result.as_ref().ok().filter(|result| result.term > self.term) {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }
        leadership.on_snapshot_response(sent, version, last, result, step);
    }
}
