//! The counter's state machine and client protocol.

use jraft_core::members::GroupId;
use jraft_core::rpc::{UserMessage, UserRequest};
use jraft_core::{App, AppHandle, ProposeError, RaftError, Rejection, RequestId, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The replicated state.
///
/// The state and the [`Add`] command are structs with a named field, and not bare integers. Many
/// single bytes are valid MessagePack integers, so unrelated data, such as another application's,
/// could be decoded as an integer without an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    /// The sum of all additions.
    pub value: i64,
}

/// The command that is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    /// Amount to add; may be negative.
    pub delta: i64,
}

impl App for Counter {
    type Cmd = Add;
    /// The new value, or `None` on overflow, which leaves the counter unchanged.
    type Out = Option<i64>;

    fn apply(&mut self, add: Add) -> Option<i64> {
        self.value = self.value.checked_add(add.delta)?;
        Some(self.value)
    }
}

/// The message name of all requests. The request body is a JSON [`Request`]; the response body is a
/// JSON `Result` with [`NotAcked`] as its error.
pub const NAME: &str = "jraft.example.Counter";

/// A client request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The target group.
    pub group: GroupId,
    /// The requested operation.
    pub operation: Operation,
}

/// An operation on the counter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    /// Adds to the counter at most once per `id`. Responds with the result of [`Counter::apply`].
    Add {
        /// The idempotency key.
        id: RequestId,
        /// Amount to add.
        delta: i64,
    },
    /// Reads the value with a linearizable read.
    Get,
    /// Returns the member's [`Stats`].
    Stats,
}

/// The local state of one member. Not linearizable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The Raft role, such as `leader`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// The last index of the latest snapshot, or 0 if there is none.
    pub snapshot: u64,
    /// The local value of the counter.
    pub value: i64,
    /// The number of log and metadata fsyncs since startup.
    pub fsyncs: u64,
}

/// The error of a request that was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NotAcked {
    /// The request was not applied and never will be.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The request may have been applied, or may be applied later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

impl From<Rejection> for NotAcked {
    fn from(reason: Rejection) -> Self {
        Self::Rejected(reason.to_string())
    }
}

impl From<ProposeError> for NotAcked {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(reason) => reason.into(),
            ProposeError::Unknown { status } => Self::Unknown(status.to_string()),
            other => Self::Unknown(other.to_string()),
        }
    }
}

/// Handles a client request. Works on any member.
///
/// # Errors
/// Returns `EINVAL` if the request is malformed or for another group. Retrying does not help.
pub async fn handle_request(
    counter: &AppHandle<Counter>,
    request: UserRequest,
) -> Result<UserMessage, Status> {
    let invalid_request = |reason: String| Status::new(RaftError::EINVAL, reason);
    let Request { group, operation } = serde_json::from_slice(&request.body)
        .map_err(|error| invalid_request(format!("invalid counter request: {error}")))?;
    let node = counter.node();
    if group != *node.group() {
        return Err(invalid_request(format!(
            "{} belongs to group {}, not {group}",
            node.id(),
            node.group()
        )));
    }
    let response = execute(counter, operation).await;
    Ok(UserMessage::new(NAME, json!(response).to_string()))
}

async fn execute(counter: &AppHandle<Counter>, operation: Operation) -> Result<Value, NotAcked> {
    Ok(match operation {
        Operation::Add { id, delta } => json!(counter.propose_once(id, Add { delta }).await?),
        Operation::Get => json!(counter.read(|counter| counter.value).await?),
        Operation::Stats => json!(stats(counter).await?),
    })
}

async fn stats(counter: &AppHandle<Counter>) -> Result<Stats, Rejection> {
    // Read the status first, so that the value is at least as recent as the applied index.
    let status = counter.node().status();
    let value = counter.read_local(|counter| counter.value).await?;
    Ok(Stats {
        role: status.role.to_string(),
        term: status.term.0,
        committed: status.committed.0,
        applied: status.applied.0,
        snapshot: status.snapshot.index.0,
        value,
        fsyncs: counter.node().fsyncs(),
    })
}
