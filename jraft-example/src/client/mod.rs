//! The client library of the counter (`CounterClient`). Any member answers; if one does not, the next one is asked the same again.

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

/// One client of the group, which sends one request at a time. For parallel requests make several clients.
pub struct CounterClient {
    transport: Arc<dyn Transport>,
    group: GroupId,
    members: Vec<Endpoint>,
    /// The member that is asked next: the one that answered last.
    next: usize,
    timeout: Duration,
}

impl CounterClient {
    /// A client of `group` that repeats each request until `limit` has passed.
    pub fn new(
        transport: Arc<dyn Transport>,
        group: GroupId,
        peers: &Configuration,
        timeout: Duration,
    ) -> Self {
        let peers = peers.peers().iter().chain(peers.learners());
        let members: Vec<Endpoint> = peers.map(|peer| peer.endpoint().clone()).collect();
        assert!(!members.is_empty(), "somebody must answer");
        Self { transport, group, members, next: 0, timeout }
    }

    /// Begins with another member. Clients that begin with different ones share the work among them.
    pub fn starting_at(mut self, member: usize) -> Self {
        self.next = member % self.members.len();
        self
    }

    /// The members of the group, as the client was told.
    pub fn members(&self) -> &[Endpoint] {
        &self.members
    }

    /// The value: at least as new as any that was acknowledged to any client before the call.
    ///
    /// # Errors
    /// Only [`NotAcked::Rejected`]: a read changes nothing.
    pub async fn get(&mut self) -> Result<i64, NotAcked> {
        self.send(Operation::Get).await.map_err(|error| match error {
            NotAcked::Rejected(reason) | NotAcked::Unknown(reason) => NotAcked::Rejected(reason),
        })
    }

    /// What the next member has applied: at once, and perhaps stale.
    ///
    /// # Errors
    /// As [`Self::get`], but it is asked once.
    pub async fn get_local(&self) -> Result<i64, NotAcked> {
        self.stats(&self.members[self.next]).await.map(|stats| stats.value)
    }

    /// Adds `delta`, once, however often it has to be sent. Answers the value afterwards.
    ///
    /// # Errors
    /// See [`NotAcked`].
    pub async fn add(&mut self, delta: i64) -> Result<i64, NotAcked> {
        self.add_once(new_request_id(), delta).await
    }

    /// The same for an addition that this client or another one may have sent before, under this id.
    ///
    /// # Errors
    /// See [`NotAcked`].
    pub async fn add_once(&mut self, id: RequestId, delta: i64) -> Result<i64, NotAcked> {
        let value: Option<i64> = self.send(Operation::Add { id, delta }).await?;
        value.ok_or_else(|| NotAcked::Rejected(format!("the counter and {delta} do not fit")))
    }

    /// The state of the member at `at`, as it sees itself.
    ///
    /// # Errors
    /// See [`NotAcked`].
    pub async fn stats(&self, at: &Endpoint) -> Result<Stats, NotAcked> {
        let timeout = self.timeout.min(ATTEMPT_TIMEOUT);
        read(self.transport.invoke(at.clone(), self.request(Operation::Stats), timeout).await)
    }

    fn request(&self, operation: Operation) -> UserMessage {
        let request = Request { group: self.group.clone(), operation };
        UserMessage::new(NAME, json!(request).to_string())
    }

    /// Asks one member after the other until one answers or the time is over.
    async fn send<T: DeserializeOwned>(&mut self, operation: Operation) -> Result<T, NotAcked> {
        let request = self.request(operation);
        let deadline = real_time::now() + self.timeout;
        let mut pause = INITIAL_BACKOFF;
        let mut doubt = None;
        loop {
            let left = deadline.saturating_duration_since(real_time::now());
            let to = self.members[self.next].clone();
            let reply = self.transport.invoke(to, request.clone(), left.min(ATTEMPT_TIMEOUT)).await;
            let is_wrong =
                matches!(&reply, Err(RpcError::Remote(reason)) if reason.is(RaftError::EINVAL));
            let error = match read(reply) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if matches!(error, NotAcked::Unknown(_)) {
                doubt = Some(error.clone());
            }
            if is_wrong || real_time::now() + pause >= deadline {
                // The refusal of a later attempt says nothing about an earlier one.
                return Err(doubt.unwrap_or(error));
            }
            self.next = (self.next + 1) % self.members.len();
            real_time::sleep(pause).await;
            pause = (pause * 2).min(MAX_BACKOFF);
        }
    }
}

impl std::fmt::Debug for CounterClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CounterClient({} at {})", self.group, self.members[self.next])
    }
}

/// A name for an addition.
pub fn new_request_id() -> RequestId {
    uuid::Uuid::now_v7().as_u128().try_into().expect("it is of version 7")
}

/// What one attempt has brought.
fn read<T: DeserializeOwned>(reply: Result<UserMessage, RpcError>) -> Result<T, NotAcked> {
    match reply {
        Ok(reply) => serde_json::from_slice(&reply.body)
            .unwrap_or_else(|error| Err(NotAcked::Unknown(format!("no answer: {error}")))),
        Err(RpcError::Remote(reason))
            if reason.is(RaftError::EINVAL) || reason.is(RaftError::ENOENT) =>
        {
            Err(NotAcked::Rejected(reason.to_string()))
        }
        Err(error) if error.is_not_sent() => Err(NotAcked::Rejected(error.to_string())),
        Err(error) => Err(NotAcked::Unknown(error.to_string())),
    }
}

/// How long one member may take before the next one is asked: longer than a disk that is merely slow.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const INITIAL_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(50);
