//! The counter's client library. Corresponds to SOFAJRaft's `CounterClient`.
//!
//! Any member can serve a request. If an attempt fails, the client retries on the next member.

pub mod commands;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::{Configuration, Endpoint, GroupId};
use jraft_core::rpc::{RpcError, UserMessage};
use jraft_core::{RaftError, RequestId};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::counter::{NAME, NotAcked, Operation, Request, Stats};
use crate::real_time;

pub use transport::Transport;

/// A counter client that sends one request at a time. Use several clients for concurrent requests.
pub struct CounterClient {
    transport: Arc<dyn Transport>,
    group: GroupId,
    members: Vec<Endpoint>,
    /// Index of the member to try next. Unchanged while that member responds successfully.
    next: usize,
    timeout: Duration,
}

impl CounterClient {
    /// Creates a client for `group` that retries each request for up to `timeout`.
    ///
    /// # Panics
    /// Panics if `peers` is empty.
    pub fn new(
        transport: Arc<dyn Transport>,
        group: GroupId,
        peers: &Configuration,
        timeout: Duration,
    ) -> Self {
        let peers = peers.peers().iter().chain(peers.learners());
        let members: Vec<Endpoint> = peers.map(|peer| peer.endpoint().clone()).collect();
        assert!(!members.is_empty(), "peers must not be empty");
        Self { transport, group, members, next: 0, timeout }
    }

    /// Sets the index of the first member to contact, to spread clients across members.
    pub fn starting_at_member(mut self, member: usize) -> Self {
        self.next = member % self.members.len();
        self
    }

    /// Returns the members that the client was created with.
    pub fn members(&self) -> &[Endpoint] {
        &self.members
    }

    /// Returns the value, using a linearizable read.
    ///
    /// # Errors
    /// Returns [`NotAcked::Rejected`] on any failure, because a read has no effect.
    pub async fn get(&mut self) -> Result<i64, NotAcked> {
        self.send(Operation::Get).await.map_err(|error| match error {
            NotAcked::Rejected(reason) | NotAcked::Unknown(reason) => NotAcked::Rejected(reason),
        })
    }

    /// Returns the local, possibly stale value of the member that the client currently uses. Does
    /// not retry.
    ///
    /// # Errors
    /// Returns [`NotAcked`] if the member is unreachable or rejects the request.
    pub async fn get_local(&self) -> Result<i64, NotAcked> {
        self.stats(&self.members[self.next]).await.map(|stats| stats.value)
    }

    /// Adds `delta` and returns the new value. Retries are idempotent.
    ///
    /// # Errors
    /// Returns [`NotAcked::Rejected`] if the counter was not changed, and [`NotAcked::Unknown`] if
    /// it may have been.
    pub async fn add(&mut self, delta: i64) -> Result<i64, NotAcked> {
        self.add_once(new_request_id(), delta).await
    }

    /// Adds `delta` at most once per `id`, across all clients, and returns the resulting value.
    ///
    /// # Errors
    /// Returns [`NotAcked::Rejected`] if this call did not change the counter, and
    /// [`NotAcked::Unknown`] if it may have.
    pub async fn add_once(&mut self, id: RequestId, delta: i64) -> Result<i64, NotAcked> {
        let value: Option<i64> = self.send(Operation::Add { id, delta }).await?;
        value
            .ok_or_else(|| NotAcked::Rejected(format!("adding {delta} would overflow the counter")))
    }

    /// Returns the local state of the member at `endpoint`. Does not retry.
    ///
    /// # Errors
    /// Returns [`NotAcked`] if the member is unreachable or rejects the request.
    pub async fn stats(&self, endpoint: &Endpoint) -> Result<Stats, NotAcked> {
        let timeout = self.timeout.min(ATTEMPT_TIMEOUT);
        decode_reply(
            self.transport.invoke(endpoint.clone(), self.request(Operation::Stats), timeout).await,
        )
    }

    fn request(&self, operation: Operation) -> UserMessage {
        let request = Request { group: self.group.clone(), operation };
        // `NAME` is the request type under which the server registers the counter's handler.
        UserMessage::new(NAME, json!(request).to_string())
    }

    /// Tries the members in turn until one succeeds, the request is invalid, or time runs out.
    async fn send<T: DeserializeOwned>(&mut self, operation: Operation) -> Result<T, NotAcked> {
        let request = self.request(operation);
        let deadline = real_time::now() + self.timeout;
        let mut backoff = INITIAL_BACKOFF;
        let mut unknown_outcome = None;
        loop {
            let remaining = deadline.saturating_duration_since(real_time::now());
            let to = self.members[self.next].clone();
            let result =
                self.transport.invoke(to, request.clone(), remaining.min(ATTEMPT_TIMEOUT)).await;
            let is_invalid =
                matches!(&result, Err(RpcError::Remote(reason)) if reason.is(RaftError::EINVAL));
            let error = match decode_reply(result) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if let NotAcked::Unknown(reason) = &error {
                let timeout = self.timeout;
                let reason = format!("no result within {timeout:?}; one attempt failed: {reason}");
                unknown_outcome = Some(NotAcked::Unknown(reason));
            }
            if is_invalid || real_time::now() + backoff >= deadline {
                // An earlier attempt may have been applied even if a later one was rejected.
                return Err(unknown_outcome.unwrap_or(error));
            }
            self.next = (self.next + 1) % self.members.len();
            real_time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }
}

impl std::fmt::Debug for CounterClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CounterClient({} at {})", self.group, self.members[self.next])
    }
}

/// Generates a request ID.
///
/// # Panics
/// Never in practice: the conversion accepts every version 7 UUID.
pub fn new_request_id() -> RequestId {
    uuid::Uuid::now_v7().as_u128().try_into().expect("a UUIDv7 is a valid request ID")
}

/// Decodes the result of one attempt, and classifies errors as rejected or unknown.
fn decode_reply<T: DeserializeOwned>(reply: Result<UserMessage, RpcError>) -> Result<T, NotAcked> {
    match reply {
        Ok(reply) => serde_json::from_slice(&reply.body)
            .unwrap_or_else(|error| Err(NotAcked::Unknown(format!("invalid response: {error}")))),
        Err(RpcError::Remote(reason))
            if reason.is(RaftError::EINVAL) || reason.is(RaftError::ENOENT) =>
        {
            Err(NotAcked::Rejected(reason.to_string()))
        }
        Err(error) if error.is_not_sent() => Err(NotAcked::Rejected(error.to_string())),
        Err(error) => Err(NotAcked::Unknown(error.to_string())),
    }
}

/// Timeout for one attempt. Long enough to tolerate a slow disk.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const INITIAL_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(50);
