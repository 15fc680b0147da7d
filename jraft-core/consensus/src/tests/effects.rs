//! Executes the effects of the nodes in a test [`Group`], as the node driver does in production.

use std::time::Duration;

use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::storage::ReadLimit;
use jraft_spi::{ConfigurationEntry, LogIndex, PeerId};

use super::net::{Packet, Payload};
use super::snapshot_worker::Operation;
use super::support::{Group, LogRead};
use crate::admission::batch::BatchOutcome;
use crate::admission::output::Output;
use crate::completion::{AcceptedTask, Done};
use crate::effect::{Effect, LogChange, SentRequest, SnapshotEvent, TimerAction, Write};
use crate::log::EntrySlice;
use crate::outcome::{Committed, Outcome, Reply};
use crate::rejection::Rejection;

impl Group {
    pub(super) fn execute(&mut self, i: usize, output: Output) {
        let member = &mut self.members[i];
        match output {
            Output::Raft(effect) => self.execute_effect(i, effect),
            Output::Evaluate(round) => {
                assert_eq!(member.applied, round.committed, "a round must follow earlier commits");
                member.rounds.push(round);
            }
            Output::BatchAppended(batch) => member.appended_batches.push((batch.last, batch.len)),
            Output::BatchInterrupted { responder, error } => {
                responder.send(BatchOutcome::Unknown(error.status()));
            }
            Output::BatchRejected { responder, error } => {
                responder.send(BatchOutcome::Rejected(error.status()));
            }
            Output::TaskRejected { task, error } => {
                complete_task(task.done, Outcome::Rejected(Rejection::Busy(error.status())));
            }
            Output::RespondHold { responder, result } => {
                drop(responder.0.send(result.map_err(|error| error.status())));
            }
            Output::RespondRelease { responder, result } => {
                drop(responder.0.send(result.map_err(|error| error.status())));
            }
            Output::DropUnexecuted(outputs) => drop(outputs),
        }
    }

    fn execute_effect(&mut self, i: usize, effect: Effect) {
        let member = &mut self.members[i];
        match effect {
            Effect::Write { write, write_id } => {
                if let Write::Log(LogChange::TruncateSuffix(last_kept)) = &write {
                    self.checker.check_truncation(member, *last_kept);
                }
                if let Write::Meta(meta) = &write
                    && meta.incarnation != member.disk.durable.meta.incarnation
                {
                    member.former_directories.push(member.directory());
                }
                member.disk.enqueue(write, write_id);
            }
            Effect::ReadLog { peer, version, from, limit } => {
                member.log_reads.push_back(LogRead { peer, version, from, limit });
            }
            Effect::Send { to, request, sent, .. } => self.send(i, &to, request, sent),
            Effect::Reply { to, result: response } => {
                to.send(response.map_err(|reason| reason.status()));
                self.collect_responses(i);
            }
            Effect::ReplyHeartbeat { to, response } => {
                to.send(Ok(RaftResponse::AppendEntries(response)));
                self.collect_responses(i);
            }
            Effect::Commit { from_disk, slices, upto } => self.apply(i, from_disk, &slices, upto),
            Effect::Fsm(notice) => member.notices.push(notice),
            Effect::Accepted(tasks) => member.pending_tasks.extend(tasks),
            Effect::Rejected { task, reason } => {
                complete_task(task.done, Outcome::Rejected(Rejection::Busy(reason.status())));
            }
            // The leader stepped down, so it cannot know whether its pending tasks commit.
            Effect::OrphanPendingTasks { reason } => {
                for task in std::mem::take(&mut member.pending_tasks) {
                    self.checker.stats.unknown_outcomes += 1;
                    complete_task(task.done, Outcome::Unknown(reason.status()));
                }
            }
            Effect::RespondSnapshot { responder, result } => {
                drop(responder.0.send(result.map_err(|reason| reason.status())));
            }
            Effect::Respond { responder, result: response } => {
                drop(responder.0.send(response.map_err(|reason| reason.status())));
            }
            Effect::RespondChange { responder, result: response } => {
                drop(responder.0.send(response))
            }
            Effect::RespondReads { responders, result: response } => {
                self.complete_reads(i, responders, &response)
            }
            Effect::DropUnexecutedEffects(effects) => drop(effects),
            Effect::Timer(kind, TimerAction::Stop) => drop(member.timers.remove(&kind)),
            Effect::Timer(kind, TimerAction::Restart) => self.start_timer(i, kind, Duration::ZERO),
            Effect::Timer(kind, TimerAction::RestartWithElapsed(elapsed)) => {
                self.start_timer(i, kind, elapsed)
            }
            Effect::CampaignEarly { .. } => self.early_campaigners.push(i),
            Effect::ResetTimers(_) | Effect::LogEvent(..) => {}
            Effect::SendSnapshot { sent, history_id, .. } => {
                member.snapshots.enqueue(Operation::Send(sent, history_id));
            }
            Effect::SaveSnapshot(job_id) => member.snapshots.enqueue(Operation::Save(job_id)),
            Effect::Snapshot(job_id, work) => {
                member.snapshots.enqueue(Operation::Work(job_id, work))
            }
            Effect::CancelSnapshot(job_id) => member.snapshots.cancel(job_id),
            Effect::LoadSnapshot(job_id) => {
                member.load_snapshot();
                member.snapshots.enqueue(Operation::Report(job_id, SnapshotEvent::Loaded));
                self.checker.stats.installs += 1;
            }
            Effect::Compact { first_kept } => {
                member.disk.change_durably(|image| image.compact(first_kept));
                self.checker.stats.compactions += 1;
            }
            Effect::Repair(repair) => member.repair_steps.push(repair),
            Effect::CheckDatabase(term) => member.database_checks.push(term),
            Effect::ReserveFetchSlot { .. } | Effect::ImportDatabase(_) => {
                panic!("Group has neither slots nor streams")
            }
        }
    }

    pub(super) fn send(&mut self, i: usize, to: &PeerId, request: RaftRequest, sent: SentRequest) {
        self.checker.check_request(i, &self.members, &request);
        let caller_generation = self.members[i].generation;
        // Requests to peers outside the test are dropped without an error.
        let Some(to) = self.members.iter().position(|member| member.id == *to) else { return };
        self.net.push_back(Packet {
            from: i,
            to,
            payload: Payload::Request(request),
            sent,
            caller_generation,
        });
    }

    pub(super) fn collect_responses(&mut self, i: usize) {
        let mut calls = std::mem::take(&mut self.members[i].calls);
        let mut position = 0;
        while position < calls.len() {
            let Ok(response) = calls[position].response.try_recv() else {
                position += 1;
                continue;
            };
            let call = calls.remove(position);
            if let Ok(response) = &response {
                self.checker.check_response(i, &self.members[i], &call.request, response);
            }
            self.respond(call.packet, response.map_err(RpcError::Remote));
        }
        self.members[i].calls = calls;
    }

    /// Queues a response to the request in `packet`.
    pub(super) fn respond(&mut self, packet: Packet, response: Result<RaftResponse, RpcError>) {
        let (from, to) = (packet.to, packet.from);
        self.net.push_back(Packet { from, to, payload: Payload::Response(response), ..packet });
    }

    /// Applies the entries up to `upto`: first the index range `from_disk`, and then `slices`.
    fn apply(
        &mut self,
        i: usize,
        from_disk: Option<(LogIndex, LogIndex)>,
        slices: &[EntrySlice],
        upto: LogIndex,
    ) {
        let member = &mut self.members[i];
        let mut entries = Vec::new();
        if let Some((first, last)) = from_disk {
            let limit = ReadLimit { entries: (last.0 - first.0 + 1) as usize, bytes: usize::MAX };
            entries = member.disk.written.read(first, limit);
        }
        slices.iter().for_each(|slice| entries.extend_from_slice(slice.entries()));
        for entry in &entries {
            assert_eq!(entry.id.index, member.applied.next(), "entries must be applied in order");
            self.checker.check_apply(entry);
            member.applied = entry.id.index;
            match ConfigurationEntry::from_entry(entry) {
                Some(conf) => member.applied_conf = conf,
                None => member.applied_conf.id = entry.id,
            }
            let is_due = |task: &mut AcceptedTask| task.id.index <= entry.id.index;
            let Some(task) = member.pending_tasks.pop_front_if(is_due) else { continue };
            assert_eq!(task.id, entry.id, "a task's entry must not be skipped or overwritten");
            let committed = Committed { id: entry.id, reply: Reply::default() };
            complete_task(task.done, Outcome::Committed(committed));
        }
        assert_eq!(member.applied, upto, "everything committed must be applied");
    }
}

fn complete_task(done: Option<Done>, outcome: Outcome) {
    if let Some(done) = done {
        done.run(outcome);
    }
}
