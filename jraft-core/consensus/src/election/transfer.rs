//! Leadership transfer (Raft thesis 3.10; `NodeImpl#transferLeadershipTo` in SOFAJRaft).
//!
//! A transfer is stored in the `Leadership`, so it ends when the leader steps down. It has three
//! stages:
//!
//! 1. `CatchingUp`: the successor catches up, while the leader serves normally.
//! 2. `Draining`: the leader's role is `Transferring`. It releases its lease and rejects proposals,
//!    and waits until all entries are committed and the successor has persisted them.
//! 3. `TimeoutNowSent`: the successor campaigns. Its vote request makes the leader step down.
//!
//! If the last two stages together take longer than one election timeout, the leader aborts the
//! transfer and resumes serving. A TimeoutNow that arrives after that causes an unnecessary
//! election, but is safe. A leader that shuts down transfers its leadership first
//! (`node/api/transfer.rs`).

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftResponse;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Cause, PeerId};

use crate::effect::{Effect, FsmNotice, Responder, SentRequest, Step};
use crate::handover::reason::HandoverReason;
use crate::leadership::{LeaderOnly, Leadership, Transfer, TransferStage};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::replicator::Replicator;

impl NodeState {
    /// Transfers leadership to `target`, or to the best successor. Resumes serving if the transfer
    /// does not complete within `timeout`.
    pub(crate) fn on_transfer(
        &mut self,
        target: Option<PeerId>,
        timeout: Duration,
        cause: Cause,
        responder: Responder,
        step: &mut Step,
    ) {
        match self.resolve_transfer_target(target, step.now) {
            Ok(target) if target == *self.me() => {
                step.push(Effect::Respond { responder, result: Ok(()) });
            }
            Ok(target) => self.start_transfer(target, timeout, cause, Some(responder), step),
            Err(reason) => step.push(Effect::Respond { responder, result: Err(reason) }),
        }
    }

    /// Checks that a transfer can start now, and returns its target.
    fn resolve_transfer_target(
        &self,
        target: Option<PeerId>,
        now: MonoTime,
    ) -> Result<PeerId, Reason> {
        self.check_can_transfer()?;
        match target {
            None => self
                .best_successor(now)
                .map(|successor| successor.peer.clone())
                .ok_or(Reason::NoSuccessor),
            Some(target) if self.conf.contains(&target) => Ok(target),
            Some(target) => Err(Reason::NotMember(target)),
        }
    }

    /// Fails unless this node is the leader, and neither a transfer nor a membership change is in
    /// progress.
    pub(crate) fn check_can_transfer(&self) -> Result<(), Reason> {
        let Some(leadership) = &self.leadership else { return Err(Reason::NotLeader) };
        if leadership.transfer.is_some() {
            return Err(Reason::TransferInProgress);
        }
        leadership.check_no_membership_change()?;
        if !self.conf.is_stable() {
            return Err(Reason::TransferDuringConfChange);
        }
        Ok(())
    }

    /// Starts a transfer that this leader has decided on itself, so that no caller waits for the
    /// result. It is aborted after one election timeout.
    pub(crate) fn start_own_transfer(&mut self, target: PeerId, cause: Cause, step: &mut Step) {
        let timeout = self.timing().election_timeout;
        self.start_transfer(target, timeout, cause, /* responder */ None, step);
    }

    /// Like [`Self::start_own_transfer`], for a [handover](crate::handover).
    pub(crate) fn start_handover_transfer(
        &mut self,
        target: PeerId,
        reason: HandoverReason,
        step: &mut Step,
    ) {
        self.start_own_transfer(target, reason.cause(), step);
        self.transfer_mut().handover = Some(reason);
    }

    fn start_transfer(
        &mut self,
        target: PeerId,
        timeout: Duration,
        cause: Cause,
        responder: Option<Responder>,
        step: &mut Step,
    ) {
        let is_other_voter = target != *self.me() && self.conf.contains(&target);
        assert!(is_other_voter, "the target of a transfer must be another voter");
        let leadership = self.leadership.required_mut();
        debug_assert!(
            leadership.change.is_none(),
            "a transfer must not overlap a membership change"
        );

        let started = step.now;
        let deadline = step.now + timeout;
        let stage = TransferStage::CatchingUp;
        let catch_up_index = self.log.last().index;
        leadership.transfer = Some(Transfer {
            target,
            stage,
            catch_up_index,
            started,
            deadline,
            cause,
            handover: None,
            responder,
        });
    }

    /// Moves the transfer to its next stage if possible, or aborts it at its deadline.
    pub(crate) fn advance_transfer(&mut self, step: &mut Step) {
        let Some(leadership) = &self.leadership else { return };
        let Some(transfer) = &leadership.transfer else { return };
        let target = transfer.target.clone();
        let cause = transfer.cause;
        if step.now >= transfer.deadline {
            self.on_transfer_timeout(step);
            return;
        }

        match transfer.stage {
            TransferStage::CatchingUp if self.can_stop_serving(leadership, transfer) => {
                let drain_deadline = step.now + self.timing().election_timeout;
                let transfer = self.transfer_mut();
                transfer.stage = TransferStage::Draining;
                transfer.deadline = transfer.deadline.min(drain_deadline);

                let reason = Reason::TransferringTo(target, cause);
                self.change_role(Role::Transferring, self.term, reason.clone(), step);
                step.notify_fsm(FsmNotice::LeaderStop(reason));
                self.leadership.required_mut().release_lease(&self.log, step);
                self.advance_transfer(step);
            }
            TransferStage::Draining if self.is_drained(leadership, &target, step.now) => {
                assert_eq!(
                    self.role,
                    Role::Transferring,
                    "a draining leader must reject proposals"
                );
                self.transfer_mut().stage = TransferStage::TimeoutNowSent;
                self.send_timeout_now(target, cause, step);
            }
            _ => {}
        }
    }

    /// Aborts the transfer, or steps down if it is a handover that must not fail.
    fn on_transfer_timeout(&mut self, step: &mut Step) {
        let leadership = self.leadership.required();
        let transfer = leadership.transfer.as_ref().expect("a transfer must be in progress");
        let target = transfer.target.clone();
        if let Some(handover) = transfer.handover
            && let Some(reason) = self.forced_handover(handover, &target, step.now)
        {
            self.step_down(self.term, reason, step);
            return;
        }

        let elapsed = step.now.since(transfer.started);
        let successor = leadership.replicators.get(&target);
        let error = successor.and_then(|successor| successor.contact.last_error());
        let timeout_now_sent = transfer.stage == TransferStage::TimeoutNowSent;
        let reason = Reason::TransferTimedOut { target, elapsed, error, timeout_now_sent };
        self.abort_transfer(reason, step);
    }

    /// Returns whether the successor is close enough, and the leader's first entry is committed.
    fn can_stop_serving(&self, leadership: &Leadership, transfer: &Transfer) -> bool {
        let is_caught_up = |successor: &Replicator| {
            successor.matched() >= transfer.catch_up_index
                && successor.has_been_sent_up_to(self.log.last().index)
        };
        leadership.replicators.get(&transfer.target).is_some_and(is_caught_up)
            && leadership.is_first_entry_committed()
    }

    /// Returns whether TimeoutNow may be sent: all entries are committed and on the successor, and
    /// the voters have confirmed the release of the lease.
    fn is_drained(&self, leadership: &Leadership, successor: &PeerId, now: MonoTime) -> bool {
        let last = self.log.last().index;
        leadership.replicators.get(successor).is_some_and(|successor| successor.matched() >= last)
            && self.committed() >= last
            && leadership.is_lease_released(successor, &self.conf, now)
    }

    fn transfer_mut(&mut self) -> &mut Transfer {
        let transfer = self.leadership.required_mut().transfer.as_mut();
        transfer.expect("a transfer must be in progress")
    }

    /// Ends the transfer and resumes serving. A leader that was removed from the group steps down
    /// instead.
    fn abort_transfer(&mut self, reason: Reason, step: &mut Step) {
        let transfer = self.leadership.as_mut().and_then(|leadership| leadership.transfer.take());
        if !self.conf.contains(self.me()) {
            self.step_down(self.term, Reason::Removed, step);
        } else if self.role == Role::Transferring {
            self.change_role(Role::Leader, self.term, reason.clone(), step);
            step.notify_fsm(FsmNotice::LeaderStart(self.term));
            // Wait one election timeout before requesting a new lease. The successor may still
            // campaign, and a lease would stop the voters from voting for it.
            self.leadership.required_mut().earliest_lease_request_at =
                step.now + self.setup.timing.election_timeout;
        }
        if let Some(responder) = transfer.and_then(|transfer| transfer.responder) {
            step.push(Effect::Respond { responder, result: Err(reason) });
        }
    }

    /// Returns whether TimeoutNow was already sent to the successor. If so, another node must not
    /// be asked to campaign, because two candidates could split the vote.
    pub(super) fn is_successor_campaigning(&self) -> bool {
        let transfer = self.leadership.as_ref().and_then(|leadership| leadership.transfer.as_ref());
        transfer.is_some_and(|transfer| transfer.stage == TransferStage::TimeoutNowSent)
    }

    /// Completes the transfer because this node has stepped down. Reports success, although the new
    /// leader may be a node other than the target.
    pub(super) fn end_transfer(&mut self, step: &mut Step) {
        let transfer = self.leadership.as_mut().and_then(|leadership| leadership.transfer.take());
        let Some(transfer) = transfer else { return };
        if let Some(reason) = transfer.handover {
            let timeout = self.timing().election_timeout;
            self.handover.backoff.on_handed_over(reason, timeout, step.now);
        }
        if let Some(responder) = transfer.responder {
            step.push(Effect::Respond { responder, result: Ok(()) });
        }
    }

    /// Handles the response to TimeoutNow. The successor may still crash after a successful
    /// response, so the leader normally waits for the successor's vote request before it steps
    /// down.
    pub(crate) fn on_timeout_now_response(
        &mut self,
        sent: &SentRequest,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(leadership) = &self.leadership else { return };
        let Some(transfer) = &leadership.transfer else { return };
        if sent.term != self.term
            || transfer.target != sent.peer
            || transfer.stage != TransferStage::TimeoutNowSent
        {
            return;
        }

        let target = sent.peer.clone();
        let handover = transfer.handover;
        match result {
            // A leader that was removed from the group receives no vote request, so it steps down
            // now.
            Ok(RaftResponse::TimeoutNow(response)) if response.success => {
                if !self.conf.contains(self.me()) {
                    self.step_down(self.term, Reason::Removed, step);
                }
            }
            Ok(RaftResponse::TimeoutNow(response)) if response.term > self.term => {
                self.step_down(response.term, Reason::HigherTermResponse(target), step);
            }
            // The request may have arrived even though its response was lost, so the successor may
            // be campaigning.
            Err(
                RpcError::TimedOut { .. }
                | RpcError::ConnectionLost { .. }
                | RpcError::Certificate { maybe_sent: true, .. },
            ) => {}
            failure => {
                let reason = Reason::TimeoutNowRejected(target.clone(), failure.err());
                self.abort_transfer(reason, step);
                if let Some(handover) = handover {
                    self.on_handover_rejected(handover, target, step);
                }
            }
        }
    }
}
