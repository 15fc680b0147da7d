//! Node options, with SOFAJRaft's names and units: [`NodeOptions`], [`RaftOptions`] and
//! [`RpcOptions`].
//!
//! Options are plain data that can be printed, compared and loaded from a file. Objects and paths,
//! which SOFAJRaft also keeps in `NodeOptions`, are passed to the builder instead.
//!
//! Start from `NodeOptions::default()`, then override it with [`NodeOptions::merge`],
//! [`NodeOptions::set`] or field assignments. The last value wins.

mod choice;
mod error;
mod java;
mod layer;
mod node;
mod raft;
mod rpc;
mod table;
mod value;

pub use choice::{ApplyMode, ApplyTaskMode, ReadOnlyOption};
pub use error::{OptionError, OptionRow, OptionWarning};
pub use node::NodeOptions;
pub use raft::RaftOptions;
pub use rpc::RpcOptions;
