//! The interface between a `StoredApp` and its database.

use std::io::{self, BufRead, Write};
use std::ops::Range;

use crate::service::Location;
use crate::state_machine::ApplyError;

/// The database of one group, in which a [`StoredApp`](crate::StoredApp) keeps its state.
///
/// The crate `jraft-db` has stores for SQLite and for ordered rows. Implement this trait for
/// another database, and test it with `jraft_db::contract`. `jraft-core/db/tests/redb_store.rs` is
/// a short example.
///
/// A store holds the application's *data*, and the library's *metadata*: a map from integers below
/// 2⁶³ to byte strings, which the application cannot change. A value can have megabytes.
///
/// # Durability
/// A commit need not be durable, nor `import` or `clear`, because the Raft log is. After a crash or
/// a power failure, the store must hold a prefix of the commits, which includes all before the last
/// [`sync`](Self::sync).
///
/// # Concurrency
/// All methods may block. The library calls them one at a time, though from varying threads, and
/// while a transaction is open, calls only those that take it. There are two exceptions:
/// [`sync`](Self::sync) runs concurrently with the others, and views are read, exported and dropped
/// at any time. A view may outlive its store. Its reads may then fail, but it must not keep the
/// store from being reopened.
///
/// # Full disks
/// Return [`io::ErrorKind::StorageFull`] if the call has had no effect and can be repeated. The
/// library then waits for space, and repeats the call or the whole transaction. Any other error
/// stops the member from applying commands until it restarts.
pub trait Store: Send + Sync + 'static {
    /// What the application writes through. It sees its own writes. Dropping it rolls it back.
    type Transaction;
    /// A consistent, read-only state of the data. It does not delay commits, and neither they nor
    /// [`clear`](Self::clear) change what it shows.
    type View: Send + 'static;

    /// Opens the store, or creates an empty one. Its files belong in [`Location::dir`].
    ///
    /// # Errors
    /// Fails if the database is corrupt, or another process uses it.
    fn open(location: &Location) -> io::Result<Self>
    where
        Self: Sized;

    /// Starts a transaction.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn begin(&self) -> io::Result<Self::Transaction>;

    /// Commits `transaction` and the changes in `metadata` atomically.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the database rejects the transaction.
    fn commit(&self, transaction: Self::Transaction, metadata: &MetadataChange) -> io::Result<()>;

    /// Returns the entry of the metadata with the lowest key that is at least `min_key`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn metadata(&self, min_key: u64) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// Returns a view of exactly the commits so far.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn view(&self) -> io::Result<Self::View>;

    /// Makes everything durable that was completed before the call. It may wait for the open
    /// transaction and delay the next, at the expense of latency.
    ///
    /// # Errors
    /// Fails on an I/O error. Never report a failed fsync as a full disk: a second fsync can
    /// succeed although data was lost.
    fn sync(&self) -> io::Result<()>;

    /// Writes all data of `view`, without the metadata, for a snapshot or a hash check.
    ///
    /// The same writes must give the same bytes, however they were divided into transactions, and
    /// also after an import. Write the rows in key order, not a copy of a file. Start with the name
    /// of the format, and keep it stable, for backups and rolling upgrades. `output` is buffered.
    ///
    /// # Errors
    /// Fails on an I/O error. [`io::ErrorKind::InvalidData`] means that the database is corrupt,
    /// and stops the node.
    fn export(view: &Self::View, output: &mut dyn Write) -> io::Result<()>
    where
        Self: Sized;

    /// Stores the result of an [`export`](Self::export), which may be larger than memory.
    ///
    /// The store is empty. `input` ends with the export, and the library detects its corruption.
    /// The import may use several commits: the library discards data that has no metadata, also
    /// after an error.
    ///
    /// # Errors
    /// Fails on an I/O error, or if `input` is not an export of this type of store.
    fn import(&self, input: &mut dyn BufRead) -> io::Result<()>;

    /// Deletes all data and metadata. If that takes several commits, the first must delete the
    /// metadata.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn clear(&self) -> io::Result<()>;

    /// Returns unused space to the file system. Called every two seconds. No command is applied
    /// meanwhile, so do a bounded amount of work. The default does nothing.
    ///
    /// # Errors
    /// An error other than a full disk stops the node.
    fn maintain(&self) -> io::Result<()> {
        Ok(())
    }

    /// Called before the application processes a log entry. Members divide the log into different
    /// transactions, so reset whatever it could observe besides the data. The default does nothing.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn before_entry(&self, _transaction: &Self::Transaction) -> io::Result<()> {
        Ok(())
    }

    /// Calls `migration`, which runs one [`StoredApp::migrate`](crate::StoredApp::migrate) in
    /// `transaction`. Override this if a change of the schema needs other settings than a command.
    ///
    /// # Errors
    /// Fails with the error of `migration`, or if its result is invalid.
    fn run_migration(
        &self,
        _transaction: &Self::Transaction,
        migration: &dyn Fn() -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        migration()
    }

    /// Checks the result of [`StoredApp::convert`](crate::StoredApp::convert). The default accepts
    /// any.
    ///
    /// # Errors
    /// Fails if the data depends on the order in which its rows were inserted. Members convert at
    /// different log indexes, so they would differ.
    fn check_conversion(&self, _transaction: &Self::Transaction) -> io::Result<()> {
        Ok(())
    }

    /// Called after a running group was destroyed, and its store dropped. Only a store with a
    /// [shared](Location::shared) database needs this. The default does nothing.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn on_destroyed(_location: &Location) -> io::Result<()>
    where
        Self: Sized,
    {
        Ok(())
    }
}

/// What a [commit](Store::commit) changes in the library's metadata.
#[derive(Clone, Debug, Default)]
pub struct MetadataChange {
    /// The keys to delete first. The range may be empty, but is never reversed.
    pub delete: Range<u64>,
    /// The entries to insert or replace.
    pub put: Vec<(u64, Vec<u8>)>,
}
