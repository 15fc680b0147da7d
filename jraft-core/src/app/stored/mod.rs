//! Typed state in a database: an application whose commands run in the transactions of a `Store`.

pub(super) mod machine;
mod space;
mod start;
mod store;

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::store::{MetadataChange, Store};
use super::{AppHandle, Application};
use crate::command::Requirements;
use crate::state_machine::{ApplyContext, ApplyError, GroupTime, SnapshotReader};

/// The transaction type of the application `A`.
pub type TransactionOf<A> = <<A as StoredApp>::Store as Store>::Transaction;
/// The view type of the application `A`.
pub type ViewOf<A> = <<A as StoredApp>::Store as Store>::View;

/// A replicated state machine with typed commands and replies, whose state is in a database.
///
/// It has the guarantees, the handle and the remote client of an [`App`](crate::App). Start a group
/// with [`start_stored`](crate::RaftGroupBuilder::start_stored). [The guide](crate::guide::on_disk)
/// has a complete program.
///
/// The functions must be deterministic, and all state must be in the database. Several commands can
/// share a transaction, and one that was not persisted runs again after a crash or a full disk.
pub trait StoredApp: 'static {
    /// The database, such as `Sqlite` or `Rows` from the crate `jraft-db`.
    type Store: Store;
    /// The command type. See [`App::Command`](crate::App::Command).
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type. See [`App::Reply`](crate::App::Reply).
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The application version of this binary, at least 1. Default: 1. Increase it to change the
    /// schema, and for the same reasons as [`App::VERSION`](crate::App::VERSION).
    const VERSION: u32 = 1;

    /// Changes the database from `version - 1` to `version`. The default does nothing.
    ///
    /// Version 1 runs on an empty database. Each later one runs at the same log index on all
    /// members, once all of them have been upgraded. Until then, also for a moment in a new group,
    /// commands and reads see the old schema: check [`ApplyContext::version`] and
    /// [`AppHandle::common_version`]. Never change a migration that has been released.
    ///
    /// # Errors
    /// An error halts the state machine, or fails the start if `version` is 1.
    fn migrate(_db: &TransactionOf<Self>, _version: u32) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Applies a committed command and returns its reply.
    ///
    /// # Errors
    /// Return an error only if the database has failed. It rolls the transaction back, and
    /// [halts](crate::status::NodeStatus::halted) the state machine. Report an invalid command or a
    /// violated constraint in the reply, because it would otherwise halt every member.
    fn apply(
        db: &TransactionOf<Self>,
        context: &ApplyContext,
        command: Self::Command,
    ) -> Result<Self::Reply, ApplyError>;

    /// Returns the lowest [`VERSION`](Self::VERSION) that can apply the command. Default: 1.
    fn required_version(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns whether the command only deletes data. Such a command is accepted while others are
    /// rejected with [`NoSpace`](crate::Rejection::NoSpace). Default: `false`.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Receives the [group time](GroupTime), for example to delete expired rows. Called before each
    /// command, and when the time returned by [`Self::wake_at`] is reached.
    ///
    /// # Errors
    /// An error halts the state machine.
    fn on_time(_db: &TransactionOf<Self>, _context: &ApplyContext) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Returns the next time at which the state must change without a command. Default: `None`.
    ///
    /// Called at the end of each transaction, so use an index. It must not write, because members
    /// divide the log into different transactions. `version` is that of the schema.
    ///
    /// # Errors
    /// An error halts the state machine.
    fn wake_at(_db: &TransactionOf<Self>, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        Ok(None)
    }

    /// Writes the state of the [`App`](crate::App) that this application replaces into a new
    /// database, which has been migrated to the snapshot's `version`.
    ///
    /// [`SnapshotReader::app`] decodes that state. This is also called to restore a backup of a
    /// [`StateMachine`](crate::StateMachine) or of SOFAJRaft.
    ///
    /// # Errors
    /// An error stops the member, and leaves the snapshot intact. The default always fails.
    fn convert(
        _db: &TransactionOf<Self>,
        _snapshot: &SnapshotReader,
        _version: u32,
    ) -> Result<(), ApplyError> {
        Err(ApplyError::new("it is not from a database: implement `StoredApp::convert`"))
    }
}

/// The handle of a [`StoredApp`]. Its reads receive a view of the database.
pub type StoredHandle<A> = AppHandle<Stored<A>>;

/// Makes the [`StoredApp`] `A` an [`Application`]. See [`StoredHandle`].
#[derive(Debug)]
pub struct Stored<A>(PhantomData<fn() -> A>);

impl<A: StoredApp> Application for Stored<A> {
    type Command = A::Command;
    type Reply = A::Reply;
    type View = ViewOf<A>;

    fn version() -> u32 {
        const { assert!(A::VERSION >= 1, "`StoredApp::VERSION` must be at least 1") };
        A::VERSION
    }

    fn requirements(command: &A::Command) -> Requirements {
        Requirements { version: A::required_version(command), space: !A::frees_space(command) }
    }
}
