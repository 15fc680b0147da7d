//! The Raft state machine of a shard. The guide of `jraft-core` has the rules for state on disk.

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader, SnapshotWriter};
use jraft_core::{
    ApplyContext, ApplyError, Entries, ForwardingStateMachine, GroupTime, LogIndex, Position,
    StateMachine, SyncState,
};

use super::api::Record;
use super::database::Database;
use super::layout::{Header, Item, header_key};
use super::transaction::Transaction;
use super::view::{Records, View};

/// The file of a snapshot. In MessagePack: the time and the number of keys, then each [`Record`].
const SNAPSHOT_FILE: &str = "records.v1";
/// The size of the batches in which a snapshot is loaded.
const LOAD_BATCH_BYTES: usize = 256 << 10;

/// Applies the log of one shard to the database.
pub(super) struct ShardMachine {
    database: Database,
    shard: u16,
    transaction: Transaction,
    /// Whether `on_time` was called since the last batch. Replicas divide the log into different
    /// batches, but call `on_time` for the same entries.
    has_time_advanced: bool,
}

impl ShardMachine {
    pub(super) fn new(database: Database, shard: u16) -> Self {
        let transaction = Transaction::new(database.clone(), shard);
        Self { database, shard, transaction, has_time_advanced: false }
    }
}

impl StateMachine for ShardMachine {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        self.transaction.reload()?;
        Ok(Some(self.transaction.header.position))
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let Self { database, transaction, has_time_advanced, .. } = self;
        if std::mem::take(has_time_advanced) {
            database.check(transaction.delete_expired())?;
        }
        // The library passes only entries with the same timestamp together, and each process has
        // one in flight. So the changes of a call are few enough to keep in memory.
        for entry in &mut *entries {
            let batch = rmp_serde::from_slice(entry.data())?;
            let replies = database.check(transaction.execute_batch(batch))?;
            entry.reply(Bytes::from(rmp_serde::to_vec(&replies)?));
        }
        Ok(transaction.commit(entries.position())?)
    }

    fn on_sync(&mut self, _checkpoint: LogIndex) -> SyncState {
        let database = self.database.clone();
        SyncState::new(move || Ok(database.sync()?))
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let state = View::new(&self.database, self.shard).map(|it| (it.header, it.into_records()));
        Some(SaveSnapshot::new(move |writer| save(state?, writer)))
    }

    /// Loads the records into a new table. Readers see the old one until the last batch.
    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let (database, rows) = (&self.database, &self.database.rows);
        let mut file = snapshot.open(SNAPSHOT_FILE)?;
        let (time, count) = rmp_serde::from_read(&mut file)?;
        let table = database.create_unreferenced_table()?;
        let (mut batch, mut bytes) = (database.batch(), 0);
        for _ in 0..count {
            let Record(key, value, expiry) = rmp_serde::from_read(&mut file)?;
            bytes += size_of::<Record>() + key.len() + value.len();
            if let Some(expiry) = expiry {
                batch.insert(rows, table.expiry_key(expiry.deadline, &key), []);
            }
            batch.insert(rows, table.item_key(&key), Item { value, expiry }.encode());
            if bytes >= LOAD_BATCH_BYTES {
                database.commit(batch, &[])?;
                (batch, bytes) = (database.batch(), 0);
            }
        }
        let header = Header { table, time, count, position: snapshot.position() };
        batch.insert(rows, header_key(self.shard), header.encode());
        batch.remove(rows, table.unreferenced_key());
        database.commit(batch, &[self.transaction.header.table])?;
        Ok(self.transaction.reload()?)
    }
}

impl ForwardingStateMachine for ShardMachine {
    fn on_time(&mut self, context: &ApplyContext) {
        self.transaction.header.time = context.time.0;
        self.has_time_advanced = true;
    }

    fn wake_at(&self) -> Option<GroupTime> {
        // The library wakes less often if the time stays the same, as it would while many keys with
        // one deadline are deleted.
        let next = self.transaction.next_deadline()?;
        Some(GroupTime(next.max(self.transaction.header.time.saturating_add(1))))
    }
}

fn save(
    (header, mut records): (Header, Records),
    writer: &mut SnapshotWriter<'_>,
) -> Result<(), ApplyError> {
    let mut file = writer.create(SNAPSHOT_FILE)?;
    rmp_serde::encode::write(&mut file, &(header.time, header.count))?;
    while let page @ [_, ..] = &records.next_page()?[..] {
        page.iter().try_for_each(|record| rmp_serde::encode::write(&mut file, record))?;
    }
    Ok(())
}
