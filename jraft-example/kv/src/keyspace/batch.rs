//! Executes batches of writes, and the transactions and scripts in them.

use std::io;

use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};

use super::layout::{Item, Value};
use super::state::{Failure, Keyspace, Result};
use crate::api::{Batch, Expiry, HashWrite, Operation, Replay, SetReply, Watched, Write};
use crate::limits::MAX_WATCH_MS;
use crate::resp::{Protocol, Reply};

/// A batch ends once its replies reach this size. The library stores replies of up to 64 KiB, so
/// that a retry after a failover can return them.
const BATCH_REPLY_BYTES: usize = 48 << 10;
/// A batch ends once it has read and written this much, which leaves room in its log entry for the
/// largest single command. A short `SETRANGE` can write megabytes.
const BATCH_WORK_BYTES: usize = 2 << 20;

impl Keyspace<'_> {
    /// Executes a prefix of a batch. Returns `None` if the batch must wait for other senders.
    pub(crate) fn write_batch(
        &mut self,
        Batch(writes, sender): Batch,
    ) -> io::Result<Option<Vec<Reply>>> {
        let now = self.header.time;
        if !writes.is_empty() && !self.header.reservation.admit(sender, now) {
            return Ok(None);
        }
        let (replies, has_conflict) = self.write_prefix(writes)?;
        if !has_conflict {
            self.header.reservation.release(sender, now);
            return Ok(Some(replies));
        }
        let is_reserved = self.header.reservation.acquire(sender, now);
        if !is_reserved && replies.is_empty() {
            return Ok(None);
        }
        Ok(Some(replies))
    }

    /// Returns the replies, and whether the next write is a script that has conflicted.
    fn write_prefix(&mut self, writes: Vec<Write>) -> io::Result<(Vec<Reply>, bool)> {
        let mut replies = Vec::with_capacity(writes.len());
        let mut reply_bytes = 0;
        for write in writes {
            let is_script = matches!(write, Write::Replay(_));
            let room =
                if replies.is_empty() { usize::MAX } else { BATCH_REPLY_BYTES - reply_bytes };
            let Some(reply) = Failure::resolve(self.write_if_reply_fits(write, room))? else {
                return Ok((replies, is_script));
            };
            reply_bytes += reply.size();
            replies.push(reply);
            if reply_bytes >= BATCH_REPLY_BYTES || self.work.max(self.written) >= BATCH_WORK_BYTES {
                break;
            }
        }
        Ok((replies, false))
    }

    /// If a reply is too large to be stored, a failover should affect no other command.
    fn write_if_reply_fits(&mut self, write: Write, room: usize) -> Result {
        if !may_be_undone(&write) {
            let reply = self.write(write)?;
            self.header.version += 1;
            return Ok(reply);
        }
        self.atomically(|keyspace| {
            let reply = keyspace.write(write)?;
            if reply.size() <= room { Ok(reply) } else { Err(Failure::Retry) }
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
        Self::collect_replies(operations.into_iter().map(|operation| self.call(operation)))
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
        let mut replies = Vec::new();
        let mut bytes = 0;
        for item in items {
            let item = item?;
            item.add_to_array_size(&mut bytes).map_err(Failure::Abort)?;
            replies.push(item);
        }
        Ok(Reply::Array(replies))
    }
}

/// Returns whether a write can turn out to have too large a reply, to exceed a limit, or to
/// conflict, after it has changed rows.
const fn may_be_undone(write: &Write) -> bool {
    matches!(
        write,
        Write::Set { reply: SetReply::Previous, .. }
            | Write::Hash(_, HashWrite::Delete(_))
            | Write::GetDelete(_)
            | Write::GetExpire(..)
            | Write::Watch(_)
            | Write::Transaction(..)
            | Write::Replay(_)
    )
}

/// Computes [`Replay::digest`].
#[derive(Default)]
pub(crate) struct ReplyDigest {
    hasher: Sha256,
    /// Reused for the encoding of each reply.
    buffer: BytesMut,
}

impl ReplyDigest {
    pub(crate) fn add(&mut self, reply: &Reply) {
        reply.encode(Protocol::Resp3, &mut self.buffer);
        self.hasher.update(&self.buffer);
        self.buffer.clear();
    }

    pub(crate) fn finish(self) -> Bytes {
        self.hasher.finalize().to_vec().into()
    }
}
