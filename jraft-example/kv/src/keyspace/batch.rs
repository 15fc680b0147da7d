//! Executes log entries, and the transactions and scripts in them.

use std::io;

use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};

use super::layout::{Item, Reservation, Value};
use super::state::{Failure, Keyspace, Result};
use crate::api::{Batch, Expiry, HashWrite, Operation, Replay, Reserve, SetReply, Watched, Write};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_WATCH_MS};
use crate::resp::{Protocol, Reply};

/// A batch ends once its replies reach this size. The library stores replies of up to 64 KiB, so
/// that a retry after a failover can return them.
const BATCH_REPLY_BYTES: usize = 48 << 10;
/// A batch ends once it has read and written this much. A short `SETRANGE` can write megabytes.
const BATCH_WORK_BYTES: usize = 2 << 20;

impl Keyspace<'_> {
    /// Executes a prefix of a batch. Its length is the same on every replica. Returns `None` if
    /// the shard is reserved.
    pub(crate) fn write_batch(
        &mut self,
        Batch(writes, reserve): Batch,
    ) -> io::Result<Option<Vec<Reply>>> {
        if self.must_wait(reserve) {
            return Ok(None);
        }
        let (mut replies, mut reply_bytes) = (Vec::with_capacity(writes.len()), 0);
        let mut has_conflict = false;
        for write in writes {
            let room =
                if replies.is_empty() { usize::MAX } else { BATCH_REPLY_BYTES - reply_bytes };
            let Some(reply) = Failure::resolve(self.write_if_reply_fits(write, room))? else {
                has_conflict = true;
                break;
            };
            reply_bytes += reply.size();
            replies.push(reply);
            if reply_bytes >= BATCH_REPLY_BYTES || self.work >= BATCH_WORK_BYTES {
                break;
            }
        }
        if let Some(reserve) = reserve {
            self.header.reservation = self.next_reservation(reserve, has_conflict);
        }
        Ok(Some(replies))
    }

    /// Returns whether another sender has reserved the shard, and records this one as waiting.
    fn must_wait(&mut self, reserve: Option<Reserve>) -> bool {
        let held = self.header.reservation.as_mut().filter(|it| it.deadline > self.header.time);
        let Some(held) = held else { return false };
        let Some(reserve) = reserve else { return held.is_exclusive };
        if reserve.owner != held.owner {
            held.successor.get_or_insert(reserve);
        }
        reserve.owner != held.owner
    }

    /// A conflict excludes other scripts, and another one all writes. A third releases the shard,
    /// so that these do not starve either.
    fn next_reservation(&self, reserve: Reserve, has_conflict: bool) -> Option<Reservation> {
        let grant = |Reserve { owner, ms }| {
            let deadline = self.header.time.saturating_add(ms);
            Reservation { owner, deadline, is_exclusive: false, successor: None }
        };
        match self.header.reservation.filter(|it| it.owner == reserve.owner) {
            None => has_conflict.then(|| grant(reserve)),
            Some(Reservation { is_exclusive: false, successor, .. }) if has_conflict => {
                Some(Reservation { is_exclusive: true, successor, ..grant(reserve) })
            }
            Some(own) => own.successor.map(grant),
        }
    }

    /// If a reply is too large to be stored, a failover should affect no other command.
    fn write_if_reply_fits(&mut self, write: Write, room: usize) -> Result {
        use Write::{GetDelete, GetExpire, Replay, Set, Transaction, Watch};
        let may_be_undone = matches!(write, Set { reply: SetReply::Previous, .. })
            || matches!(write, Write::Hash(_, HashWrite::Delete(_)))
            || matches!(
                write,
                GetDelete(_) | GetExpire(..) | Watch(_) | Transaction(..) | Replay(_)
            );
        if !may_be_undone {
            return self.write(write).inspect(|_| self.header.version += 1);
        }
        self.atomically(|it| {
            Some(it.write(write)?).filter(|it| it.size() <= room).ok_or(Failure::Retry)
        })
    }

    /// Executes a command of a transaction or script. Its own error is a reply like any other.
    pub(crate) fn call(&mut self, operation: Operation) -> Result {
        let result = match operation {
            Operation::Read(read) => self.read(&read),
            Operation::Write(write) => self.write(write),
            Operation::Constant(reply) => Ok(reply),
        };
        if let Err(Failure::Error(reply)) = result { Ok(reply) } else { result }
    }

    /// Returns the version of a key, and gives it one if it does not exist.
    pub(super) fn watch(&mut self, key: &[u8]) -> Result {
        let lookup = self.lookup(key)?;
        let version = lookup.version().unwrap_or(self.header.version);
        if lookup.item().is_none() {
            let expiry = Some(Expiry { deadline: self.now + MAX_WATCH_MS, unix_ms: 0 });
            self.store(lookup, Some(Item { value: Value::Absent, expiry, version }));
        }
        Ok(Reply::count(version))
    }

    pub(super) fn is_unchanged(&mut self, watched: &Watched) -> Result<bool> {
        for (key, version) in watched {
            if self.lookup(key)?.version() != Some(*version) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn transaction(&mut self, watched: &Watched, operations: Vec<Operation>) -> Result {
        if !self.is_unchanged(watched)? {
            return Ok(Reply::NullArray);
        }
        Self::collect_replies(operations.into_iter().map(|it| self.call(it)))
    }

    pub(super) fn replay(&mut self, replay: Replay) -> Result {
        let mut digest = ReplyDigest::default();
        self.now = replay.time;
        for operation in replay.operations {
            match self.call(operation) {
                // With other replies, the script might not have called this command.
                Err(Failure::Abort(_)) => return Err(Failure::Retry),
                result => digest.add(&result?),
            }
        }
        if digest.finish() == replay.digest { Ok(Reply::Ok) } else { Err(Failure::Retry) }
    }

    /// Returns an array, or fails as soon as it is too large.
    pub(crate) fn collect_replies(items: impl Iterator<Item = Result>) -> Result {
        let (mut replies, mut bytes) = (Vec::new(), 0);
        for item in items {
            let item = item?;
            bytes += item.size() - Reply::Null.size();
            if bytes > MAX_MESSAGE_BYTES {
                return Err(Failure::Abort(Reply::too_large("the reply", MAX_MESSAGE_BYTES)));
            }
            replies.push(item);
        }
        Ok(Reply::Array(replies))
    }
}

/// Computes [`Replay::digest`].
#[derive(Default)]
pub(crate) struct ReplyDigest(Sha256, BytesMut);

impl ReplyDigest {
    pub(crate) fn add(&mut self, reply: &Reply) {
        reply.encode(Protocol::Resp3, &mut self.1);
        self.0.update(&self.1);
        self.1.clear();
    }

    pub(crate) fn finish(self) -> Bytes {
        self.0.finalize().to_vec().into()
    }
}
