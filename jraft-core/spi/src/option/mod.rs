//! Node options, with SOFAJRaft's names and units: [`NodeOptions`], [`RaftOptions`] and
//! [`RuntimeOptions`].
//!
//! Options are plain data that can be printed, compared and loaded from a file. SOFAJRaft's
//! `NodeOptions` also holds objects, such as the state machine, and storage paths. Here, those are
//! passed to the builder of `RaftGroupService` instead.
//!
//! Start from `NodeOptions::default()`, then override values with [`NodeOptions::merge`],
//! [`NodeOptions::set`] or field assignments. If an option is set twice, the last value applies.

mod choice;
mod error;
mod java;
mod layer;
mod node;
mod raft;
mod runtime;
mod table;
mod value;

pub use choice::{ApplyTaskMode, ReadOnlyOption, RpcProtocol};
pub use error::{OptionError, OptionRow, OptionWarning};
pub use node::NodeOptions;
pub use raft::RaftOptions;
pub use runtime::RuntimeOptions;
