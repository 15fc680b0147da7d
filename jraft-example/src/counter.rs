//! The counter: its state on each member, and what a client and a member say to each other.

use jraft_core::members::GroupId;
use jraft_core::rpc::{UserMessage, UserRequest};
use jraft_core::{App, AppHandle, ProposeError, RaftError, Rejection, RequestId, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The state of each member.
///
/// A struct with a named field, as [`Add`] is: a bare number would take the first byte of anything for a value, also of the data of
/// another program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    /// The sum of all additions.
    pub value: i64,
}

/// An addition, as it stands in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    /// How much; may be negative.
    pub delta: i64,
}

impl App for Counter {
    type Cmd = Add;
    /// The value afterwards. Nothing if it does not fit: then it is the same as before.
    type Out = Option<i64>;

    fn apply(&mut self, add: Add) -> Option<i64> {
        self.value = self.value.checked_add(add.delta)?;
        Some(self.value)
    }
}

/// The name of all requests. The body is a [`Request`] in JSON, and that of the answer a `Result` whose error is [`NotAcked`].
pub const NAME: &str = "jraft.example.Counter";

/// What a client asks of a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The group that the client means.
    pub group: GroupId,
    /// What it wants.
    #[serde(rename = "wish")]
    pub operation: Operation,
}

/// What a client wants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    /// Add. It counts once, however often it is sent with this id. The answer is that of [`Counter::apply`].
    Add {
        /// The name of this addition.
        id: RequestId,
        /// How much.
        delta: i64,
    },
    /// Read the value, with everything that was acknowledged before.
    Get,
    /// See how the member is: the answer is [`Stats`].
    #[serde(rename = "Look")]
    Stats,
}

/// The state of one member, as it sees itself: not linearizable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// What it is, in words.
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The last entry it knows to be committed.
    pub committed: u64,
    /// The last entry it has applied.
    pub applied: u64,
    /// The last entry of its newest snapshot; 0 if it has none.
    pub snapshot: u64,
    /// The counter as it has applied it.
    pub value: i64,
    /// How many syncs of its log and meta data have reached the disk since it started.
    pub fsyncs: u64,
}

/// Why a request is not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NotAcked {
    /// Certainly not applied.
    #[error("refused: {0}")]
    #[serde(rename = "Refused")]
    Rejected(String),
    /// Perhaps applied, now or later.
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

/// Answers a client, on any member.
///
/// # Errors
/// EINVAL: the request itself is wrong, and every member of the group would say so.
pub async fn handle_request(
    counter: &AppHandle<Counter>,
    request: UserRequest,
) -> Result<UserMessage, Status> {
    let wrong = |reason: String| Status::new(RaftError::EINVAL, reason);
    let Request { group, operation } = serde_json::from_slice(&request.body)
        .map_err(|error| wrong(format!("this is no request to a counter: {error}")))?;
    let node = counter.node();
    if group != *node.group() {
        return Err(wrong(format!("{} is of group {}, not {group}", node.id(), node.group())));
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
    // First, so that the value has all that is said to be applied.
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
