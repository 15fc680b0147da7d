//! Routes each event to its handler.

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftRequest;

use crate::raft::state::effect::{Effect, ReplyTo, Step, TimerKind};
use crate::raft::state::event::Event;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Handles one event, and appends the resulting effects to `step`.
    pub(crate) fn handle_event(&mut self, event: Event, step: &mut Step) {
        match event {
            Event::Start => self.on_start(step),
            Event::Shutdown => self.on_shutdown(step),
            Event::Failed(status) => self.on_error(&status, step),
            Event::Halted(halted) => self.on_halted(halted, step),
            Event::Applied(applied_hash) => self.health.applied_hashes.add(applied_hash),
            Event::Timer(kind) => self.on_timer(kind, step),
            // This event only signals that the proposal queue is not empty. The node driver drains
            // that queue itself, in one batch.
            Event::Tasks => {}
            Event::Batch(batch) => self.on_batch(*batch, step),
            Event::BatchConfirmed(last) => self.last_confirmed_batch = last,
            Event::Request { request, reply, arrived_at } => {
                self.on_request(request, reply, arrived_at, step);
            }
            Event::Response(sent, result) => self.on_response(&sent, result, step),
            // The leader's port refused a connection, so its process has probably exited. `rank`
            // determines how long this node waits before it campaigns. `on_leader_exited` returns
            // `None` if the leader may still be alive.
            Event::LeaderExited(leader, refused_at) => {
                if let Some(rank) = self.on_leader_exited(&leader, refused_at, step) {
                    step.push(Effect::CampaignEarly { rank });
                }
            }
            Event::EarlyCampaign(leaderless_since) => {
                self.on_early_campaign(leaderless_since, step)
            }
            Event::Durable(write_id) => self.on_durable(write_id, step),
            Event::DiskFull(write_id, reason) => self.on_full_disk(write_id, &reason, step),
            Event::LogShare(share) => self.snapshots.log_share = share,
            Event::LogCorrupt(index) => self.on_log_corrupt(index, step),
            // `version` identifies the replicator generation that requested the entries.
            Event::LogRead { peer, version, entries } => match entries {
                Ok(entries) => self.on_log_read(&peer, version, entries, step),
                Err(status) => self.on_log_read_failed(&peer, version, status, step),
            },
            Event::RetryLogRead { peer, version } => self.retry_log_read(&peer, version),
            Event::Snapshot(job_id, snapshot_event) => {
                self.on_snapshot_event(job_id, snapshot_event, step)
            }
            Event::SnapshotCorrupt(index, reason) => self.on_snapshot_corrupt(index, reason, step),
            // A state machine method has been running for `elapsed`.
            Event::StuckCall(method, elapsed) => {
                if self.on_long_state_machine_call(elapsed, step) {
                    step.record(LogEvent::StuckCall(method, elapsed));
                }
            }
            Event::Reads(responders) => self.on_read_index(responders, step),
            Event::SaveSnapshot(purpose, responder, applied_index) => {
                self.on_snapshot_request(purpose, responder, applied_index, step)
            }
            Event::Transfer { target, timeout, cause, responder } => {
                self.on_transfer(target, timeout, cause, responder, step);
            }
            Event::ChangeMembers(change, responder) => {
                self.on_change_members(&change, responder, step)
            }
            Event::CancelChange(responder) => {
                let result = self.on_cancel_change(step);
                step.push(Effect::Respond { responder, result });
            }
            Event::StateDiverged(index) => self.health.state_diverged_at = index,
            Event::LogTimeKnown { term, time_ms } => self.on_log_time_known(term, time_ms, step),
            Event::ResetPeers(conf, responder) => {
                let result = self.on_reset_peers(conf, step);
                step.push(Effect::Respond { responder, result });
            }
        }
    }

    fn on_timer(&mut self, kind: TimerKind, step: &mut Step) {
        match kind {
            TimerKind::Election => self.on_election_timeout(step),
            TimerKind::Vote => self.on_vote_timeout(step),
            TimerKind::StepDown => self.on_step_down_tick(step),
            TimerKind::Heartbeat => self.on_heartbeat_tick(step),
            TimerKind::CommitBroadcast => self.on_commit_broadcast_tick(step),
        }
    }

    fn on_request(
        &mut self,
        request: RaftRequest,
        reply: ReplyTo,
        arrived_at: MonoTime,
        step: &mut Step,
    ) {
        match request {
            RaftRequest::RequestVote(request) => self.on_request_vote(&request, reply, step),
            RaftRequest::AppendEntries(request) => {
                self.on_append_entries(&request, reply, arrived_at, step);
            }
            RaftRequest::TimeoutNow(request) => self.on_timeout_now(&request, reply, step),
            RaftRequest::ReadIndex(request) => self.on_read_index_request(&request, reply, step),
            RaftRequest::InstallSnapshot(request) => {
                self.on_install_snapshot(request, reply, arrived_at, step);
            }
            RaftRequest::Ping
            | RaftRequest::GetLeader(_)
            | RaftRequest::GetFile(_)
            | RaftRequest::Cli(_) => {
                unreachable!("these requests are handled outside the Raft core")
            }
        }
    }
}
