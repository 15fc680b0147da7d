//! Types and traits shared by `jraft-core` and its storage and transport implementations.
//!
//! Depend on this crate to implement a custom log, snapshot store, transport or simulator in a
//! separate crate. Applications use these items through `jraft_core`.
//!
//! | Modules | Contents |
//! | - | - |
//! | [`entity`], [`conf`], [`error`], [`message`] | log entries, IDs, configurations, RPCs |
//! | [`option`] | node options, with parsing and validation |
//! | [`storage`], [`snapshot`], [`rpc`] | storage and transport traits |
//! | [`mod@env`] | clock, random numbers, task spawning |
//! | [`metrics`], [`stats`] | counters, histograms, transport statistics |
//!
//! The crate also contains the encodings and checksums of these types. It contains no consensus
//! logic, and opens no files or sockets.

#![warn(missing_debug_implementations)]

pub mod cause;
pub mod conf;
pub mod entity;
pub mod env;
pub mod error;
pub mod identity;
pub mod message;
pub mod metrics;
pub mod option;
#[doc(hidden)]
pub mod pb;
pub mod rpc;
pub mod sim;
pub mod snapshot;
pub mod stats;
pub mod storage;

pub use cause::Cause;
pub use conf::{
    ClusterId, Configuration, ConfigurationChange, ConfigurationEntry, ConfigurationError,
};
pub use entity::{
    Ballot, Endpoint, EntryPeers, EntryType, GroupId, LogEntry, LogId, LogIndex, NodeId,
    ParseError, PeerId, Term,
};
pub use error::{RaftError, Status};
pub use option::{
    ApplyTaskMode, NodeOptions, OptionError, OptionRow, OptionWarning, RaftOptions, ReadOnlyOption,
    RpcOptions,
};
