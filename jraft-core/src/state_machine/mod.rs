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

pub(crate) use self::entries::{CommandInfo, Commands, Slot};
pub use self::entries::{Entries, Entry};
pub use self::error::ApplyError;
pub(crate) use self::hosted::{HostedMachine, hosted, library_state_file};
pub use self::machine::{ForwardingStateMachine, StateMachine};
pub(crate) use self::position::Positions;
pub use self::position::{Position, SyncState};
pub use self::snapshot::{FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter};
pub use self::time::{ApplyContext, GroupTime};
