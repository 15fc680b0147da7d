//! The operations of a shard. Machines of different versions exchange them during an upgrade, so
//! their encoding must stay readable by later versions.
#![expect(missing_docs, reason = "fields are named after the arguments of their commands")]

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::client::Api;
use serde::{Deserialize, Serialize};

use crate::resp::Reply;

/// The protocol between any process and the replicas of a shard.
///
/// Operations travel in batches. A shard may execute only a prefix of a batch, to bound its memory
/// or after a conflict. It returns one reply for each operation that it has executed.
pub struct ShardApi;

impl Api for ShardApi {
    type Command = Batch;
    /// Absent if the shard is reserved for the scripts of another sender.
    type Reply = Option<Vec<Reply>>;
    type Query = Query;
    type Answer = Answer;
}

/// The writes that share a log entry. An empty batch releases the sender's reservation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Batch(pub Vec<Write>, pub SenderId);

/// A random number that identifies a worker of the router.
pub type SenderId = u32;

/// A batch that does not change the shard.
#[derive(Debug, Serialize, Deserialize)]
pub enum Query {
    Read(Vec<Read>),
    /// Runs programs in order, each with this time limit, and then discards their writes.
    Evaluate(Vec<Program>, Duration),
}

/// The results of a prefix of a [`Query`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Read(Vec<Reply>),
    Evaluate(Vec<Evaluation>),
}

/// The hash slots of the keys of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slots {
    #[default]
    None,
    One(u16),
    Several,
}

impl Slots {
    /// Returns the slots of the keys of both.
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, slots) | (slots, Self::None) => slots,
            _ if self == other => self,
            _ => Self::Several,
        }
    }
}

/// A command in a transaction or script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    Read(Read),
    Write(Write),
    Constant(Reply),
}

/// The keys of `WATCH`, each with its version at that time.
pub type Watched = Vec<(Bytes, u64)>;

/// A script, or a transaction that contains scripts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Program {
    /// The slots that it may access. With none, its first access fails with `MOVED` and the slot.
    pub slots: Slots,
    /// Present if this is a transaction.
    pub watched: Option<Watched>,
    pub steps: Vec<Step>,
}

/// A command in a [`Program`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Operation(Operation),
    Script(Script),
}

/// The `EVAL` family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The SHA-1 of the source, in lower-case hexadecimal.
    pub sha: String,
    /// Absent for `EVALSHA`, until it has been found.
    pub source: Option<Bytes>,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
}

/// What a [`Program`] would do.
#[derive(Debug, Serialize, Deserialize)]
pub struct Evaluation {
    /// Absent if the program has exceeded its time limit.
    pub reply: Option<Reply>,
    /// What must be committed for the reply to be valid, if anything.
    pub replay: Option<Replay>,
    /// The part of the time limit that it has used.
    pub elapsed: Duration,
}

/// The commands that a [`Program`] has called. They take effect only if they return the same
/// replies again, which proves that the program would do the same now. Otherwise they *conflict*.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replay {
    /// The group time of the evaluation, at which each time to live is read.
    pub time: u64,
    pub operations: Vec<Operation>,
    /// The SHA-256 of the replies.
    pub digest: Bytes,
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
    /// `INCR`, `INCRBY`, `INCRBYFLOAT`, `DECR` and `DECRBY`.
    Increment(Bytes, Amount),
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
    /// Changes the hash at a key.
    Hash(Bytes, HashWrite),
    /// `WATCH`. Returns the version of each key.
    Watch(Vec<Bytes>),
    /// `EXEC` without scripts.
    Transaction(Watched, Vec<Operation>),
    /// Commits a [`Program`], and returns `OK`.
    Replay(Replay),
    /// `SCRIPT LOAD`: the SHA-1 and the source.
    StoreScript(String, Bytes),
    /// `SCRIPT FLUSH`.
    FlushScripts,
    /// Deletes the keys outside the slots `keep` from the page at `cursor`, after a restore with
    /// more shards. Returns the cursor of the next page, or 0 at the end.
    Prune { keep: RangeInclusive<usize>, cursor: u64 },
}

/// A change of the fields of a hash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HashWrite {
    /// `HSET`, `HSETNX`, and with `returns_ok`, `HMSET`.
    Set { pairs: Vec<(Bytes, Bytes)>, only_if_absent: bool, returns_ok: bool },
    /// `HINCRBY` and `HINCRBYFLOAT`.
    Increment(Bytes, Amount),
    /// `HDEL`.
    Delete(Vec<Bytes>),
}

/// What an increment adds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Amount {
    Integer(i64),
    Float(f64),
}

impl Write {
    /// Returns whether it only deletes, and is therefore accepted while the disks are full.
    pub fn frees_space(&self) -> bool {
        match self {
            Self::Transaction(_, operations) | Self::Replay(Replay { operations, .. }) => {
                operations.iter().all(|operation| match operation {
                    Operation::Write(write) => write.frees_space(),
                    Operation::Read(_) | Operation::Constant(_) => true,
                })
            }
            Self::Delete(_) | Self::GetDelete(_) | Self::DeleteIfEqual(..) | Self::Prune { .. } => {
                true
            }
            Self::Hash(_, HashWrite::Delete(_)) | Self::Flush | Self::FlushScripts => true,
            _ => false,
        }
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
    /// Whether the client has stated `unix_ms`.
    pub is_absolute: bool,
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
    /// Returns the cursor of the next page, or 0 at the end, followed by the matching keys.
    Scan(Scan),
    /// Returns the number of keys, including expired ones that are not yet deleted.
    Count,
    /// Reads the hash at a key.
    Hash(Bytes, HashRead),
    /// Returns 1 if no key was written since its `WATCH`, and otherwise 0.
    IsUnchanged(Watched),
    /// Returns the stored script with this SHA-1.
    Script(String),
}

/// A read of the fields of a hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashRead {
    /// `HGET`.
    Get(Bytes),
    /// `HMGET`.
    GetMany(Vec<Bytes>),
    /// `HEXISTS`.
    Exists(Bytes),
    /// `HSTRLEN`.
    Length(Bytes),
    /// `HLEN`.
    Count,
    /// `HGETALL`.
    All,
    /// `HKEYS`.
    Names,
    /// `HVALS`.
    Values,
    /// `HSCAN`.
    Scan(Scan),
}

/// A page of keys or fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The hash of the first name. For a client of `SCAN`, the number of the shard precedes it.
    pub cursor: u64,
    /// The approximate number of names to examine.
    pub count: u64,
    pub pattern: Option<Bytes>,
    /// The option `TYPE`, in lower case.
    pub type_name: Option<String>,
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
    /// Returns the expiry of a key that is written at the group time `now`.
    pub fn starting_at(self, now: u64) -> Expiry {
        /// A larger difference is not the time for which a command has waited, but a wrong clock.
        const MAX_DELAY_MS: u64 = 60_000;
        let relative = now.saturating_add(self.ms);
        let plausible = relative.saturating_sub(MAX_DELAY_MS)..relative;
        let deadline = match u64::try_from(self.unix_ms) {
            Ok(absolute) if self.is_absolute && plausible.contains(&absolute) => absolute,
            _ => relative,
        };
        Expiry { deadline, unix_ms: self.unix_ms }
    }
}
