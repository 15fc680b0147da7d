//! The user's state machine (`com.alipay.sofa.jraft.StateMachine`) and what it is given.

mod entries;
mod error;
mod machine;
mod snapshot;
mod time;

pub(crate) use entries::{Commands, Slot};
pub use entries::{Entries, Entry};
pub use error::ApplyError;
pub use machine::{ForwardingStateMachine, StateMachine};
pub use snapshot::{FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter};
pub use time::{ApplyContext, GroupTime};
