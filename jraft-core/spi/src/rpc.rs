//! Application requests, and the traits between a node and its RPC layer. Corresponds to
//! SOFAJRaft's `rpc` package.
//!
//! The hidden traits carry protocol messages, and are not a stable API. A custom transport carries
//! byte streams instead; see `RuntimeBuilder::transport`.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::entity::Endpoint;
use crate::env::{BoxFuture, Env, MonoTime, ready};
use crate::error::{RaftError, Status};
use crate::identity::{Access, Identity};
use crate::message::{RaftRequest, RaftResponse};
use crate::stats::{PeerStats, PortStats};

/// The reason why an RPC or a listener failed.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// There is no connection. The request was not sent.
    #[error("not connected to {to}: {reason}")]
    NotConnected {
        /// The remote endpoint.
        to: Endpoint,
        /// The error of the last connection attempt.
        reason: String,
    },
    /// No response arrived in time. The request may have been processed.
    #[error("{to} did not respond within {:?}", round_timeout(*after))]
    TimedOut {
        /// The remote endpoint.
        to: Endpoint,
        /// The timeout of the call.
        after: Duration,
    },
    /// The connection closed before the response arrived. The request may have been processed.
    #[error("the connection to {to} was lost: {reason}")]
    ConnectionLost {
        /// The remote endpoint.
        to: Endpoint,
        /// The reason why the connection closed.
        reason: String,
    },
    /// The connection failed or was closed because one side rejected the other's TLS certificate,
    /// or because this side has none.
    #[error("TLS connection to {to} failed: {reason}")]
    Certificate {
        /// The remote endpoint.
        to: Endpoint,
        /// Which certificate was rejected, and why.
        reason: String,
        /// Whether the request may have been sent before the connection closed.
        maybe_sent: bool,
    },
    /// The remote side responded with an error.
    #[error("{0}")]
    Remote(Status),
    /// The response is malformed, or does not match the request.
    #[error("{to} responded with {response}")]
    Unexpected {
        /// The remote endpoint.
        to: Endpoint,
        /// A description of the response.
        response: String,
    },
    /// The listener could not be opened.
    #[error("cannot listen on {endpoint}: {reason}")]
    Listen {
        /// The address to listen on.
        endpoint: Endpoint,
        /// The underlying error.
        reason: String,
    },
}

impl RpcError {
    /// Returns whether the request was definitely not sent, so that it is safe to retry.
    pub const fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotConnected { .. } | Self::Certificate { maybe_sent: false, .. })
    }
}

/// Rounds a timeout for display. A timeout is often the time left until a deadline, and would
/// otherwise be printed with nanosecond precision.
fn round_timeout(timeout: Duration) -> Duration {
    let unit = if timeout < Duration::from_secs(1) { 1 } else { 100 };
    let millis = timeout.saturating_add(Duration::from_millis(unit) / 2).as_millis();
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX) / unit * unit)
}

/// Creates the clients and listeners of one transport.
#[doc(hidden)]
pub trait RaftRpcFactory: Send + Sync + 'static {
    /// Creates a client.
    fn client(&self) -> Arc<dyn RaftClientService>;

    /// Creates the client of the nodes at `name`, which calls only other members. The nodes that
    /// have the same address and event loop share one.
    fn member_client(&self, _name: &Endpoint) -> Arc<dyn RaftClientService> {
        self.client()
    }

    /// Starts listening on `endpoint`. The future completes when the listener accepts connections.
    ///
    /// Raft requests are dispatched to `raft`, and all others by name to `user`.
    ///
    /// # Errors
    ///
    /// Returns [`RpcError::Listen`] if the address cannot be bound.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must close the listener if it was already opened.
    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>>;
}

/// An open listener. Dropping it closes it in the background.
#[doc(hidden)]
pub trait RpcListener: Send + Sync {
    /// Returns the address that clients connect to.
    fn endpoint(&self) -> &Endpoint;
    /// Stops accepting connections and closes the open ones.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the listener still closes, at the latest when the `RpcListener` is
    /// dropped.
    fn close(&self) -> BoxFuture<'static, ()>;

    /// Returns the listener's statistics. The default implementation returns zeros.
    fn stats(&self) -> PortStats {
        PortStats::default()
    }
}

/// Receives the result of a request. It does not block.
#[doc(hidden)]
pub type ResponseCallback<T = RaftResponse> = Box<dyn FnOnce(Result<T, RpcError>) + Send>;

/// The client side of a transport.
#[doc(hidden)]
pub trait RaftClientService: Send + Sync + 'static {
    /// Sends a Raft request. It is queued before `call` returns; the future only awaits the
    /// response.
    ///
    /// AppendEntries requests to one endpoint, including the empty ones that probe its log, must
    /// arrive in call order. Heartbeats are exempt: like votes and other short requests, they may
    /// overtake earlier requests.
    ///
    /// # Errors
    ///
    /// - [`RpcError::NotConnected`] if the request was not sent.
    /// - [`RpcError::TimedOut`] or [`RpcError::ConnectionLost`] if the outcome is unknown.
    /// - [`RpcError::Remote`] if the peer responded with an error.
    /// - [`RpcError::Unexpected`] if the response is invalid.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future discards the response. The request may still be processed.
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>>;

    /// Sends a Raft request like [`call`](Self::call), and passes the result to `on_response`,
    /// during this call or later.
    ///
    /// The default implementation awaits `call` in a task of `env`. Override it to save that task,
    /// which is a large part of the cost of a heartbeat.
    fn call_then(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
        env: &Env,
        on_response: ResponseCallback,
    ) {
        let response = self.call(to, request, timeout);
        env.spawn_on_loop("rpc response", async move { on_response(response.await) });
    }

    /// Sends an application request to the [`UserProcessor`] registered for its name.
    ///
    /// # Errors
    ///
    /// - [`RpcError::NotConnected`] if the request was not sent.
    /// - [`RpcError::TimedOut`] or [`RpcError::ConnectionLost`] if the outcome is unknown.
    /// - [`RpcError::Remote`] if the peer has no such processor, denied access, or responded with
    ///   an error.
    /// - [`RpcError::Unexpected`] if the response is invalid.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future discards the response. The request may still be processed.
    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>>;

    /// Is to [`invoke`](Self::invoke) what [`call_then`](Self::call_then) is to `call`.
    fn invoke_then(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
        env: &Env,
        on_response: ResponseCallback<UserMessage>,
    ) {
        let response = self.invoke(to, request, timeout);
        env.spawn_on_loop("rpc response", async move { on_response(response.await) });
    }

    /// Opens a new connection to test whether the process at `to` has exited. Completes within one
    /// second.
    ///
    /// Returns the time of the attempt if the connection was *refused*, which shows that nothing
    /// listens on the port. Returns `None` if no attempt was refused in time. The default
    /// implementation always returns `None`.
    fn probe_port_closed(&self, _to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        ready(None)
    }

    /// Looks up the host name of `name`. A call to [`Endpoint::pinned_to`] reaches one address.
    ///
    /// The list is empty if the host is an IP address or was never found, and with the default
    /// implementation.
    fn addresses(&self, _name: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        ready(Vec::new())
    }

    /// Returns statistics for each known endpoint. The default implementation returns an empty
    /// list.
    fn stats(&self) -> Vec<PeerStats> {
        Vec::new()
    }
}

/// Handles incoming Raft requests. The library implements it, and transports call it.
#[doc(hidden)]
pub trait RaftServerService: Send + Sync + 'static {
    /// Submits `request`. Requests are processed in call order.
    ///
    /// `reply` may be completed during this call or later, and on any thread. The transport can
    /// send the response immediately, because the state that it acknowledges is already durable.
    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>);

    /// Submits `request` like [`handle`](Self::handle), and returns a future for the response.
    ///
    /// # Errors
    ///
    /// Returns the [`Status`] with which the node rejected the request.
    ///
    /// # Cancel safety
    ///
    /// The request is submitted before this method returns. Dropping the future only discards the
    /// response.
    fn handle_async(
        &self,
        request: RaftRequest,
    ) -> BoxFuture<'static, Result<RaftResponse, Status>> {
        let (reply, response) = Replier::channel();
        self.handle(request, reply);
        response
    }

    /// Notifies the node that the connection on which `leader` sent its heartbeats has closed. This
    /// may mean that the leader's process has exited.
    fn on_leader_disconnected(&self, _leader: &Endpoint) {}
}

/// A registry of application request processors.
#[doc(hidden)]
pub trait UserProcessors: Send + Sync + 'static {
    /// Returns the processor registered under `name`, if any.
    fn find(&self, name: &str) -> Option<Arc<dyn UserProcessor>>;
    /// Returns the request names of all registered processors, including the library's own.
    fn names(&self) -> Vec<String>;
}

/// Handles one kind of application request on the node's port.
#[doc(alias = "RpcProcessor")]
pub trait UserProcessor: Send + Sync + 'static {
    /// Returns the request name. The built-in transport (Bolt, SOFAJRaft's RPC protocol) sends it
    /// as the Java class name.
    fn request_name(&self) -> &str;
    /// Returns the access level that this request requires when TLS is enabled. If the sender lacks
    /// it, the transport responds with `EACCES` and does not call [`handle`](Self::handle).
    fn access(&self) -> Access;
    /// Checks a sender that has the required [`access`](Self::access), before the transport reads
    /// the body. `sender` is `None` without TLS. The default implementation accepts every sender.
    ///
    /// # Errors
    ///
    /// Returns the response to a rejected request, usually `EACCES`.
    fn authorize(&self, _sender: Option<&Identity>) -> Result<(), Status> {
        Ok(())
    }
    /// Returns the maximum size of a request body in bytes. The built-in transport discards a
    /// larger one, and responds with `EINVAL`. The default is 1 MiB.
    fn max_body_bytes(&self) -> usize {
        1 << 20
    }
    /// Handles a request. It runs on the event loop and must not block; `reply` may be completed
    /// later from any thread.
    fn handle(&self, request: UserRequest, reply: Replier);
}

/// An application request or response. The library does not interpret the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserMessage {
    /// The message name. The built-in transport sends it as the Java class name.
    pub name: String,
    /// The payload.
    pub body: Bytes,
}

impl UserMessage {
    /// Creates a message from its name and payload.
    pub fn new(name: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { name: name.into(), body: body.into() }
    }
}

/// An incoming application request.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct UserRequest {
    /// The payload.
    pub body: Bytes,
    /// The sender's identity, or `None` if the connection does not use TLS.
    pub identity: Option<Arc<Identity>>,
    /// The sender's IP address, or `None` if the transport does not know it.
    pub host: Option<Arc<str>>,
}

impl UserRequest {
    /// Creates a request from an unidentified sender.
    pub const fn new(body: Bytes) -> Self {
        Self { body, identity: None, host: None }
    }

    /// Sets the sender's identity.
    #[must_use]
    pub fn with_identity(mut self, identity: Option<Arc<Identity>>) -> Self {
        self.identity = identity;
        self
    }
}

/// The transport's end of a [`Replier`].
#[doc(hidden)]
pub trait Respond<T>: Send + Sync {
    fn send(self: Box<Self>, result: Result<T, Status>);

    /// See [`Replier::abandoned`]. Few handlers call this, so it should cost the others nothing.
    fn abandoned(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

struct RespondWith<F>(F);

impl<T, F: FnOnce(Result<T, Status>) + Send + Sync> Respond<T> for RespondWith<F> {
    fn send(self: Box<Self>, result: Result<T, Status>) {
        (self.0)(result);
    }
}

impl<T: Send> Respond<T> for oneshot::Sender<Result<T, Status>> {
    fn send(self: Box<Self>, result: Result<T, Status>) {
        // The receiver may have been dropped.
        drop((*self).send(result));
    }

    fn abandoned(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.closed())
    }
}

/// Sends the response to one request. If dropped unused, it responds with `EINTERNAL`.
///
/// # Examples
///
/// ```
/// use jraft_spi::rpc::{Replier, UserMessage, UserRequest};
///
/// fn echo(request: UserRequest, reply: Replier) {
///     reply.send(Ok(UserMessage::new("demo.Echo", request.body)));
/// }
/// ```
pub struct Replier<T = UserMessage>(Option<Box<dyn Respond<T>>>);

impl<T> Replier<T> {
    /// Creates a replier that passes the response to the closure `send`. The closure runs on the
    /// thread that uses or drops the replier.
    pub fn new(send: impl FnOnce(Result<T, Status>) + Send + Sync + 'static) -> Self {
        Self::from_transport(RespondWith(send))
    }

    /// Creates a replier whose transport can detect that the request is abandoned.
    #[doc(hidden)]
    pub fn from_transport(transport: impl Respond<T> + 'static) -> Self {
        Self(Some(Box::new(transport)))
    }

    /// Waits until the caller has stopped waiting for the response, because its timeout has expired
    /// or its connection has closed. A handler can then stop any work that has no side effects.
    ///
    /// Never resolves for a replier from [`new`](Self::new).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn abandoned(&mut self) {
        if let Some(transport) = &mut self.0 {
            transport.abandoned().await;
        }
    }

    /// Sends the response. An error is sent as SOFAJRaft's `ErrorResponse`.
    pub fn send(mut self, result: Result<T, Status>) {
        if let Some(transport) = self.0.take() {
            transport.send(result);
        }
    }
}

impl<T: Send + 'static> Replier<T> {
    /// Creates a replier, and a future that completes with its response.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the request is [abandoned](Self::abandoned), and its response is
    /// discarded.
    #[expect(clippy::missing_panics_doc, reason = "a dropped replier still responds")]
    pub fn channel() -> (Self, BoxFuture<'static, Result<T, Status>>) {
        let (sender, response) = oneshot::channel();
        let response =
            async move { response.await.expect("a replier responds even when it is dropped") };
        (Self::from_transport(sender), Box::pin(response))
    }
}

impl<T> Drop for Replier<T> {
    fn drop(&mut self) {
        if let Some(transport) = self.0.take() {
            let text = "the request was dropped without a response";
            transport.send(Err(Status::new(RaftError::EINTERNAL, text)));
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
    fn timeout_message_is_rounded() {
        for (nanos, expected) in [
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
            assert_eq!(error.to_string(), format!("a:1 did not respond within {expected}"));
        }
    }
}
