//! Delivers the nodes' own requests and responses, and derives from each response which step of the
//! model its sender has taken.
//!
//! AppendEntries stays in flight until a step asks for it, even if its sender fails. So does a
//! granted vote or an acknowledgement. Any other response arrives at once.

use std::sync::Arc;

use jraft_model::{Action, Address, Index, LeadershipId};
use jraft_spi::HistoryId;
use jraft_spi::message::{AppendEntriesRequest, AppendKind, EntryBatch, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;

use super::Replay;
use super::compare::address_of;
use crate::effect::SentRequest;
use crate::event::Event;
use crate::node_state::NodeState;
use crate::tests::support::reply_to;

type Response = Result<RaftResponse, RpcError>;

/// The messages in flight.
#[derive(Default)]
pub(super) struct Network {
    /// Each with the address of its candidate.
    vote_requests: Vec<(Address, RaftRequest, SentRequest)>,
    appends: Vec<Append>,
    /// The requests with entries that were delivered, and can arrive again.
    duplicates: Vec<Append>,
    /// The votes and acknowledgements, each with the address of its recipient.
    responses: Vec<(Address, SentRequest, Response)>,
}

#[derive(Clone)]
struct Append {
    from: LeadershipId,
    to: Address,
    request: AppendEntriesRequest,
    sent: SentRequest,
}

impl Append {
    fn last(&self) -> Index {
        self.request.prev.index.0 as Index + self.request.entries.len()
    }

    fn is_acknowledged_by(&self, response: &Response) -> bool {
        self.request.kind == AppendKind::Entries
            && matches!(response, Ok(RaftResponse::AppendEntries(ack)) if ack.success)
    }
}

impl Network {
    /// Closes the connections of a process that has stopped.
    pub(super) fn disconnect(&mut self, member: Address) {
        self.vote_requests.retain(|(candidate, ..)| *candidate != member);
        self.responses.retain(|(recipient, ..)| *recipient != member);
    }
}

impl Replay<'_> {
    /// Moves a node's new requests to the network.
    pub(super) fn collect_requests(&mut self, member: Address) {
        for (mut request, sent) in std::mem::take(&mut self.nodes[member].outbox) {
            let to = address_of(&sent.peer);
            let java = self.model.group.java;
            if java.contains(member) || java.contains(to) {
                strip_extensions(&mut request, java.contains(to));
            }
            match request {
                RaftRequest::RequestVote(_) => {
                    self.network.vote_requests.push((member, request, sent))
                }
                RaftRequest::AppendEntries(request) => {
                    let from =
                        self.model.leaderships.iter().rposition(|past| past.leader == member);
                    let from = from.expect("only a leader may send entries") as LeadershipId;
                    self.network.appends.push(Append { from, to, request, sent });
                }
                _ => {}
            }
        }
    }

    /// Delivers the current vote request of `candidate`. One that is rejected can arrive again.
    pub(super) fn request_vote(&mut self, member: Address, candidate: Address) {
        let term = self.nodes[candidate].state.term();
        let position = self.network.vote_requests.iter().position(|(sender, _, sent)| {
            *sender == candidate && sent.term == term && address_of(&sent.peer) == member
        });
        let Some(position) = position else { return };
        let (_, request, sent) = self.network.vote_requests[position].clone();
        let response = self.call(member, request);
        if matches!(&response, Ok(RaftResponse::RequestVote(vote)) if vote.granted) {
            self.take(Action::Vote { member, candidate });
            self.network.vote_requests.remove(position);
            self.network.responses.push((candidate, sent, response));
            self.compare(member);
        } else {
            self.compare(member);
            self.respond(candidate, &sent, response);
        }
    }

    /// Delivers the votes and acknowledgements that `is_sender` selects.
    pub(super) fn deliver_responses(
        &mut self,
        member: Address,
        is_sender: impl Fn(Address) -> bool,
    ) {
        let selected = self.network.responses.extract_if(.., |(recipient, sent, _)| {
            *recipient == member && is_sender(address_of(&sent.peer))
        });
        for (_, sent, response) in selected.collect::<Vec<_>>() {
            self.respond(member, &sent, response);
        }
    }

    /// Delivers the heartbeat in flight, and then a new one if its sender still leads.
    pub(super) fn send_heartbeat(&mut self, member: Address, from: LeadershipId) {
        let is_heartbeat = |append: &Append| append.request.kind == AppendKind::Heartbeat;
        self.deliver_appends(member, from, is_heartbeat);
        if let Some(leader) = self.current_leader(from) {
            self.run_and_compare(leader, NodeState::on_heartbeat_tick);
            self.deliver_appends(member, from, is_heartbeat);
        }
    }

    /// Delivers the probes, and the entries up to `last`.
    pub(super) fn send_entries(&mut self, member: Address, from: LeadershipId, last: Index) {
        self.deliver_appends(member, from, |append| match append.request.kind {
            AppendKind::Heartbeat => false,
            AppendKind::Probe => true,
            AppendKind::Entries => append.last() <= last,
        });
    }

    /// Delivers the entries up to `last` a second time. The responses are lost.
    pub(super) fn send_duplicates(&mut self, member: Address, from: LeadershipId, last: Index) {
        let is_selected =
            |append: &&Append| append.to == member && append.from == from && append.last() <= last;
        let selected: Vec<_> =
            self.network.duplicates.iter().filter(is_selected).cloned().collect();
        for append in selected {
            drop(self.deliver_append(&append));
        }
    }

    pub(super) fn current_leader(&self, id: LeadershipId) -> Option<Address> {
        let leader = self.model.leadership(id).leader;
        (self.model.leadership_of(leader) == Some(id)).then_some(leader)
    }

    /// Delivers the selected requests, including those that their responses cause.
    fn deliver_appends(
        &mut self,
        to: Address,
        from: LeadershipId,
        select: impl Fn(&Append) -> bool,
    ) {
        let is_selected =
            |append: &Append| append.to == to && append.from == from && select(append);
        while let Some(position) = self.network.appends.iter().position(is_selected) {
            let append = self.network.appends.remove(position);
            let response = self.deliver_append(&append);
            if append.request.kind == AppendKind::Entries {
                self.network.duplicates.push(append.clone());
            }
            let Some(leader) = self.current_leader(from) else { continue };
            if append.is_acknowledged_by(&response) {
                self.network.responses.push((leader, append.sent, response));
            } else {
                self.respond(leader, &append.sent, response);
            }
        }
    }

    fn deliver_append(&mut self, append: &Append) -> Response {
        let Append { to: member, from, .. } = *append;
        let incarnation = self.nodes[member].state.data.incarnation;
        let response = self.call(member, RaftRequest::AppendEntries(append.request.clone()));
        if self.has_recognized_leader(member) {
            self.take(Action::Heartbeat { member, from });
        }
        if append.is_acknowledged_by(&response) {
            self.take(Action::Append { member, from, last: append.last() });
        }
        if self.nodes[member].state.data.incarnation != incarnation {
            self.take(Action::RenewIncarnation { member });
        }
        let last = self.nodes[member].state.committed().0 as Index;
        if last > self.model.members[member].committed {
            self.take(Action::LearnCommit { member, from, last });
        }
        self.compare(member);
        response
    }

    /// Returns whether the last input of a node was a request from a leader that it follows.
    pub(super) fn has_recognized_leader(&self, member: Address) -> bool {
        self.nodes[member].state.election.last_leader_request_arrival == self.now
    }

    fn respond(&mut self, member: Address, sent: &SentRequest, response: Response) {
        self.run_and_compare(member, |state, step| state.on_response(sent, response, step));
    }

    fn call(&mut self, member: Address, request: RaftRequest) -> Response {
        let sender = match &request {
            RaftRequest::RequestVote(vote) => address_of(&vote.server),
            RaftRequest::AppendEntries(append) => address_of(&append.server),
            _ => unreachable!("the network carries no other requests"),
        };
        let (reply, mut receiver) = reply_to();
        self.run(member, |state, step| {
            state.handle_event(Event::Request { request, reply, arrived_at: step.now }, step);
        });
        let mut response = receiver.try_recv().unwrap().map_err(RpcError::Remote)?;
        if self.model.group.java.contains(sender) {
            match &mut response {
                RaftResponse::RequestVote(vote) => vote.incarnation = 0,
                RaftResponse::AppendEntries(ack) => ack.incarnation = 0,
                _ => {}
            }
        }
        Ok(response)
    }
}

/// Removes what SOFAJRaft neither sends nor stores. A node without an incarnation takes the place
/// of a SOFAJRaft member, and needs `needs_all_votes` to vote for an empty log as that member does.
fn strip_extensions(request: &mut RaftRequest, is_to_java: bool) {
    match request {
        RaftRequest::RequestVote(vote) => {
            vote.history_id = HistoryId::UNKNOWN;
            vote.needs_all_votes = is_to_java;
            vote.initial_conf = None;
            vote.voter_incarnation = None;
        }
        RaftRequest::AppendEntries(append) => {
            append.history_id = HistoryId::UNKNOWN;
            let mut entries = append.entries.entries().to_vec();
            for conf in entries.iter_mut().filter_map(|entry| entry.conf.as_mut()) {
                Arc::make_mut(conf).incarnations.clear();
            }
            append.entries = EntryBatch::new(entries);
        }
        _ => {}
    }
}
