//! Routes each event to its handler.

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftRequest;

use super::effect::{Effect, ReplyTo, Step, TimerKind};
use super::event::Event;
use super::log_event::LogEvent;
use super::node_state::NodeState;
use super::replication::replicator::Replicator;

/// Maximum bytes of entries retained in memory for lagging peers, regardless of the budget.
const MAX_BYTES_FOR_LAGGING_PEERS: usize = 32 << 20;

impl NodeState {
    /// Handles one event, and appends the resulting effects to `step`.
    pub fn handle_event(&mut self, event: Event, step: &mut Step) {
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
            Event::EarlyCampaign(since) => self.on_early_campaign(since, step),
            Event::Durable(write_id) => self.on_durable(write_id, step),
            Event::DiskFull(write_id, reason) => self.on_full_disk(write_id, &reason, step),
            Event::LogShare(share) => self.snapshots.log_share = share,
            Event::LowSpace(is_low) => self.on_low_space(is_low, step),
            Event::CheckpointNeeded(index) => self.snapshots.min_checkpoint_index = index,
            Event::KeepBackupFor(time) => self.keep_backup_for(time, step),
            Event::LogCorrupt(index) => self.on_log_corrupt(index, step),
            // `version` identifies the replicator generation that requested the entries.
            Event::LogRead { peer, version, entries } => match entries {
                Ok(entries) => self.on_log_read(&peer, version, entries, step),
                Err(status) => self.on_log_read_failed(&peer, version, status, step),
            },
            Event::RetryLogRead { peer, version } => self.retry_log_read(&peer, version),
            Event::Snapshot(job_id, event) => self.on_snapshot_event(job_id, event, step),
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

    /// Ends a step: persists new entries, sends them to every peer whose window of in-flight
    /// requests has room, and advances membership changes, reads, transfers and compaction.
    pub fn after_events(&mut self, applied: LogIndex, step: &mut Step) {
        self.append_entry_after_corrupt_snapshot(step);
        self.advance_conf_change(step);
        self.persist_new_entries(step);
        self.commit_confirmed_batches(step);
        // The index at which the members' state machines were found to differ, if sending a
        // snapshot can repair that. Otherwise zero.
        let state_diverged_at = self.repairable_divergence_index();
        let can_save_snapshot = self.can_save_full_snapshot(step.now);
        let snapshot_index = self.snapshot_to_send(applied, step);
        if let Some(leadership) = &mut self.leadership {
            leadership.outbound.state_diverged_at = state_diverged_at;
            leadership.outbound.can_save_snapshot = can_save_snapshot;
            // If a crash lost the entry with a new cluster ID, the next leader would generate
            // another ID, which a learner that has the entry would reject.
            let fork = leadership.outbound.cluster_id.fork;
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
        self.advance_reads(step);
        self.advance_transfer(step);
        self.check_compaction(applied, step);
        self.release_memory(applied);
        self.update_progress(applied, step.now);
    }

    /// Evicts entries from memory once they are applied and durable.
    ///
    /// Entries that a peer still lacks are retained, but only while the log uses less than a
    /// quarter of the memory budget and less than [`MAX_BYTES_FOR_LAGGING_PEERS`]. Retention is
    /// limited because the peer may be down for a long time.
    fn release_memory(&mut self, applied: LogIndex) {
        // A halted state machine applies no more entries, so treat committed entries as applied.
        let applied = if self.health.halt.is_some() { self.committed() } else { applied };
        let budget = self.setup.options.raft.max_logs_in_memory_bytes;
        let budget = usize::try_from(budget).unwrap_or(usize::MAX);
        let limit = (budget / 4).min(MAX_BYTES_FOR_LAGGING_PEERS);
        let limit = self.health.retention_share.map_or(limit, |share| share.min(limit));
        let has_spare_memory = self.log.bytes_in_memory() < limit;
        let peers = self.leadership.as_ref().map(|leadership| leadership.replicators.values());
        let min_matched = peers.and_then(|peers| peers.map(Replicator::matched).min());
        let evictable_index = min_matched.filter(|_| has_spare_memory).unwrap_or(applied);
        self.log.evict_from_memory(evictable_index.min(applied));
        // A follower whose memory is full of uncommitted entries must still accept more. Otherwise
        // it could never receive the first entry of a new leader's term, without which nothing
        // commits. The follower therefore evicts its durable entries, which can be read back from
        // disk. A leader keeps its uncommitted entries in memory, so that a full budget applies
        // backpressure to proposals.
        let is_idle = applied >= self.committed() || self.membership.lost_database.is_some();
        let waits_for_commit = is_idle && self.leadership.is_none();
        if waits_for_commit && self.is_log_full() {
            self.log.evict_from_memory(self.log.durable());
        }
    }
}
