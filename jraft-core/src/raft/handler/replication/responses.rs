//! What peers answer to a leader, and what that commits (Raft thesis 3.5 and 3.6.2).

use std::sync::Arc;

use jraft_spi::message::{AppendEntriesResponse, EntryBatch, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogEntry, LogIndex, PeerId, RaftError, Status};

use crate::raft::state::effect::{Sent, SentWhat, Step};
use crate::raft::state::election::no_leader::Heard;
use crate::raft::state::ids::Version;
use crate::raft::state::leadership::Leadership;
use crate::raft::state::log::{Filling, Log};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;
use crate::raft::state::setup::Timing;

/// How often the pause of a peer that refuses entries doubles.
const MOST_DOUBLINGS: u32 = 5;

/// An answer to AppendEntries, or why there is none.
pub(in crate::raft::handler) type Answer = Result<AppendEntriesResponse, Option<RpcError>>;

impl Leadership {
    /// What the peer has acknowledged by this answer.
    fn on_answer(
        &mut self,
        sent: &Sent,
        answer: Answer,
        log: &Log,
        step: &mut Step,
    ) -> Option<LogIndex> {
        let fresh = self.next_version();
        let to = self.replicators.get_mut(&sent.peer)?;
        let said = answer.as_ref().ok().filter(|said| said.term == self.sender.term);
        let follows = said.is_some();
        if let Some(said) = said {
            to.answered(step);
            if to.new_directory() == 0 {
                to.contact.followed_at(sent.at, said.incarnation);
                if self.sender.lease.is_some_and(|lease| lease.number == said.lease) {
                    to.contact.leased_at(sent.at);
                }
            }
        } else if let Err(error) = &answer {
            to.contact.unanswered(error.as_ref());
        }
        match (sent.what, answer) {
            (SentWhat::Heartbeat { version }, answer) => {
                to.end_heartbeat();
                if follows {
                    to.heartbeat_answered(sent.at, step.now);
                }
                on_heartbeat_answer(to, version, fresh, answer.ok()?, step);
                None
            }
            (SentWhat::Append { version, seq }, answer) => {
                if to.version() != version || !to.awaits(seq) {
                    return None;
                }
                match answer {
                    Ok(answer) if answer.success && follows => to.accepted(seq, step.now),
                    Ok(answer) if follows => {
                        let their_last = answer.last_log_index.unwrap_or_default();
                        if to.must_hear_of_loss(seq, their_last, step.now) {
                            // A heartbeat tells it, before it catches up. One that is out may be lost with the process before.
                            to.wait(fresh, step.now + self.sender.setup.timing.heartbeat);
                            to.end_heartbeat();
                            self.sender.send_heartbeat(to, log, step);
                            return None;
                        }
                        to.note_if_emptied(their_last, log.committed());
                        to.mismatch(seq, their_last, log.first().prev(), fresh);
                        None
                    }
                    // An answer of a lower term: not from a peer that follows this leader. It is asked again.
                    Ok(_) => {
                        to.reset(fresh);
                        None
                    }
                    Err(error) => {
                        on_failure(to, fresh, error, &self.sender.setup.timing, step);
                        None
                    }
                }
            }
            _ => None,
        }
    }

    /// Entries for a peer that is far behind came from the disk. False if the disk does not hold what the log does.
    fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        mut entries: Vec<LogEntry>,
        log: &Log,
        step: &mut Step,
    ) -> bool {
        let current = |to: &&mut Replicator| to.version() == version;
        let Some(to) = self.replicators.get_mut(peer).filter(current) else { return true };
        to.end_reading();
        if to.next_index() < log.first() {
            to.needs_snapshot();
            return true;
        }
        let mut filling = Filling::new(self.sender.batch_limit(to.pace().request()));
        let ours = (to.next_index().0..).zip(&entries).take_while(|&(index, entry)| {
            let is_ours = log.term_of(entry.id.index) == Some(entry.id.term);
            entry.id.index.0 == index && is_ours && filling.takes(entry)
        });
        let count = ours.count();
        entries.truncate(count);
        if count > 0 {
            self.sender.send_entries(to, EntryBatch::new(entries), log, step);
        }
        count > 0
    }
}

fn on_heartbeat_answer(
    to: &mut Replicator,
    version: Version,
    fresh: Version,
    answer: AppendEntriesResponse,
    step: &mut Step,
) {
    if let Some(after) = answer.last_log_index.filter(|_| !answer.success)
        && to.version() == version
        && to.heartbeat_mismatch(fresh, after)
    {
        step.note(LogEvent::Mismatch { peer: to.peer.clone(), after });
    }
}

pub(in crate::raft::handler) fn on_failure(
    to: &mut Replicator,
    fresh: Version,
    error: Option<RpcError>,
    timing: &Timing,
    step: &mut Step,
) {
    // A peer that answers, and refuses, has no room. It gets the more time, the more often it says so.
    let refused = matches!(error, Some(RpcError::Remote(_)));
    let doublings = if refused { to.errors().min(MOST_DOUBLINGS) } else { 0 };
    let most = timing.election_timeout.max(timing.heartbeat);
    to.block(fresh, step.now + (timing.heartbeat * (1 << doublings)).min(most));
    let times =
        to.contact.failed_because(&error.as_ref().map_or_else(String::new, ToString::to_string));
    if times.is_power_of_two() {
        step.note(LogEvent::Unreached { peer: to.peer.clone(), times, error });
    }
}

impl NodeState {
    /// An answer to something this node sent, or the news that none will come.
    pub(crate) fn on_answer(
        &mut self,
        sent: &Sent,
        answer: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        if !self.role.is_active() {
            return;
        }
        match (sent.what, answer) {
            (SentWhat::PreVote { round }, Ok(RaftResponse::RequestVote(answer))) => {
                self.on_pre_vote_answer(sent, round, answer, step);
            }
            (SentWhat::Vote, Ok(RaftResponse::RequestVote(answer))) => {
                self.on_vote_answer(sent, answer, step);
            }
            (SentWhat::Snapshot { version, last }, answer) => {
                self.on_snapshot_answer(sent, (version, last), answer, step);
            }
            (SentWhat::ReadIndex { number }, answer) => {
                self.on_read_index_answer(number, answer, step);
            }
            (SentWhat::TimeoutNow, answer) => self.on_timeout_now_answer(sent, answer, step),
            // No answer counts as no vote.
            (SentWhat::PreVote { .. } | SentWhat::Vote, other) => {
                let heard = match other {
                    Err(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {
                        let why = status.message();
                        Heard::Fails(format!("there is no such member of this group: {why}"))
                    }
                    Err(RpcError::Remote(status)) => Heard::Fails(status.message().to_owned()),
                    Err(error) => Heard::Silent(error.to_string()),
                    Ok(_) => Heard::Fails("a strange answer".to_owned()),
                };
                self.election.no_leader.hear(&sent.peer, heard);
            }
            (_, Ok(RaftResponse::AppendEntries(answer))) => {
                self.on_append_answer(sent, Ok(answer), step);
            }
            (_, other) => self.on_append_answer(sent, Err(other.err()), step),
        }
    }

    fn on_append_answer(&mut self, sent: &Sent, answer: Answer, step: &mut Step) {
        if self.leadership.is_none() || sent.term != self.term {
            return;
        }
        // A higher term counts in an answer of any age.
        if let Some(higher) = answer.as_ref().ok().filter(|answer| answer.term > self.term) {
            let why = Reason::HigherTermAnswered(sent.peer.clone());
            return self.step_down(higher.term, why, step);
        }
        let Some(counts) = self.admit(sent, &answer, step) else { return };
        if let Some(said) = answer.as_ref().ok().filter(|said| said.term == self.term) {
            self.hear_report(sent, said, step);
        }
        let Some(leadership) = &mut self.leadership else { return };
        let acknowledged = leadership.on_answer(sent, answer, &self.log, step);
        if let Some(last) = acknowledged.filter(|_| counts) {
            self.acknowledge(last, &sent.peer, step);
        }
    }

    /// Entries for a peer that is far behind came from the disk.
    pub(crate) fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        entries: Vec<LogEntry>,
        step: &mut Step,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        if !leadership.on_log_read(peer, version, entries, &self.log, step) {
            let text = format!("the disk does not hold the entries that {peer} lacks");
            self.on_error(&Status::new(RaftError::EIO, text), step);
        }
    }

    /// This node has more of its log on its disk; only leaders count that.
    pub(in crate::raft) fn acknowledge_own(&mut self, step: &mut Step) {
        if self.leadership.is_some() {
            let setup = Arc::clone(&self.setup);
            self.acknowledge(self.log.durable(), setup.me(), step);
        }
    }

    /// `peer` has everything up to `last` on its disk.
    fn acknowledge(&mut self, last: LogIndex, peer: &PeerId, step: &mut Step) {
        let Some(leadership) = &mut self.leadership else { return };
        if last > self.log.durable() && self.conf.contains(peer) {
            self.health.disk.peer_ahead_of_own_disk(step.now);
        }
        if let Some(committed) = leadership.ballot_box.commit_at(last, peer) {
            if committed > self.log.durable() {
                self.health.disk.committed_without_own_disk(step.now);
            }
            self.commit(committed, step);
        }
    }
}
