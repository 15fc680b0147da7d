//! The changes of one batch of log entries, which reach the database atomically.

use std::collections::HashMap;
use std::mem;

use bytes::Bytes;
use fjall::{Result, Slice};
use jraft_core::Position;

use super::database::Database;
use super::layout::{Header, Item, Table, header_key, split_row_key};

/// The maximum number of expired keys, and of their bytes, that one log entry deletes.
const EXPIRY_BATCH_KEYS: usize = 1000;
const EXPIRY_BATCH_BYTES: usize = 4 << 20;

/// The state of a shard, with the changes that are not yet committed.
pub(super) struct Transaction {
    database: Database,
    shard: u16,
    pub(super) header: Header,
    /// A lower bound of the keys in the expiry index, or `None` if that is empty. Searching from
    /// here skips the tombstones of deleted keys.
    first_expiry_key: Option<Vec<u8>>,
    /// New rows, and `None` for deleted ones. A fjall batch cannot be read.
    changes: HashMap<Vec<u8>, Option<Slice>>,
    obsolete_tables: Vec<Table>,
    /// The bytes of all items that were read or written. Equal operations add the same amount on
    /// every replica.
    pub(super) work: usize,
}

/// A key that was looked up, and can be changed with [`Transaction::store`].
pub(super) struct Lookup<'a> {
    key: &'a [u8],
    row_key: Vec<u8>,
    /// The item, unless it is absent or has expired.
    pub(super) item: Option<Item>,
    /// Whether a row exists, and its deadline.
    stored: Option<Option<u64>>,
}

impl Lookup<'_> {
    pub(super) fn value(&self) -> Option<Bytes> {
        self.item.as_ref().map(|item| item.value.clone())
    }
}

impl Transaction {
    pub(super) fn new(database: Database, shard: u16) -> Self {
        Self {
            database,
            shard,
            header: Header::empty(),
            first_expiry_key: None,
            changes: HashMap::new(),
            obsolete_tables: Vec::new(),
            work: 0,
        }
    }

    /// Reads the committed state of the shard.
    pub(super) fn reload(&mut self) -> Result<()> {
        self.header = self.database.header(self.shard)?.unwrap_or_else(Header::empty);
        let table = self.header.table;
        let first = self.database.rows.range(table.items_end()..table.end()).next();
        self.first_expiry_key = first.map(|row| row.key()).transpose()?.map(|key| key.to_vec());
        Ok(())
    }

    pub(super) fn lookup<'a>(&mut self, key: &'a [u8]) -> Result<Lookup<'a>> {
        let row_key = self.header.table.item_key(key);
        let row = match self.changes.get(&row_key) {
            Some(row) => row.clone(),
            None => self.database.rows.get(&row_key)?,
        };
        self.work += key.len() + row.as_ref().map_or(0, |row| row.len());
        let item = row.map(Item::decode).transpose()?;
        let stored = item.as_ref().map(|item| item.expiry.map(|expiry| expiry.deadline));
        let item = item.filter(|item| !item.is_expired(self.header.time));
        Ok(Lookup { key, row_key, item, stored })
    }

    /// Replaces or deletes the item of a key. An item that has already expired is deleted.
    pub(super) fn store(&mut self, lookup: Lookup<'_>, item: Option<Item>) {
        let Lookup { key, row_key, stored, .. } = lookup;
        let item = item.filter(|item| !item.is_expired(self.header.time));
        if stored.is_none() && item.is_none() {
            return;
        }
        let deadline = item.as_ref().and_then(|item| item.expiry).map(|expiry| expiry.deadline);
        if deadline != stored.flatten() {
            self.move_in_expiry_index(key, stored.flatten(), deadline);
        }
        self.header.count += u64::from(item.is_some());
        self.header.count -= u64::from(stored.is_some());
        self.work += item.as_ref().map_or(0, |item| item.value.len());
        self.changes.insert(row_key, item.as_ref().map(Item::encode));
    }

    fn move_in_expiry_index(&mut self, key: &[u8], from: Option<u64>, to: Option<u64>) {
        if let Some(deadline) = from {
            self.changes.insert(self.header.table.expiry_key(deadline, key), None);
        }
        if let Some(deadline) = to {
            let row_key = self.header.table.expiry_key(deadline, key);
            if self.first_expiry_key.as_ref().is_none_or(|first| row_key < *first) {
                self.first_expiry_key = Some(row_key.clone());
            }
            self.changes.insert(row_key, Some(Slice::empty()));
        }
    }

    /// Deletes all keys.
    pub(super) fn clear(&mut self) {
        if self.header.count > 0 {
            self.obsolete_tables.push(mem::replace(&mut self.header.table, Table::random()));
            (self.header.count, self.first_expiry_key) = (0, None);
            self.changes.clear();
        }
    }

    /// Returns a time before which no key expires, or `None` if all keys are permanent.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        Some(split_row_key(self.first_expiry_key.as_ref()?).ok()?.0)
    }

    /// Deletes a batch of expired keys, the oldest first. There must be no uncommitted changes.
    pub(super) fn delete_expired(&mut self) -> Result<()> {
        let is_due = self.next_deadline().is_some_and(|deadline| deadline <= self.header.time);
        let Some(start) = self.first_expiry_key.take_if(|_| is_due) else { return Ok(()) };
        let max_work = self.work + EXPIRY_BATCH_BYTES;
        let index = self.database.rows.range(start..self.header.table.end());
        for (deleted, row) in index.enumerate() {
            let row_key = row.key()?;
            let (deadline, key) = split_row_key(&row_key)?;
            if deadline > self.header.time || deleted == EXPIRY_BATCH_KEYS || self.work > max_work {
                self.first_expiry_key = Some(row_key.to_vec());
                break;
            }
            let lookup = self.lookup(key)?;
            self.store(lookup, None);
        }
        Ok(())
    }

    /// Writes the changes together with `position`, without an fsync.
    pub(super) fn commit(&mut self, position: Position) -> Result<()> {
        self.header.position = position;
        let (mut batch, rows) = (self.database.batch(), &self.database.rows);
        for (key, row) in mem::take(&mut self.changes) {
            match row {
                Some(row) => batch.insert(rows, key, row),
                None => batch.remove(rows, key),
            }
        }
        batch.insert(rows, header_key(self.shard), self.header.encode());
        self.database.commit(batch, &mem::take(&mut self.obsolete_tables))
    }
}
