//! The error returned when a node or a runtime fails to start.

use std::fmt;

use jraft_spi::rpc::RpcError;
use jraft_spi::storage::StorageError;
use jraft_spi::{NodeId, OptionError, ParseError};

/// An error from starting a node or a runtime.
///
/// A failed start leaves behind no thread, listener, lock file or registration. `Debug` prints the
/// same text as `Display`, so the error is readable when `main` returns it.
#[non_exhaustive]
#[derive(thiserror::Error)]
pub enum StartError {
    /// A group name, address or configuration could not be parsed.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// An option has an invalid value.
    #[error(transparent)]
    Options(#[from] OptionError),
    /// The storage could not be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The listener could not be opened, or would be
    /// [open to anyone](crate::RuntimeBuilder::insecure).
    #[error(transparent)]
    Listen(#[from] RpcError),
    /// A node with the same ID, or a processor with the same request name, is already registered.
    /// The groups on a port share its request names, so include the group's name in them.
    #[error("{0} is already registered")]
    Duplicate(String),
    /// An earlier instance of the node was still starting or stopping on this runtime after 10 s.
    #[error(
        "cannot start {0}: an earlier instance has not stopped, and may be blocked in its state \
         machine or storage. Retry later, or restart the process"
    )]
    NotStopped(NodeId),
    /// The TLS settings are invalid.
    #[error("{0}")]
    Tls(String),
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}")]
    Threads(std::io::Error),
    /// The signal with this name has asked the process to exit.
    #[error("the start was interrupted by {0}")]
    Interrupted(&'static str),
    /// A required setting is missing.
    #[error("{missing} is missing: call `.{call}(..)` on the builder")]
    Missing {
        /// The missing setting.
        missing: &'static str,
        /// The builder method that sets it.
        call: &'static str,
    },
    /// The node's address, initial configuration or seeds are invalid, or its data directory
    /// belongs to another node.
    #[error("cannot start {node}: {reason}")]
    Identity {
        /// The node.
        node: NodeId,
        /// What is wrong, and how to fix it.
        reason: String,
    },
}

impl From<std::io::Error> for StartError {
    fn from(error: std::io::Error) -> Self {
        Self::Threads(error)
    }
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
