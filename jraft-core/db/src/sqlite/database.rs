//! The open files of one database, and the maintenance that keeps them small.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jraft_core::store::{Location, Recording};
use jraft_sqlite_vfs::{Fsyncs, check_pages_of};
use parking_lot::Mutex;
use rusqlite::Connection;

use super::compaction::{self, Compaction};
use super::connection::{BUSY_TIMEOUT, Connector, pragma};
use super::directory::WAL_FILE;
use super::divergence::{failed_commit, is_divergence};
use super::errors::{io_error, is_corruption, is_sql_error, refused};
use super::header_table::{self, Field};
use super::integrity;
use super::transaction::Transaction;
use super::view::Readers;
use super::wal_file::WalFile;
use super::writer::Writer;

/// A write-ahead log above this size is truncated. SQLite itself checkpoints at 4 MiB.
pub(super) const MAX_WAL_BYTES: u64 = 8 << 20;
/// Reads may let that log grow to this size, or to that of the database, unless space is low.
const MAX_WAL_BYTES_FOR_READS: u64 = 4 * MAX_WAL_BYTES;
/// The sizes of the headers in that log: <https://sqlite.org/fileformat.html#wal_file_format>.
const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;
/// How often evaluations check the free space. They can write only a few MiB in this time.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// How long commands wait for the reads that have let that log grow much larger.
const MAX_WAIT_FOR_READS: Duration = Duration::from_secs(1);
/// This many unused pages of 4 KiB are kept for new rows.
const MAX_FREE_PAGES: i64 = 256;
/// How long one round of maintenance may move pages.
const MAX_VACUUM_TIME: Duration = Duration::from_millis(200);
/// How long one round of maintenance may rewrite rows. Most commands are rejected meanwhile anyway.
const MAX_COMPACTION_TIME: Duration = Duration::from_millis(500);

const STUCK_READ: &str = "a read keeps SQLite's write-ahead log from being reused, so that log grows \
    until the disk is full. Its queries were interrupted, but its closure has not returned: do not \
    wait or compute for long in a read";

#[derive(Debug)]
pub(super) struct Database {
    connector: Connector,
    fsyncs: Fsyncs,
    pub(super) readers: Arc<Readers>,
    /// Stays open between transactions, so that a command needs no new file descriptor.
    idle_writer: Arc<Mutex<Option<Writer>>>,
    /// An fsync of this file persists all commits, without blocking the next one. SQLite fsyncs the
    /// database before it overwrites a part of the log.
    pub(super) wal: WalFile,
    /// The size of the log when commands last waited for reads in vain.
    waited_at_bytes: AtomicU64,
    /// Whether a read that was interrupted still keeps the log large.
    has_stuck_read: AtomicBool,
    /// When an evaluation last found room for its commit.
    had_room_at: Mutex<Instant>,
    compaction: Mutex<Compaction>,
    /// Whether rows may have been deleted since the last compaction started.
    needs_compaction: AtomicBool,
    has_committed: AtomicBool,
}

impl Database {
    /// Opens the database. Returns `None` if its file has no schema.
    pub(super) fn open(connector: Connector, fsyncs: Fsyncs) -> io::Result<Option<Arc<Self>>> {
        let opened = Self::try_open(&connector, fsyncs);
        opened.map_err(|error| connector.vfs.check_pages().err().unwrap_or(error))
    }

    fn try_open(connector: &Connector, fsyncs: Fsyncs) -> io::Result<Option<Arc<Self>>> {
        let db = connector.writable().map_err(io_error)?;
        if !is_created_by_store(&db, connector)? {
            return Ok(None);
        }
        header_table::check_format(&db, connector.vfs.has_checksums())?;
        check_encoding(&db)?;
        // Without checksums, the file has not been imported, and an older build may have written.
        let value_limit = match connector.vfs.has_checksums() {
            true => header_table::get(&db, Field::ValueLimit).map(Option::unwrap_or_default),
            false => page_bytes(&db).map(u64::cast_signed),
        };
        connector.value_limit.raise_to(value_limit.map_err(io_error)?.cast_unsigned());
        // After a failure, such as a full disk, the next start tries again. The member can serve
        // meanwhile, and a hash check reports the indexes that are stale.
        drop(integrity::rebuild_after_upgrade(&db));
        fsyncs.check()?;
        let db = if check_pages_of(&db).is_ok() { Ok(db) } else { connector.writable() };
        let writer = db.and_then(|db| new_writer(db, connector)).map_err(io_error)?;
        // If the writer has only just turned the log on, the next read creates it.
        writer.unrestricted(header_table::exists).map_err(io_error)?;
        Ok(Some(Arc::new(Self {
            connector: connector.clone(),
            fsyncs,
            readers: Readers::new(connector.clone()),
            idle_writer: Arc::new(Mutex::new(Some(writer))),
            wal: WalFile::open(&connector.path().with_file_name(WAL_FILE))?,
            waited_at_bytes: AtomicU64::new(0),
            has_stuck_read: AtomicBool::new(false),
            had_room_at: Mutex::new(Instant::now()),
            compaction: Mutex::default(),
            needs_compaction: AtomicBool::new(true),
            has_committed: AtomicBool::new(false),
        })))
    }

    /// Starts a transaction whose connection can be used directly.
    pub(super) fn begin(&self) -> io::Result<Transaction> {
        let transaction = self.begin_with_retained()?;
        transaction.writer().discard_unclaimed()?;
        Ok(transaction)
    }

    /// Starts a transaction that can claim the [retained](super::retained) changes.
    pub(super) fn begin_with_retained(&self) -> io::Result<Transaction> {
        self.fsyncs.check()?;
        let idle = self.idle_writer.lock().take();
        let writer = match idle {
            Some(writer) => writer,
            None => {
                let writer =
                    self.connector.writable().and_then(|db| new_writer(db, &self.connector));
                writer.map_err(|error| self.connector.io_error(error))?
            }
        };
        Ok(Transaction::new(writer, Arc::downgrade(&self.idle_writer)))
    }

    /// Fails if `transaction` adds more pages than the disk has room for.
    ///
    /// A new page is written twice: to the write-ahead log, and by a checkpoint to the database
    /// file. An evaluation only does the first. Without room for the second, SQLite could never
    /// reuse its log, so that not even a deletion would fit.
    pub(super) fn check_room_to_commit(
        &self,
        transaction: &Transaction,
        recording: &Recording,
        location: &Location,
    ) -> io::Result<()> {
        let has_writes = matches!(recording, Recording::Writes(writes) if !writes.is_empty());
        if !has_writes || self.had_room_at.lock().elapsed() < ROOM_CHECK_INTERVAL {
            return Ok(());
        }
        if !self.has_room_for(transaction, location)? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        *self.had_room_at.lock() = Instant::now();
        Ok(())
    }

    fn has_room_for(&self, transaction: &Transaction, location: &Location) -> io::Result<bool> {
        // `min_free_disk_bytes` leaves room for a small transaction.
        if self.wal.len()? <= MAX_WAL_BYTES {
            return Ok(true);
        }

        let bytes = transaction.writer().unrestricted(page_bytes).map_err(io_error)?;
        let space = location.disk_space()?;
        let room = space.free_bytes.saturating_sub(space.min_free_bytes / 2);
        if bytes <= self.file_bytes()? + room {
            return Ok(true);
        }

        // The pages may be those of earlier commits, which must not prevent a deletion.
        let committed = self.connector.read_only().map_err(io_error)?;
        Ok(bytes <= page_bytes(&committed).map_err(io_error)?)
    }

    /// Rolls `transaction` back, and frees its disk space for the next command.
    pub(super) fn abort(&self, transaction: &Transaction) -> io::Result<()> {
        let writer = transaction.writer();
        let rollback = writer.reset();
        writer.abort();
        rollback.map_err(io_error)?;
        self.remove_uncommitted_frames(writer)
    }

    /// Returns the error for a replay that has failed with `error`.
    ///
    /// The leader may have written with an older version of a function, or have rebuilt an index
    /// that is stale here. This member cannot fail the statement, so it rebuilds the index too.
    pub(super) fn on_failed_replay(
        &self,
        transaction: &Transaction,
        error: io::Error,
    ) -> io::Error {
        if let Err(bad_page) = transaction.writer().unless_bad_page(Ok(())) {
            return bad_page;
        }
        let limit = &self.connector.value_limit;
        if error.kind() == io::ErrorKind::FileTooLarge && limit.make_room_for(limit.bytes().into())
        {
            let message = "the leader has a higher limit for values, to which this one is raised";
            return io::Error::new(io::ErrorKind::ResourceBusy, message);
        }
        if !is_corruption(&error) && !is_divergence(&error) {
            return error;
        }
        let integrity = &self.readers.integrity;
        match self.abort(transaction).and_then(|()| integrity.rebuild_stale_indexes()) {
            Ok(indexes) if indexes.is_empty() && is_divergence(&error) => error,
            // All pages are intact, whatever SQLite has reported.
            Ok(indexes) if indexes.is_empty() => io::Error::other(error),
            Ok(indexes) => {
                let message = format!("it has met the stale indexes {indexes:?}, now rebuilt");
                io::Error::new(io::ErrorKind::ResourceBusy, message)
            }
            // An index may need a function that this member lacks, or no longer be unique.
            Err(failure) if is_sql_error(&failure) && is_divergence(&error) => error,
            Err(failure) => failure,
        }
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.readers.integrity.problems();
        problems.extend(self.has_stuck_read.load(Ordering::Relaxed).then(|| STUCK_READ.to_owned()));
        problems
    }

    pub(super) fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        let writer = transaction.writer();
        let result = writer.unless_bad_page(writer.discard_unclaimed()).and_then(|()| {
            let result = writer.commit(header).map_err(|error| failed_commit(writer, error));
            result.or_else(|error| writer.unless_bad_page(Err(error)))
        });
        if result.is_ok() {
            self.has_committed.store(true, Ordering::Relaxed);
            self.readers.integrity.forget(&writer.index_changes.borrow());
        }
        drop(transaction);
        self.needs_compaction.store(true, Ordering::Relaxed);
        if result.is_err() {
            // Release the space that the failed transaction has taken.
            drop(self.truncate_wal(BUSY_TIMEOUT));
        }
        result
    }

    pub(super) fn header(&self) -> io::Result<Option<Vec<u8>>> {
        self.with_writer(|db| header_table::get(db, Field::Header))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.fsyncs.run(|| self.wal.sync())
    }

    pub(super) fn has_checksums(&self) -> bool {
        self.connector.vfs.has_checksums()
    }

    /// Copies the write-ahead log into the database before a shutdown. A bad frame in a log at rest
    /// would cost all later commits, but a bad page in the database costs only its rows.
    pub(super) fn empty_wal_if_written(&self) {
        if self.has_committed.load(Ordering::Relaxed) {
            // After a failure, the log still has the commits.
            drop(self.truncate_wal(BUSY_TIMEOUT));
        }
    }

    pub(super) fn close_idle(&self) {
        self.readers.close_idle();
        *self.idle_writer.lock() = None;
    }

    pub(super) fn maintain(&self, is_low_on_space: bool) -> io::Result<()> {
        self.release_memory()?;
        self.remove_uncommitted_frames(self.begin()?.writer())?;
        let is_wal_small = self.truncate_large_wal(is_low_on_space)?;
        // A corrupt database continues to serve, but its pages stay where they are.
        self.readers.check_not_corrupt()?;
        if !is_wal_small {
            return Ok(());
        }
        // Free pages are returned first, because a compaction needs a little space.
        self.vacuum()?;
        if is_low_on_space {
            self.compact().or_else(|error| self.skip_table_with_stale_index(error))?;
        }
        Ok(())
    }

    /// Frees what only a busy group needs, because a process may have thousands of groups.
    fn release_memory(&self) -> io::Result<()> {
        self.readers.close_surplus();
        let shrink_cache = |db: &Connection| db.execute_batch("PRAGMA shrink_memory");
        self.begin()?.writer().unrestricted(shrink_cache).map_err(io_error)
    }

    /// Returns `false` if a read outlasts `timeout`.
    pub(super) fn truncate_wal(&self, timeout: Duration) -> io::Result<bool> {
        self.with_writer(|db| {
            db.busy_timeout(timeout)?;
            let is_busy = pragma(db, "wal_checkpoint(TRUNCATE)");
            // The timeout is restored even if the checkpoint has failed.
            db.busy_timeout(BUSY_TIMEOUT)?;
            Ok(is_busy? == 0)
        })
    }

    /// Cuts a large log off after its last commit.
    ///
    /// A transaction that was rolled back leaves its pages there, and may have filled the disk.
    /// SQLite truncates the log only after a checkpoint, which itself needs space.
    fn remove_uncommitted_frames(&self, writer: &Writer) -> io::Result<()> {
        let bytes = self.wal.len()?;
        if bytes <= MAX_WAL_BYTES {
            return Ok(());
        }
        // No commit can intervene, because the library calls the store one method at a time.
        assert!(writer.db.is_autocommit(), "an open transaction needs its uncommitted frames");
        let count_frames =
            |db: &Connection| db.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1));
        let frames: i64 = writer.unrestricted(count_frames).map_err(io_error)?;
        // SQLite returns -1 if the log is locked.
        let Ok(frames) = u64::try_from(frames) else { return Ok(()) };
        let page_size =
            writer.unrestricted(|db| pragma(db, "page_size")).map_err(io_error)?.cast_unsigned();
        let committed_bytes = WAL_HEADER_BYTES + frames * (FRAME_HEADER_BYTES + page_size);
        if committed_bytes + MAX_WAL_BYTES < bytes {
            self.wal.truncate(committed_bytes)?;
        }
        Ok(())
    }

    /// Overlapping reads keep SQLite from ever restarting its log, but none starts during this
    /// call. Returns whether the log is small afterwards.
    fn truncate_large_wal(&self, is_low_on_space: bool) -> io::Result<bool> {
        let bytes = self.wal.len()?;
        let waited_at_bytes = self.waited_at_bytes.load(Ordering::Relaxed);
        if bytes > MAX_WAL_BYTES && self.readers.has_open_export() {
            // Neither a wait nor an interruption of the reads would let the log be reused.
            return Ok(false);
        }
        let must_wait = bytes > MAX_WAL_BYTES_FOR_READS.max(2 * waited_at_bytes);
        let timeout = if must_wait { MAX_WAIT_FOR_READS } else { BUSY_TIMEOUT };
        if bytes <= MAX_WAL_BYTES || self.truncate_wal(timeout)? {
            self.waited_at_bytes.store(0, Ordering::Relaxed);
            self.has_stuck_read.store(false, Ordering::Relaxed);
            return Ok(true);
        }

        if must_wait {
            self.waited_at_bytes.store(bytes, Ordering::Relaxed);
        }
        let is_too_large =
            is_low_on_space || bytes > MAX_WAL_BYTES_FOR_READS.max(self.file_bytes()?);
        let has_stuck_read = is_too_large && self.readers.interrupt_old_reads();
        self.has_stuck_read.store(has_stuck_read, Ordering::Relaxed);
        Ok(false)
    }

    /// Returns the pages without rows to the file system.
    fn vacuum(&self) -> io::Result<()> {
        let deadline = Instant::now() + MAX_VACUUM_TIME;
        let file_bytes = self.file_bytes()?;
        self.with_writer(|db| {
            while pragma(db, "freelist_count")? > MAX_FREE_PAGES && Instant::now() < deadline {
                db.pragma(None, "incremental_vacuum", MAX_FREE_PAGES, |_| Ok(()))?;
            }
            // Only a checkpoint truncates the file.
            if page_bytes(db)? < file_bytes {
                pragma(db, "wal_checkpoint")?;
            }
            Ok(())
        })
    }

    /// Continues the compaction, or starts one if there has been a commit since the last.
    fn compact(&self) -> io::Result<()> {
        let deadline = Instant::now() + MAX_COMPACTION_TIME;
        let mut compaction = self.compaction.lock();
        if compaction.is_done() && !self.needs_compaction.load(Ordering::Relaxed) {
            return Ok(());
        }
        let db = compaction::connect(&self.connector).map_err(io_error)?;
        if compaction.is_done() {
            *compaction = Compaction::start(&db).map_err(io_error)?;
            self.needs_compaction.store(false, Ordering::Relaxed);
        }
        // A read can keep the log from being reused.
        while !compaction.is_done() && Instant::now() < deadline && self.wal.len()? <= MAX_WAL_BYTES
        {
            compaction.step(&db)?;
        }
        Ok(())
    }

    /// Lets the compaction continue with the next table, if a stale index has caused its `error`.
    fn skip_table_with_stale_index(&self, error: io::Error) -> io::Result<()> {
        self.readers.integrity.explain(error)?;
        self.compaction.lock().skip_table();
        Ok(())
    }

    fn file_bytes(&self) -> io::Result<u64> {
        Ok(self.connector.path().metadata()?.len())
    }

    fn with_writer<T>(&self, f: impl FnOnce(&Connection) -> rusqlite::Result<T>) -> io::Result<T> {
        let transaction = self.begin()?;
        let writer = transaction.writer();
        writer.unless_bad_page(writer.unrestricted(f).map_err(io_error))
    }
}

/// Returns the size of all pages that `db` sees, including those in the write-ahead log.
fn page_bytes(db: &Connection) -> rusqlite::Result<u64> {
    Ok((pragma(db, "page_count")? * pragma(db, "page_size")?).cast_unsigned())
}

fn new_writer(db: Connection, connector: &Connector) -> rusqlite::Result<Writer> {
    Writer::new(db, Arc::clone(&connector.value_limit))
}

/// Returns `false` if the database has no schema. Fails if another program has created one.
fn is_created_by_store(db: &Connection, connector: &Connector) -> io::Result<bool> {
    if header_table::exists(db).map_err(io_error)? {
        return Ok(true);
    }
    let has_schema = db.prepare("SELECT 1 FROM sqlite_schema").and_then(|mut any| any.exists([]));
    if !has_schema.map_err(io_error)? {
        return Ok(false);
    }
    Err(io::Error::other(format!(
        "{} was not created by jraft: move it elsewhere; to start a group with its data, convert \
         it with `jraft_db::sqlite::file_to_backup`, and restore that backup",
        connector.path().display()
    )))
}

/// Fails unless the database is in UTF-8. Recordings and exports carry text in that encoding, and a
/// conversion would change malformed text.
pub(super) fn check_encoding(db: &Connection) -> io::Result<()> {
    let encoding: String =
        db.query_row("PRAGMA encoding", [], |row| row.get(0)).map_err(io_error)?;
    if encoding == "UTF-8" {
        return Ok(());
    }
    let reason = format!("the encoding {encoding}; omit `PRAGMA encoding` to use UTF-8");
    Err(io_error(refused(&reason)))
}
