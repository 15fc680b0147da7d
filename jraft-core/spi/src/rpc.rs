//! Ports of the transport: what a node needs of a network, and what a network needs of a node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::entity::Endpoint;
use crate::env::{BoxFuture, MonoTime, ready};
use crate::error::{RaftError, Status};
use crate::identity::{Access, Identity};
use crate::message::{RaftRequest, RaftResponse};
use crate::stats::{PeerStats, PortStats};

/// Why a call brought no answer of the expected kind.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// There is no connection: the request was certainly not sent.
    #[error("not connected to {to}: {reason}")]
    NotConnected {
        /// The endpoint.
        to: Endpoint,
        /// What the last attempt to connect ended with.
        reason: String,
    },
    /// No answer came in time: perhaps handled.
    #[error("{to} did not answer within {:?}", rounded(*after))]
    TimedOut {
        /// The endpoint.
        to: Endpoint,
        /// The timeout of the call.
        after: Duration,
    },
    /// The connection was lost before the answer came: perhaps handled.
    #[error("the connection to {to} was lost: {reason}")]
    ConnectionLost {
        /// The endpoint.
        to: Endpoint,
        /// Why.
        reason: String,
    },
    /// The connection failed or was closed because one side rejected the other's TLS certificate.
    #[error("TLS connection to {to} failed: {reason}")]
    Certificate {
        /// The remote endpoint.
        to: Endpoint,
        /// Which certificate was rejected, and why.
        reason: String,
        /// Whether the request may have been sent before the connection closed.
        maybe_sent: bool,
    },
    /// The other side answered with an error.
    #[error("{0}")]
    Remote(Status),
    /// The other side answered with something that is no answer to this request.
    #[error("{to} answered with {response}")]
    Unexpected {
        /// The endpoint.
        to: Endpoint,
        /// What came.
        response: String,
    },
    /// The listener could not be opened.
    #[error("cannot listen on {endpoint}: {reason}")]
    Listen {
        /// The address.
        endpoint: Endpoint,
        /// Why.
        reason: String,
    },
}

impl RpcError {
    /// Whether the request certainly had no effect.
    pub const fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotConnected { .. } | Self::Certificate { maybe_sent: false, .. })
    }
}

/// A time as people say it: the rest of a longer timeout has odd nanoseconds.
fn rounded(time: Duration) -> Duration {
    let unit = if time < Duration::from_secs(1) { 1 } else { 100 };
    let millis = time.saturating_add(Duration::from_millis(unit) / 2).as_millis();
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX) / unit * unit)
}

/// Makes clients and listeners. One per runtime and kind of transport.
pub trait RaftRpcFactory: Send + Sync + 'static {
    /// A client with connections of its own. Each node asks for one, as in the reference.
    fn client(&self) -> Arc<dyn RaftClientService>;

    /// Opens a port. Requests of the protocol go to `raft`, all others by name to `user`.
    ///
    /// The future resolves when connections are accepted.
    fn listen(
        &self,
        at: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>>;
}

/// An open port. Dropping it closes the port in the background.
pub trait RpcListener: Send + Sync {
    /// The address that clients use.
    fn endpoint(&self) -> &Endpoint;
    /// Stops accepting, closes the connections.
    fn close(&self) -> BoxFuture<'static, ()>;

    /// What it has counted so far.
    fn stats(&self) -> PortStats {
        PortStats::default()
    }
}

/// Sends requests.
pub trait RaftClientService: Send + Sync + 'static {
    /// Sends a request of the protocol. It is queued when `call` returns, the future only waits for the answer.
    ///
    /// Entries and probes to one endpoint arrive in the order of the calls. Heartbeats, votes and other short requests may
    /// overtake them.
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>>;

    /// Sends a request of the application.
    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>>;

    /// Tries a new connection, and says when it did so if the machine *refused* it: then no process listens at this port any more.
    /// Silence, an unreachable network and every other error are no refusal. Answers within a second.
    fn probe_port_closed(&self, _to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        ready(None)
    }

    /// What it has counted so far, for each endpoint that it knows.
    fn stats(&self) -> Vec<PeerStats> {
        Vec::new()
    }
}

/// Answers requests of the protocol. Called by adapters, implemented by the node: not for users to implement.
pub trait RaftServerService: Send + Sync + 'static {
    /// Decides in the order of the calls, and answers when the answer may leave: within this call or later, on any thread.
    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>);

    /// The same for a caller that awaits the answer. The request has arrived when this returns.
    fn handle_async(
        &self,
        request: RaftRequest,
    ) -> BoxFuture<'static, Result<RaftResponse, Status>> {
        let (reply, answer) = Replier::channel();
        self.handle(request, reply);
        answer
    }

    /// A connection has ended on which a leader at this address sent heartbeats. Perhaps its process has ended, too.
    fn on_leader_disconnected(&self, _leader: &Endpoint) {}
}

/// Finds the processor of a request of the application.
pub trait UserProcessors: Send + Sync + 'static {
    /// The processor registered under `name`.
    fn find(&self, name: &str) -> Option<Arc<dyn UserProcessor>>;
    /// Returns the names of all requests that are registered now, including the library's own.
    fn names(&self) -> Vec<String>;
}

/// Answers one kind of request of the application, on the port of the node.
pub trait UserProcessor: Send + Sync + 'static {
    /// The name of the request; on bolt the class name.
    fn request_name(&self) -> &str;
    /// Declares who may send this request when TLS is on. The transport rejects other senders with
    /// `EACCES` before [`handle`](Self::handle) is called.
    fn access(&self) -> Access;
    /// Called on the loop: must not block. The [`Replier`] may go to any thread.
    fn handle(&self, request: UserRequest, reply: Replier);
}

/// A named body: opaque to the library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserMessage {
    /// The name; on bolt the class name.
    pub name: String,
    /// The bytes.
    pub body: Bytes,
}

impl UserMessage {
    /// A message.
    pub fn new(name: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { name: name.into(), body: body.into() }
    }
}

/// A request of the application, as it arrived.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct UserRequest {
    /// The bytes.
    pub body: Bytes,
    /// Who sent it; none on a port without TLS.
    pub identity: Option<Arc<Identity>>,
}

impl UserRequest {
    /// A request with this body. Its sender is not known.
    pub const fn new(body: Bytes) -> Self {
        Self { body, identity: None }
    }

    /// The same, sent by somebody who is known.
    #[must_use]
    pub fn with_identity(mut self, identity: Option<Arc<Identity>>) -> Self {
        self.identity = identity;
        self
    }
}

type SendAnswer<T> = Box<dyn FnOnce(Result<T, Status>) + Send + Sync>;

/// Answers one request, once. Dropped without an answer it answers EINTERNAL.
pub struct Replier<T = UserMessage>(Option<SendAnswer<T>>);

impl<T> Replier<T> {
    /// A token that hands the answer to `send`, on the thread that answers.
    pub fn new(send: impl FnOnce(Result<T, Status>) + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(send)))
    }

    /// Answers. An error goes out as the reference's ErrorResponse.
    pub fn send(mut self, result: Result<T, Status>) {
        if let Some(send) = self.0.take() {
            send(result);
        }
    }
}

impl<T: Send + 'static> Replier<T> {
    /// A token, and its answer for a caller that can wait.
    pub fn channel() -> (Self, BoxFuture<'static, Result<T, Status>>) {
        let (sender, answer) = oneshot::channel();
        // The caller may have given up.
        let reply = Self::new(move |result| drop(sender.send(result)));
        (reply, Box::pin(async move { answer.await.expect("a replier always answers") }))
    }
}

impl<T> Drop for Replier<T> {
    fn drop(&mut self) {
        if let Some(send) = self.0.take() {
            let text = "the request was dropped without an answer";
            send(Err(Status::new(RaftError::EINTERNAL, text)));
        }
    }
}

impl<T> fmt::Debug for Replier<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Replier")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_told_in_round_numbers() {
        for (nanos, told) in [
            (517_464_352, "517ms"),
            (0, "0ns"),
            (999_900_000, "1s"),
            (1_999_490_775, "2s"),
            (1_500_000_000, "1.5s"),
            (86_400_000_000_000, "86400s"),
        ] {
            let error = RpcError::TimedOut {
                to: "a:1".parse().unwrap(),
                after: Duration::from_nanos(nanos),
            };
            assert_eq!(error.to_string(), format!("a:1 did not answer within {told}"));
        }
    }
}
