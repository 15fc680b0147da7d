//! Sending a snapshot to a peer that lacks entries which are gone (`Replicator#installSnapshot`).

use jraft_spi::env::MonoTime;
use jraft_spi::message::{InstallSnapshotResponse, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, PeerId};

use crate::raft::handler::replication::responses::on_failure;
use crate::raft::state::effect::{Effect, Sent, SentWhat, Step};
use crate::raft::state::ids::Version;
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;

impl Leadership {
    /// Sends the newest snapshot, which ends at `last`, to each living peer that needs it.
    pub(in crate::raft::handler) fn send_snapshots(&mut self, last: LogIndex, step: &mut Step) {
        let alive = self.living(step.now);
        let wanting = self.replicators.values().filter(|to| {
            to.wants_snapshot(step.now) && alive(to) && last >= self.sender.withheld(to)
        });
        for peer in wanting.map(|to| to.peer.clone()).collect::<Vec<_>>() {
            let version = self.next_version();
            let Some(to) = self.replicators.get_mut(&peer) else { continue };
            if last == LogIndex::ZERO {
                // The snapshot that it waited for could not be saved. The log is still complete.
                to.reset(version);
            } else {
                to.start_install(last, version);
                self.send_snapshot(peer, version, last, step);
            }
        }
    }

    fn send_snapshot(&self, peer: PeerId, version: Version, last: LogIndex, step: &mut Step) {
        let what = SentWhat::Snapshot { version, last };
        let sent = Sent { peer: peer.clone(), term: self.sender.term, at: step.now, what };
        let timeout = self.sender.setup.timing.install;
        let cluster_id = self.sender.cluster_id;
        step.push(Effect::SendSnapshot { to: peer, timeout, sent, cluster_id });
    }

    /// The last entry before those that a living peer still needs, if it catches up or installs a snapshot.
    pub(in crate::raft) fn needed(&self, now: MonoTime) -> Option<LogIndex> {
        let alive = self.living(now);
        let needed = self.replicators.values().filter(|to| alive(to));
        needed.filter_map(Replicator::needs_after).min()
    }

    /// Which peers have answered not long ago.
    fn living(&self, now: MonoTime) -> impl Fn(&Replicator) -> bool + use<> {
        let patience = self.sender.setup.timing.election_timeout * 2;
        move |to| now.since(to.contact.last_answer()) < patience
    }

    /// The log begins behind `base` now. A silent peer may have been sent a snapshot that ends before that. It would need another one
    /// at once, so it is sent a newer one when it answers again.
    pub(in crate::raft) fn give_up_installs(&mut self, base: LogIndex, now: MonoTime) {
        let alive = self.living(now);
        let fresh = self.next_version();
        for to in self.replicators.values_mut() {
            if to.installs_before(base) && !alive(to) {
                // Also forgets the old request, which would be repeated otherwise.
                to.reset(fresh);
                to.needs_snapshot();
            }
        }
    }

    fn on_snapshot_answer(
        &mut self,
        sent: &Sent,
        (version, last): (Version, LogIndex),
        answer: Result<InstallSnapshotResponse, Option<RpcError>>,
        step: &mut Step,
    ) {
        let fresh = self.next_version();
        let current = |to: &&mut Replicator| to.version() == version;
        let Some(to) = self.replicators.get_mut(&sent.peer).filter(current) else { return };
        match answer {
            Ok(answer) if answer.success && answer.term == self.sender.term => {
                to.answered(step);
                to.installed(last, fresh);
                self.agreement.forget(&sent.peer);
                step.note(LogEvent::Sent { peer: sent.peer.clone(), last });
            }
            Ok(_) => on_failure(to, fresh, None, &self.sender.setup.timing, step),
            Err(error) => on_failure(to, fresh, error, &self.sender.setup.timing, step),
        }
    }
}

impl NodeState {
    /// Whether this leader still waits for the answer to a snapshot that it has sent.
    pub(crate) fn awaits_install(&self, sent: &Sent) -> bool {
        let leadership = self.leadership.as_ref().filter(|_| sent.term == self.term);
        let to = leadership.and_then(|leader| leader.replicators.get(&sent.peer));
        let SentWhat::Snapshot { version, .. } = sent.what else { return false };
        to.is_some_and(|to| to.version() == version)
    }

    /// A peer has installed a snapshot, or not.
    pub(in crate::raft::handler) fn on_snapshot_answer(
        &mut self,
        sent: &Sent,
        install: (Version, LogIndex),
        answer: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(leadership) = self.leadership.as_mut().filter(|_| sent.term == self.term) else {
            return;
        };
        let answer = match answer {
            Ok(RaftResponse::InstallSnapshot(answer)) => Ok(answer),
            other => Err(other.err()),
        };
        // SOFAJRaft ignores a higher term here, and goes on as a leader that is none.
        if let Some(higher) = answer.as_ref().ok().filter(|answer| answer.term > self.term) {
            let why = Reason::HigherTermAnswered(sent.peer.clone());
            return self.step_down(higher.term, why, step);
        }
        leadership.on_snapshot_answer(sent, install, answer, step);
    }
}
