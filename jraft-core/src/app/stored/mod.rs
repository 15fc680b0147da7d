//! Typed state in a database: an application whose commands run in the transactions of a `Store`.

mod backoff;
pub(super) mod backup;
mod corruption;
pub(super) mod database;
mod evaluation;
mod space;
mod sql;
mod start;
mod store;
mod test_app;

use std::io;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::backup::Backup;
pub use self::store::{Call, CallKind, Recording, Store};
pub use self::test_app::TestApp;
pub use super::views::Interrupt;
use super::{AppHandle, Application};
use crate::command::{CommandRequirements, Requirements};
use crate::service::Location;
use crate::state_machine::{ApplyContext, ApplyError, GroupTime, SnapshotReader};

/// The transaction type of the application `A`.
pub type TransactionOf<A> = <<A as StoredApp>::Store as Store>::Transaction;
/// The view type of the application `A`.
pub type ViewOf<A> = <<A as StoredApp>::Store as Store>::View;

/// A replicated state machine with typed commands and replies, whose state is in a database.
///
/// It has the guarantees, the handle and the remote client of an [`App`](crate::App). Start a group
/// with [`start_stored`](crate::RaftGroupBuilder::start_stored). `docs/develop/database.md`
/// has a complete program.
///
/// Only the leader runs these functions. The log carries their writes and the reply, and every
/// member replays those writes. A bug therefore fails one call, instead of stopping the members or
/// making them differ, and the code may use clocks, random numbers and hash maps.
///
/// A function may run more than once for one command, and on several leaders, of which at most one
/// run takes effect. It must therefore change only the database, and keep no state elsewhere. No
/// other command runs meanwhile, so it should not wait for the network. An endless loop in Rust,
/// unlike one in SQL, cannot be interrupted.
///
/// The value itself is not replicated. Use its fields for the settings of this process, such as a
/// limit from the command line. A command sees those of the member that leads at that moment.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement `StoredApp`",
    note = "`start_stored` replicates a `StoredApp`, whose state is in a database",
    note = "for an `App`, call `start_app`; for a `StateMachine`, call `start`"
)]
pub trait StoredApp: Send + Sync + 'static {
    /// The database, such as `Sqlite` or `Rows` from the crate `jraft-db`.
    type Store: Store;
    /// The command type. See [`App::Command`](crate::App::Command).
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type. See [`App::Reply`](crate::App::Reply).
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The application version of this binary, at least 1. Default: 1.
    ///
    /// Increase it to change the schema, or the encoding of rows, commands or replies. A change of
    /// behaviour, such as a fix to `apply`, needs no new version.
    const VERSION: u32 = 1;

    /// Opens the store. Override this to configure it, for example to add SQL functions.
    ///
    /// # Errors
    /// An error fails the start of the node.
    fn open(&self, location: &Location) -> io::Result<Self::Store> {
        Self::Store::open(location)
    }

    /// Changes the database from `version - 1` to `version`. The default does nothing.
    ///
    /// A new group runs all migrations, from version 1, before it serves anything. A running group
    /// migrates once all members have been upgraded. Until then, commands and reads see the old
    /// schema: check [`ApplyContext::version`] and [`AppHandle::common_version`]. Afterwards, an
    /// older binary refuses to start.
    ///
    /// A migration has no time limit, but commands wait for it. Its writes must fit into one log
    /// entry (32 MiB by default), so fill a large table with one SQL statement, or with commands.
    ///
    /// # Errors
    /// After an error or a panic, the group keeps its version and its data, and its status shows
    /// the error. The old binary can still return. The next leader tries again.
    fn migrate(&self, _db: &TransactionOf<Self>, _version: u32) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Executes a command on the leader, and returns its reply.
    ///
    /// # Errors
    /// An error or a panic undoes the writes of this command alone, and its caller gets
    /// [`Error::Command`](crate::Error::Command) with the message. So does SQL that runs for longer
    /// than the option `evaluation_timeout_ms`. For a refusal that callers need to match, return a
    /// `Result` as the reply.
    ///
    /// If the database itself fails, this member halts and another one leads, whatever this
    /// function returns.
    fn apply(
        &self,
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
    /// An error or a panic undoes the writes of this call, and shows in the leader's status. **The
    /// command still runs**, so that one bad row cannot stop the group. If a command must never use
    /// an expired row, compare its expiry with `context.time` in `apply`.
    ///
    /// Limit the rows that one call changes. If [`Self::wake_at`] is still in the past after a call
    /// that has written something, the next follows at once. If a call exceeds the time limit or
    /// rolls the transaction back, its command is rejected as [`Busy`](crate::Rejection::Busy). If
    /// that repeats, the leader skips this function for 10 to 60 seconds at a time.
    ///
    /// If only the command fails, the writes of this call stay.
    fn on_time(
        &self,
        _db: &TransactionOf<Self>,
        _context: &ApplyContext,
    ) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Returns the next time at which the state must change without a command. Default: `None`.
    ///
    /// The leader calls this after each transaction, so use an index. Its writes are discarded.
    /// `version` is that of the schema.
    ///
    /// # Errors
    /// An error or a panic shows in the leader's status. No wake-up happens until a call succeeds.
    /// Like `on_time`, this function is skipped for a while if it keeps exceeding the time limit.
    fn wake_at(
        &self,
        _db: &TransactionOf<Self>,
        _version: u32,
    ) -> Result<Option<GroupTime>, ApplyError> {
        Ok(None)
    }

    /// Writes the state in the restored backup of an [`App`](crate::App) into a new database, which
    /// has been migrated to the backup's `version`.
    ///
    /// [`SnapshotReader::app`] decodes that state. This is also called to restore a backup of a
    /// [`StateMachine`](crate::StateMachine) or of SOFAJRaft.
    ///
    /// Unlike the other functions, this one and the migrations before it run on every member that
    /// loads the backup, so they **must be deterministic**.
    ///
    /// # Errors
    /// An error stops the member, and leaves the snapshot intact. The default always fails.
    fn convert(
        &self,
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
}

impl<A: StoredApp> CommandRequirements<A::Command> for Stored<A> {
    fn requirements(command: &A::Command) -> Requirements {
        let space = !A::frees_space(command);
        Requirements { space, ..Requirements::version(A::required_version(command)) }
    }
}
