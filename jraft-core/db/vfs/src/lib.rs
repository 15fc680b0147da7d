//! The [VFS](https://sqlite.org/vfs.html) through which jraft's SQLite store opens its files.
//!
//! It passes each call on to the VFS of the operating system, with these differences:
//!
//! - **Every page has a checksum** (`page.rs`), in the database, in its write-ahead log (`wal`) and
//!   in temporary files (`temporary_file.rs`). The read of a bad page fails.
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
//! Its connections also correct the function `printf` of older versions of SQLite (`printf.rs`),
//! and time their statements (`profile.rs`).
//!
//! Other users of SQLite in the process are not affected. Any program can read the files, except
//! while they are open with [`WalIndex::Heap`]. The pages that it writes have no checksums, and so
//! count as corrupt.

mod database_file;
mod file;
mod page;
mod printf;
mod profile;
mod registration;
mod system_file;
mod temporary_file;
mod wal;

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::{fmt, io, ptr};

use jraft_spi::storage::is_disk_full;
use parking_lot::RwLock;
use rusqlite::{Connection, OpenFlags, ffi};

pub use self::printf::correct_printf;
pub use self::profile::{StatementRun, observe_statements};
use self::registration::Registration;
use self::wal::Frames;
use self::wal::mark::{Mark, MarkFile};

/// The VFS of one database file. Clones share their state, and connections keep it alive.
#[derive(Clone)]
pub struct Vfs(Arc<State>);

/// The outcome of the fsyncs of some files. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Fsyncs(Arc<OnceLock<String>>);

/// Where SQLite keeps the index of the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalIndex {
    /// In a file that is mapped into memory, and shared with other processes.
    File,
    /// In the heap, where it needs no disk space. Other processes then cannot open the database. On
    /// Windows, this is the same as `File`.
    Heap,
}

struct State {
    registration: Registration,
    /// The path of the database, for messages.
    name: String,
    temporary_dir: PathBuf,
    fsyncs: Fsyncs,
    has_mapped_wal_index: AtomicBool,
    /// Unset until the first connection has seen the file.
    has_checksums: OnceLock<bool>,
    /// Describes the first one.
    bad_page: OnceLock<String>,
    frames: RwLock<Frames>,
    /// `None` for a file that never has a write-ahead log.
    mark_file: Option<MarkFile>,
    /// The checksums of the pages that checkpoints have written since the last fsync, by their
    /// number. An incomplete checkpoint omits the fsync that would report a failed writeback.
    unsynced_pages: RwLock<BTreeMap<u32, u32>>,
}

impl Vfs {
    /// Creates the VFS for the database at `path`, and reads its write-ahead log. That file must
    /// not change before the first connection. Creates the file `<path>-checkpoint`, whose
    /// directory the caller must fsync.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidData`] if the log has lost frames on which the database
    /// depends, on an I/O error, or if SQLite cannot start.
    pub fn for_database(path: &Path, fsyncs: Fsyncs, index: WalIndex) -> io::Result<Self> {
        let (mark_file, mark) = MarkFile::open(&with_suffix(path, "-checkpoint"))?;
        let frames = wal::recovery::recover(&with_suffix(path, "-wal"), mark)?;
        let state = State::new(path, fsyncs, index)?;
        Ok(Self::new(State { frames: RwLock::new(frames), mark_file: Some(mark_file), ..state }))
    }

    /// Creates the VFS that fills the empty file at `path`, without a write-ahead log.
    ///
    /// # Errors
    /// Fails if `path` is relative and the working directory is unknown, or if SQLite cannot start.
    pub fn for_new_file(path: &Path, fsyncs: Fsyncs, has_checksums: bool) -> io::Result<Self> {
        let state = State::new(path, fsyncs, WalIndex::Heap)?;
        Ok(Self::new(State { has_checksums: has_checksums.into(), ..state }))
    }

    fn new(state: State) -> Self {
        let state = Arc::new(state);
        state.registration.set_owner(Arc::downgrade(&state));
        Self(state)
    }

    /// Opens a connection that uses this VFS.
    ///
    /// # Errors
    /// Fails like [`Connection::open_with_flags`].
    pub fn connect(&self, path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
        let db = Connection::open_with_flags_and_vfs(path, flags, self.0.registration.name())?;
        correct_printf(&db)?;
        profile::enable(&db);
        if self.has_checksums() {
            // This affects only a file that is still empty.
            let mut bytes = page::RESERVED_BYTES as c_int;
            // SAFETY: This operation takes an integer.
            unsafe { control(&db, ffi::SQLITE_FCNTL_RESERVE_BYTES, &mut bytes) };
        }
        Ok(db)
    }

    /// Returns whether the pages of the file have checksums. It is `false` before the first
    /// connection to an existing file.
    pub fn has_checksums(&self) -> bool {
        self.0.has_checksums()
    }

    /// Checks that no connection has met a bad page so far.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidData`], and describes the first one.
    pub fn check_pages(&self) -> io::Result<()> {
        fail_if_bad(self.0.bad_page.get().cloned())
    }
}

/// Checks that no statement of `db` has met a bad page so far. SQLite ignores some failed reads,
/// such as those of its statistics, and an application may ignore any.
///
/// # Errors
/// Fails with [`io::ErrorKind::InvalidData`], and describes the first one.
pub fn check_pages_of(db: &Connection) -> io::Result<()> {
    let mut bad_page: Option<String> = None;
    // SAFETY: This operation takes such a value, and every other VFS ignores it.
    unsafe { control(db, file::GET_BAD_PAGE, &mut bad_page) };
    fail_if_bad(bad_page)
}

/// Returns the path of a file that belongs to the database at `path`, such as its log.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn fail_if_bad(bad_page: Option<String>) -> io::Result<()> {
    bad_page
        .map_or(Ok(()), |description| Err(io::Error::new(io::ErrorKind::InvalidData, description)))
}

/// Runs an operation of `xFileControl` on the main database of `db`.
///
/// # Safety
/// `argument` must have the type that `operation` takes.
unsafe fn control<T>(db: &Connection, operation: c_int, argument: &mut T) {
    let main = ptr::null();
    // SAFETY: The connection is open, and the caller guarantees the rest.
    unsafe {
        ffi::sqlite3_file_control(db.handle(), main, operation, ptr::from_mut(argument).cast())
    };
}

impl Fsyncs {
    /// Runs an `fsync`, and records its failure.
    ///
    /// # Errors
    /// Fails like [`check`](Self::check) afterwards.
    pub fn run(&self, fsync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Err(error) = fsync() {
            self.0.get_or_init(|| error.to_string());
        }
        self.check()
    }

    /// Checks that all fsyncs so far have succeeded.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::Other`], whatever the cause was, so that no caller retries.
    pub fn check(&self) -> io::Result<()> {
        let Some(cause) = self.0.get() else { return Ok(()) };
        Err(io::Error::other(format!("an fsync of the database has failed: {cause}")))
    }
}

impl State {
    fn new(path: &Path, fsyncs: Fsyncs, index: WalIndex) -> io::Result<Self> {
        Ok(Self {
            registration: Registration::acquire(/* is_exclusive */ index == WalIndex::Heap)?,
            name: path.display().to_string(),
            temporary_dir: std::path::absolute(path)?.with_file_name(""),
            fsyncs,
            has_mapped_wal_index: AtomicBool::new(false),
            has_checksums: OnceLock::new(),
            bad_page: OnceLock::new(),
            frames: RwLock::default(),
            mark_file: None,
            unsynced_pages: RwLock::default(),
        })
    }

    fn has_checksums(&self) -> bool {
        self.has_checksums.get() == Some(&true)
    }

    const fn is_new_file(&self) -> bool {
        self.mark_file.is_none()
    }

    fn persist_checkpoint_mark(&self, mark: Mark) -> system_file::Result<()> {
        let file = self.mark_file.as_ref().ok_or(ffi::SQLITE_MISUSE)?;
        file.write(mark).map_err(|error| {
            if is_disk_full(&error) { ffi::SQLITE_FULL } else { ffi::SQLITE_IOERR_WRITE }
        })?;
        self.fsyncs.run(|| file.sync()).map_err(|_| ffi::SQLITE_IOERR_FSYNC)
    }
}

impl fmt::Debug for Vfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vfs({})", self.0.name)
    }
}
