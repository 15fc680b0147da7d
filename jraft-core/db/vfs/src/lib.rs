//! The [VFS](https://sqlite.org/vfs.html) through which jraft's SQLite store opens its files.
//!
//! It passes each call on to the VFS of the operating system, with these differences:
//!
//! - **A failed fsync is final.** Linux reports a failed writeback to one fsync, and the next one
//!   succeeds without writing those pages. SQLite discards the error of an automatic checkpoint,
//!   and after the next one it would reuse its write-ahead log, which has their only copy.
//! - **The index of the write-ahead log is rebuilt** at the first connection. The index survives a
//!   restart while another program has the database open. It would then count those pages as
//!   copied, and list frames that the log has lost.
//! - **Temporary files** are in the directory of the database. SQLite's own setting for that
//!   belongs to the whole process.
//! - **An exceeded quota** counts as a full disk.
//! - **No file is mapped into memory,** where an I/O error would end the process.
//!
//! Other users of SQLite in the process are not affected, and the files have their usual format.

mod file;
mod registration;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use rusqlite::{Connection, OpenFlags};

use self::registration::Registration;

/// The VFS of one database. Clones share their state, and connections keep it alive.
#[derive(Clone)]
pub struct Vfs(Arc<State>);

struct State {
    registration: Registration,
    temporary_dir: PathBuf,
    /// The cause of the first one.
    failed_fsync: OnceLock<String>,
    has_mapped_wal_index: AtomicBool,
}

impl Vfs {
    /// Creates the VFS for a database in `dir`.
    ///
    /// # Errors
    /// Fails if `dir` is relative and the working directory is unknown, or if SQLite cannot start.
    pub fn new(dir: &Path) -> io::Result<Self> {
        Self::with_registration(dir, Registration::acquire(/* is_exclusive */ false)?)
    }

    /// Like [`new`](Self::new), but keeps the index of the write-ahead log in the heap, where it
    /// needs no disk space. Other processes then cannot open the database. On Windows, this is the
    /// same as `new`.
    ///
    /// # Errors
    /// Fails like `new`.
    pub fn exclusive(dir: &Path) -> io::Result<Self> {
        Self::with_registration(dir, Registration::acquire(/* is_exclusive */ true)?)
    }

    fn with_registration(dir: &Path, registration: Registration) -> io::Result<Self> {
        let state = Arc::new(State {
            temporary_dir: std::path::absolute(dir)?,
            registration,
            failed_fsync: OnceLock::new(),
            has_mapped_wal_index: AtomicBool::new(false),
        });
        state.registration.set_owner(Arc::downgrade(&state));
        Ok(Self(state))
    }

    /// Opens a connection that uses this VFS.
    ///
    /// # Errors
    /// Fails like [`Connection::open_with_flags`].
    pub fn connect(&self, path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
        Connection::open_with_flags_and_vfs(path, flags, self.0.registration.name())
    }

    /// Runs an `fsync` of a file of the database that does not go through SQLite.
    ///
    /// # Errors
    /// Fails like [`check_fsyncs`](Self::check_fsyncs) afterwards.
    pub fn fsync(&self, fsync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Err(error) = fsync() {
            self.0.on_failed_fsync(&error);
        }
        self.check_fsyncs()
    }

    /// Checks that all fsyncs so far have succeeded.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::Other`], whatever the cause was, so that no caller retries.
    pub fn check_fsyncs(&self) -> io::Result<()> {
        let Some(cause) = self.0.failed_fsync.get() else { return Ok(()) };
        Err(io::Error::other(format!("an fsync of the database has failed: {cause}")))
    }
}

impl State {
    fn on_failed_fsync(&self, error: &io::Error) {
        self.failed_fsync.get_or_init(|| error.to_string());
    }

    fn has_failed_fsync(&self) -> bool {
        self.failed_fsync.get().is_some()
    }
}

impl fmt::Debug for Vfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vfs({})", self.0.temporary_dir.display())
    }
}
