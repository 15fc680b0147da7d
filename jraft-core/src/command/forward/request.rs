//! Sends one batch to the leader, and classifies the failures of the transport.

use std::time::Duration;

use jraft_spi::env::{BoxFuture, MonoTime, ready};
use jraft_spi::rpc::{RpcError, UserMessage};
use jraft_spi::{PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::batch::{self, BatchCommand, BatchResponse};
use super::leader;
use crate::command::member::Member;
use crate::raft::replication::batch::{BatchHeader, BatchResponder, CommandBatch};
use crate::worker::fsm::shutdown_status;

/// Timeout for one request. If it expires, the sender determines the result from its own log.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// How batches reach the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// This member is the leader.
    Local,
    Remote,
}

/// Encodes a batch, or a fence if there are no commands. The request is sent when the returned
/// future is first polled. `queued_at` is when the first command was queued.
pub(super) fn prepare(
    member: &Member,
    leader: &PeerId,
    route: Route,
    header: BatchHeader,
    commands: &[BatchCommand<'_>],
    queued_at: MonoTime,
) -> BoxFuture<'static, BatchResponse> {
    match route {
        Route::Local => prepare_local(member, header, commands, queued_at),
        Route::Remote => {
            let name = batch::request_name(member.node.group(), leader);
            let request = UserMessage::new(name, batch::encode_request(&header, commands));
            invoke(member, leader, request)
        }
    }
}

fn prepare_local(
    member: &Member,
    header: BatchHeader,
    commands: &[BatchCommand<'_>],
    queued_at: MonoTime,
) -> BoxFuture<'static, BatchResponse> {
    let payloads = match leader::prepare_payloads(member, &header, commands) {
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

fn invoke(
    member: &Member,
    leader: &PeerId,
    request: UserMessage,
) -> BoxFuture<'static, BatchResponse> {
    let (node, leader) = (member.node.clone(), leader.endpoint().clone());
    Box::pin(async move {
        match node.inner().client.invoke(&leader, request, REQUEST_TIMEOUT).await {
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
            Err(error) => {
                BatchResponse::unknown(Status::new(RaftError::ETIMEDOUT, error.to_string()))
            }
        }
    })
}
