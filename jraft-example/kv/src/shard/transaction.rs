//! Changes the keys of a shard, and keeps their count and the expiry index up to date.

use std::io::Result;

use bytes::Bytes;
use jraft_db::rows;

use super::layout::{Header, Item, expiry_key, item_key, items_from, split_row_key};

/// The maximum number of expired keys, and of their bytes, that one log entry deletes.
const EXPIRY_BATCH_KEYS: usize = 1000;
const EXPIRY_BATCH_BYTES: usize = 4 << 20;

/// The state of a shard, with the changes that are not yet committed.
pub(super) struct Transaction<'db> {
    db: &'db rows::Transaction,
    pub(super) header: Header,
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

impl<'db> Transaction<'db> {
    /// Runs `f`, and then stores the header if it has changed.
    pub(super) fn run<T>(
        db: &'db rows::Transaction,
        f: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let header = Header::read(db)?;
        let mut transaction = Self { db, header, work: 0 };
        let result = f(&mut transaction)?;
        if transaction.header != header {
            transaction.header.write(db);
        }
        Ok(result)
    }

    pub(super) fn lookup<'a>(&mut self, key: &'a [u8]) -> Result<Lookup<'a>> {
        let row_key = item_key(key);
        let row = self.db.get(&row_key)?;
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
        match item {
            Some(item) => self.db.put(row_key, item.encode()),
            None => self.db.delete(row_key),
        }
    }

    fn move_in_expiry_index(&mut self, key: &[u8], from: Option<u64>, to: Option<u64>) {
        if let Some(deadline) = from {
            self.db.delete(expiry_key(deadline, key));
        }
        if let Some(deadline) = to {
            self.db.put(expiry_key(deadline, key), []);
            self.header.next_deadline = self.header.next_deadline.into_iter().chain(to).min();
        }
    }

    /// Deletes all keys.
    pub(super) fn clear(&mut self) {
        self.db.clear_range(items_from(0).start..);
        (self.header.count, self.header.next_deadline) = (0, None);
    }

    /// Sets the time. If it has advanced, deletes a batch of expired keys, the oldest first.
    pub(super) fn advance_time(&mut self, now: u64) -> Result<()> {
        let has_advanced = std::mem::replace(&mut self.header.time, now) < now;
        let due = self.header.next_deadline.take_if(|it| has_advanced && *it <= now);
        let Some(start) = due.map(|deadline| expiry_key(deadline, &[])) else { return Ok(()) };
        for (deleted, row) in self.db.range(&start[..]..).enumerate() {
            let (row_key, _) = row?;
            let (deadline, key) = split_row_key(&row_key)?;
            if deadline > now || deleted == EXPIRY_BATCH_KEYS || self.work > EXPIRY_BATCH_BYTES {
                self.header.next_deadline = Some(deadline);
                // The next scan skips a cleared range in one step, unlike single deletions.
                self.db.clear_range(&start[..]..&row_key[..]);
                break;
            }
            let lookup = self.lookup(key)?;
            self.store(lookup, None);
        }
        Ok(())
    }
}
