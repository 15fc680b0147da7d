//! Routes each event to its handler, and does the work that ends a step.
//!
//! In one step, the node driver calls these methods of [`NodeState`], by way of
//! [`admission`](crate::admission). Each is followed by [`finish_step`](NodeState::finish_step):
//!
//! 1. [`handle_event`](NodeState::handle_event), for each queued event.
//! 2. [`on_proposals`](NodeState::on_proposals), if there are queued proposals.
//! 3. [`after_events`](NodeState::after_events), which persists and sends the leader's new entries.
//!    Doing that once per step lets all its proposals share writes and requests.
//!
//! A handler is in the module of its topic:
//!
//! | events | module |
//! | --- | --- |
//! | startup, shutdown and failure | [`role`](crate::role) |
//! | votes, election timers and leadership transfers | [`election`](crate::election) |
//! | AppendEntries, heartbeats, and disk writes and reads | [`replication`](crate::replication) |
//! | membership changes | [`membership`](crate::membership) |
//! | snapshots | [`snapshot`](crate::snapshot) |
//! | linearizable reads | [`read`](crate::read) |
//! | full disks, low space, and halted or stuck state machines | [`health`](crate::health) |

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{Endpoint, LogIndex};

use super::effect::{Effect, ReplyTo, RequestKind, SentRequest, Step, TimerKind};
use super::event::Event;
use super::node_state::NodeState;
use super::replication::replicator::Replicator;

/// Maximum bytes of entries retained in memory for lagging peers, regardless of the budget.
const MAX_BYTES_FOR_LAGGING_PEERS: usize = 32 << 20;

impl NodeState {
    /// Handles one event, and appends the resulting effects to `step`.
    ///
    /// # Panics
    ///
    /// Any handler panics if it finds an invariant violated. The caller must catch the panic, and
    /// call [`Self::on_invariant_violation`].
    pub fn handle_event(&mut self, event: Event, step: &mut Step) {
        match event {
            Event::Start => self.on_start(step),
            Event::Shutdown => self.on_shutdown(step),
            Event::Failed(status) => self.on_error(&status, step),
            Event::Timer(kind) => self.on_timer(kind, step),
            Event::ResetTiming(timing, responder) => self.on_reset_timing(*timing, responder, step),

            // The node driver drains the proposal queue itself, in one batch.
            Event::Tasks => {}
            Event::BatchConfirmed(last) => self.last_confirmed_batch = last,

            Event::Request { request, reply, arrived_at } => {
                self.on_request(request, reply, arrived_at, step);
            }
            Event::Response(sent, result) => self.on_response(&sent, result, step),
            Event::LeaderExited(leader, refused_at) => self.on_exit_of(&leader, refused_at, step),
            Event::EarlyCampaign(since) => self.on_early_campaign(since, step),
            Event::Pings(round_trips) => self.on_pings(&round_trips),

            Event::Durable(write_id) => self.on_durable(write_id, step),
            Event::DiskFull(write_id, reason) => self.on_full_disk(write_id, &reason, step),
            Event::LogShare(share) => self.health.on_log_share(share),
            Event::LogCorrupt(index) => self.on_log_corrupt(index, step),
            Event::LogRead { peer, version, entries } => match entries {
                Ok(entries) => self.on_log_read(&peer, version, entries, step),
                Err(status) => self.on_log_read_failed(&peer, version, status, step),
            },
            Event::RetryLogRead { peer, version } => self.retry_log_read(&peer, version),

            Event::SaveSnapshot(purpose, responder, applied_index) => {
                self.on_snapshot_request(purpose, responder, applied_index, step)
            }
            Event::Snapshot(job_id, event) => self.on_snapshot_event(job_id, event, step),
            Event::SnapshotCorrupt(index, reason) => self.on_snapshot_corrupt(index, reason, step),
            Event::TransferReady(sent, last, responder) => {
                self.on_transfer_ready(&sent, last, responder, step);
            }
            Event::KeepBackupFor(time) => self.keep_backup_for(time, step),
            Event::SaveActivity(activity) => self.on_save_activity(activity, step),
            Event::ExportFailed(status) => self.on_export_failed(status, step),

            Event::Halted(halted) => self.on_halted(halted, step),
            Event::StateDiffers(halted, evidence) => self.on_state_differs(halted, evidence, step),
            Event::DatabaseCorrupt(description) => self.on_database_corrupt(description, step),
            Event::DatabaseChecked(term, result) => self.on_database_checked(term, result, step),
            Event::StateReplaced => self.on_state_replaced(step),
            Event::Applied(applied_hash) => self.health.applied_hashes.add(applied_hash),
            Event::StuckCall(call, blocker) => self.on_stuck_call(call, blocker, step),
            Event::CallReturned => self.health.fsm.on_call_returned(),
            Event::LowSpace(user, is_low) => self.on_low_space(user, is_low, step),
            Event::StateDiverged(index) => self.on_states_compared(index),
            Event::LogTimeKnown { term, time_ms } => self.on_log_time_known(term, time_ms, step),

            Event::Reads(responders) => self.on_read_index(responders, step),
            Event::Transfer { target, timeout, cause, responder } => {
                self.on_transfer(target, timeout, cause, responder, step);
            }
            Event::ChangeMembers(change, caller) => self.on_change_members(&change, caller, step),
            Event::CancelChange(responder) => responder.respond(self.on_cancel_change(step), step),
            Event::ResetPeers(conf, responder) => {
                responder.respond(self.on_reset_peers(conf, step), step)
            }
            Event::Init { members, incarnation, responder } => {
                responder.respond(self.on_init(members, incarnation, step), step)
            }
            Event::Join(progress) => self.on_join_progress(progress, step),
        }
    }

    fn on_exit_of(&mut self, leader: &Endpoint, refused_at: MonoTime, step: &mut Step) {
        if let Some(rank) = self.on_leader_exited(leader, refused_at, step) {
            step.push(Effect::CampaignEarly { rank, after: Duration::ZERO });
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

    /// Handles the response to a request from this node, or its failure.
    pub(crate) fn on_response(
        &mut self,
        sent: &SentRequest,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        if !self.role.is_active() {
            return;
        }
        match sent.kind {
            RequestKind::PreVote => match result {
                Ok(RaftResponse::RequestVote(response)) => {
                    self.on_pre_vote_response(sent, response, step);
                }
                failure => self.on_vote_request_failed(&sent.peer, failure.err()),
            },
            RequestKind::Vote => match result {
                Ok(RaftResponse::RequestVote(response)) => {
                    self.on_vote_response(sent, response, step);
                }
                failure => self.on_vote_request_failed(&sent.peer, failure.err()),
            },
            RequestKind::Heartbeat { .. } | RequestKind::Append { .. } => match result {
                Ok(RaftResponse::AppendEntries(response)) => {
                    self.on_append_response(sent, Ok(response), step);
                }
                failure => self.on_append_response(sent, Err(failure.err()), step),
            },
            RequestKind::Snapshot { version, last } => {
                self.on_snapshot_response(sent, version, last, result, step);
            }
            RequestKind::ReadIndex { number } => self.on_read_index_response(number, result, step),
            RequestKind::TimeoutNow => self.on_timeout_now_response(sent, result, step),
        }
    }

    /// Ends a step: persists and sends new entries, and advances membership changes, reads,
    /// transfers and compaction. `applied` is the state machine's applied index.
    pub fn after_events(&mut self, applied: LogIndex, step: &mut Step) {
        // These may append entries, so they precede the write.
        self.append_entry_after_corrupt_snapshot(step);
        self.advance_conf_change(step);

        self.persist_new_entries(step);
        self.commit_confirmed_batches(step);
        self.replicate(applied, step);

        self.advance_reads(step);
        self.advance_transfer(step);
        self.advance_own_repair(applied, step);
        self.check_compaction(applied, step);
        self.release_memory(applied);
        self.update_progress(applied, step.now);
    }

    /// On a leader, sends each peer what it needs next: a probe, as many entries as its window of
    /// requests in flight allows, or a snapshot.
    fn replicate(&mut self, applied: LogIndex, step: &mut Step) {
        self.require_snapshots_for_new_members(step.now);
        let state_diverged_at = self.repairable_divergence_index();
        let can_save_snapshot = self.can_provide_snapshot(step.now);
        let snapshot_index = self.snapshot_to_send(applied, step);
        let Some(leadership) = &mut self.leadership else { return };
        leadership.outbound.state_diverged_at = state_diverged_at;
        leadership.outbound.can_save_snapshot = can_save_snapshot;

        // If a crash lost the entry with a new history ID, the next leader would generate another
        // ID, which a learner that has the entry would reject.
        let fork = leadership.outbound.history_id.fork;
        let is_id_final = self.log.durable().max(self.log.committed()) > fork.index;
        for replicator in leadership.replicators.values_mut() {
            if is_id_final || !self.conf.is_learner(&replicator.peer) {
                leadership.outbound.fill_window(replicator, &mut self.log, step);
            }
        }

        if let Some(snapshot_index) = snapshot_index {
            leadership.queue_transfers(snapshot_index, step);
        }
        leadership.schedule_commit_broadcast(&self.log, step);
    }

    /// Evicts entries from memory once they are applied and durable, unless they are retained for a
    /// lagging peer.
    fn release_memory(&mut self, applied: LogIndex) {
        // A halted state machine applies no more entries, so treat committed entries as applied.
        let applied = if self.health.halt.is_some() { self.committed() } else { applied };
        let mut evictable_index = applied;
        if self.log.bytes_in_memory() < self.max_bytes_for_lagging_peers()
            && let Some(leadership) = &self.leadership
            && let Some(min_matched) =
                leadership.replicators.values().map(Replicator::matched).min()
        {
            evictable_index = applied.min(min_matched);
        }
        self.log.evict_from_memory(evictable_index);

        // A follower whose memory is full of uncommitted entries must still accept more. Otherwise
        // it could never receive the first entry of a new leader's term, without which nothing
        // commits. The follower therefore evicts its durable entries, which can be read back from
        // disk. A leader keeps its uncommitted entries in memory, so that a full budget applies
        // backpressure to proposals.
        let is_idle = applied >= self.committed() || self.awaits_database();
        let waits_for_commit = is_idle && self.leadership.is_none();
        if waits_for_commit && self.is_log_full() {
            self.log.evict_from_memory(self.log.durable());
        }
    }

    /// Returns the size of the in-memory log below which a leader retains the entries that a peer
    /// still lacks. Retention is limited because the peer may be down for a long time.
    fn max_bytes_for_lagging_peers(&self) -> usize {
        let budget = self.setup.options.raft.max_logs_in_memory_bytes;
        let budget = usize::try_from(budget).unwrap_or(usize::MAX);
        let limit = (budget / 4).min(MAX_BYTES_FOR_LAGGING_PEERS);
        self.health.shares.retention.map_or(limit, |share| share.min(limit))
    }
}
