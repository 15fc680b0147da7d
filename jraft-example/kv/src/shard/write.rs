//! Executes writes, with the semantics of Redis.

use std::cmp::Ordering;
use std::io::Result;

use bytes::Bytes;

use super::api::{Condition, ExpireCondition, Expiry, SetReply, Ttl, TtlChange, Write};
use super::layout::Item;
use super::transaction::{Lookup, Transaction};
use crate::limits::MAX_VALUE_BYTES;
use crate::resp::{Reply, parse_float, parse_integer};

/// A batch ends once its replies reach this size. The library stores replies of up to 64 KiB, so
/// that a retry after a failover can return them.
const MAX_REPLY_BYTES: usize = 48 << 10;
/// A batch ends once it has read and written this much. A short `SETRANGE` can write megabytes.
const MAX_WORK_BYTES: usize = 2 << 20;

/// The new value of a key and the reply, or the reply alone if the key stays as it is.
type Update = std::result::Result<(Bytes, Reply), Reply>;

impl Transaction<'_> {
    /// Executes a prefix of `batch`. Its length is the same on every replica.
    pub(super) fn execute_batch(&mut self, batch: Vec<Write>) -> Result<Vec<Reply>> {
        let (max_work, mut reply_bytes) = (self.work + MAX_WORK_BYTES, 0);
        let mut replies = Vec::with_capacity(batch.len());
        for write in batch {
            // If a reply is too large to be stored, a failover should affect no other command.
            if !replies.is_empty() && reply_bytes + self.returned_bytes(&write)? > MAX_REPLY_BYTES {
                break;
            }
            let reply = self.execute(write)?;
            reply_bytes += reply.size();
            replies.push(reply);
            if reply_bytes >= MAX_REPLY_BYTES || self.work >= max_work {
                break;
            }
        }
        Ok(replies)
    }

    /// Returns the length of the value that the reply to `write` will contain, if any.
    fn returned_bytes(&mut self, write: &Write) -> Result<usize> {
        match write {
            Write::Set { key, reply: SetReply::Previous, .. }
            | Write::GetDelete(key)
            | Write::GetExpire(key, _) => Ok(self.lookup(key)?.value().map_or(0, |it| it.len())),
            _ => Ok(0),
        }
    }

    fn execute(&mut self, write: Write) -> Result<Reply> {
        match write {
            Write::Put(key, value) => {
                self.put(&key, Item { value, expiry: None }).map(|()| Reply::Ok)
            }
            Write::Set { key, value, condition, ttl, reply } => {
                self.set(&key, value, &condition, ttl, reply)
            }
            Write::SetMany { pairs, only_if_absent } => self.set_many(pairs, only_if_absent),
            Write::GetDelete(key) => Ok(self.delete_if(&key, |_| true)?.into()),
            Write::GetExpire(key, ttl) => Ok(self.change_ttl_if(&key, ttl, |_| true)?.into()),
            Write::Append(key, suffix) => self.update(&key, |old| {
                let old = old.unwrap_or_default();
                overwrite(old, old.len() as u64, &suffix)
            }),
            Write::SetRange { key, offset, value } => self.update(&key, |old| {
                let old = old.unwrap_or_default();
                if value.is_empty() {
                    Err(Reply::count(old.len()))
                } else {
                    overwrite(old, offset, &value)
                }
            }),
            Write::Increment(key, amount) => self.update(&key, |old| increment(old, amount)),
            Write::IncrementFloat(key, by) => self.update(&key, |old| increment_float(old, by)),
            Write::Delete(keys) => {
                let delete = |key: &Bytes| Ok(i64::from(self.delete_if(key, |_| true)?.is_some()));
                keys.iter().map(delete).sum::<Result<_>>().map(Reply::Integer)
            }
            Write::DeleteIfEqual(key, expected) => {
                Ok(self.delete_if(&key, |value| value == expected)?.is_some().into())
            }
            Write::Rename { from, to, only_if_absent } => self.rename(&from, &to, only_if_absent),
            Write::Expire(key, ttl, conditions) => self.expire(&key, ttl, &conditions),
            Write::Persist(key) => Ok(self
                .change_ttl_if(&key, TtlChange::Clear, |old| old.is_some())?
                .is_some()
                .into()),
            Write::Flush => {
                self.clear();
                Ok(Reply::Ok)
            }
        }
    }

    fn put(&mut self, key: &[u8], item: Item) -> Result<()> {
        let lookup = self.lookup(key)?;
        self.store(lookup, Some(item));
        Ok(())
    }

    fn store_value(&mut self, lookup: Lookup<'_>, value: Bytes, ttl: TtlChange) {
        let expiry = match ttl {
            TtlChange::Keep => lookup.item.as_ref().and_then(|item| item.expiry),
            TtlChange::Clear => None,
            TtlChange::Set(ttl) => Some(ttl.starting_at(self.header.time)),
        };
        self.store(lookup, Some(Item { value, expiry }));
    }

    fn set(
        &mut self,
        key: &[u8],
        value: Bytes,
        condition: &Condition,
        ttl: TtlChange,
        reply: SetReply,
    ) -> Result<Reply> {
        let lookup = self.lookup(key)?;
        let previous = lookup.value();
        let holds = match condition {
            Condition::Always => true,
            Condition::Absent => previous.is_none(),
            Condition::Present => previous.is_some(),
            Condition::Equal(expected) => previous.as_ref() == Some(expected),
        };
        if holds {
            self.store_value(lookup, value, ttl);
        }
        Ok(match reply {
            SetReply::Status if holds => Reply::Ok,
            SetReply::Status => Reply::Null,
            SetReply::Flag => holds.into(),
            SetReply::Previous => previous.into(),
        })
    }

    fn set_many(&mut self, pairs: Vec<(Bytes, Bytes)>, only_if_absent: bool) -> Result<Reply> {
        for (key, _) in pairs.iter().filter(|_| only_if_absent) {
            if self.lookup(key)?.item.is_some() {
                return Ok(false.into());
            }
        }
        for (key, value) in pairs {
            self.put(&key, Item { value, expiry: None })?;
        }
        Ok(if only_if_absent { true.into() } else { Reply::Ok })
    }

    /// Replaces the value of a key with a function of it, and keeps the expiry.
    fn update(&mut self, key: &[u8], f: impl FnOnce(Option<&[u8]>) -> Update) -> Result<Reply> {
        let lookup = self.lookup(key)?;
        Ok(match f(lookup.value().as_deref()) {
            Ok((value, reply)) => {
                self.store_value(lookup, value, TtlChange::Keep);
                reply
            }
            Err(reply) => reply,
        })
    }

    /// Deletes a key if its value satisfies `condition`, and then returns the value.
    fn delete_if(
        &mut self,
        key: &[u8],
        condition: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Bytes>> {
        let lookup = self.lookup(key)?;
        let value = lookup.value().filter(|value| condition(value));
        if value.is_some() {
            self.store(lookup, None);
        }
        Ok(value)
    }

    /// Changes the expiry of a key if it satisfies `condition`, and then returns the value.
    fn change_ttl_if(
        &mut self,
        key: &[u8],
        ttl: TtlChange,
        condition: impl FnOnce(Option<Expiry>) -> bool,
    ) -> Result<Option<Bytes>> {
        let lookup = self.lookup(key)?;
        let Some(item) = lookup.item.clone().filter(|item| condition(item.expiry)) else {
            return Ok(None);
        };
        self.store_value(lookup, item.value.clone(), ttl);
        Ok(Some(item.value))
    }

    fn expire(&mut self, key: &[u8], ttl: Ttl, conditions: &[ExpireCondition]) -> Result<Reply> {
        let new = ttl.starting_at(self.header.time);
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
        Ok(self.change_ttl_if(key, TtlChange::Set(ttl), all_hold)?.is_some().into())
    }

    fn rename(&mut self, from: &[u8], to: &[u8], only_if_absent: bool) -> Result<Reply> {
        let source = self.lookup(from)?;
        let Some(item) = source.item.clone() else { return Ok(Reply::error("no such key")) };
        if only_if_absent && self.lookup(to)?.item.is_some() {
            return Ok(false.into());
        }
        self.store(source, None);
        self.put(to, item)?;
        Ok(if only_if_absent { true.into() } else { Reply::Ok })
    }
}

/// Writes `part` at `offset`, and pads the value with zeros if it is shorter.
fn overwrite(old: &[u8], offset: u64, part: &[u8]) -> Update {
    let end = offset.saturating_add(part.len() as u64);
    let Some(end) = usize::try_from(end).ok().filter(|end| *end <= MAX_VALUE_BYTES) else {
        let message = format!("string exceeds maximum allowed size ({MAX_VALUE_BYTES} bytes)");
        return Err(Reply::error(message));
    };
    let mut value = old.to_vec();
    value.resize(end.max(old.len()), 0);
    value[end - part.len()..end].copy_from_slice(part);
    let reply = Reply::count(value.len());
    Ok((value.into(), reply))
}

fn increment(old: Option<&[u8]>, amount: i64) -> Update {
    let old = old.map_or(Some(0), parse_integer);
    let old = old.ok_or_else(|| Reply::error("value is not an integer or out of range"))?;
    let new = old.checked_add(amount);
    let new = new.ok_or_else(|| Reply::error("increment or decrement would overflow"))?;
    Ok((new.to_string().into(), Reply::Integer(new)))
}

/// IEEE 754 addition and Rust's formatting give the same bytes on every platform.
fn increment_float(old: Option<&[u8]>, amount: f64) -> Update {
    let old = old.map_or(Some(0.0), parse_float);
    // Adding zero turns -0 into 0.
    let new = old.ok_or_else(|| Reply::error("value is not a valid float"))? + amount + 0.0;
    if !new.is_finite() {
        return Err(Reply::error("increment would produce NaN or Infinity"));
    }
    let value = Bytes::from(new.to_string());
    Ok((value.clone(), Reply::Bulk(value)))
}
