//! The admin RPCs that SOFAJRaft does not have. They return the reports of a port's nodes, the
//! records of a node's flight recorder, and the snapshots for a backup.
//!
//! They are sent like application requests (`UserRequest`), which every transport supports.
//! Requests and responses are MessagePack with named fields, so later versions can add fields. The
//! RPC that compares the members' state hashes uses the same encoding.
//!
//! The module `balance` decides which leaderships to transfer, for the admin client and the
//! runtime.

pub(crate) mod backup;
pub(crate) mod balance;
pub(crate) mod codec;
pub(crate) mod records;
pub(crate) mod reports;

use std::time::Duration;

use jraft_spi::rpc::RpcError;
use jraft_spi::{RaftError, Status};

/// Timeout for a request that a node can serve immediately.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts an RPC error to a status. An error returned by the remote node keeps its status. A
/// transport error becomes `EHOSTDOWN` if the request was not sent, and otherwise `ETIMEDOUT`.
pub(crate) fn rpc_status(error: RpcError) -> Status {
    match error {
        RpcError::Remote(status) => status,
        _ if error.is_not_sent() => Status::new(RaftError::EHOSTDOWN, error.to_string()),
        _ => Status::new(RaftError::ETIMEDOUT, error.to_string()),
    }
}
