//! Sends a snapshot to a peer that needs compacted entries (`Replicator#installSnapshot` in
//! SOFAJRaft).

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{ApplyProgress, InstallSnapshotResponse, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogId, LogIndex, PeerId, RaftError, Status};

use crate::effect::{Effect, RequestKind, SentRequest, SnapshotResponder, Step};
use crate::ids::Version;
use crate::leadership::{LeaderOnly, Leadership};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::replicator::Replicator;
use crate::replication::responses::back_off;
use crate::report::TransferKind;
use crate::setup::Timing;

/// How long the two ends of a transfer may be unable to reach each other. It then continues where
/// it was. After a longer interruption, it starts again.
pub const MAX_INTERRUPTION: Duration = Duration::from_secs(30);

impl Leadership {
    /// Queues a transfer for each responsive peer that a snapshot up to `snapshot_index` would
    /// repair. The snapshot that is sent is chosen later, in [`NodeState::on_transfer_ready`].
    pub(crate) fn queue_transfers(&mut self, snapshot_index: LogIndex, step: &mut Step) {
        let recipients = self.peers_needing_snapshot(step.now).filter(|replicator| {
            snapshot_index >= self.outbound.min_snapshot_index_for(replicator)
        });
        let recipients: Vec<_> = recipients.map(|replicator| replicator.peer.clone()).collect();
        for peer in recipients {
            let version = self.next_replicator_version();
            let Some(replicator) = self.replicators.get_mut(&peer) else { continue };
            if snapshot_index == LogIndex::ZERO {
                // There is no snapshot: the one that the peer waited for cannot be provided.
                // Nothing has been compacted either, so replicate the log instead.
                replicator.reset(version);
                continue;
            }

            replicator.queue_transfer(version);
            let kind = RequestKind::Snapshot { version, last: snapshot_index };
            let sent = SentRequest { peer, term: self.outbound.term, at: step.now, kind };
            // SOFAJRaft does not report the progress of its state machine.
            let reserves_slot = replicator.state_machine != ApplyProgress::Unknown;
            let history_id = self.outbound.history_id;
            step.push(Effect::SendSnapshot { sent, history_id, reserves_slot });
        }
    }

    /// Returns the responsive peers that are waiting for a snapshot.
    pub(super) fn peers_needing_snapshot(
        &self,
        now: MonoTime,
    ) -> impl Iterator<Item = &Replicator> {
        self.responsive_peers(now).filter(move |peer| peer.wants_snapshot(now))
    }

    pub(crate) fn responsive_peers(&self, now: MonoTime) -> impl Iterator<Item = &Replicator> {
        let timing = &self.outbound.setup.timing;
        self.replicators.values().filter(move |peer| is_responsive(peer, timing, now))
    }

    /// Returns the peers that keep the entries which they need.
    pub(super) fn peers_with_retention(&self, now: MonoTime) -> impl Iterator<Item = &Replicator> {
        let timing = &self.outbound.setup.timing;
        self.replicators.values().filter(move |peer| has_retention(peer, timing, now))
    }

    /// Called after the log was compacted up to `compacted_index`. Aborts a snapshot install if the
    /// peer has been unresponsive for too long, and the snapshot ends before that index. After such
    /// an install, the peer would immediately need a second snapshot, so the leader sends it a
    /// newer snapshot instead.
    pub(super) fn abort_stale_installs(&mut self, compacted_index: LogIndex, now: MonoTime) {
        let new_version = self.next_replicator_version();
        for replicator in self.replicators.values_mut() {
            if replicator.is_installing_snapshot_older_than(compacted_index)
                && !has_retention(replicator, &self.outbound.setup.timing, now)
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
        let Some(replicator) = self.replicators.get_mut(&sent.peer) else { return };
        if !replicator.has_transfer(version) {
            return;
        }

        replicator.end_transfer();
        match result {
            Ok(response) if response.success && response.term == self.outbound.term => {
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

/// Returns whether the peer has responded within two election timeouts. Only such a peer is sent a
/// snapshot.
fn is_responsive(replicator: &Replicator, timing: &Timing, now: MonoTime) -> bool {
    now.since(replicator.contact.last_response()) < timing.election_timeout * 2
}

/// Returns whether entries are retained for the peer. One that is being repaired may be silent for
/// longer than others, because it would have to receive the whole snapshot again.
fn has_retention(replicator: &Replicator, timing: &Timing, now: MonoTime) -> bool {
    let silence = now.since(replicator.contact.last_response());
    is_responsive(replicator, timing, now)
        || (replicator.snapshots_since_caught_up() > 0 && silence < MAX_INTERRUPTION)
}

impl NodeState {
    /// Returns the last index of the snapshot to send to the peers that need one. Zero means that
    /// they get the log instead, and `None` that they must wait.
    ///
    /// A database is captured only when its transfer starts (`node/snapshot/transfer.rs`), so that
    /// a waiting transfer holds no view of it.
    pub(crate) fn snapshot_to_send(&self, applied: LogIndex, step: &Step) -> Option<LogIndex> {
        if !self.has_database() && !self.has_diverged_state() {
            return Some(self.snapshots.last.index);
        }
        if self.can_provide_snapshot(step.now) && self.snapshots.can_capture(applied) {
            return Some(applied);
        }
        let has_whole_log = self.log.first() == LogIndex(1);
        has_whole_log.then_some(LogIndex::ZERO)
    }

    /// Returns whether this node can save or export a new snapshot for a peer. An export can fail
    /// while checkpoints still succeed.
    pub(crate) fn can_provide_snapshot(&self, now: MonoTime) -> bool {
        let checkpoints = self.snapshots.checkpoints.as_ref();
        self.can_save_snapshot(now)
            && checkpoints.is_none_or(|checkpoints| now >= checkpoints.no_export_before)
    }

    /// Handles the queued transfer `sent`, which has its slots and a snapshot that ends at `last`.
    /// If that snapshot repairs the peer, the entries after it are retained from now on.
    pub(crate) fn on_transfer_ready(
        &mut self,
        sent: &SentRequest,
        last: LogId,
        responder: SnapshotResponder,
        step: &mut Step,
    ) {
        let result = self.start_snapshot_transfer(sent, last).map(|()| last);
        step.push(Effect::RespondSnapshot { responder, result });
    }

    fn start_snapshot_transfer(&mut self, sent: &SentRequest, last: LogId) -> Result<(), Reason> {
        if !self.is_install_in_flight(sent) {
            return Err(Reason::NotLeader);
        }
        let leadership = self.leadership.required_mut();
        let version = leadership.next_replicator_version();
        let replicator = leadership.replicators.get_mut(&sent.peer).ok_or(Reason::NotLeader)?;

        let log_continues = last != LogId::NONE && last.index.next() >= self.log.first();
        if !log_continues || last.index < leadership.outbound.min_snapshot_index_for(replicator) {
            let message = "there is no snapshot for the peer, and none can be saved now";
            return Err(Reason::SnapshotFailed(Status::new(RaftError::EBUSY, message)));
        }
        replicator.start_install(last.index, self.log.last().index, version);
        Ok(())
    }

    /// Marks the latest snapshot as corrupt if it ends at `index`. The node then saves another.
    pub(crate) fn on_snapshot_corrupt(&mut self, index: LogIndex, reason: String, step: &mut Step) {
        if index == self.snapshots.last.index && !self.snapshots.is_corrupt {
            self.snapshots.is_corrupt = true;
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

    /// Returns whether this leader is still waiting for the response to this InstallSnapshot.
    pub fn is_install_in_flight(&self, sent: &SentRequest) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let RequestKind::Snapshot { version, .. } = sent.kind else { return false };
        let replicator = leadership.replicators.get(&sent.peer);
        sent.term == self.term && replicator.is_some_and(|peer| peer.has_transfer(version))
    }

    /// Returns why `peer` receives the transfer that has just started, and how many came before it.
    pub fn transfer_kind_and_restarts(&self, peer: &PeerId) -> (TransferKind, u32) {
        let replicator = self.leadership.as_ref().and_then(|leader| leader.replicators.get(peer));
        let started = replicator.map_or(0, Replicator::snapshots_since_caught_up);
        // A learner is added before it has any data.
        let is_voter = self.conf.contains(peer);
        let is_new = !is_voter && replicator.is_some_and(|peer| peer.matched() == LogIndex::ZERO);
        (if is_new { TransferKind::Move } else { TransferKind::Repair }, started.saturating_sub(1))
    }

    pub(crate) fn on_snapshot_response(
        &mut self,
        sent: &SentRequest,
        version: Version,
        last: LogIndex,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        if sent.term != self.term {
            return;
        }
        let result = match result {
            Ok(RaftResponse::InstallSnapshot(response)) => Ok(response),
            failure => Err(failure.err()),
        };
        // Step down on a higher term. SOFAJRaft ignores the term of this response, and continues as
        // a stale leader.
        if let Ok(response) = &result
            && response.term > self.term
        {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            self.step_down(response.term, reason, step);
            return;
        }
        leadership.on_snapshot_response(sent, version, last, result, step);
    }
}
