//! The counter's state machine, and the requests that its clients send.

use std::time::Duration;

use jraft_core::client::Api;
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::rpc::{RpcError, UserClient, UserMessage};
use jraft_core::{App, GroupId, Node, Status};
use serde::{Deserialize, Serialize};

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
    type Command = Add;
    /// The new value, or `None` on overflow, which leaves the counter unchanged.
    type Reply = Option<i64>;

    fn apply(&mut self, add: Add) -> Option<i64> {
        self.value = self.value.checked_add(add.delta)?;
        Some(self.value)
    }
}

/// The API for remote clients. Its only query returns the value.
impl Api for Counter {
    type Command = Add;
    type Reply = Option<i64>;
    type Query = ();
    type Answer = i64;
}

/// Returns the names of `count` groups: `first`, `first-1`, `first-2` and so on.
///
/// # Errors
/// Returns an error if a name is too long.
pub fn group_names(first: &GroupId, count: u16) -> Result<Vec<GroupId>, ParseError> {
    let mut names = vec![first.clone()];
    for number in 1..count {
        names.push(format!("{first}-{number}").parse()?);
    }
    Ok(names)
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

/// Statistics describe one member and need no leader, so they are a custom request and not a query.
impl Stats {
    /// Returns the name of the request. It has no body, and the response is JSON.
    pub fn request_name(group: &GroupId) -> String {
        format!("jraft.example.Stats/{group}")
    }

    /// Fetches the state of the member at `to`. Does not retry.
    ///
    /// # Errors
    /// Returns an error if the member does not respond within `timeout`, or rejects the request.
    pub async fn fetch(
        client: &UserClient,
        group: &GroupId,
        to: &Endpoint,
        timeout: Duration,
    ) -> Result<Self, RpcError> {
        let request = UserMessage::new(Self::request_name(group), "");
        let response = client.invoke(to, request, timeout).await?;
        serde_json::from_slice(&response.body)
            .map_err(|error| RpcError::Unexpected { to: to.clone(), response: error.to_string() })
    }

    /// Responds to the request. `read_value` reads the local counter.
    ///
    /// # Errors
    /// Returns the error of `read_value`.
    pub async fn respond(
        node: &Node,
        read_value: impl Future<Output = Result<i64, Status>>,
    ) -> Result<UserMessage, Status> {
        // Read the status first, so that the value is at least as recent as the applied index.
        let status = node.status();
        let stats = Self {
            role: status.role.to_string(),
            term: status.term.0,
            committed: status.committed.0,
            applied: status.applied.0,
            snapshot: status.snapshot.index.0,
            value: read_value.await?,
            fsyncs: node.metrics().log.fsyncs,
        };
        let name = Self::request_name(node.group());
        Ok(UserMessage::new(name, serde_json::json!(stats).to_string()))
    }
}
