//! The counter as a state machine on disk: a redb table with one row for each addition.
//!
//! All groups of a server share one database. `examples/on_disk.rs` is a shorter introduction.

use std::io::{BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    ApplyError, Entries, ForwardingStateMachine, GroupId, LogIndex, Position, StateMachine,
    SyncState,
};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};

use crate::counter::Add;

/// Command-line arguments that keep the counter in a database.
#[derive(Args, Clone, Debug)]
pub struct DatabaseArgs {
    /// Keep the counter in a redb database, with a row for each addition. All nodes of a group need
    /// this option, or none
    #[arg(long)]
    pub on_disk: bool,
    /// Path of the database [default: DATA_DIR/counter.redb]
    #[arg(long, value_name = "FILE", requires = "on_disk")]
    pub database: Option<PathBuf>,
    /// Fsync every transaction. This is never needed; it tests restarts with a database that is far
    /// ahead of its checkpoint
    #[arg(long, requires = "on_disk")]
    pub fsync_database: bool,
}

impl DatabaseArgs {
    /// Opens or creates the database. Returns `None` if the counter is in memory.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened, is corrupt, or is in use.
    pub fn open(&self, data_dir: &Path) -> Result<Option<Arc<Database>>, String> {
        if !self.on_disk {
            return Ok(None);
        }
        fs_err::create_dir_all(data_dir).map_err(|error| error.to_string())?;
        let path = self.database.clone().unwrap_or_else(|| data_dir.join("counter.redb"));
        match Database::create(&path) {
            Ok(database) => Ok(Some(Arc::new(database))),
            Err(error) => Err(format!("cannot open {}: {error}", path.display())),
        }
    }
}

/// The additions of one group. Clones share the database.
#[derive(Clone, Debug)]
pub struct Ledger {
    database: Arc<Database>,
    group: GroupId,
    durability: Durability,
}

/// An addition, and the value after it.
type Row = (i64, i64);

/// The position of each group. A group name cannot contain a space, so no ledger has this name.
const POSITIONS: TableDefinition<&str, [u8; 32]> = TableDefinition::new("group positions");

impl Ledger {
    /// Creates the state machine of `group`.
    pub const fn new(database: Arc<Database>, group: GroupId, args: &DatabaseArgs) -> Self {
        let durability = if args.fsync_database { Durability::Immediate } else { Durability::None };
        Self { database, group, durability }
    }

    /// Returns the local value of the counter.
    ///
    /// # Errors
    /// Returns an error if the database cannot be read.
    pub fn value(&self) -> Result<i64, redb::Error> {
        last_value(&self.database.begin_read()?.open_table(self.rows())?)
    }

    /// Returns the table of rows, whose key is the log index of the command.
    fn rows(&self) -> TableDefinition<'_, u64, Row> {
        TableDefinition::new(self.group.as_str())
    }

    fn begin(&self) -> Result<WriteTransaction, ApplyError> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(self.durability)?;
        Ok(transaction)
    }

    fn commit(&self, transaction: WriteTransaction, position: Position) -> Result<(), ApplyError> {
        transaction.open_table(POSITIONS)?.insert(self.group.as_str(), position.to_bytes())?;
        Ok(transaction.commit()?)
    }
}

fn last_value(rows: &impl ReadableTable<u64, Row>) -> Result<i64, redb::Error> {
    Ok(rows.last()?.map_or(0, |(_, row)| row.value().1))
}

fn encode_reply(value: Option<i64>) -> Bytes {
    rmp_serde::to_vec(&value).expect("an integer can be encoded").into()
}

impl StateMachine for Ledger {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        let transaction = self.begin()?;
        transaction.open_table(self.rows())?;
        let group = self.group.as_str();
        let stored = transaction.open_table(POSITIONS)?.get(group)?.map(|bytes| bytes.value());
        transaction.commit()?;
        Ok(Some(stored.map_or(Ok(Position::NONE), |bytes| Position::from_bytes(&bytes))?))
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let transaction = self.begin()?;
        let mut rows = transaction.open_table(self.rows())?;
        let mut value = last_value(&rows)?;
        for entry in &mut *entries {
            let Add { delta } = rmp_serde::from_slice(entry.data())?;
            let sum = value.checked_add(delta);
            if let Some(sum) = sum {
                rows.insert(entry.id().index.0, (delta, sum))?;
                value = sum;
            }
            entry.reply(encode_reply(sum));
        }
        drop(rows);
        self.commit(transaction, entries.position())
    }

    fn on_sync(&mut self, _checkpoint: LogIndex) -> SyncState {
        let database = Arc::clone(&self.database);
        SyncState::new(move || {
            let mut transaction = database.begin_write()?;
            transaction.set_quick_repair(true);
            Ok(transaction.commit()?)
        })
    }

    /// Saves only the additions. A load recomputes the values, so a missing row changes the result.
    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let (view, ledger) = (self.database.begin_read(), self.clone());
        Some(SaveSnapshot::new(move |writer| {
            let mut file = writer.create(SNAPSHOT_FILE)?;
            for row in view?.open_table(ledger.rows())?.iter()? {
                let (index, row) = row?;
                file.write_all(&index.value().to_be_bytes())?;
                file.write_all(&row.value().0.to_be_bytes())?;
            }
            Ok(())
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let transaction = self.begin()?;
        transaction.delete_table(self.rows())?;
        let mut rows = transaction.open_table(self.rows())?;
        let (mut file, mut value) = (snapshot.open(SNAPSHOT_FILE)?, 0_i64);
        while !file.fill_buf()?.is_empty() {
            let (mut index, mut delta) = ([0; 8], [0; 8]);
            file.read_exact(&mut index)?;
            file.read_exact(&mut delta)?;
            let delta = i64::from_be_bytes(delta);
            value = value.checked_add(delta).ok_or_else(|| ApplyError::new("the sum overflows"))?;
            rows.insert(u64::from_be_bytes(index), (delta, value))?;
        }
        drop(rows);
        self.commit(transaction, snapshot.position())
    }
}

impl ForwardingStateMachine for Ledger {
    /// Derives the reply from the command's row. Only a command that overflowed has none.
    fn stored_reply(&mut self, index: LogIndex) -> Option<Bytes> {
        let rows = self.database.begin_read().ok()?.open_table(self.rows()).ok()?;
        Some(encode_reply(rows.get(index.0).ok()?.map(|row| row.value().1)))
    }
}

const SNAPSHOT_FILE: &str = "additions";
