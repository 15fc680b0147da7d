//! Sends one batch to the leader, and classifies the failures of the transport.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use jraft_consensus::admission::batch::{BatchHeader, BatchOutcome, BatchResponder, CommandBatch};
use jraft_spi::env::MonoTime;
use jraft_spi::rpc::{RpcError, UserMessage};
use jraft_spi::{Endpoint, PeerId, RaftError, Status};

use super::batch::{self, BatchCommand, BatchResponse};
use super::leader;
use crate::command::load_limit::target_latency;
use crate::command::member::Member;
use crate::sync::Mutex;

/// The maximum timeout of a request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the timeout of a request to the leader. If it expires, the sender determines the result
/// from its own log, and further commands wait for that.
///
/// The response follows the commit, which a slow disk, a long link or a queue can delay by seconds.
/// A timeout that always allowed for that would delay the retry of a lost request.
pub(super) fn request_timeout(member: &Member) -> Duration {
    let node = member.node.inner();
    let queue_allowance = member.forwarding.queue.queue_allowance(node.env.clock.now());
    (target_latency(node.view.commit_latency()) + queue_allowance).min(MAX_REQUEST_TIMEOUT)
}

/// What a request carried.
pub(super) enum Sent {
    /// The commands with these numbers, and their total size.
    Batch {
        numbers: RangeInclusive<u64>,
        bytes: usize,
    },
    Fence,
}

/// How batches reach the leader.
pub(super) enum Route {
    /// This member is the leader.
    Local,
    Remote {
        leader: Endpoint,
        request_name: String,
    },
}

/// A batch that is ready to be sent.
pub(super) enum Request<'a> {
    Local {
        header: BatchHeader,
        payloads: Vec<(Bytes, Option<u64>)>,
        queued_at: MonoTime,
    },
    Remote(&'a Endpoint, UserMessage),
    /// This member is the leader, and has rejected the batch.
    Rejected(BatchResponse),
}

impl Route {
    pub(super) fn to(leader: &PeerId, member: &Member) -> Self {
        if leader == member.node.id() {
            return Self::Local;
        }
        let request_name = batch::request_name(member.node.group(), leader);
        Self::Remote { leader: leader.endpoint().clone(), request_name }
    }

    /// Encodes a batch, or a fence if there are no commands. `queued_at` is when the first command
    /// was queued.
    pub(super) fn prepare(
        &self,
        member: &Member,
        header: &BatchHeader,
        commands: &[BatchCommand<'_>],
        queued_at: MonoTime,
    ) -> Request<'_> {
        match self {
            Self::Local => match leader::prepare_payloads(member, header, commands) {
                Ok(payloads) => Request::Local { header: header.clone(), payloads, queued_at },
                Err(response) => Request::Rejected(response),
            },
            Self::Remote { leader, request_name } => {
                let body = batch::encode_request(header, commands);
                Request::Remote(leader, UserMessage::new(request_name, body))
            }
        }
    }
}

impl Request<'_> {
    /// Sends the request, and adds its response to `responses`.
    pub(super) fn send(self, member: &Member, sent: Sent, responses: &Arc<Responses>) {
        let node = member.node.inner();
        let responses = Arc::clone(responses);
        match self {
            Self::Local { header, payloads, queued_at } => {
                let respond = move |outcome| responses.add(sent, BatchResponse::Outcome(outcome));
                let responder = BatchResponder(Box::new(respond));
                node.submit_batch(CommandBatch { header, payloads, queued_at, responder });
            }
            Self::Remote(leader, request) => {
                send_to_leader(member, leader, request, sent, responses)
            }
            Self::Rejected(response) => responses.add(sent, response),
        }
    }
}

fn send_to_leader(
    member: &Member,
    leader: &Endpoint,
    request: UserMessage,
    sent: Sent,
    responses: Arc<Responses>,
) {
    let node = member.node.inner();
    let confirm = node.batch_confirmer();
    let respond = move |result| {
        let response = classify(result);
        if let BatchResponse::Outcome(BatchOutcome::Committed(last)) = response {
            confirm(last);
        }
        responses.add(sent, response);
    };
    node.client.invoke_then(leader, request, request_timeout(member), &node.env, Box::new(respond));
}

fn classify(result: Result<UserMessage, RpcError>) -> BatchResponse {
    match result {
        Ok(response) => BatchResponse::decode(&response.body).unwrap_or_else(|error| {
            let message = format!("malformed response from the leader: {error}");
            BatchResponse::unknown(Status::new(RaftError::EINTERNAL, message))
        }),
        Err(error) if error.is_not_sent() => {
            BatchResponse::rejected(Status::new(RaftError::EHOSTDOWN, error.to_string()))
        }
        // The remote RPC server rejected the request without passing it to a node.
        Err(RpcError::Remote(status))
            if matches!(
                status.error(),
                RaftError::ENOENT | RaftError::EACCES | RaftError::EBUSY
            ) =>
        {
            BatchResponse::rejected(status)
        }
        Err(RpcError::Remote(status)) => BatchResponse::unknown(status),
        Err(error) => BatchResponse::unknown(Status::new(RaftError::ETIMEDOUT, error.to_string())),
    }
}

/// The responses that the sender task has not handled yet.
#[derive(Default)]
pub(super) struct Responses(Mutex<State>);

#[derive(Default)]
struct State {
    responses: VecDeque<(Sent, BatchResponse)>,
    sender_waker: Option<Waker>,
    needs_room: bool,
}

impl Responses {
    fn add(&self, sent: Sent, response: BatchResponse) {
        let is_committed_batch = matches!(
            (&sent, &response),
            (Sent::Batch { .. }, BatchResponse::Outcome(BatchOutcome::Committed(_)))
        );
        let mut state = self.0.lock();
        state.responses.push_back((sent, response));
        let should_wake = !is_committed_batch || state.needs_room;
        let waker = if should_wake { state.sender_waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns the next response.
    ///
    /// The callers of a committed batch get their results from the FSM worker. Its response
    /// therefore wakes the task only if that `needs_room` for another batch.
    pub(super) fn poll(
        &self,
        context: &Context<'_>,
        needs_room: bool,
    ) -> Poll<(Sent, BatchResponse)> {
        let mut state = self.0.lock();
        state.needs_room = needs_room;
        state.sender_waker.get_or_insert_with(|| context.waker().clone());
        state.responses.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
