//! Sends a snapshot to a peer that needs compacted entries (`Replicator#installSnapshot` in
//! SOFAJRaft).

use jraft_spi::env::MonoTime;
use jraft_spi::message::{InstallSnapshotResponse, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, PeerId};

use crate::raft::handler::replication::responses::on_failure;
use crate::raft::state::effect::{Effect, RequestKind, SentRequest, Step};
use crate::raft::state::ids::Version;
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;

impl Leadership {
    /// Sends the latest snapshot, which ends at `last`, to each responsive peer that needs it.
    pub(in crate::raft::handler) fn send_snapshots(&mut self, last: LogIndex, step: &mut Step) {
        let alive = self.responsive(step.now);
        let wanting = self.replicators.values().filter(|to| {
            to.wants_snapshot(step.now) && alive(to) && last >= self.sender.withheld(to)
        });
        for peer in wanting.map(|to| to.peer.clone()).collect::<Vec<_>>() {
            let version = self.next_version();
            let Some(to) = self.replicators.get_mut(&peer) else { continue };
            if last == LogIndex::ZERO {
                // The snapshot that the peer waited for could not be saved, so the log is still
                // complete.
                to.reset(version);
            } else {
                to.start_install(last, version);
                self.send_snapshot(peer, version, last, step);
            }
        }
    }

    fn send_snapshot(&self, peer: PeerId, version: Version, last: LogIndex, step: &mut Step) {
        let kind = RequestKind::Snapshot { version, last };
        let sent = SentRequest { peer: peer.clone(), term: self.sender.term, at: step.now, kind };
        let timeout = self.sender.setup.timing.install;
        let cluster_id = self.sender.cluster_id;
        step.push(Effect::SendSnapshot { to: peer, timeout, sent, cluster_id });
    }

    /// Returns the highest index that can be compacted without removing entries that a responsive
    /// peer needs.
    pub(super) fn retention_floor(&self, now: MonoTime) -> Option<LogIndex> {
        let alive = self.responsive(now);
        let needed = self.replicators.values().filter(|to| alive(to));
        needed.filter_map(Replicator::needs_after).min()
    }

    /// Returns a predicate for peers that responded within two election timeouts.
    fn responsive(&self, now: MonoTime) -> impl Fn(&Replicator) -> bool + use<> {
        let timeout = self.sender.setup.timing.election_timeout * 2;
        move |to| now.since(to.contact.last_response()) < timeout
    }

    /// Aborts installs on unresponsive peers that end before `base`, up to which the log was just
    /// compacted. Such a peer would need a second snapshot at once, so it gets a newer one instead.
    pub(super) fn abort_stale_installs(&mut self, base: LogIndex, now: MonoTime) {
        let alive = self.responsive(now);
        let new_version = self.next_version();
        for to in self.replicators.values_mut() {
            if to.installs_before(base) && !alive(to) {
                // This also invalidates the old request, which would otherwise be retried.
                to.reset(new_version);
                to.needs_snapshot();
            }
        }
    }

    fn on_snapshot_response(
        &mut self,
        sent: &SentRequest,
        (version, last): (Version, LogIndex),
        result: Result<InstallSnapshotResponse, Option<RpcError>>,
        step: &mut Step,
    ) {
        let new_version = self.next_version();
        let current = |to: &&mut Replicator| to.version() == version;
        let Some(to) = self.replicators.get_mut(&sent.peer).filter(current) else { return };
        match result {
            Ok(result) if result.success && result.term == self.sender.term => {
                to.on_response(step);
                to.installed(last, new_version);
                self.log_hash_check.forget(&sent.peer);
                step.record(LogEvent::SnapshotSent { peer: sent.peer.clone(), last });
            }
            Ok(_) => on_failure(to, new_version, None, &self.sender.setup.timing, step),
            Err(error) => on_failure(to, new_version, error, &self.sender.setup.timing, step),
        }
    }
}

impl NodeState {
    /// Returns whether this leader is still waiting for the response to this InstallSnapshot.
    pub(crate) fn is_install_in_flight(&self, sent: &SentRequest) -> bool {
        let leadership = self.leadership.as_ref().filter(|_| sent.term == self.term);
        let to = leadership.and_then(|leader| leader.replicators.get(&sent.peer));
        let RequestKind::Snapshot { version, .. } = sent.kind else { return false };
        to.is_some_and(|to| to.version() == version)
    }

    pub(in crate::raft::handler) fn on_snapshot_response(
        &mut self,
        sent: &SentRequest,
        install: (Version, LogIndex),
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
        // SOFAJRaft ignores a higher term here, and continues as a stale leader.
        if let Some(higher) = result.as_ref().ok().filter(|result| result.term > self.term) {
            let reason = Reason::HigherTermResponse(sent.peer.clone());
            return self.step_down(higher.term, reason, step);
        }
        leadership.on_snapshot_response(sent, install, result, step);
    }
}
