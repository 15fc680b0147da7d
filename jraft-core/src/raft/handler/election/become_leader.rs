//! Becoming leader, leading, and the end of that (`NodeImpl#becomeLeader`).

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
    /// A majority voted for this node. Its first act is an entry of its own term, the configuration: only that commits what earlier
    /// leaders left (Raft thesis 3.6.2).
    pub(in crate::raft) fn become_leader(&mut self, step: &mut Step) {
        assert_eq!(self.role, Role::Candidate, "only candidates become leaders");
        step.timer(TimerKind::Vote, TimerAction::Stop);
        let candidacy = self.election.candidacy.take().expect("candidates have a candidacy");
        self.leader = Some(self.me().clone());
        self.election.no_leader = NoLeader::default();
        self.change_role(Role::Leader, self.term, Reason::Elected, step);
        let last = self.log.last().index;
        let conf = Arc::clone(&self.conf);
        let setup = Arc::clone(&self.setup);
        let mut leadership = Leadership::new(setup, self.term, &self.conf, last, step.now);
        leadership.known = candidacy.known;
        leadership.reports = self.initial_peer_reports();
        leadership.reports.add(candidacy.reports);
        leadership.sender.cluster_id = self.cluster_id_for_leader(step.now);
        self.leadership = Some(Box::new(leadership));
        self.update_group_info(step.now);
        self.append_conf(conf.conf.clone(), conf.old_conf.clone(), step);
        step.timer(TimerKind::StepDown, TimerAction::Restart);
        step.timer(TimerKind::Heartbeat, TimerAction::Restart);
    }

    /// Adds entries of this leader to its log and starts to count who has them. An entry with a configuration comes alone.
    pub(in crate::raft::handler) fn append_as_leader(
        &mut self,
        entries: Vec<LogEntry>,
        step: &mut Step,
    ) {
        let slice = EntrySlice::new(EntryBatch::new(entries));
        let last = slice.last();
        self.log.append(slice);
        self.sync_conf(step);
        let leadership =
            self.leadership.as_mut().expect("only leaders append entries of their own");
        leadership.ballot_box.append_pending(last, &self.conf);
    }

    pub(in crate::raft::handler) fn with_checksum(&self, entry: LogEntry) -> LogEntry {
        if self.setup.options.raft.enable_log_entry_checksum {
            entry.with_checksum()
        } else {
            entry
        }
    }

    pub(in crate::raft) fn end_leadership(&mut self, reason: &Reason, step: &mut Step) {
        for timer in [TimerKind::StepDown, TimerKind::Heartbeat, TimerKind::CommitBroadcast] {
            step.timer(timer, TimerAction::Stop);
        }
        self.persist_new_entries(step);
        let is_successor_campaigning = self.is_successor_campaigning();
        self.reject_reads(reason, step);
        self.end_transfer(step);
        self.abandon_change(step);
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
        self.retain_cluster_version(step.now);
        step.push(Effect::OrphanPending {
            reason: Reason::SteppedDownBecause(Box::new(reason.clone())),
        });
        // A leader that transfers has told it already.
        if self.role == Role::Leader {
            step.notify_fsm(FsmNotice::LeaderStop(reason.clone()));
        }
    }

    /// Ends every turn of the loop: what was appended goes to the disk, then to every peer that can take it.
    pub(crate) fn on_iteration_end(&mut self, applied: LogIndex, step: &mut Step) {
        self.advance_change(step);
        self.persist_new_entries(step);
        let state_diverged_at = self.repairable_divergence();
        let can_save = self.can_save(step.now);
        if let Some(leadership) = &mut self.leadership {
            leadership.sender.state_diverged_at = state_diverged_at;
            leadership.sender.can_save = can_save;
            for peer in leadership.replicators.values_mut() {
                leadership.sender.fill_window(peer, &mut self.log, step);
            }
            leadership.send_snapshots(self.snapshots.last.index, step);
            leadership.schedule_commit_broadcast(&self.log, step);
        }
        self.advance_reads(step);
        self.advance_transfer(step);
        self.check_compaction(applied, step);
        self.release_memory(applied);
    }

    /// Memory keeps what is not yet applied or not on the disk, and, up to a quarter of the budget and not without end,
    /// what peers lack: one of them may be down for long.
    fn release_memory(&mut self, applied: LogIndex) {
        // A halted state machine wants no entries.
        let applied = if self.health.halt.is_some() { self.committed() } else { applied };
        let budget = self.setup.options.raft.max_logs_in_memory_bytes;
        let budget = usize::try_from(budget).unwrap_or(usize::MAX);
        let has_spare_memory =
            self.log.bytes_in_memory() < (budget / 4).min(MAX_BYTES_FOR_LAGGING_PEERS);
        let peers = self.leadership.as_ref().map(|leadership| leadership.replicators.values());
        let lagging = peers.and_then(|peers| peers.map(Replicator::matched).min());
        let needed = lagging.filter(|_| has_spare_memory).unwrap_or(applied);
        self.log.release(needed.min(applied));
        // A follower full of entries that wait for their commit must take the next ones, or a new leader's first entry
        // never reaches it and nothing is ever committed again. What lies on the disk is read from there later. A
        // leader keeps them: that is what holds its applications back.
        let waits_for_commit = applied >= self.committed() && self.leadership.is_none();
        if waits_for_commit && self.is_log_full() {
            self.log.release(self.log.durable());
        }
    }
}

/// Bytes of entries that are kept in memory for peers that lag, whatever the budget is.
const MAX_BYTES_FOR_LAGGING_PEERS: usize = 32 << 20;
