//! The directory of one group: its database, and the file that is built to replace it.
//!
//! Every database starts as such a file, which gets its final name once it is complete and durable.

use std::fs::{self, File};
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_core::GroupId;
use jraft_core::internal::platform::is_mapping_unreliable;
use jraft_core::store::Location;
use jraft_sqlite_vfs::{Fsyncs, Vfs, WalIndex};
use rusqlite::Connection;

use super::connection::{Connector, check_sqlite_version};
use super::database::{Database, MAX_WAL_BYTES, check_encoding};
use super::dump;
use super::errors::{corruption_if_unreadable, io_error};
use super::header_table::{self, Field};
use super::limits::ValueLimit;
use super::prepare::Prepare;
use super::wal_file::WalFile;
use crate::files::{DirLock, remove_if_exists};

pub(crate) const DATABASE_FILE: &str = "state.sqlite";
pub(super) const WAL_FILE: &str = "state.sqlite-wal";
const WAL_INDEX_FILE: &str = "state.sqlite-shm";
/// A crash of an older build may have left this file.
const JOURNAL_FILE: &str = "state.sqlite-journal";
const REPLACEMENT_FILE: &str = "state.sqlite-import";

/// An incomplete replacement is deleted, so it needs no journal, and writes most pages only once.
/// Without `secure_delete`, a free page might never be written, and so have no checksum.
const REPLACEMENT_SETTINGS: &str = "
    PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -16384;
    PRAGMA secure_delete = ON";

pub(super) struct Directory {
    path: PathBuf,
    group: GroupId,
    prepare: Arc<Prepare>,
    /// Those of all files that have been the database.
    pub(super) fsyncs: Fsyncs,
    lock: DirLock,
}

/// The file that is built to replace the database. Dropping it deletes it, and frees its space.
pub(super) struct Replacement {
    path: PathBuf,
}

impl Directory {
    pub(super) fn lock(location: &Location, prepare: Arc<Prepare>) -> io::Result<Self> {
        check_sqlite_version()?;
        let path = location.dir()?;
        let lock = DirLock::acquire(&path)?;
        remove_if_exists(&path.join(REPLACEMENT_FILE))?;
        Ok(Self { path, group: location.group().clone(), prepare, fsyncs: Fsyncs::default(), lock })
    }

    /// Opens the database, or creates an empty one.
    pub(super) fn open_database(&self) -> io::Result<Arc<Database>> {
        if self.file_bytes(DATABASE_FILE)? > 0
            && let Some(database) = self.open_file()?
        {
            return Ok(database);
        }
        self.replace(self.build(self.fsyncs.clone(), |_| Ok(()))?)
    }

    /// Returns `None` if the file has no schema, because an older build has crashed in its
    /// creation.
    fn open_file(&self) -> io::Result<Option<Arc<Database>>> {
        let path = self.path.join(DATABASE_FILE);
        WalFile::rewrite(&self.path.join(WAL_FILE), &self.fsyncs)
            .map_err(corruption_if_unreadable)?;
        let index = if is_mapping_unreliable(&self.path) { WalIndex::Heap } else { WalIndex::File };
        let vfs = Vfs::for_database(&path, self.fsyncs.clone(), index)
            .map_err(corruption_if_unreadable)?;
        let database = Database::open(self.connector(path, vfs), self.fsyncs.clone())?;
        self.lock.sync()?;
        Ok(database)
    }

    /// Builds a durable file with the internal tables, and with what `fill` adds.
    pub(super) fn build(
        &self,
        fsyncs: Fsyncs,
        fill: impl FnOnce(&mut Connection) -> io::Result<()>,
    ) -> io::Result<Replacement> {
        let path = self.path.join(REPLACEMENT_FILE);
        remove_if_exists(&path)?;
        let replacement = Replacement { path: path.clone() };
        let vfs = Vfs::for_new_file(&path, fsyncs.clone(), /* has_checksums */ true)?;
        let mut db = self.connector(path, vfs).create(REPLACEMENT_SETTINGS)?;
        check_encoding(&db)?;
        // Linux may not report a failed writeback to a descriptor that is opened after it.
        let handle = File::options().write(true).open(&replacement.path)?;
        // A bad page in the new file says nothing about the database.
        let not_corruption = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => io::Error::other(error),
            _ => error,
        };
        header_table::create(&db).map_err(io_error).map_err(not_corruption)?;
        fill(&mut db).map_err(not_corruption)?;
        // Under its final name, this change would need a rollback journal.
        db.execute_batch("PRAGMA journal_mode = WAL").map_err(io_error).map_err(not_corruption)?;
        drop(db);
        fsyncs.run(|| handle.sync_all())?;
        Ok(replacement)
    }

    /// Deletes the database, and leaves its write-ahead log to [`Self::replace`].
    ///
    /// On Unix, open views continue to read the deleted file. Windows does not delete a file that
    /// SQLite has open, so there this fails without effect until all views are closed.
    pub(super) fn delete_database(&self) -> io::Result<()> {
        remove_if_exists(&self.path.join(DATABASE_FILE))?;
        self.lock.sync()
    }

    /// Makes `replacement` the database, and opens it. The previous one must be deleted, or else be
    /// closed and have an empty log, so that it is whole if a crash prevents the rename.
    pub(super) fn replace(&self, replacement: Replacement) -> io::Result<Arc<Database>> {
        self.delete_wal()?;
        fs::rename(&replacement.path, self.path.join(DATABASE_FILE))?;
        self.lock.sync()?;
        self.open_file()?.ok_or_else(|| io::Error::other("the new database has no tables"))
    }

    pub(super) fn delete_wal(&self) -> io::Result<()> {
        for name in [WAL_FILE, WAL_INDEX_FILE, JOURNAL_FILE] {
            remove_if_exists(&self.path.join(name))?;
        }
        self.lock.sync()
    }

    /// Estimates the size of a copy. The log is larger only while a view is open.
    pub(super) fn size(&self) -> u64 {
        let size_of = |name| self.file_bytes(name).unwrap_or_default();
        size_of(DATABASE_FILE) + size_of(REPLACEMENT_FILE) + size_of(WAL_FILE).min(MAX_WAL_BYTES)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn file_bytes(&self, name: &str) -> io::Result<u64> {
        match self.path.join(name).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            result => Ok(result?.len()),
        }
    }

    fn connector(&self, path: PathBuf, vfs: Vfs) -> Connector {
        Connector::new(path, self.group.clone(), vfs, Arc::clone(&self.prepare))
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // The next replacement, or the next start, tries again.
        drop(remove_if_exists(&self.path));
    }
}

/// Fills a replacement with the export in `input`.
pub(super) fn import(db: &Connection, input: &mut dyn BufRead) -> io::Result<()> {
    let limit = ValueLimit::default();
    limit.make_room_for(dump::import(db, input)?);
    header_table::put(db, Field::ValueLimit, limit.bytes()).map_err(io_error)
}
