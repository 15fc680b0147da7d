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

#[doc(hidden)]
pub mod cause;
#[doc(hidden)]
pub mod conf;
#[doc(hidden)]
pub mod entity;
pub mod env;
#[doc(hidden)]
pub mod error;
pub mod identity;
#[doc(hidden)]
pub mod message;
pub mod metrics;
#[doc(hidden)]
pub mod option;
#[doc(hidden)]
pub mod pb;
pub mod rpc;
#[doc(hidden)]
pub mod sim;
pub mod snapshot;
#[doc(hidden)]
pub mod stats;
pub mod storage;

#[doc(inline)]
pub use cause::Cause;
#[doc(inline)]
pub use conf::{
    ClusterId, Configuration, ConfigurationChange, ConfigurationEntry, ConfigurationError,
};
#[doc(hidden)]
pub use entity::PeerMap;
#[doc(inline)]
pub use entity::{
    Ballot, Endpoint, EntryPeers, EntryType, GroupId, LogEntry, LogId, LogIndex, NodeId,
    ParseError, PeerId, Term,
};
#[doc(inline)]
pub use error::{RaftError, Status};
#[doc(inline)]
pub use option::{
    ApplyTaskMode, NodeOptions, OptionError, OptionRow, OptionWarning, RaftOptions, ReadOnlyOption,
    RuntimeOptions,
};
