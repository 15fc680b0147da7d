//! Types and traits shared by `jraft-core` and its storage and transport implementations.
//!
//! Depend on this crate to implement a custom log or snapshot store in a separate crate.
//! Applications use these items through `jraft_core`.
//!
//! The root has the IDs, log entries, configurations and options. [`storage`] and [`snapshot`] have
//! the storage traits, [`rpc`] the application requests, and [`mod@env`] the clock, random numbers
//! and tasks. The messages of the protocol are not a stable API.
//!
//! The crate also contains the encodings and checksums of these types. It contains no consensus
//! logic, and opens no files or sockets.

#![warn(missing_debug_implementations)]

// A hidden module is for the other jraft crates only. Do not re-export a public type from one:
// rustdoc would omit its fields and methods, and `.ci/run public-api` would not see them change.
#[doc(hidden)]
pub mod advice;
mod cause;
mod conf;
mod entity;
pub mod env;
mod error;
mod fault;
#[doc(hidden)]
pub mod format;
pub mod identity;
#[doc(hidden)]
pub mod log_limit;
#[doc(hidden)]
pub mod message;
pub mod metrics;
mod option;
#[doc(hidden)]
pub mod pb;
pub mod rpc;
#[doc(hidden)]
pub mod sim;
pub mod snapshot;
#[doc(hidden)]
pub mod stats;
pub mod storage;

pub use cause::Cause;
pub use conf::{
    Configuration, ConfigurationChange, ConfigurationEntry, ConfigurationError, HistoryId,
};
pub use entity::{
    Ballot, Endpoint, EntryPeers, EntryType, GroupId, LogEntry, LogId, LogIndex, NodeId,
    ParseError, PeerId, Term,
};
#[doc(hidden)]
pub use entity::{PeerMap, crc64};
pub use error::{RaftError, Status};
pub use fault::{Fault, ProblemKind};
pub use option::{
    ApplyTaskMode, NodeOptions, OptionError, OptionRow, OptionWarning, RaftOptions, ReadOnlyOption,
    RpcProtocol, RuntimeOptions,
};
