//! Executes writes, with the semantics of Redis.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::layout::{ITEMS, Item, SCRIPTS, Value, script_key};
use super::state::{Keyspace, ROW_OVERHEAD, Result};
use crate::api::{
    Amount, Condition, ExpireCondition, Expiry, Scan, SetReply, Ttl, TtlChange, Write,
};
use crate::limits::{MAX_SCRIPT_CACHE_BYTES, MAX_VALUE_BYTES};
use crate::resp::{Reply, parse_float, parse_integer};

/// The maximum number of keys that one [`Write::Prune`] examines.
const PRUNE_PAGE_KEYS: u64 = 1000;

/// The new value of a key and the reply, or the reply alone if the key stays as it is.
type Update = std::result::Result<(Bytes, Reply), Reply>;

impl Keyspace<'_> {
    pub(super) fn write(&mut self, write: Write) -> Result {
        match write {
            Write::Put(key, value) => self.put(&key, value),
            Write::Set { key, value, condition, ttl, reply } => {
                self.set(&key, value, &condition, ttl, reply)
            }
            Write::SetMany { pairs, only_if_absent } => self.set_many(pairs, only_if_absent),
            Write::GetDelete(key) => Ok(self.delete_if(&key, |_| true)?.into()),
            Write::GetExpire(key, ttl) => {
                let value = self.lookup(&key)?.string()?;
                self.change_ttl_if(&key, ttl, |_| ttl != TtlChange::Keep)?;
                Ok(value.into())
            }
            Write::Append(key, suffix) => self.modify(&key, |old| {
                let old = old.unwrap_or_default();
                overwrite(old, old.len() as u64, &suffix)
            }),
            Write::SetRange { key, offset, value } => self.modify(&key, |old| {
                let old = old.unwrap_or_default();
                if value.is_empty() {
                    Err(Reply::count(old.len()))
                } else {
                    overwrite(old, offset, &value)
                }
            }),
            Write::Increment(key, amount) => self.modify(&key, |old| increment(old, amount)),
            Write::Delete(keys) => self.delete(&keys),
            Write::DeleteIfEqual(key, expected) => {
                Ok(self.delete_if(&key, |value| value == expected)?.is_some().into())
            }
            Write::Rename { from, to, only_if_absent } => self.rename(&from, &to, only_if_absent),
            Write::Expire(key, ttl, conditions) => self.expire(&key, ttl, &conditions),
            Write::Persist(key) => self.change_ttl_if(&key, TtlChange::Clear, |old| old.is_some()),
            Write::Flush => {
                self.clear();
                Ok(Reply::Ok)
            }
            Write::Hash(key, write) => self.write_hash(&key, write),
            Write::Watch(keys) => Self::collect_replies(keys.iter().map(|key| self.watch(key))),
            Write::Transaction(watched, operations) => self.transaction(&watched, operations),
            Write::Replay(replay) => self.replay(replay),
            Write::StoreScript(sha, source) => self.store_script(&script_key(&sha), &source),
            Write::FlushScripts => {
                self.clear_scripts();
                Ok(Reply::Ok)
            }
            Write::Prune { keep, cursor } => self.prune(&keep, cursor),
        }
    }

    fn clear_scripts(&mut self) {
        self.db.clear_prefix(SCRIPTS);
        self.header.script_bytes = 0;
    }

    fn prune(&mut self, keep: &RangeInclusive<usize>, cursor: u64) -> Result {
        // Only the first shard stores scripts.
        if cursor == 0 && !keep.contains(&0) {
            self.clear_scripts();
        }
        let page = Scan { cursor, count: PRUNE_PAGE_KEYS, ..Scan::default() };
        let (next, rows) = self.scan(ITEMS, &page)?;
        for (key, _) in rows {
            if !keep.contains(&usize::from(resp_rs::cluster::hash_slot(&key))) {
                let lookup = self.lookup(&key)?;
                self.store(lookup, None);
            }
        }
        Ok(Reply::count(next))
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result {
        self.set(key, value, &Condition::Always, TtlChange::Clear, SetReply::Status)
    }

    fn set(
        &mut self,
        key: &[u8],
        value: Bytes,
        condition: &Condition,
        ttl: TtlChange,
        reply: SetReply,
    ) -> Result {
        let lookup = self.lookup(key)?;
        let holds = match condition {
            Condition::Always => true,
            Condition::Absent => lookup.item().is_none(),
            Condition::Present => lookup.item().is_some(),
            Condition::Equal(expected) => lookup.string()?.as_ref() == Some(expected),
        };
        let reply = match reply {
            SetReply::Status if holds => Reply::Ok,
            SetReply::Status => Reply::Null,
            SetReply::Flag => holds.into(),
            SetReply::Previous => lookup.string()?.into(),
        };
        if holds {
            self.store_value(lookup, Value::String(value), ttl);
        }
        Ok(reply)
    }

    fn set_many(&mut self, pairs: Vec<(Bytes, Bytes)>, only_if_absent: bool) -> Result {
        if only_if_absent {
            // Read a repeated key only once, because it may hold a large expired value.
            let keys: BTreeSet<_> = pairs.iter().map(|(key, _)| key).collect();
            for key in keys {
                if self.lookup(key)?.item().is_some() {
                    return Ok(false.into());
                }
            }
        }
        for (key, value) in pairs {
            self.put(&key, value)?;
        }
        Ok(if only_if_absent { true.into() } else { Reply::Ok })
    }

    /// Replaces a string with a function of it, and keeps the expiry.
    fn modify(&mut self, key: &[u8], f: impl FnOnce(Option<&[u8]>) -> Update) -> Result {
        let lookup = self.lookup(key)?;
        let (value, reply) = f(lookup.string()?.as_deref())?;
        self.store_value(lookup, Value::String(value), TtlChange::Keep);
        Ok(reply)
    }

    fn delete(&mut self, keys: &[Bytes]) -> Result {
        let mut count = 0;
        for key in keys {
            let lookup = self.lookup(key)?;
            count += i64::from(lookup.item().is_some());
            // An expired item goes too, so that a repeated key does not read it each time.
            if lookup.item().is_some() || lookup.is_expired {
                self.store(lookup, None);
            }
        }
        Ok(Reply::Integer(count))
    }

    /// Deletes a string if it satisfies `condition`, and then returns it.
    fn delete_if(
        &mut self,
        key: &[u8],
        condition: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Bytes>> {
        let lookup = self.lookup(key)?;
        let value = lookup.string()?.filter(|value| condition(value));
        if value.is_some() {
            self.store(lookup, None);
        }
        Ok(value)
    }

    /// Changes the expiry of a key if it satisfies `condition`, and returns whether it has.
    fn change_ttl_if(
        &mut self,
        key: &[u8],
        ttl: TtlChange,
        condition: impl FnOnce(Option<Expiry>) -> bool,
    ) -> Result {
        let lookup = self.lookup(key)?;
        let Some(item) = lookup.item().filter(|item| condition(item.expiry)).cloned() else {
            return Ok(false.into());
        };
        self.store_value(lookup, item.value, ttl);
        Ok(true.into())
    }

    fn expire(&mut self, key: &[u8], ttl: Ttl, conditions: &[ExpireCondition]) -> Result {
        let new = self.expiry_after(ttl);
        let all_hold = |old: Option<Expiry>| {
            let order = match old {
                None => Ordering::Less,
                // The same absolute time converts to a slightly different deadline each time.
                Some(old) if old.unix_ms == new.unix_ms => Ordering::Equal,
                Some(old) => new.deadline.cmp(&old.deadline),
            };
            conditions.iter().all(|condition| match condition {
                ExpireCondition::Permanent => old.is_none(),
                ExpireCondition::Expiring => old.is_some(),
                ExpireCondition::Later => order.is_gt(),
                ExpireCondition::Earlier => order.is_lt(),
            })
        };
        self.change_ttl_if(key, TtlChange::Set(ttl), all_hold)
    }

    fn rename(&mut self, from: &[u8], to: &[u8], only_if_absent: bool) -> Result {
        let source = self.lookup(from)?;
        let target = self.lookup(to)?;
        let item = source.item().cloned().ok_or_else(|| Reply::error("no such key"))?;
        if only_if_absent && target.item().is_some() {
            return Ok(false.into());
        }
        if from != to {
            self.store_keeping_fields(source, None);
            self.store(target, Some(Item { version: self.header.version, ..item }));
        }
        Ok(if only_if_absent { true.into() } else { Reply::Ok })
    }

    /// Stores a script. If there is no room, it replaces all others.
    fn store_script(&mut self, row_key: &[u8], source: &[u8]) -> Result {
        if self.get_row(row_key)?.is_none() {
            if self.header.script_bytes > MAX_SCRIPT_CACHE_BYTES {
                self.write(Write::FlushScripts)?;
            }
            self.put_row(row_key, source);
            self.header.script_bytes += ROW_OVERHEAD + source.len();
        }
        Ok(Reply::Ok)
    }
}

/// Writes `part` at `offset`, and pads the value with zeros if it is shorter.
fn overwrite(old: &[u8], offset: u64, part: &[u8]) -> Update {
    let end = offset.saturating_add(part.len() as u64);
    let Some(end) = usize::try_from(end).ok().filter(|end| *end <= MAX_VALUE_BYTES) else {
        let message = format!("string exceeds maximum allowed size ({MAX_VALUE_BYTES} bytes)");
        return Err(Reply::error(message));
    };
    // Without optimizations, `resize` takes long enough for a script's request to time out.
    let mut value = vec![0; end.max(old.len())];
    value[..old.len()].copy_from_slice(old);
    value[end - part.len()..end].copy_from_slice(part);
    let reply = Reply::count(value.len());
    Ok((value.into(), reply))
}

pub(super) fn increment(old: Option<&[u8]>, amount: Amount) -> Update {
    match amount {
        Amount::Integer(amount) => increment_integer(old, amount),
        Amount::Float(amount) => increment_float(old, amount),
    }
}

fn increment_integer(old: Option<&[u8]>, amount: i64) -> Update {
    let old = old.map_or(Some(0), parse_integer);
    let old = old.ok_or_else(|| Reply::error("value is not an integer or out of range"))?;
    let new = old.checked_add(amount);
    let new = new.ok_or_else(|| Reply::error("increment or decrement would overflow"))?;
    Ok((new.to_string().into(), Reply::Integer(new)))
}

fn increment_float(old: Option<&[u8]>, amount: f64) -> Update {
    let old = old.map_or(Some(0.0), parse_float);
    let old = old.ok_or_else(|| Reply::error("value is not a valid float"))?;
    // Adding zero turns -0 into 0.
    let new = old + amount + 0.0;
    if !new.is_finite() {
        return Err(Reply::error("increment would produce NaN or Infinity"));
    }
    let value = Bytes::from(new.to_string());
    Ok((value.clone(), Reply::Bulk(value)))
}
