//! Handing leadership over on purpose (Raft thesis 3.10; `NodeImpl#transferLeadershipTo`).
//!
//! The successor must have the whole log before it is asked to stand. As long as it lacks much, this node serves as before. Only for
//! the last entries it refuses new tasks.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftResponse;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, PeerId};

use crate::node_status::Role;
use crate::raft::state::effect::{Effect, FsmNotice, Responder, SentRequest, Step};
use crate::raft::state::leadership::{Transfer, TransferStage};
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;

impl NodeState {
    /// Transfers leadership to `to`, or to the best follower, until `within` has passed. Then this node serves as before.
    pub(crate) fn on_transfer(
        &mut self,
        to: Option<PeerId>,
        within: Duration,
        cause: Cause,
        responder: Responder,
        step: &mut Step,
    ) {
        match self.successor(to, step.now) {
            Ok(to) if to == *self.me() => {
                step.push(Effect::Respond { to: responder, result: Ok(()) });
            }
            Ok(to) => self.start_transfer(to, within, cause, Some(responder), step),
            Err(reason) => step.push(Effect::Respond { to: responder, result: Err(reason) }),
        }
    }

    /// Who leads next, if this node may transfer now.
    pub(super) fn successor(&self, to: Option<PeerId>, now: MonoTime) -> Result<PeerId, Reason> {
        let Some(leadership) = &self.leadership else { return Err(Reason::NotLeader) };
        if leadership.transfer.is_some() {
            return Err(Reason::TransferInProgress);
        }
        leadership.check_no_change()?;
        if !self.conf.is_stable() {
            return Err(Reason::JointConf);
        }
        match to {
            None => self
                .best_successor(now)
                .map(|successor| successor.peer.clone())
                .ok_or(Reason::NoSuccessor),
            Some(to) if self.conf.contains(&to) => Ok(to),
            Some(to) => Err(Reason::NotMember(to)),
        }
    }

    pub(in crate::raft::handler) fn start_transfer(
        &mut self,
        to: PeerId,
        within: Duration,
        cause: Cause,
        responder: Option<Responder>,
        step: &mut Step,
    ) {
        let leadership = self.leadership.as_mut().expect("only leaders transfer");
        let started = step.now;
        let deadline = step.now + within;
        let stage = TransferStage::CatchingUp;
        let catch_up_index = self.log.last().index;
        leadership.transfer =
            Some(Transfer { to, stage, catch_up_index, started, deadline, cause, responder });
    }

    /// Ends every turn of a leader: looks whether the successor is ready for the next stage.
    pub(super) fn advance_transfer(&mut self, step: &mut Step) {
        let Some((transfer, is_lagging, is_draining)) = self.transfer_progress(step.now) else {
            return;
        };
        let to = transfer.to.clone();
        let cause = transfer.cause;
        let timeout_now_sent = transfer.stage == TransferStage::TimeoutNowSent;
        if step.now >= transfer.deadline {
            let after = step.now.since(transfer.started);
            let successor = self.leadership.as_ref().and_then(|mine| mine.replicators.get(&to));
            let error = successor.and_then(|to: &Replicator| to.contact.last_error());
            return self.abort_transfer(
                Reason::TransferTimedOut { to, after, error, timeout_now_sent },
                step,
            );
        }
        match transfer.stage {
            TransferStage::CatchingUp if !is_lagging => {
                let drain_deadline = step.now + self.timing().election_timeout;
                let transfer = self.transfer_mut();
                transfer.stage = TransferStage::Draining;
                transfer.deadline = transfer.deadline.min(drain_deadline);
                let reason = Reason::TransferringTo(to, cause);
                self.change_role(Role::Transferring, self.term, reason.clone(), step);
                step.notify_fsm(FsmNotice::LeaderStop(reason));
                if let Some(leadership) = &mut self.leadership {
                    leadership.release_lease(&self.log, step);
                }
                self.advance_transfer(step);
            }
            TransferStage::Draining if !is_draining => {
                self.transfer_mut().stage = TransferStage::TimeoutNowSent;
                self.send_timeout_now(to, cause, step);
            }
            _ => {}
        }
    }

    /// The transfer; whether its successor lacks so much that this node serves on; whether anything waits for its commit, for the
    /// successor, or for voters that still keep the lease of this node.
    fn transfer_progress(&self, now: MonoTime) -> Option<(&Transfer, bool, bool)> {
        let leadership = self.leadership.as_ref()?;
        let transfer = leadership.transfer.as_ref()?;
        let last = self.log.last().index;
        let successor = leadership.replicators.get(&transfer.to);
        let is_near = |to: &Replicator| to.matched() >= transfer.catch_up_index && to.is_sent(last);
        let is_lagging = !successor.is_some_and(is_near) || !leadership.has_started();
        let is_draining = successor.is_none_or(|to| to.matched() < last)
            || self.committed() < last
            || !leadership.is_lease_released(&transfer.to, &self.conf, now);
        Some((transfer, is_lagging, is_draining))
    }

    fn transfer_mut(&mut self) -> &mut Transfer {
        let transfer = self.leadership.as_mut().and_then(|mine| mine.transfer.as_mut());
        transfer.expect("a transfer is under way")
    }

    /// Serves as before.
    fn abort_transfer(&mut self, reason: Reason, step: &mut Step) {
        let transfer = self.leadership.as_mut().and_then(|mine| mine.transfer.take());
        if !self.conf.contains(self.me()) {
            return self.step_down(self.term, Reason::Removed, step);
        }
        if self.role == Role::Transferring {
            self.change_role(Role::Leader, self.term, reason.clone(), step);
            step.notify_fsm(FsmNotice::LeaderStart(self.term));
            if let Some(leadership) = &mut self.leadership {
                leadership.no_lease_before = step.now + self.setup.timing.election_timeout;
            }
        }
        if let Some(to) = transfer.and_then(|transfer| transfer.responder) {
            step.push(Effect::Respond { to, result: Err(reason) });
        }
    }

    /// Whether a successor was asked to stand. Another one that stands at the same time would take votes from it, and both might fail.
    pub(super) fn is_successor_campaigning(&self) -> bool {
        let transfer = self.leadership.as_ref().and_then(|mine| mine.transfer.as_ref());
        transfer.is_some_and(|transfer| transfer.stage == TransferStage::TimeoutNowSent)
    }

    /// The leadership has ended, and the transfer with it. The node that made this one step down may be its successor.
    pub(super) fn end_transfer(&mut self, step: &mut Step) {
        let transfer = self.leadership.as_mut().and_then(|mine| mine.transfer.take());
        if let Some(to) = transfer.and_then(|transfer| transfer.responder) {
            step.push(Effect::Respond { to, result: Ok(()) });
        }
    }

    /// The successor stands, or will not. Its request for a vote ends this leadership, not this answer: the successor may die
    /// before.
    pub(in crate::raft::handler) fn on_timeout_now_response(
        &mut self,
        sent: &SentRequest,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some((transfer, ..)) = self.transfer_progress(step.now) else { return };
        if sent.term != self.term
            || transfer.to != sent.peer
            || transfer.stage != TransferStage::TimeoutNowSent
        {
            return;
        }
        let to = sent.peer.clone();
        match result {
            // The successor does not ask a node for its vote that was removed.
            Ok(RaftResponse::TimeoutNow(result)) if result.success => {
                if !self.conf.contains(self.me()) {
                    self.step_down(self.term, Reason::Removed, step);
                }
            }
            Ok(RaftResponse::TimeoutNow(result)) if result.term > self.term => {
                self.step_down(result.term, Reason::HigherTermResponse(to), step);
            }
            // Perhaps only the answer was lost, and it stands.
            Err(
                RpcError::TimedOut { .. }
                | RpcError::ConnectionLost { .. }
                | RpcError::Certificate { maybe_sent: true, .. },
            ) => {}
            other => {
                self.abort_transfer(Reason::TimeoutNowRejected(to.clone(), other.err()), step);
                self.on_successor_rejected(to, step);
            }
        }
    }
}
