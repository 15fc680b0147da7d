//! A key-value store on redb that measures how the library calls it.

use std::io::{BufRead, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    ApplyError, Entries, ForwardingStateMachine, LogIndex, Position, StateMachine, SyncState,
};
use jraft_example::real_time::{self, Instant};
use redb::backends::FileBackend;
use redb::{
    BackendError, Database, Durability, ReadableDatabase, ReadableTable, StorageBackend,
    TableDefinition,
};
use serde::Serialize;

/// The size of a value. A command, like a row of a snapshot, is an 8-byte key and a value.
pub(crate) const VALUE_BYTES: usize = 1024;

pub(crate) const ROWS: TableDefinition<u64, &[u8]> = TableDefinition::new("rows");
const POSITION: TableDefinition<(), [u8; 32]> = TableDefinition::new("position");

pub(crate) struct Store {
    database: Arc<Database>,
    calls: Arc<Calls>,
    position: Position,
    /// When `on_sync` returned, until the next `on_apply`.
    checkpoint_started: Option<Instant>,
}

/// Measurements since the start of the process.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Calls {
    /// The bytes that redb has written.
    database_bytes: AtomicU64,
    /// The total time in `on_apply`.
    apply_us: AtomicU64,
    syncs: AtomicU64,
    pub(crate) saves: AtomicU64,
    pub(crate) loads: AtomicU64,
    /// The longest time from `on_sync` to the next `on_apply`. It includes the capture of the
    /// library's state, and any time without a committed command.
    pub(crate) max_capture_us: AtomicU64,
    /// The longest durable commit, during which redb blocks `on_apply`.
    pub(crate) max_sync_us: AtomicU64,
}

/// A database file that counts the bytes written, so that the rest is known to be the library's.
#[derive(Debug)]
pub(crate) struct CountedFile(pub(crate) FileBackend, pub(crate) Arc<Calls>);

impl StorageBackend for CountedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.1.database_bytes.fetch_add(data.len() as u64, Relaxed);
        self.0.write(offset, data)
    }
}

impl Store {
    pub(crate) const fn new(database: Arc<Database>, calls: Arc<Calls>) -> Self {
        Self { database, calls, position: Position::NONE, checkpoint_started: None }
    }
}

impl StateMachine for Store {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        transaction.open_table(ROWS)?;
        if let Some(bytes) = transaction.open_table(POSITION)?.get(())? {
            self.position = Position::from_bytes(&bytes.value())?;
        }
        transaction.commit()?;
        Ok(Some(self.position))
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        if let Some(started) = self.checkpoint_started.take() {
            self.calls.max_capture_us.fetch_max(started.elapsed().as_micros() as u64, Relaxed);
        }
        let started = real_time::now();
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        let mut rows = transaction.open_table(ROWS)?;
        for entry in &mut *entries {
            if entry.id().index <= self.position.id().index {
                return Err(ApplyError::new(format!("entry {} is applied twice", entry.id())));
            }
            let (key, value) = entry.data().split_at(8);
            rows.insert(u64::from_be_bytes(key.try_into()?), value)?;
        }
        drop(rows);
        self.position = entries.position();
        transaction.open_table(POSITION)?.insert((), self.position.to_bytes())?;
        transaction.commit()?;
        self.calls.apply_us.fetch_add(started.elapsed().as_micros() as u64, Relaxed);
        Ok(())
    }

    fn on_sync(&mut self, _checkpoint: LogIndex) -> SyncState {
        let (database, calls) = (Arc::clone(&self.database), Arc::clone(&self.calls));
        // The first call is at startup.
        self.checkpoint_started = (calls.syncs.fetch_add(1, Relaxed) > 0).then(real_time::now);
        SyncState::new(move || {
            let mut transaction = database.begin_write()?;
            let started = real_time::now();
            transaction.set_quick_repair(true);
            transaction.commit()?;
            calls.max_sync_us.fetch_max(started.elapsed().as_micros() as u64, Relaxed);
            Ok(())
        })
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.calls.saves.fetch_add(1, Relaxed);
        let view = self.database.begin_read();
        Some(SaveSnapshot::new(move |writer| {
            let mut file = writer.create("rows")?;
            for row in view?.open_table(ROWS)?.iter()? {
                let (key, value) = row?;
                file.write_all(&key.value().to_be_bytes())?;
                file.write_all(value.value())?;
            }
            Ok(())
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.calls.loads.fetch_add(1, Relaxed);
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        transaction.delete_table(ROWS)?;
        let mut rows = transaction.open_table(ROWS)?;
        let (mut file, mut key, mut value) = (snapshot.open("rows")?, [0; 8], [0; VALUE_BYTES]);
        while !file.fill_buf()?.is_empty() {
            file.read_exact(&mut key)?;
            file.read_exact(&mut value)?;
            rows.insert(u64::from_be_bytes(key), &value[..])?;
        }
        drop(rows);
        self.position = snapshot.position();
        transaction.open_table(POSITION)?.insert((), self.position.to_bytes())?;
        Ok(transaction.commit()?)
    }
}

impl ForwardingStateMachine for Store {
    fn stored_reply(&mut self, _index: LogIndex) -> Option<Bytes> {
        Some(Bytes::new())
    }
}
