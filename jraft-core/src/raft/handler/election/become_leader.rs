//! Entering and leaving the leader role, and the work that ends each event loop iteration.
//!
//! Corresponds to `NodeImpl#becomeLeader` in SOFAJRaft.

use std::sync::Arc;

use jraft_spi::message::EntryBatch;
use jraft_spi::{LogEntry, LogIndex};

use crate::node_status::Role;
use crate::raft::state::effect::{Effect, FsmNotice, Step, TimerAction, TimerKind};
use crate::raft::state::election::no_leader::NoLeader;
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log::EntrySlice;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;

impl NodeState {
    /// Becomes the leader after winning an election.
    ///
    /// Appends the configuration as the first entry of the term. Entries of earlier terms can only
    /// be committed through an entry of the current term (Raft thesis 3.6.2).
    pub(super) fn become_leader(&mut self, step: &mut Step) {
        assert_eq!(self.role, Role::Candidate, "only a candidate can become leader");
        step.update_timer(TimerKind::Vote, TimerAction::Stop);
        let candidacy = self.election.candidacy.take().expect("a candidate must have a candidacy");
        self.leader = Some(self.me().clone());
        // Discard the diagnostics about the period without a leader.
        self.election.no_leader = NoLeader::default();
        self.change_role(Role::Leader, self.term, Reason::Elected, step);
        let last = self.log.last().index;
        let conf = Arc::clone(&self.conf);
        let setup = Arc::clone(&self.setup);
        let mut leadership = Leadership::new(setup, self.term, &self.conf, last, step.now);
        // Keep what the voters sent with their votes: their incarnations, and their reports of
        // supported versions and clocks.
        leadership.incarnations = candidacy.incarnations;
        leadership.reports = self.initial_peer_reports();
        leadership.reports.merge(candidacy.reports);
        leadership.outbound.cluster_id = self.cluster_id_for_leader(step.now);
        self.membership.leader_cluster_id = leadership.outbound.cluster_id;
        self.leadership = Some(Box::new(leadership));
        self.update_cluster_version();
        self.take_over_group_time(step.now);
        self.append_conf(conf.conf.clone(), conf.old_conf.clone(), step);
        step.update_timer(TimerKind::StepDown, TimerAction::Restart);
        step.update_timer(TimerKind::Heartbeat, TimerAction::Restart);
    }

    /// Appends new entries to the leader's log and registers them with the ballot box. A
    /// configuration entry must be appended alone.
    pub(in crate::raft::handler) fn append_as_leader(
        &mut self,
        entries: Vec<LogEntry>,
        step: &mut Step,
    ) {
        let slice = EntrySlice::new(EntryBatch::new(entries));
        let last = slice.last();
        self.log.append(slice);
        self.activate_latest_conf(step);
        let leadership = self.leadership.as_mut().expect("only a leader can append new entries");
        leadership.ballot_box.append_pending(last, &self.conf);
    }

    pub(in crate::raft::handler) fn with_checksum(&self, entry: LogEntry) -> LogEntry {
        if self.setup.options.raft.enable_log_entry_checksum {
            entry.with_checksum()
        } else {
            entry
        }
    }

    pub(in crate::raft::handler) fn end_leadership(&mut self, reason: &Reason, step: &mut Step) {
        for timer in [TimerKind::StepDown, TimerKind::Heartbeat, TimerKind::CommitBroadcast] {
            step.update_timer(timer, TimerAction::Stop);
        }
        self.persist_new_entries(step);
        let is_successor_campaigning = self.is_successor_campaigning();
        self.reject_reads(reason, step);
        self.end_transfer(step);
        self.abandon_conf_change(step);
        // In some cases, such as a shutdown, the leader sends TimeoutNow to a follower so that
        // the group need not wait for an election timeout.
        if reason.sends_timeout_now()
            && !is_successor_campaigning
            && let Some(successor) =
                self.best_successor(step.now).map(|successor| successor.peer.clone())
        {
            if let Some(leadership) = &mut self.leadership {
                leadership.release_lease(&self.log, step);
            }
            self.send_timeout_now(successor, reason.cause(), step);
        }
        self.leadership = None;
        // Keep the cluster version that this leader computed until the next leader announces one.
        self.retain_cluster_version();
        // Tasks that are still uncommitted become orphans: their outcome depends on the next
        // leader.
        step.push(Effect::OrphanPendingTasks {
            reason: Reason::SteppedDownBecause(Box::new(reason.clone())),
        });
        // In the `Transferring` role, the state machine was notified when the transfer began.
        if self.role == Role::Leader {
            step.notify_fsm(FsmNotice::LeaderStop(reason.clone()));
        }
    }

    /// Ends an event loop iteration: persists new entries, sends them to every peer whose window of
    /// in-flight requests has room, and advances membership changes, reads, transfers and
    /// compaction.
    pub(crate) fn on_iteration_end(&mut self, applied: LogIndex, step: &mut Step) {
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

/// Maximum bytes of entries retained in memory for lagging peers, regardless of the budget.
const MAX_BYTES_FOR_LAGGING_PEERS: usize = 32 << 20;
