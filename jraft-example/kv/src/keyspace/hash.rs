//! Executes the commands on hashes, which have a row for each field.

use std::ops::Range;

use bytes::Bytes;

use super::layout::{Fields, Value, hashed_key, split_row_key};
use super::state::{Keyspace, Result};
use super::write::increment;
use crate::api::{HashRead, HashWrite, TtlChange};
use crate::limits::MAX_MESSAGE_BYTES;
use crate::resp::Reply;

/// The work of finding the neighbours of a row.
const SEEK_WORK: usize = 512;

impl Keyspace<'_> {
    pub(super) fn read_hash(&mut self, key: &[u8], read: &HashRead) -> Result {
        let fields = self.lookup(key)?.fields()?.unwrap_or_default();
        let mut get = |name| self.get_row(&hashed_key(&fields.prefix(), name));
        Ok(match read {
            HashRead::Get(name) => get(name)?.into(),
            HashRead::GetMany(names) => {
                Self::collect_replies(names.iter().map(|name| Ok(get(name)?.into())))?
            }
            HashRead::Exists(name) => get(name)?.is_some().into(),
            HashRead::Length(name) => Reply::count(get(name)?.map_or(0, |value| value.len())),
            HashRead::Count => Reply::count(fields.count),
            HashRead::All => Reply::Map(self.all_fields(fields, |name, value| (name, value))?),
            HashRead::Names => Reply::Array(self.all_fields(fields, |name, _| Reply::Bulk(name))?),
            HashRead::Values => Reply::Array(self.all_fields(fields, |_, value| value)?),
            HashRead::Scan(scan) => {
                let (next, rows) = self.scan(&fields.prefix(), scan)?;
                let words = rows.into_iter().flat_map(|(name, value)| [name, value]);
                let page = Reply::Array(words.map(Reply::Bulk).collect());
                Reply::Array(vec![Reply::string(next), page])
            }
        })
    }

    fn all_fields<T>(&mut self, fields: Fields, select: fn(Bytes, Reply) -> T) -> Result<Vec<T>> {
        let prefix = fields.prefix();
        let max_work = self.work + MAX_MESSAGE_BYTES;
        let mut all = Vec::new();
        for row in self.db.prefix(&prefix) {
            let (row_key, value) = row?;
            let (_, name) = split_row_key(&prefix, &row_key)?;
            self.add_work(name.len() + value.len())?;
            if self.work > max_work {
                return Err(Reply::error("the hash is too large for one reply: use HSCAN").into());
            }
            all.push(select(name, Reply::Bulk(value)));
        }
        Ok(all)
    }

    pub(super) fn write_hash(&mut self, key: &[u8], write: HashWrite) -> Result {
        let lookup = self.lookup(key)?;
        let mut fields = match lookup.fields()? {
            Some(fields) => fields,
            None => {
                self.header.last_fields_id += 1;
                Fields { id: self.header.last_fields_id, count: 0 }
            }
        };

        let (reply, has_changed) = self.write_fields(&mut fields, write)?;
        if has_changed {
            match fields.count {
                0 => self.store(lookup, None),
                _ => self.store_value(lookup, Value::Hash(fields), TtlChange::Keep),
            }
        }
        Ok(reply)
    }

    /// Clears the whole range between the neighbours of a field. A scan steps over each single
    /// deletion that is still buffered, and the limit on work cannot count those steps.
    fn delete_field(&mut self, fields: Fields, row_key: &[u8]) -> Result<()> {
        let Range { start, end } = fields.range();
        let before = self.db.range(&start[..]..row_key).next_back().transpose()?;
        let after = self.db.range(row_key..&end[..]).nth(1).transpose()?;
        let neighbours = before.iter().chain(&after);
        let bytes: usize = neighbours.map(|(key, value)| key.len() + value.len()).sum();

        // The range starts at the lowest key that is greater than the previous one.
        let start = before.map_or(start, |(key, _)| [&key[..], &[0]].concat());
        let end = after.map_or(end, |(key, _)| key.into());
        self.clear_rows(start..end);
        self.add_work(SEEK_WORK + bytes)
    }

    /// Returns the reply, and whether a field was written.
    fn write_fields(&mut self, fields: &mut Fields, write: HashWrite) -> Result<(Reply, bool)> {
        let prefix = fields.prefix();
        let old_count = fields.count;
        match write {
            HashWrite::Set { pairs, only_if_absent, returns_ok } => {
                for (name, value) in pairs {
                    let row_key = hashed_key(&prefix, &name);
                    let is_new = self.get_row(&row_key)?.is_none();
                    if is_new || !only_if_absent {
                        self.put_row(&row_key, &value);
                    }
                    fields.count += u64::from(is_new);
                }
                let added = fields.count - old_count;
                let reply = if returns_ok { Reply::Ok } else { Reply::count(added) };
                Ok((reply, added > 0 || !only_if_absent))
            }
            HashWrite::Increment(name, amount) => {
                let row_key = hashed_key(&prefix, &name);
                let old = self.get_row(&row_key)?;
                let (value, reply) = increment(old.as_deref(), amount)?;
                self.put_row(&row_key, &value);
                fields.count += u64::from(old.is_none());
                Ok((reply, true))
            }
            HashWrite::Delete(names) => {
                for row_key in names.iter().map(|name| hashed_key(&prefix, name)) {
                    if self.get_row(&row_key)?.is_some() {
                        self.delete_field(*fields, &row_key)?;
                        fields.count -= 1;
                    }
                }
                Ok((Reply::count(old_count - fields.count), fields.count < old_count))
            }
        }
    }
}
