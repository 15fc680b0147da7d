//! Which duty takes which event.

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftRequest;

use crate::raft::state::effect::{Effect, ReplyTo, Step, TimerKind};
use crate::raft::state::event::Event;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Decides about one event.
    pub(crate) fn on(&mut self, event: Event, step: &mut Step) {
        match event {
            Event::Start => self.on_start(step),
            Event::Shutdown => self.on_shutdown(step),
            Event::Failed(status) => self.on_error(&status, step),
            Event::Halted(halted) => self.on_halted(halted, step),
            Event::Applied(sum) => self.health.applied_hashes.add(sum),
            Event::Timer(kind) => self.on_timer(kind, step),
            // The turn takes them itself, all at once.
            Event::Tasks => {}
            Event::Request { request, reply, arrived } => {
                self.on_request(request, reply, arrived, step);
            }
            Event::Answer(sent, answer) => self.on_answer(&sent, answer, step),
            Event::LeaderGone(leader, tried) => {
                if let Some(turns) = self.on_leader_gone(&leader, tried, step) {
                    step.push(Effect::StandEarly { turns });
                }
            }
            Event::EarlyTurn(since) => self.on_early_turn(since, step),
            Event::Durable(ticket) => self.on_durable(ticket, step),
            Event::DiskFull(waits, why) => {
                self.on_full_disk(waits, &why, step);
                step.push(Effect::TryDiskAgain);
            }
            Event::LogRead { peer, version, entries } => match entries {
                Ok(entries) => self.on_log_read(&peer, version, entries, step),
                Err(status) => self.on_error(&status, step),
            },
            Event::Snapshot(number, news) => self.on_snapshot_news(number, news, step),
            Event::LongCall(method, lasting) => {
                if self.on_long_call(lasting, step) {
                    step.note(LogEvent::LongCall(method, lasting));
                }
            }
            Event::Reads(callers) => self.on_read_index(callers, step),
            Event::SaveSnapshot(caller, applied) => self.on_snapshot_asked(caller, applied, step),
            Event::Transfer { to, within, cause, caller } => {
                self.on_transfer(to, within, cause, caller, step);
            }
            Event::ChangeMembers(change, caller) => self.on_change_members(&change, caller, step),
            Event::CancelChange(to) => {
                let answer = self.on_cancel_change(step);
                step.push(Effect::Answer { to, answer });
            }
            Event::StatesDiffer(at) => self.health.state_diverged_at = at,
            Event::ResetPeers(conf, to) => {
                let answer = self.on_reset_peers(conf, step);
                step.push(Effect::Answer { to, answer });
            }
        }
    }

    fn on_timer(&mut self, kind: TimerKind, step: &mut Step) {
        match kind {
            TimerKind::Election => self.on_election_timeout(step),
            TimerKind::Vote => self.on_vote_timeout(step),
            TimerKind::StepDown => self.on_step_down_tick(step),
            TimerKind::Heartbeat => self.on_heartbeat_tick(step),
            TimerKind::News => self.on_news_tick(step),
        }
    }

    fn on_request(
        &mut self,
        request: RaftRequest,
        reply: ReplyTo,
        arrived: MonoTime,
        step: &mut Step,
    ) {
        match request {
            RaftRequest::RequestVote(request) => self.on_request_vote(&request, reply, step),
            RaftRequest::AppendEntries(request) => {
                self.on_append_entries(&request, reply, arrived, step);
            }
            RaftRequest::TimeoutNow(request) => self.on_timeout_now(&request, reply, step),
            RaftRequest::ReadIndex(request) => self.on_read_index_request(&request, reply, step),
            RaftRequest::InstallSnapshot(request) => {
                self.on_install_snapshot(request, reply, arrived, step);
            }
            RaftRequest::Ping
            | RaftRequest::GetLeader(_)
            | RaftRequest::GetFile(_)
            | RaftRequest::Cli(_) => unreachable!("the handle of the node answers these"),
        }
    }
}
