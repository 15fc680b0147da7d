//! The simulated network: a packet queue whose delivery, loss and duplication the test controls.

use std::collections::VecDeque;

use jraft_spi::message::{AppendEntriesResponse, AppendKind, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;

use super::support::{Call, Group, reply_to};
use crate::effect::{ReplyTo, RequestKind, SentRequest, Step};
use crate::node_state::NodeState;
use crate::replication::append::validate_append_entries;

/// A request or response in flight.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) payload: Payload,
    /// The requesting node's record of the request. The node gets it back with the response.
    pub(super) sent: SentRequest,
    /// The generation of the requesting node, which changes on every restart. A response is dropped
    /// if the node has restarted since it sent the request.
    pub(super) caller_generation: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Payload {
    Request(RaftRequest),
    Response(Result<RaftResponse, RpcError>),
}

impl Packet {
    /// Returns the name of the request kind. A response has the kind of its request.
    pub(super) fn kind(&self) -> &'static str {
        match self.sent.kind {
            RequestKind::PreVote => "PreVote",
            RequestKind::Vote => "Vote",
            RequestKind::Heartbeat { .. } => "Heartbeat",
            RequestKind::Append { .. } => "Append",
            RequestKind::TimeoutNow => "TimeoutNow",
            RequestKind::ReadIndex { .. } => "ReadIndex",
            RequestKind::Snapshot { .. } => "Snapshot",
        }
    }

    /// Returns the kind of an AppendEntries request, or `None` for any other packet.
    pub(super) const fn append_kind(&self) -> Option<AppendKind> {
        match &self.payload {
            Payload::Request(RaftRequest::AppendEntries(request)) => Some(request.kind),
            _ => None,
        }
    }

    /// Returns the response to AppendEntries that this packet carries, if it is from node `i`.
    pub(super) const fn append_response_of(
        &mut self,
        i: usize,
    ) -> Option<&mut AppendEntriesResponse> {
        match &mut self.payload {
            Payload::Response(Ok(RaftResponse::AppendEntries(response))) if self.from == i => {
                Some(response)
            }
            _ => None,
        }
    }

    pub(super) const fn is_request(&self) -> bool {
        matches!(self.payload, Payload::Request(_))
    }
}

impl Group {
    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut_links.contains(&(from, to))
    }

    /// Partitions node `i` from all others.
    pub(super) fn isolate(&mut self, i: usize) {
        for other in (0..self.members.len()).filter(|&other| other != i) {
            self.cut_links.extend([(i, other), (other, i)]);
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut_links.clear();
    }

    /// Delivers the packet at this position in the queue.
    pub(super) fn deliver(&mut self, position: usize) {
        let Some(packet) = self.net.remove(position) else { return };
        if self.is_cut(packet.from, packet.to) {
            return self.lose(packet);
        }
        self.deliver_packet(packet);
    }

    pub(super) fn deliver_packet(&mut self, packet: Packet) {
        let to = packet.to;
        match packet.payload.clone() {
            Payload::Request(_) if !self.is_up(to) => self.respond(packet, Err(connection_lost())),
            Payload::Request(request) => self.deliver_request(to, request, packet),
            Payload::Response(response) => {
                let member = &self.members[to];
                if member.state.is_some() && member.generation == packet.caller_generation {
                    let sent = packet.sent;
                    self.act(to, |state, step| state.on_response(&sent, response, step));
                }
            }
        }
    }

    fn deliver_request(&mut self, to: usize, request: RaftRequest, packet: Packet) {
        let (reply, response) = reply_to();
        if let RaftRequest::AppendEntries(append) = &request {
            validate_append_entries(append, /* verify_checksums */ true)
                .expect("nodes must send valid requests");
        }
        // The receiver keeps the request in `calls` until it has produced the response.
        self.members[to].calls.push(Call { request: request.clone(), packet, response });
        self.act(to, |state, step| dispatch_request(state, &request, reply, step));
    }

    /// Drops a packet. The requesting node eventually gets an RPC error.
    pub(super) fn lose(&mut self, packet: Packet) {
        let error = Err(connection_lost());
        match packet.payload {
            Payload::Request(_) => self.respond(packet, error),
            // The requesting node detects a lost response locally, so deliver the error directly
            // instead of queueing it.
            Payload::Response(_) => {
                self.deliver_packet(Packet { payload: Payload::Response(error), ..packet })
            }
        }
    }

    /// Removes and returns the packets that match `predicate`.
    pub(super) fn take(&mut self, predicate: impl Fn(&Packet) -> bool) -> Vec<Packet> {
        let packets = std::mem::take(&mut self.net).into_iter();
        let (taken, remaining): (VecDeque<Packet>, VecDeque<Packet>) =
            packets.partition(|p| predicate(p));
        self.net = remaining;
        taken.into()
    }

    /// Delivers the queued packets that match `predicate`, in order, and returns their number.
    /// Packets that are sent as a result stay in the queue.
    pub(super) fn deliver_if(&mut self, predicate: impl Fn(&Packet) -> bool) -> usize {
        let taken = self.take(predicate);
        let count = taken.len();
        for packet in taken {
            if self.is_cut(packet.from, packet.to) {
                self.lose(packet);
            } else {
                self.deliver_packet(packet);
            }
        }
        count
    }

    /// Delivers packets until none is in flight.
    pub(super) fn settle(&mut self) {
        self.settle_except(|_| false);
    }

    /// Delivers packets until only those that match `is_held` are in flight.
    pub(super) fn settle_except(&mut self, is_held: impl Fn(&Packet) -> bool) {
        for _ in 0..20_000 {
            let Some(position) = self.net.iter().position(|packet| !is_held(packet)) else {
                return;
            };
            self.deliver(position);
        }
        panic!("the network must become idle");
    }
}

/// Passes a request to its handler, as a real node does.
pub(super) fn dispatch_request(
    state: &mut NodeState,
    request: &RaftRequest,
    reply: ReplyTo,
    step: &mut Step,
) {
    match request {
        RaftRequest::RequestVote(request) => state.on_request_vote(request, reply, step),
        RaftRequest::AppendEntries(request) => {
            state.on_append_entries(request, reply, step.now, step);
        }
        RaftRequest::TimeoutNow(request) => state.on_timeout_now(request, reply, step),
        RaftRequest::ReadIndex(request) => state.on_read_index_request(request, reply, step),
        RaftRequest::InstallSnapshot(request) => {
            state.on_install_snapshot(request.clone(), reply, step.now, step);
        }
        RaftRequest::Ping
        | RaftRequest::GetLeader(_)
        | RaftRequest::GetFile(_)
        | RaftRequest::Cli(_) => {
            unreachable!("this request is not handled by NodeState")
        }
    }
}

pub(super) fn connection_lost() -> RpcError {
    RpcError::ConnectionLost { to: "x:1".parse().unwrap(), reason: "test".to_owned() }
}
