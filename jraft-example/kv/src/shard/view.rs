//! A consistent view of a shard, and the reads on it.

use std::cell::Cell;
use std::io::Result;

use bytes::Bytes;
use jraft_db::rows;

use super::api::Read;
use super::layout::{Header, Item, item_key, items_from, split_row_key};
use super::pattern;
use crate::limits::{MAX_EXISTS_BYTES, MAX_MESSAGE_BYTES};
use crate::resp::Reply;

/// A batch of reads and a page of `SCAN` end once they have read this much.
const PAGE_BYTES: usize = 1 << 20;
/// A page of `SCAN` also ends once matching may have taken this many steps.
const MAX_MATCH_STEPS: usize = 16 << 20;

/// The state of a shard after one log entry. Later writes do not affect it. All methods block.
pub(super) struct View<'db> {
    db: &'db rows::View,
    pub(super) header: Header,
}

impl<'db> View<'db> {
    pub(super) fn new(db: &'db rows::View) -> Result<Self> {
        Ok(Self { db, header: Header::read(db)? })
    }

    /// Executes a prefix of `batch`. `now` is this replica's estimate of the group time.
    ///
    /// Only the time in the log expires a key, so that a key that one client has seen expire cannot
    /// reappear for another. The second result is whether a key has expired by `now` only. The
    /// caller must then advance the time in the log, and read again.
    pub(super) fn execute_batch(&self, batch: &[Read], now: u64) -> Result<(Vec<Reply>, bool)> {
        let reads = Reads { view: self, now, bytes: Cell::new(0), is_outdated: Cell::new(false) };
        let mut replies = Vec::with_capacity(batch.len());
        for read in batch {
            replies.push(reads.execute(read)?);
            if reads.bytes.get() >= PAGE_BYTES {
                break;
            }
        }
        Ok((replies, reads.is_outdated.get()))
    }
}

/// The execution of one batch of reads.
struct Reads<'a> {
    view: &'a View<'a>,
    now: u64,
    /// The bytes read so far.
    bytes: Cell<usize>,
    is_outdated: Cell<bool>,
}

impl Reads<'_> {
    fn execute(&self, read: &Read) -> Result<Reply> {
        Ok(match read {
            Read::Get(key) => self.value(key)?.into(),
            Read::GetMany(keys) => self.get_many(keys)?,
            Read::GetRange { key, start, end } => {
                Reply::Bulk(substring(&self.value(key)?.unwrap_or_default(), *start, *end))
            }
            Read::Length(key) => Reply::count(self.value(key)?.map_or(0, |value| value.len())),
            Read::Exists(keys) => self.count_existing(keys)?,
            Read::Type(key) => Reply::Status(self.item(key)?.map_or("none", |_| "string").into()),
            Read::Ttl { key, absolute, in_seconds } => self.ttl(key, *absolute, *in_seconds)?,
            Read::Scan { from, count, pattern } => self.scan(*from, *count, pattern.as_deref())?,
            Read::Count => Reply::count(self.view.header.count),
        })
    }

    fn item(&self, key: &[u8]) -> Result<Option<Item>> {
        self.bytes.update(|bytes| bytes + key.len() + size_of::<Reply>());
        self.view.db.get(item_key(key))?.map_or(Ok(None), |row| self.decode(row))
    }

    fn value(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.item(key)?.map(|item| item.value))
    }

    /// Returns the item in `row`, unless it has expired.
    fn decode(&self, row: Bytes) -> Result<Option<Item>> {
        self.bytes.update(|bytes| bytes + row.len());
        let item = Some(Item::decode(row)?).filter(|item| !item.is_expired(self.view.header.time));
        if item.as_ref().is_some_and(|item| item.is_expired(self.now)) {
            self.is_outdated.set(true);
        }
        Ok(item)
    }

    fn count_existing(&self, keys: &[Bytes]) -> Result<Reply> {
        let mut count = 0;
        for key in keys {
            // A lookup reads the value too.
            if self.bytes.get() > MAX_EXISTS_BYTES {
                return Ok(Reply::error(
                    "the values are too large to check at once: use fewer keys",
                ));
            }
            count += i64::from(self.item(key)?.is_some());
        }
        Ok(Reply::Integer(count))
    }

    fn get_many(&self, keys: &[Bytes]) -> Result<Reply> {
        let (mut values, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            let value = self.value(key)?;
            bytes += value.as_ref().map_or(0, Bytes::len);
            if bytes > MAX_MESSAGE_BYTES {
                let message = format!("the reply exceeds the limit of {MAX_MESSAGE_BYTES} bytes");
                return Ok(Reply::error(message));
            }
            values.push(value.into());
        }
        Ok(Reply::Array(values))
    }

    fn ttl(&self, key: &[u8], absolute: bool, in_seconds: bool) -> Result<Reply> {
        let Some(item) = self.item(key)? else { return Ok(Reply::Integer(-2)) };
        let Some(expiry) = item.expiry else { return Ok(Reply::Integer(-1)) };
        let remaining = expiry.deadline.saturating_sub(self.now.max(self.view.header.time));
        let ms = if absolute { expiry.unix_ms.try_into().unwrap_or(0) } else { remaining };
        Ok(Reply::count(if in_seconds { ms.saturating_add(500) / 1000 } else { ms }))
    }

    fn scan(&self, from: u64, count: u64, pattern: Option<&[u8]>) -> Result<Reply> {
        let mut reply = vec![Reply::Integer(0)];
        let (mut steps, mut previous_hash) = (0, None);
        for (examined, row) in (0..).zip(self.view.db.range(items_from(from))) {
            let (row_key, row) = row?;
            let (hash, key) = split_row_key(&row_key)?;
            let is_full =
                examined >= count || self.bytes.get() >= PAGE_BYTES || steps >= MAX_MATCH_STEPS;
            // A cursor cannot point between two keys with the same hash.
            if is_full && previous_hash.is_some_and(|previous| previous != hash) {
                reply[0] = Reply::count(hash);
                break;
            }
            previous_hash = Some(hash);
            steps += key.len() * pattern.map_or(0, <[u8]>::len);
            self.bytes.update(|bytes| bytes + key.len() + size_of::<Reply>());
            if self.decode(row)?.is_some() && pattern.is_none_or(|it| pattern::matches(it, key)) {
                reply.push(Reply::Bulk(Bytes::copy_from_slice(key)));
            }
        }
        // Matching counts towards the batch too.
        self.bytes.update(|bytes| bytes + steps / (MAX_MATCH_STEPS / PAGE_BYTES));
        Ok(Reply::Array(reply))
    }
}

/// Returns the bytes from `start` to `end` inclusive, as `GETRANGE` does.
fn substring(value: &Bytes, start: i64, end: i64) -> Bytes {
    let index = |offset: i64| {
        let distance = usize::try_from(offset.unsigned_abs()).unwrap_or(usize::MAX);
        if offset < 0 { value.len().saturating_sub(distance) } else { distance }
    };
    let range = index(start)..index(end).saturating_add(1).min(value.len());
    let is_reversed = start < 0 && end < 0 && start > end;
    if range.is_empty() || is_reversed { Bytes::new() } else { value.slice(range) }
}
