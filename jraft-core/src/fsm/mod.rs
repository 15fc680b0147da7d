//! The application's state machine and the types passed to it.
//!
//! Corresponds to SOFAJRaft's `StateMachine`. The code that calls it is in `worker::fsm`.

mod entries;
mod error;
mod hosted;
mod machine;
mod position;
mod snapshot;
mod time;

pub(crate) use entries::{CommandInfo, Commands, Slot};
pub use entries::{Entries, Entry};
pub use error::ApplyError;
pub(crate) use hosted::{HostedMachine, hosted, library_state_file};
pub use machine::{ForwardingStateMachine, StateMachine};
pub(crate) use position::Positions;
pub use position::{Position, SyncState};
pub use snapshot::{FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter};
pub use time::{ApplyContext, GroupTime};
