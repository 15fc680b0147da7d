//! What a read must have seen: a leader finds out by itself, others ask it (`ReadOnlyServiceImpl`, `NodeImpl#handleReadIndexRequest`).

use std::sync::Arc;

use jraft_spi::message::{RaftRequest, RaftResponse, ReadIndexRequest};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, ReadOnlyOption};

use crate::node_status::Role;
use crate::raft::state::effect::{Effect, ReadCaller, ReplyTo, Sent, SentWhat, Step};
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;

/// So many questions may be on their way to the leader. Reads that come then share the next one.
const MOST_QUESTIONS: usize = 4;

impl NodeState {
    /// Readers of this node want to know what they must have seen.
    pub(crate) fn on_read_index(&mut self, mut to: Vec<ReadCaller>, step: &mut Step) {
        if let Some(why) = self.why_halted() {
            return step.push(Effect::AnswerReads { to, answer: Err(why) });
        }
        if self.leadership.is_some() {
            let by_lease = |caller: &mut ReadCaller| caller.option() == ReadOnlyOption::LeaseBased;
            let leased = to.extract_if(.., by_lease).collect();
            self.read_as_leader(leased, ReadOnlyOption::LeaseBased, step);
            return self.read_as_leader(to, ReadOnlyOption::Safe, step);
        }
        if self.role != Role::Follower || self.leader.is_none() {
            return step.push(Effect::AnswerReads { to, answer: Err(self.no_reads()) });
        }
        self.read.pending.waiting.extend(to);
        self.ask_leader(step);
    }

    /// Why there is nobody to ask.
    fn no_reads(&self) -> Reason {
        match self.role {
            Role::Shutting | Role::Shutdown => Reason::ShuttingDown(self.id().clone()),
            Role::Follower | Role::Candidate => Reason::NoLeader(self.term),
            other => Reason::CannotRead(other),
        }
    }

    fn ask_leader(&mut self, step: &mut Step) {
        let Some(leader) = self.leader.clone() else { return };
        let questions = &mut self.read.pending;
        if questions.waiting.is_empty() || questions.asked.len() >= MOST_QUESTIONS {
            return;
        }
        questions.last += 1;
        let waiting = std::mem::take(&mut questions.waiting);
        // The lease of a leader that has asked nobody for one is only assumed.
        let by_lease = self.read.lease.is_wanted_in(self.term)
            && waiting.iter().all(|caller| caller.option() == ReadOnlyOption::LeaseBased);
        questions.asked.insert(questions.last, waiting);
        let what = SentWhat::ReadIndex { number: questions.last };
        let request = RaftRequest::ReadIndex(ReadIndexRequest {
            group: self.id().group.clone(),
            server: self.me().clone(),
            peer: Some(leader.clone()),
            option: if by_lease { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe },
        });
        let sent = Sent { peer: leader.clone(), term: self.term, at: step.now, what };
        let timeout = self.timing().read;
        step.push(Effect::Send { to: leader, request, timeout, sent });
    }

    /// The leader has answered a question, or will not.
    pub(in crate::raft) fn on_read_index_answer(
        &mut self,
        number: u64,
        answer: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(to) = self.read.pending.asked.remove(&number) else { return };
        let answer = match answer {
            Ok(RaftResponse::ReadIndex(answer)) if answer.success => Ok(answer.index),
            Ok(_) => Err(Reason::NotConfirmed),
            Err(RpcError::Remote(status)) => Err(Reason::LeaderRefuses(status)),
            Err(error) => Err(Reason::LeaderSilent(error.to_string())),
        };
        step.push(Effect::AnswerReads { to, answer });
        self.ask_leader(step);
    }

    /// A member asks for its readers.
    pub(crate) fn on_read_index_request(
        &mut self,
        request: &ReadIndexRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        let Some(reply) = self.if_active(reply, step) else { return };
        let asker = &request.server;
        if self.leadership.is_none() {
            return step.refuse(reply, Reason::NotLeader);
        }
        if !self.conf.contains(asker) && !self.conf.is_learner(asker) {
            let why = Reason::NoMemberReads(asker.clone(), Arc::clone(&self.conf));
            return step.refuse(reply, why);
        }
        self.read_as_leader(vec![ReadCaller::There(reply)], request.option, step);
    }

    /// Answers readers at once if the lease of this leader is enough for them. Otherwise they wait for a majority.
    fn read_as_leader(&mut self, to: Vec<ReadCaller>, option: ReadOnlyOption, step: &mut Step) {
        let by_lease = option == ReadOnlyOption::LeaseBased;
        let leased = if by_lease { self.leased_index(step.now) } else { None };
        let committed = self.committed();
        match (&mut self.leadership, leased) {
            _ if to.is_empty() => {}
            (Some(leadership), Some(index)) => leadership.answer_reads(to, index, &self.log, step),
            (Some(leadership), None) => leadership.add_reads(to, committed, step.now),
            (None, _) => unreachable!("only a leader is asked"),
        }
    }

    /// The answer of the old leader does not count any more. A read may be repeated at any time.
    pub(in crate::raft) fn refuse_readers(&mut self, why: &Reason, step: &mut Step) {
        let mut to = self.read.pending.take_readers();
        if let Some(leadership) = &mut self.leadership {
            to.append(&mut leadership.take_readers());
        }
        if to.is_empty() {
            return;
        }
        let why = match why {
            Reason::Failed(_) | Reason::ShutsDown => why.clone(),
            _ if self.leadership.is_some() => Reason::SteppedDown,
            _ => Reason::NoLeader(self.term),
        };
        step.push(Effect::AnswerReads { to, answer: Err(why) });
    }

    /// Whether this node lags too far behind the leader to answer a read that must have seen `index`.
    pub(crate) fn lags_too_far(most: i64, index: LogIndex, applied: LogIndex) -> bool {
        u64::try_from(most).is_ok_and(|most| index.0.saturating_sub(applied.0) > most)
    }
}
