//! The application's state machine and the types passed to it.
//!
//! Corresponds to SOFAJRaft's `StateMachine`. The code that calls it is in `worker::fsm`.

mod database;
mod digest;
mod entries;
mod error;
mod hash;
mod hosted;
pub(crate) mod log_file;
mod machine;
mod position;
mod snapshot;
mod time;

#[cfg_attr(
    not(feature = "sim"),
    allow(unreachable_pub, reason = "the simulator exports these")
)]
#[cfg_attr(not(feature = "wal"), allow(unused_imports, reason = "a store needs a directory"))]
pub use self::database::{
    Database, EntryWrites, Evaluation, EvaluationContext, PendingSync, RoundEvaluator,
};
pub(crate) use self::database::{can_retry, is_corruption};
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]
pub use self::digest::Shapes;
pub(crate) use self::digest::mix;
pub(crate) use self::entries::{CommandInfo, Commands, Slot};
pub use self::entries::{Entries, Entry};
pub use self::error::ApplyError;
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]
pub use self::hash::CheckDepth;
pub use self::hosted::DATABASE_FILE;
pub(crate) use self::hosted::{
    HostedMachine, LIBRARY_STATE_FILE, OpenExport, PlainHost, deliver_configuration, deliver_notice,
};
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]
pub use self::machine::ForwardingStateMachine;
pub use self::machine::StateMachine;
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]
pub use self::position::Position;
pub use self::snapshot::{FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter};
pub use self::time::{ApplyContext, GroupTime};
