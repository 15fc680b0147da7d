//! The redb file: one table with the rows of all groups, each followed by a CRC-32.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use redb::{BackendError, CompactionMode, ReadableDatabase, ReadableTable, TableDefinition};

use super::buffer::Buffer;

type Slice = &'static [u8];
/// A key and its value.
pub(super) type Row = (Bytes, Bytes);

const ROWS: TableDefinition<Slice, Slice> = TableDefinition::new("rows.v1");
/// The live and the peak bytes. redb can count its pages only by reading them all.
const SIZES: TableDefinition<(), (u64, u64)> = TableDefinition::new("sizes");
/// The space that a row takes in a page besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct RowFile {
    redb: Arc<redb::Database>,
    /// The size of all rows.
    pub(super) live_bytes: u64,
    /// The maximum of `live_bytes` since the file was created or compacted.
    pub(super) peak_bytes: u64,
}

impl RowFile {
    pub(super) fn open(path: &Path, cache_bytes: u64, access: Arc<FileAccess>) -> io::Result<Self> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        with_redb(|| {
            let redb = redb::Builder::new()
                .set_cache_size(usize::try_from(cache_bytes).unwrap_or(usize::MAX))
                .create_with_backend(Backend { file, access })?;
            let sizes = match redb.begin_read()?.open_table(SIZES) {
                Err(redb::TableError::TableDoesNotExist(_)) => None,
                table => table?.get(())?.map(|sizes| sizes.value()),
            };
            let (live_bytes, peak_bytes) = sizes.unwrap_or_default();
            Ok(Self { redb: Arc::new(redb), live_bytes, peak_bytes })
        })
    }

    pub(super) fn view(&self) -> io::Result<Arc<FileView>> {
        let table = with_redb(|| Ok(self.redb.begin_read()?.open_table(ROWS)?))?;
        Ok(Arc::new(FileView { table, _redb: Arc::clone(&self.redb) }))
    }

    /// Writes `changes` atomically and durably.
    pub(super) fn write(&mut self, changes: &[Buffer]) -> io::Result<()> {
        with_redb(|| {
            let mut transaction = self.redb.begin_write()?;
            // Opening after a crash then need not read the whole file.
            transaction.set_quick_repair(true);
            let mut table = transaction.open_table(ROWS)?;
            for buffer in changes {
                let SizeChange { added, removed } = apply(&mut table, buffer)?;
                self.live_bytes = (self.live_bytes + added).saturating_sub(removed);
            }
            drop(table);
            self.peak_bytes = self.peak_bytes.max(self.live_bytes);
            transaction.open_table(SIZES)?.insert((), (self.live_bytes, self.peak_bytes))?;
            Ok(transaction.commit()?)
        })
    }

    /// Shrinks the file in place. Returns `false` if a view of it exists.
    pub(super) fn try_compact(&mut self) -> io::Result<bool> {
        let Some(redb) = Arc::get_mut(&mut self.redb) else { return Ok(false) };
        match redb.compact(CompactionMode::Maximum) {
            Err(redb::CompactionError::TransactionInProgress) => return Ok(false),
            result => result.map_err(io::Error::other)?,
        };
        self.peak_bytes = self.live_bytes;
        self.write(&[])?;
        Ok(true)
    }
}

/// The bytes that a write has added to the file and removed from it.
struct SizeChange {
    added: u64,
    removed: u64,
}

fn apply(table: &mut redb::Table<'_, Slice, Slice>, changes: &Buffer) -> redb::Result<SizeChange> {
    let mut added = 0;
    let mut removed = 0;
    for (start, end) in &changes.cleared {
        table.retain_in(&start[..]..&end[..], |key, stored| {
            removed += row_size(key, stored);
            false
        })?;
    }
    for (key, value) in &changes.rows {
        let stored = value.as_ref().map(|value| [&value[..], &checksum(key, value)].concat());
        let old = match &stored {
            Some(stored) => table.insert(&key[..], &stored[..])?,
            None => table.remove(&key[..])?,
        };
        removed += old.map_or(0, |old| row_size(key, old.value()));
        added += stored.map_or(0, |stored| row_size(key, &stored));
    }
    Ok(SizeChange { added, removed })
}

const fn row_size(key: &[u8], stored: &[u8]) -> u64 {
    (ROW_OVERHEAD_BYTES + key.len() + stored.len()) as u64
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize().to_be_bytes()
}

fn verified_value(key: &[u8], stored: &[u8]) -> io::Result<Bytes> {
    match stored.split_last_chunk() {
        Some((value, crc)) if *crc == checksum(key, value) => Ok(Bytes::copy_from_slice(value)),
        _ => Err(io::Error::other("a row is corrupt: its checksum does not match")),
    }
}

fn with_redb<T>(f: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    f().map_err(io::Error::other)
}

/// The contents of the file after one write.
pub(super) struct FileView {
    table: redb::ReadOnlyTable<Slice, Slice>,
    /// Keeps the file open after a copy has replaced it.
    _redb: Arc<redb::Database>,
}

impl FileView {
    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let stored = self.table.get(key).map_err(io::Error::other)?;
        stored.map(|stored| verified_value(key, stored.value())).transpose()
    }

    pub(super) fn cursor(&self, range: &Range<Bytes>, is_reverse: bool) -> io::Result<Cursor> {
        let rows = self.table.range_owned(&range.start[..]..&range.end[..]);
        Ok(Cursor { rows: Box::new(rows.map_err(io::Error::other)?), is_reverse, current: None })
    }
}

/// A position in a range of the file.
pub(super) struct Cursor {
    rows: Box<redb::OwnedRange<Slice, Slice>>,
    pub(super) is_reverse: bool,
    current: Option<Row>,
}

impl Cursor {
    /// Advances to the next row in `range`, unless it is on one, and returns that row.
    pub(super) fn peek_in(&mut self, range: &Range<Bytes>) -> io::Result<Option<Row>> {
        while self.current.as_ref().is_none_or(|(key, _)| !range.contains(key)) {
            let next = if self.is_reverse { self.rows.next_back() } else { self.rows.next() };
            let Some((key, stored)) = next.transpose().map_err(io::Error::other)? else {
                return Ok(None);
            };
            let value = verified_value(key.value(), stored.value())?;
            self.current = Some((Bytes::copy_from_slice(key.value()), value));
        }
        Ok(self.current.clone())
    }
}

/// Controls the access to a file. redb fails permanently after any error, even for reads, so a
/// write to a full disk waits for space instead.
#[derive(Debug, Default)]
pub(super) struct FileAccess {
    /// Unset while the database is being opened or closed, when a write must not wait.
    pub(super) is_running: AtomicBool,
    is_disk_full: AtomicBool,
    /// The file may have been opened again since. An old view must then not read pages that were
    /// reused, and redb must not write when that view is dropped.
    pub(super) is_closed: RwLock<bool>,
}

impl FileAccess {
    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    fn unless_closed(&self, access: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_closed = self.is_closed.read();
        if *is_closed { Err(io::Error::other("the database is closed")) } else { access() }
    }

    fn write(&self, write: impl Fn() -> io::Result<()>) -> Result<(), BackendError> {
        loop {
            let result = self.unless_closed(&write);
            let is_full =
                result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
            self.is_disk_full.store(is_full, Ordering::Relaxed);
            if !is_full || !self.is_running.load(Ordering::Relaxed) {
                return Ok(result?);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

#[derive(Debug)]
struct Backend {
    file: File,
    access: Arc<FileAccess>,
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.access.unless_closed(|| self.file.read_exact_at(out, offset))?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.access.write(|| self.file.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.file.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.access.write(|| self.file.write_all_at(data, offset))
    }
}
