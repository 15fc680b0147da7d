//! Looks up and stores keys, and keeps their count, their fields and the expiry index up to date.
//!
//! The tests `shard_matches_model` and `fields_are_deleted_with_their_key` check that these agree.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use jraft_db::rows;

use super::layout::{EXPIRY_INDEX, Fields, Header, ITEMS, Item, Value};
use super::layout::{hashed_key, row_key, split_row_key};
use crate::api::{Expiry, Ttl, TtlChange};
use crate::limits::{MAX_WORK_BYTES, MAX_WRITTEN_BYTES};
use crate::resp::Reply;

/// One log entry deletes at most this many expired keys. It stops earlier after this much work, or
/// once the deletions take this much of the entry.
const EXPIRY_BATCH_KEYS: usize = 1000;
const EXPIRY_BATCH_BYTES: usize = 4 << 20;
const EXPIRY_BATCH_WRITTEN_BYTES: usize = 1 << 20;
/// An upper bound on the space of a write in the log, apart from its keys and its value.
const WRITE_OVERHEAD: usize = 16;
/// The work of accessing a row, apart from its key and value.
pub(super) const ROW_OVERHEAD: usize = 64;

/// The state of a shard, with the changes that are not yet committed. All methods block.
pub(crate) struct Keyspace<'db> {
    pub(super) db: &'db rows::Transaction,
    pub(super) header: Header,
    /// The group time at which a time to live is read. Only the time in the header expires a key,
    /// so that a key that one client has seen expire cannot reappear for another.
    pub(crate) now: u64,
    /// Whether a key was found that has expired by `now`, but not yet by the time in the header.
    pub(crate) is_outdated: bool,
    /// The bytes of all rows that were read or written.
    pub(crate) work: usize,
    pub(super) max_work: usize,
    /// An upper bound on the space that all writes take in the log entry. The test
    /// `largest_writes_fit_into_one_log_entry` checks the limits on it.
    pub(super) written: usize,
    max_written: usize,
    /// The deadlines that a replay has counted from its commit instead of from `now`.
    pub(super) delayed_deadlines: BTreeSet<u64>,
}

/// Why a command has no regular reply.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command has had no effect. Its transaction or script continues.
    Error(Reply),
    /// The whole transaction or script is undone, and returns this reply.
    Abort(Reply),
    /// The whole transaction or script is undone, and must be sent again.
    Retry,
    Io(io::Error),
}

pub(crate) type Result<T = Reply> = std::result::Result<T, Failure>;

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Reply> for Failure {
    fn from(error: Reply) -> Self {
        Self::Error(error)
    }
}

impl Failure {
    /// Returns the reply for the client, or `None` if the command must be sent again.
    pub(crate) fn resolve(result: Result) -> io::Result<Option<Reply>> {
        match result {
            Ok(reply) | Err(Self::Error(reply) | Self::Abort(reply)) => Ok(Some(reply)),
            Err(Self::Retry) => Ok(None),
            Err(Self::Io(error)) => Err(error),
        }
    }
}

/// A key that was looked up, and can be changed with [`Keyspace::store`].
pub(super) struct Lookup<'a> {
    key: &'a [u8],
    row_key: Vec<u8>,
    stored: Option<Item>,
    pub(super) is_expired: bool,
}

impl Lookup<'_> {
    /// Returns the item if the key exists.
    pub(super) fn item(&self) -> Option<&Item> {
        self.stored.as_ref().filter(|item| !self.is_expired && item.exists())
    }

    /// Returns the version if the key exists or is watched.
    pub(super) fn version(&self) -> Option<u64> {
        self.stored.as_ref().filter(|_| !self.is_expired).map(|item| item.version)
    }

    pub(super) fn string(&self) -> Result<Option<Bytes>> {
        match self.item().map(|item| &item.value) {
            Some(Value::String(value)) => Ok(Some(value.clone())),
            Some(_) => Err(wrong_type()),
            None => Ok(None),
        }
    }

    pub(super) fn fields(&self) -> Result<Option<Fields>> {
        match self.item().map(|item| &item.value) {
            Some(Value::Hash(fields)) => Ok(Some(*fields)),
            Some(_) => Err(wrong_type()),
            None => Ok(None),
        }
    }
}

fn wrong_type() -> Failure {
    Reply::Error("WRONGTYPE Operation against a key holding the wrong kind of value".into()).into()
}

impl<'db> Keyspace<'db> {
    /// Opens the keyspace at the group time `now`, or at that of the last entry if that is later.
    pub(crate) fn new(db: &'db rows::Transaction, now: u64) -> io::Result<Self> {
        let header = Header::read(db)?;
        let now = now.max(header.time);
        Ok(Self {
            db,
            header,
            now,
            is_outdated: false,
            work: 0,
            max_work: usize::MAX,
            written: 0,
            max_written: usize::MAX,
            delayed_deadlines: BTreeSet::new(),
        })
    }

    /// Runs `f`, and then stores the header if it has changed.
    pub(crate) fn update<T>(
        db: &'db rows::Transaction,
        f: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut keyspace = Self::new(db, /* now */ 0)?;
        let header = keyspace.header.clone();
        let result = f(&mut keyspace)?;
        if keyspace.header != header {
            keyspace.header.write(db)?;
        }
        Ok(result)
    }

    /// Runs `f` as one write with limits on its work and its size, and undoes it if it fails.
    pub(crate) fn atomically(&mut self, f: impl FnOnce(&mut Self) -> Result) -> Result {
        let header = self.header.clone();
        let now = self.now;
        self.max_work = self.work + MAX_WORK_BYTES;
        self.max_written = self.written + MAX_WRITTEN_BYTES;

        let result = self.db.savepoint(|| {
            let reply = f(self)?;
            self.check_written().map(|()| reply)
        });
        if result.is_err() {
            self.header = header;
        }

        self.now = now;
        self.max_work = usize::MAX;
        self.max_written = usize::MAX;
        self.delayed_deadlines.clear();
        self.header.version += 1;
        result
    }

    pub(super) fn add_work(&mut self, bytes: usize) -> Result<()> {
        self.work += ROW_OVERHEAD + bytes;
        if self.work > self.max_work {
            return Err(Failure::Abort(Reply::too_large("the accessed data", MAX_WORK_BYTES)));
        }
        self.check_written()
    }

    fn check_written(&self) -> Result<()> {
        if self.written > self.max_written {
            return Err(Failure::Abort(Reply::too_large("the written data", MAX_WRITTEN_BYTES)));
        }
        Ok(())
    }

    pub(super) fn get_row(&mut self, row_key: &[u8]) -> Result<Option<Bytes>> {
        let row = self.db.get(row_key)?;
        self.add_work(row_key.len() + row.as_ref().map_or(0, Bytes::len))?;
        Ok(row)
    }

    pub(super) fn put_row(&mut self, row_key: &[u8], row: &[u8]) {
        self.work += row.len();
        self.written += WRITE_OVERHEAD + row_key.len() + row.len();
        self.db.put(row_key, row);
    }

    fn delete_row(&mut self, row_key: &[u8]) {
        self.written += WRITE_OVERHEAD + row_key.len();
        self.db.delete(row_key);
    }

    /// Deletes any number of rows. The log gets only the two ends of the range.
    pub(super) fn clear_rows(&mut self, range: Range<Vec<u8>>) {
        self.written += WRITE_OVERHEAD + range.start.len() + range.end.len();
        self.db.clear_range(range);
    }

    pub(super) fn lookup<'a>(&mut self, key: &'a [u8]) -> Result<Lookup<'a>> {
        let row_key = hashed_key(ITEMS, key);
        let stored = self.get_row(&row_key)?.map(Item::decode).transpose()?;
        let is_expired = stored.as_ref().is_some_and(|item| self.is_expired(item));
        Ok(Lookup { key, row_key, stored, is_expired })
    }

    pub(super) fn is_expired(&mut self, item: &Item) -> bool {
        // A script sees its own writes, however late it is committed.
        if item.version == self.header.version {
            return false;
        }
        let Some(Expiry { deadline, .. }) = item.expiry else { return false };
        self.is_outdated |= self.header.time < deadline && deadline <= self.now;
        deadline <= self.header.time
    }

    /// A script takes effect at its commit, so a time to live must not count from earlier.
    pub(super) fn expiry_after(&mut self, ttl: Ttl) -> Expiry {
        if ttl.is_absolute || self.now >= self.header.time {
            return ttl.starting_at(self.now);
        }
        let expiry = ttl.starting_at(self.header.time);
        self.delayed_deadlines.insert(expiry.deadline);
        expiry
    }

    pub(super) fn store_value(&mut self, lookup: Lookup<'_>, value: Value, ttl: TtlChange) {
        let expiry = match ttl {
            TtlChange::Keep => lookup.item().and_then(|item| item.expiry),
            TtlChange::Clear => None,
            TtlChange::Set(ttl) if ttl.ms == 0 => {
                self.store(lookup, None);
                return;
            }
            TtlChange::Set(ttl) => Some(self.expiry_after(ttl)),
        };
        self.store(lookup, Some(Item { value, expiry, version: self.header.version }));
    }

    /// Replaces or deletes the item of a key, and the fields that only it refers to.
    pub(super) fn store(&mut self, lookup: Lookup<'_>, item: Option<Item>) {
        if let Some(Item { value: Value::Hash(old), .. }) = lookup.stored
            && !matches!(item, Some(Item { value: Value::Hash(new), .. }) if new.id == old.id)
        {
            self.clear_rows(old.range());
        }
        self.store_keeping_fields(lookup, item);
    }

    pub(super) fn store_keeping_fields(&mut self, lookup: Lookup<'_>, item: Option<Item>) {
        let Lookup { key, row_key, stored, .. } = lookup;
        let old_deadline = stored.as_ref().and_then(Item::deadline);
        let new_deadline = item.as_ref().and_then(Item::deadline);
        if old_deadline != new_deadline {
            self.move_in_expiry_index(key, old_deadline, new_deadline);
        }
        self.header.count += u64::from(item.as_ref().is_some_and(Item::exists));
        self.header.count -= u64::from(stored.as_ref().is_some_and(Item::exists));
        match item {
            Some(item) => self.put_row(&row_key, &item.encode()),
            None => self.delete_row(&row_key),
        }
    }

    fn move_in_expiry_index(&mut self, key: &[u8], from: Option<u64>, to: Option<u64>) {
        if let Some(deadline) = from {
            self.delete_row(&row_key(EXPIRY_INDEX, deadline, key));
        }
        if let Some(deadline) = to {
            self.put_row(&row_key(EXPIRY_INDEX, deadline, key), &[]);
            if self.header.next_deadline.is_none_or(|next| deadline < next) {
                self.header.next_deadline = Some(deadline);
            }
        }
    }

    /// Deletes all keys.
    pub(super) fn clear(&mut self) {
        if self.header.count > 0 {
            self.db.clear_range(ITEMS..);
            self.header.count = 0;
            self.header.next_deadline = None;
        }
    }

    /// Sets the time. If it has advanced, deletes a batch of expired keys, the oldest first.
    pub(crate) fn advance_time(&mut self, now: u64) -> io::Result<()> {
        let has_advanced = self.header.time < now;
        self.header.time = now;
        let due = self.header.next_deadline.take_if(|next| has_advanced && *next <= now);
        let Some(first_deadline) = due else { return Ok(()) };

        let start = row_key(EXPIRY_INDEX, first_deadline, &[]);
        for (deleted, row) in self.db.range(&start[..]..).enumerate() {
            let (row_key, _) = row?;
            let (deadline, key) = split_row_key(EXPIRY_INDEX, &row_key)?;
            let is_full = deleted == EXPIRY_BATCH_KEYS
                || self.work > EXPIRY_BATCH_BYTES
                || self.written > EXPIRY_BATCH_WRITTEN_BYTES;
            if deadline > now || is_full {
                self.header.next_deadline = Some(deadline);
                // The next scan skips a cleared range in one step, unlike single deletions.
                self.db.clear_range(&start[..]..&row_key[..]);
                break;
            }
            match self.lookup(&key) {
                Ok(lookup) => self.store(lookup, None),
                Err(Failure::Io(error)) => return Err(error),
                // A lookup can otherwise only exceed a limit, and none is set here.
                Err(_) => {}
            }
        }
        Ok(())
    }
}
