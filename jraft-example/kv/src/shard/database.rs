//! The fjall database of a process, and the deletion of tables that no shard uses any more.

use std::path::Path;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use bytes::Buf;
use fjall::config::PartitioningPolicy;
use fjall::{
    CompressionType, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, Result,
};

use super::layout::{HEADERS, Header, Table, UNREFERENCED_TABLES, header_key};

/// The number of files that fjall keeps open.
pub const MAX_OPEN_FILES: usize = 256;
const MEMTABLE_BYTES: u64 = 32 << 20;
/// Writes wait while all memtables together are larger. fjall limits only their number.
const MAX_UNFLUSHED_BYTES: u64 = 96 << 20;
/// fjall's first thread does not compact, and spins while all others do.
const WORKER_THREADS: usize = 4;
/// Bounds the time to open the database after a crash.
const JOURNAL_BYTES: u64 = 128 << 20;
/// The number of rows that the background thread deletes in one batch.
const DELETE_BATCH_ROWS: usize = 1024;

/// The values of the row that marks a table as unreferenced.
const LOADING: [u8; 1] = [0];
const OBSOLETE: [u8; 1] = [1];

/// The database that holds all shards of a process. Cloning is cheap. All methods block.
#[derive(Clone)]
pub struct Database {
    engine: fjall::Database,
    pub(super) rows: Keyspace,
    wake_cleaner: Option<SyncSender<()>>,
    failure: Arc<OnceLock<String>>,
}

impl Database {
    /// Opens or creates the database, with a block cache of `cache_bytes`.
    ///
    /// # Errors
    /// Fails on an I/O error, or if another process has the database open.
    pub fn open(path: &Path, cache_bytes: u64) -> Result<Self> {
        let engine = fjall::Database::builder(path)
            .cache_size(cache_bytes)
            .max_cached_files(Some(MAX_OPEN_FILES))
            .max_journaling_size(JOURNAL_BYTES)
            .worker_threads(WORKER_THREADS)
            // Opening reads the journal into memory, so its size must reflect that of the rows.
            .journal_compression(CompressionType::None)
            // The Raft log is durable, so a batch needs no system call.
            .manual_journal_persist(true)
            .open()?;
        // With partitions, a lookup loads only a small part of a filter or index into the cache.
        let partitioning = || PartitioningPolicy::new([false, true]);
        let rows = engine.keyspace("rows", || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .filter_block_partitioning_policy(partitioning())
                .index_block_partitioning_policy(partitioning())
        })?;
        // A snapshot load that was interrupted starts again with another table.
        for row in rows.prefix(UNREFERENCED_TABLES) {
            rows.insert(row.key()?, OBSOLETE)?;
        }
        let (wake_cleaner, woken) = mpsc::sync_channel(1);
        let database =
            Self { engine, rows, wake_cleaner: Some(wake_cleaner), failure: Arc::default() };
        // Without a sender of its own, the thread ends after the last other clone is dropped.
        let cleaner = Self { wake_cleaner: None, ..database.clone() };
        thread::Builder::new().name("kv-cleaner".into()).spawn(move || {
            while cleaner.check(cleaner.delete_obsolete_tables()).is_ok() && woken.recv().is_ok() {}
        })?;
        Ok(database)
    }

    /// Returns the first error of any read or write. The process must then exit, so that a corrupt
    /// replica does not go unnoticed, or lead a shard that it cannot send to others.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Records the error in `result`, if any.
    pub(super) fn check<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| drop(self.failure.set(error.to_string())))
    }

    /// Returns the shards that have any state in this database.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn shards(&self) -> Result<Vec<u16>> {
        let shard = |key: &[u8]| Ok((&key[1..]).try_get_u16().map_err(io::Error::from)?);
        self.rows.prefix(HEADERS).map(|row| shard(&row.key()?)).collect()
    }

    /// Durably deletes a shard. Its replica must not be running.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove_shard(&self, shard: u16) -> Result<()> {
        let Some(header) = self.header(shard)? else { return Ok(()) };
        let mut batch = self.batch();
        batch.remove(&self.rows, header_key(shard));
        self.commit(batch, &[header.table])?;
        self.sync()
    }

    pub(super) fn header(&self, shard: u16) -> Result<Option<Header>> {
        Ok(self.rows.get(header_key(shard))?.map(|row| Header::decode(&row)).transpose()?)
    }

    /// Creates a table for a snapshot load. After a crash, it is deleted unless a batch has removed
    /// its `unreferenced_key`.
    pub(super) fn create_unreferenced_table(&self) -> Result<Table> {
        let table = Table::random();
        self.rows.insert(table.unreferenced_key(), LOADING)?;
        Ok(table)
    }

    pub(super) fn batch(&self) -> OwnedWriteBatch {
        self.engine.batch()
    }

    /// Commits `batch` without an fsync, and schedules the deletion of the `obsolete` tables.
    pub(super) fn commit(&self, mut batch: OwnedWriteBatch, obsolete: &[Table]) -> Result<()> {
        for table in obsolete {
            batch.insert(&self.rows, table.unreferenced_key(), OBSOLETE);
        }
        self.check(self.wait_for_flush().and_then(|()| batch.commit()))?;
        if let Some(wake_cleaner) = self.wake_cleaner.as_ref().filter(|_| !obsolete.is_empty()) {
            // If the channel is full, a wake-up is already pending.
            let _ = wake_cleaner.try_send(());
        }
        Ok(())
    }

    /// Provides backpressure for a replica that catches up faster than the disk can write.
    fn wait_for_flush(&self) -> Result<()> {
        while self.engine.write_buffer_size() > MAX_UNFLUSHED_BYTES
            && (self.rows.sealed_memtable_count() > 0 || self.rows.rotate_memtable()?)
        {
            // This fails if the flush has failed.
            self.engine.persist(PersistMode::Buffer)?;
            thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    pub(super) fn snapshot(&self) -> fjall::Snapshot {
        self.engine.snapshot()
    }

    /// Persists all committed batches.
    pub(super) fn sync(&self) -> Result<()> {
        self.check(self.engine.persist(PersistMode::SyncAll))
    }

    fn delete_obsolete_tables(&self) -> Result<()> {
        let markers = self.rows.prefix(UNREFERENCED_TABLES).map(fjall::Guard::into_inner);
        for (key, state) in markers.collect::<Result<Vec<_>>>()? {
            if state == OBSOLETE {
                self.delete_rows(Table((&key[1..]).try_get_u64().map_err(io::Error::from)?))?;
                self.rows.remove(key)?;
            }
        }
        Ok(())
    }

    fn delete_rows(&self, table: Table) -> Result<()> {
        let mut start = table.prefix();
        loop {
            // A new iterator for each batch, because an open one keeps old memtables in memory.
            let mut batch = self.engine.batch();
            for row in self.rows.range(start.clone()..table.end()).take(DELETE_BATCH_ROWS) {
                let key = row.key()?;
                start = key.to_vec();
                batch.remove(&self.rows, key);
            }
            if batch.is_empty() {
                return Ok(());
            }
            self.commit(batch, &[])?;
        }
    }
}
