//! The reply that a table keeps for the retries of a command.

use bytes::Bytes;
use jraft_spi::LogIndex;
use smallvec::SmallVec;

use crate::command::result::{CommandResult, FAILURE_PREFIX};

/// The encoded reply or error of a command, unless it has been evicted. Most are short enough to
/// need no allocation.
///
/// A caller takes a missing reply to mean that its command was applied. An error therefore loses
/// only its message, and keeps its [`FAILURE_PREFIX`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoredReply(Option<SmallVec<u8, 16>>);

impl StoredReply {
    pub(super) fn new(reply: &[u8]) -> Self {
        Self(Some(SmallVec::from(reply)))
    }

    /// Returns what remains of `reply` if the table has no room for it.
    pub(super) fn evicted(reply: &[u8]) -> Self {
        if reply.starts_with(&FAILURE_PREFIX) { Self::new(&FAILURE_PREFIX) } else { Self(None) }
    }

    pub(super) fn bytes(&self) -> Option<&[u8]> {
        self.0.as_deref()
    }

    /// Returns the number of bytes that [`evict`](Self::evict) would remove.
    pub(super) fn evictable_len(&self) -> usize {
        let reply = self.bytes().unwrap_or_default();
        reply.strip_prefix(&FAILURE_PREFIX).unwrap_or(reply).len()
    }

    /// Returns the number of bytes removed.
    pub(super) fn evict(&mut self) -> usize {
        let len = self.evictable_len();
        *self = Self::evicted(self.bytes().unwrap_or_default());
        len
    }

    /// Returns the result for a retry of the command at `index`.
    pub(super) fn to_result(&self, index: LogIndex) -> CommandResult {
        match self.bytes() {
            Some(reply) => CommandResult::Committed(index, Bytes::copy_from_slice(reply)),
            None => CommandResult::ReplyEvicted(index),
        }
    }
}
