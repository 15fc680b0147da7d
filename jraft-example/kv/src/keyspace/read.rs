//! Executes reads, with the semantics of Redis.

use std::io;

use bytes::Bytes;

use super::layout::{ITEMS, Item, row_key, script_key, split_row_key};
use super::pattern;
use super::state::{Failure, Keyspace, Result};
use crate::api::{Read, Scan};
use crate::limits::MAX_WORK_BYTES;
use crate::resp::Reply;

/// A batch of reads and a page of a scan end after this much work.
const PAGE_BYTES: usize = 1 << 20;
/// The steps of matching a pattern that count as one byte of work.
const MATCH_STEPS_PER_BYTE: usize = 16;

impl Keyspace<'_> {
    /// Executes a prefix of `batch`. If the keyspace is outdated afterwards, the caller must
    /// advance the time in the log, and read again.
    pub(crate) fn read_batch(&mut self, batch: &[Read]) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::with_capacity(batch.len());
        for read in batch {
            self.max_work = self.work + MAX_WORK_BYTES;
            replies.extend(Failure::resolve(self.read(read))?);
            if self.work >= PAGE_BYTES {
                break;
            }
        }
        Ok(replies)
    }

    pub(super) fn read(&mut self, read: &Read) -> Result {
        Ok(match read {
            Read::Get(key) => self.lookup(key)?.string()?.into(),
            Read::GetMany(keys) => {
                let get = |key: &Bytes| Ok(self.lookup(key)?.string().unwrap_or(None).into());
                Self::collect_replies(keys.iter().map(get))?
            }
            Read::GetRange { key, start, end } => {
                let value = self.lookup(key)?.string()?.unwrap_or_default();
                Reply::Bulk(substring(&value, *start, *end))
            }
            Read::Length(key) => {
                Reply::count(self.lookup(key)?.string()?.map_or(0, |value| value.len()))
            }
            Read::Exists(keys) => {
                let mut count = 0;
                for key in keys {
                    count += i64::from(self.lookup(key)?.item().is_some());
                }
                Reply::Integer(count)
            }
            Read::Type(key) => {
                Reply::Status(self.lookup(key)?.item().map_or("none", Item::type_name).into())
            }
            Read::Ttl { key, absolute, in_seconds } => self.ttl(key, *absolute, *in_seconds)?,
            Read::Scan(scan) => self.scan_keys(scan)?,
            Read::Count => Reply::count(self.header.count),
            Read::Hash(key, read) => self.read_hash(key, read)?,
            Read::IsUnchanged(watched) => self.is_unchanged(watched)?.into(),
            Read::Script(sha) => self.get_row(&script_key(sha))?.into(),
        })
    }

    fn ttl(&mut self, key: &[u8], absolute: bool, in_seconds: bool) -> Result {
        let lookup = self.lookup(key)?;
        let Some(item) = lookup.item() else { return Ok(Reply::Integer(-2)) };
        let Some(expiry) = item.expiry else { return Ok(Reply::Integer(-1)) };
        let is_delayed = self.delayed_deadlines.contains(&expiry.deadline);
        let now = if is_delayed { self.header.time } else { self.now };
        let remaining = expiry.deadline.saturating_sub(now);
        let ms = if absolute { expiry.unix_ms.try_into().unwrap_or(0) } else { remaining };
        Ok(Reply::count(if in_seconds { ms.saturating_add(500) / 1000 } else { ms }))
    }

    fn scan_keys(&mut self, scan: &Scan) -> Result {
        let (next, rows) = self.scan(ITEMS, scan)?;
        let mut reply = vec![Reply::count(next)];
        for (key, row) in rows {
            let item = Item::decode(row)?;
            let has_type = scan.type_name.as_ref().is_none_or(|wanted| wanted == item.type_name());
            if has_type && item.exists() && !self.is_expired(&item) {
                reply.push(Reply::Bulk(key));
            }
        }
        Ok(Reply::Array(reply))
    }

    /// Returns the cursor of the next page, or 0 at the end, and the matching names and rows.
    pub(super) fn scan(
        &mut self,
        prefix: &[u8],
        scan: &Scan,
    ) -> Result<(u64, Vec<(Bytes, Bytes)>)> {
        let range = row_key(prefix, scan.cursor, &[])..row_key(prefix, u64::MAX, &[]);
        let max_work = self.work + PAGE_BYTES;
        let mut rows = Vec::new();
        let mut previous_hash: Option<u64> = None;
        for (examined, row) in (0..).zip(self.db.range(range)) {
            let (row_key, row) = row?;
            let (hash, name) = split_row_key(prefix, &row_key)?;
            let is_full = examined >= scan.count || self.work >= max_work;
            // A cursor cannot point between two names with the same hash.
            if is_full && previous_hash.is_some_and(|previous| previous != hash) {
                self.add_work(row.len())?;
                return Ok((hash, rows));
            }
            previous_hash = Some(hash);

            let steps = name.len() * scan.pattern.as_ref().map_or(0, Bytes::len);
            self.add_work(name.len() + row.len() + steps / MATCH_STEPS_PER_BYTE)?;
            if scan.pattern.as_ref().is_none_or(|glob| pattern::matches(glob, &name)) {
                rows.push((name, row));
            }
        }
        Ok((0, rows))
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
