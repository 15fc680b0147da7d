//! The admin RPCs that SOFAJRaft does not have. They return the reports of a port's nodes, the
//! records of a node's flight recorder, the snapshots for a backup, and the entries for an archive.
//!
//! They are sent like application requests (`UserRequest`), which every transport supports.
//! Requests and responses are MessagePack with named fields, so later versions can add fields. The
//! RPC that compares the members' state hashes uses the same encoding.
//!
//! The module `balance` decides which leaderships to transfer, for the admin client and the
//! runtime.

pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod balance;
pub(crate) mod codec;
pub(crate) mod records;
pub(crate) mod reports;

use std::time::Duration;

use jraft_spi::rpc::{RpcError, UserRequest};
use jraft_spi::{Endpoint, GroupId, PeerId, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::UserClient;
use crate::node::{Node, NodeManager};

/// Timeout for a request that a node can serve immediately.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls the admin RPC `name`, and decodes the response.
pub(crate) async fn query<T: DeserializeOwned>(
    client: &UserClient,
    name: &str,
    to: &Endpoint,
    request: &impl Serialize,
    timeout: Duration,
) -> Result<T, Status> {
    let response = client.invoke(to, codec::encode(name, request)?, timeout).await;
    codec::decode(&response.map_err(rpc_status)?.body)
}

/// Returns the node that a request is meant for. Fails if it has the option `disable_cli`.
pub(super) fn find_node(
    manager: &NodeManager,
    group: &GroupId,
    peer: &PeerId,
) -> Result<Node, Status> {
    let node = manager.get(group, peer).ok_or_else(|| {
        Status::new(RaftError::ENOENT, format!("Fail to find node {peer} in group {group}"))
    })?;
    node.check_cli_enabled()?;
    Ok(node)
}

/// Converts an RPC error to a status. An error returned by the remote node keeps its status. A
/// transport error becomes `ETIMEDOUT` if the request may have been sent. Otherwise it becomes
/// `EACCES` if a certificate is missing or rejected, and else `EHOSTDOWN`.
pub(crate) fn rpc_status(error: RpcError) -> Status {
    match error {
        RpcError::Remote(status) => status,
        RpcError::Certificate { maybe_sent: false, .. } => {
            Status::new(RaftError::EACCES, error.to_string())
        }
        _ if error.is_not_sent() => Status::new(RaftError::EHOSTDOWN, error.to_string()),
        _ => Status::new(RaftError::ETIMEDOUT, error.to_string()),
    }
}

/// Returns the sender's host and the names in its certificate, as in the log of admin requests.
pub(crate) fn describe_sender(request: &UserRequest) -> String {
    let host = request.host.as_deref().unwrap_or("an admin client");
    match &request.identity {
        Some(identity) => format!("{host} ({identity})"),
        None => host.to_owned(),
    }
}
