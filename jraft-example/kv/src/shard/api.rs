//! The operations of a shard. Writes are stored in the Raft log, so their encoding must stay
//! readable by later versions.
#![expect(missing_docs, reason = "fields are named after the arguments of their commands")]

use bytes::Bytes;
use jraft_core::client::Api;
use serde::{Deserialize, Serialize};

use crate::resp::Reply;

/// The protocol between any process and the replicas of a shard.
///
/// Operations travel in batches. To bound its memory, a shard may execute only a prefix of a batch,
/// but at least one operation. It returns one reply for each operation that it has executed.
pub struct ShardApi;

impl Api for ShardApi {
    type Command = Vec<Write>;
    type Reply = Vec<Reply>;
    type Query = Vec<Read>;
    type Answer = Vec<Reply>;
}

/// An operation that goes through the log. All its keys belong to one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Write {
    /// `SET` without options: the key and the value.
    Put(Bytes, Bytes),
    /// `SET` with options, `SETNX`, `SETEX`, `PSETEX` and `GETSET`.
    Set { key: Bytes, value: Bytes, condition: Condition, ttl: TtlChange, reply: SetReply },
    /// `MSET` and `MSETNX`.
    SetMany { pairs: Vec<(Bytes, Bytes)>, only_if_absent: bool },
    /// `GETDEL`.
    GetDelete(Bytes),
    /// `GETEX`.
    GetExpire(Bytes, TtlChange),
    /// `APPEND`: the key and the suffix.
    Append(Bytes, Bytes),
    /// `SETRANGE`.
    SetRange { key: Bytes, offset: u64, value: Bytes },
    /// `INCR`, `INCRBY`, `DECR` and `DECRBY`.
    Increment(Bytes, i64),
    /// `INCRBYFLOAT`.
    IncrementFloat(Bytes, f64),
    /// `DEL` and `UNLINK`.
    Delete(Vec<Bytes>),
    /// `DELIFEQ`: the key and the expected value.
    DeleteIfEqual(Bytes, Bytes),
    /// `RENAME` and `RENAMENX`.
    Rename { from: Bytes, to: Bytes, only_if_absent: bool },
    /// The `EXPIRE` family. All conditions must hold.
    Expire(Bytes, Ttl, Vec<ExpireCondition>),
    /// `PERSIST`.
    Persist(Bytes),
    /// Deletes all keys of the shard.
    Flush,
}

impl Write {
    /// Returns whether it only deletes, and is therefore accepted while the disks are full.
    pub const fn frees_space(&self) -> bool {
        matches!(self, Self::Delete(_) | Self::GetDelete(_) | Self::DeleteIfEqual(..) | Self::Flush)
    }
}

/// When `SET` takes effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No option.
    Always,
    /// `NX`.
    Absent,
    /// `XX`.
    Present,
    /// `IFEQ`.
    Equal(Bytes),
}

/// What a variant of `SET` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetReply {
    /// `OK`, or null if the condition does not hold.
    Status,
    /// 1, or 0 if the condition does not hold.
    Flag,
    /// The previous value.
    Previous,
}

/// What a write does to the expiry of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TtlChange {
    /// Leaves it unchanged.
    Keep,
    /// Makes the key permanent.
    Clear,
    /// Replaces it.
    Set(Ttl),
}

/// A time to live. The process that received the command derives one field from the other with its
/// wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ttl {
    /// Milliseconds from the group time of the log entry. Zero deletes the key.
    pub ms: u64,
    /// The same deadline in Unix milliseconds.
    pub unix_ms: i64,
}

/// An option of `EXPIRE`. A permanent key counts as expiring later than any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireCondition {
    /// `NX`.
    Permanent,
    /// `XX`.
    Expiring,
    /// `GT`.
    Later,
    /// `LT`.
    Earlier,
}

/// A linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Read {
    /// `GET`.
    Get(Bytes),
    /// `MGET`.
    GetMany(Vec<Bytes>),
    /// `GETRANGE`. Both ends are inclusive, and count from the end if they are negative.
    GetRange { key: Bytes, start: i64, end: i64 },
    /// `STRLEN`.
    Length(Bytes),
    /// `EXISTS`.
    Exists(Vec<Bytes>),
    /// `TYPE`.
    Type(Bytes),
    /// `TTL` and `PTTL`, or with `absolute`, `EXPIRETIME` and `PEXPIRETIME`.
    Ttl { key: Bytes, absolute: bool, in_seconds: bool },
    /// Examines about `count` keys, starting at the key hash `from`. Returns the hash to continue
    /// at, or 0 at the end, followed by the matching keys.
    Scan { from: u64, count: u64, pattern: Option<Bytes> },
    /// Returns the number of keys, including expired ones that are not yet deleted.
    Count,
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The group time, in milliseconds, from which the key no longer exists.
    pub deadline: u64,
    /// The same deadline in Unix milliseconds, for `PEXPIRETIME`.
    pub unix_ms: i64,
}

impl Ttl {
    /// Returns the time to live until `unix_ms`, when the wall clock shows `now_ms`.
    pub fn until(unix_ms: i64, now_ms: i64) -> Self {
        Self { ms: unix_ms.saturating_sub(now_ms).try_into().unwrap_or(0), unix_ms }
    }

    /// Returns the expiry of a key that is written at the group time `now`.
    pub const fn starting_at(self, now: u64) -> Expiry {
        Expiry { deadline: now.saturating_add(self.ms), unix_ms: self.unix_ms }
    }
}
