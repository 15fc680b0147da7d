//! Sends one batch to the leader, and classifies the failures of the transport.

use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::{BoxFuture, MonoTime, ready};
use jraft_spi::rpc::{RpcError, UserMessage};
use jraft_spi::{LogId, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use crate::forwarding::batch::{self, BatchCommand, BatchResponse};
use crate::forwarding::command_result::CommandResult;
use crate::forwarding::envelope::{self, ForwardId};
use crate::forwarding::leader::processor;
use crate::forwarding::leader::unbatched::{self, ForwardRequest};
use crate::forwarding::member::Member;
use crate::raft::state::replication::batch::{
    BatchHeader, BatchOutcome, BatchResponder, CommandBatch,
};
use crate::worker::fsm::shutdown_status;

/// Timeout for one request. If it expires, the sender determines the result from its own log.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// How batches reach the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// This member is the leader.
    Local,
    Batched,
    /// The leader runs a version without batches. A batch must not have more than one command.
    Unbatched,
}

/// Encodes a batch, or a fence if there are no commands. The request is sent when the returned
/// future is first polled. `queued_at` is when the first command was queued.
pub(super) fn prepare(
    member: &Member,
    (leader, route): (&PeerId, Route),
    header: BatchHeader,
    commands: &[BatchCommand<'_>],
    queued_at: MonoTime,
) -> BoxFuture<'static, BatchResponse> {
    match route {
        Route::Local => prepare_local(member, header, commands, queued_at),
        Route::Batched => {
            let name = batch::request_name(member.node.group(), leader);
            let request = UserMessage::new(name, batch::encode_request(&header, commands));
            invoke(member, leader, request, |body| {
                BatchResponse::decode(body).map_err(|error| error.to_string())
            })
        }
        Route::Unbatched => prepare_unbatched(member, leader, &header, commands.first()),
    }
}

fn prepare_local(
    member: &Member,
    header: BatchHeader,
    commands: &[BatchCommand<'_>],
    queued_at: MonoTime,
) -> BoxFuture<'static, BatchResponse> {
    let payloads = match processor::prepare_payloads(member, &header, commands) {
        Ok(payloads) => payloads,
        Err(response) => return ready(response),
    };
    let node = member.node.clone();
    Box::pin(async move {
        let (sender, outcome) = oneshot::channel();
        // The receiver is dropped when the sender task starts a new stream.
        let responder = BatchResponder(Box::new(|outcome| drop(sender.send(outcome))));
        node.inner().submit_batch(CommandBatch { header, payloads, queued_at, responder });
        outcome
            .await
            .map_or_else(|_| BatchResponse::unknown(shutdown_status()), BatchResponse::Outcome)
    })
}

fn prepare_unbatched(
    member: &Member,
    leader: &PeerId,
    header: &BatchHeader,
    command: Option<&BatchCommand<'_>>,
) -> BoxFuture<'static, BatchResponse> {
    let BatchHeader { term, origin, epoch, .. } = *header;
    let number = command.map(|command| command.number);
    let payload = match command {
        Some(&BatchCommand { number, envelope, .. }) => {
            envelope::with_forward_id(envelope, ForwardId { origin, number })
        }
        None => envelope::fence(ForwardId { origin, number: epoch }),
    };
    let body = ForwardRequest { term, epoch, payload: payload.into() }.encode();
    let request = UserMessage::new(unbatched::request_name(member.node.group(), leader), body);
    invoke(member, leader, request, move |body| {
        Ok(match CommandResult::decode(body).map_err(|error| error.to_string())? {
            CommandResult::Rejected(status) => match number {
                Some(number) if matches!(status.error(), RaftError::EINVAL | RaftError::ESTALE) => {
                    BatchResponse::Invalid(vec![(number, status)])
                }
                _ => BatchResponse::rejected(status),
            },
            CommandResult::Unknown(status) => BatchResponse::unknown(status),
            // For a duplicate request, this is the index of the original, which is committed too.
            CommandResult::Committed(index, _)
            | CommandResult::ReplyEvicted(index)
            | CommandResult::IdReused(index)
            | CommandResult::InvalidReply(index) => {
                BatchResponse::Outcome(BatchOutcome::Committed(LogId::new(index, term)))
            }
        })
    })
}

fn invoke(
    member: &Member,
    leader: &PeerId,
    request: UserMessage,
    decode: impl FnOnce(&Bytes) -> Result<BatchResponse, String> + Send + 'static,
) -> BoxFuture<'static, BatchResponse> {
    let (node, leader) = (member.node.clone(), leader.endpoint().clone());
    Box::pin(async move {
        match node.inner().client.invoke(&leader, request, REQUEST_TIMEOUT).await {
            Ok(response) => decode(&response.body).unwrap_or_else(|error| {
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
            Err(error) => {
                BatchResponse::unknown(Status::new(RaftError::ETIMEDOUT, error.to_string()))
            }
        }
    })
}
