//! Entry points for reads: a leader determines the read index itself, and a follower requests it.
//!
//! Corresponds to `ReadOnlyServiceImpl` and `NodeImpl#handleReadIndexRequest` in SOFAJRaft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::{RaftRequest, RaftResponse, ReadIndexRequest};
use jraft_spi::rpc::RpcError;
use jraft_spi::{LogIndex, ReadOnlyOption};

use crate::effect::{Effect, ReadResponder, ReplyTo, RequestKind, SentRequest, Step};
use crate::leadership::LeaderOnly;
use crate::membership::is_member;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::recovery::history_id::HistoryMismatch;
use crate::replication::window::RequestWindow;

/// A follower's ReadIndex requests in flight, and the reads that wait for its next request.
#[derive(Debug)]
pub(crate) struct PendingReads {
    /// The sequence number of the last request sent.
    pub(crate) last_request_number: u64,
    /// The reads of each request in flight, by request number.
    pub(crate) in_flight: BTreeMap<u64, Vec<ReadResponder>>,
    /// Reads that wait for the next request. They cannot join a request that is already in flight,
    /// because the leader may have chosen the read index for that request before these reads
    /// arrived.
    pub(crate) waiting: Vec<ReadResponder>,
    window: RequestWindow,
}

impl Default for PendingReads {
    fn default() -> Self {
        Self {
            last_request_number: 0,
            in_flight: BTreeMap::new(),
            waiting: Vec::new(),
            window: RequestWindow::new(/* burst */ 4),
        }
    }
}

impl PendingReads {
    /// Removes and returns all reads.
    pub(crate) fn take_responders(&mut self) -> Vec<ReadResponder> {
        let in_flight = std::mem::take(&mut self.in_flight).into_values().flatten();
        in_flight.chain(std::mem::take(&mut self.waiting)).collect()
    }
}

impl NodeState {
    /// Determines the read index for local readers.
    pub(crate) fn on_read_index(&mut self, mut responders: Vec<ReadResponder>, step: &mut Step) {
        if let Some(reason) = self.halt_reason() {
            step.push(Effect::RespondReads { responders, result: Err(reason) });
            return;
        }
        if self.leadership.is_some() {
            let allows_lease =
                |responder: &mut ReadResponder| responder.read_mode() == ReadOnlyOption::LeaseBased;
            let lease_reads = responders.extract_if(.., allows_lease).collect();
            self.read_as_leader(lease_reads, ReadOnlyOption::LeaseBased, step);
            self.read_as_leader(responders, ReadOnlyOption::Safe, step);
            return;
        }

        if self.role != Role::Follower || self.leader.is_none() {
            step.push(Effect::RespondReads { responders, result: Err(self.read_rejection()) });
            return;
        }
        self.read.pending.waiting.extend(responders);
        self.send_read_index(step);
    }

    /// Returns why this node can neither serve a read nor forward it.
    fn read_rejection(&self) -> Reason {
        match self.role {
            Role::ShuttingDown | Role::Shutdown => Reason::ShuttingDown(self.id().clone()),
            Role::Follower | Role::Candidate => Reason::NoLeader(self.term),
            role => Reason::CannotRead(role),
        }
    }

    /// Requests a read index for the waiting reads, unless too many requests are in flight.
    fn send_read_index(&mut self, step: &mut Step) {
        let Some(leader) = self.leader.clone() else { return };
        let pending = &mut self.read.pending;
        if pending.waiting.is_empty() || !pending.window.is_open(pending.in_flight.len(), step.now)
        {
            return;
        }

        pending.window.record_sent(step.now);
        pending.last_request_number += 1;
        let batch = std::mem::take(&mut pending.waiting);
        // Allow a lease read only if the leader has explicitly requested a lease, which is a
        // follower's promise not to vote for a while. A SOFAJRaft leader never requests one. It
        // merely assumes that it has a lease, so its lease reads are not safe.
        let allows_lease = self.read.lease.is_requested_in_term(self.term)
            && batch.iter().all(|responder| responder.read_mode() == ReadOnlyOption::LeaseBased);
        pending.in_flight.insert(pending.last_request_number, batch);

        let kind = RequestKind::ReadIndex { number: pending.last_request_number };
        let request = RaftRequest::ReadIndex(ReadIndexRequest {
            group: self.id().group.clone(),
            server: self.me().clone(),
            peer: Some(leader.clone()),
            option: if allows_lease { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe },
            history_id: self.data.leader_history_id,
            term: self.term,
            incarnation: self.data.incarnation,
        });
        let sent = SentRequest { peer: leader.clone(), term: self.term, at: step.now, kind };
        // The request takes one round trip, and the leader's confirmation another.
        let round_trips = 2 * Duration::from_millis(self.commit_latency_ms().into());
        let timeout = self.timing().read_timeout + round_trips;
        step.push(Effect::Send { to: leader, request, timeout, sent });
    }

    /// Completes the reads of one ReadIndex request, and sends the next batch.
    pub(crate) fn on_read_index_response(
        &mut self,
        number: u64,
        result: Result<RaftResponse, RpcError>,
        step: &mut Step,
    ) {
        let Some(responders) = self.read.pending.in_flight.remove(&number) else { return };
        let result = match result {
            Ok(RaftResponse::ReadIndex(response)) if response.success => Ok(response.index),
            Ok(_) => Err(Reason::NotConfirmed),
            Err(RpcError::Remote(status)) => Err(Reason::LeaderRejected(status)),
            Err(error) => Err(Reason::LeaderUnreachable(error.to_string())),
        };
        step.push(Effect::RespondReads { responders, result });
        self.send_read_index(step);
    }

    /// Handles a ReadIndex request from another member.
    pub(crate) fn on_read_index_request(
        &mut self,
        request: &ReadIndexRequest,
        reply: ReplyTo,
        step: &mut Step,
    ) {
        if let Err(reason) = self.check_active() {
            step.reject(reply, reason);
            return;
        }
        let sender = &request.server;
        if self.leadership.is_none() {
            step.reject(reply, Reason::NotLeader);
            return;
        }
        // The sender may still follow a leader of another history that ran at this address. This
        // node's read index says nothing about the entries of that history.
        if self.data.leader_history_id.conflicts_with(request.history_id) {
            let reason = Reason::HistoryIdMismatch(self.id().clone(), HistoryMismatch::Unrelated);
            step.reject(reply, reason);
            return;
        }
        if !is_member(&self.conf, sender) {
            let reason = Reason::ReadFromNonMember(sender.clone(), Arc::clone(&self.conf));
            step.reject(reply, reason);
            return;
        }

        let responders = vec![ReadResponder::Remote(reply)];
        let committed = self.committed();
        let leadership = self.leadership.required_mut();
        if leadership.is_confirmed_by(request, &self.conf) {
            leadership.respond_to_reads(responders, committed, &self.log, step);
            return;
        }
        self.read_as_leader(responders, request.option, step);
    }

    /// Responds immediately if `option` allows lease reads and this leader holds a lease. Otherwise
    /// queues the reads until a quorum confirms that this node is still the leader.
    fn read_as_leader(
        &mut self,
        responders: Vec<ReadResponder>,
        option: ReadOnlyOption,
        step: &mut Step,
    ) {
        if responders.is_empty() {
            return;
        }
        let allows_lease = option == ReadOnlyOption::LeaseBased;
        let lease_index = if allows_lease { self.lease_read_index(step.now) } else { None };
        let committed = self.committed();
        let leadership = self.leadership.required_mut();
        match lease_index {
            Some(index) => leadership.respond_to_reads(responders, index, &self.log, step),
            None => leadership.add_reads(responders, committed, step.now),
        }
    }

    /// Fails all pending reads, because the leader has changed. Reads are always safe to retry.
    pub(crate) fn reject_reads(&mut self, reason: &Reason, step: &mut Step) {
        let mut responders = self.read.pending.take_responders();
        if let Some(leadership) = &mut self.leadership {
            responders.append(&mut leadership.take_responders());
        }
        if responders.is_empty() {
            return;
        }
        let reason = match reason {
            Reason::Failed(_) | Reason::Shutdown => reason.clone(),
            _ if self.leadership.is_some() => Reason::SteppedDown,
            _ => Reason::NoLeader(self.term),
        };
        step.push(Effect::RespondReads { responders, result: Err(reason) });
    }

    /// Returns whether `applied` trails `index` by more than `max_lag`. A negative limit disables
    /// the check.
    #[inline]
    pub fn exceeds_read_lag(max_lag: i64, index: LogIndex, applied: LogIndex) -> bool {
        u64::try_from(max_lag).is_ok_and(|max_lag| index.0.saturating_sub(applied.0) > max_lag)
    }
}
