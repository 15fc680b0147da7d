//! The dedup table, which makes requests with a [`RequestId`] idempotent.
//!
//! The table is part of the replicated state. When it is full, every member evicts the smallest ID,
//! which is the oldest because IDs start with their creation time. Eviction reads no clock, so all
//! members hold the same IDs. The greatest evicted ID is the *horizon*. A request whose ID is at or
//! below the horizon is never applied, because it may have been applied before.

use std::collections::BTreeMap;

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};

use super::command_result::CommandResult;
use super::request_id::RequestId;

/// Returns the capacity of the table. It must never change between versions, because members with
/// different capacities would evict different requests and diverge.
///
/// Simulations and tests use a small capacity, because they are too short to fill a table of the
/// production size.
fn max_requests() -> usize {
    if is_simulated() || cfg!(test) { 200 } else { 262_144 }
}

/// Returns the maximum total size of stored replies. This limit may differ between members.
fn max_reply_bytes() -> usize {
    if is_simulated() || cfg!(test) { 4 << 20 } else { 32 << 20 }
}

/// Returns whether this thread runs a simulation. Other threads of the process may run real groups.
#[cfg(feature = "sim")]
fn is_simulated() -> bool {
    // The simulator enables strict mode on the thread that runs the simulation.
    jraft_spi::sim::is_strict()
}

#[cfg(not(feature = "sim"))]
const fn is_simulated() -> bool {
    false
}

/// The maximum length of a stored reply. Longer replies are not stored.
const MAX_REPLY_LEN: usize = 64 << 10;

/// The recently applied requests and their replies.
#[derive(Debug, Default, PartialEq)]
pub(super) struct DedupTable {
    horizon: Option<RequestId>,
    requests: BTreeMap<RequestId, DedupEntry>,
    /// The total size of the stored replies.
    reply_bytes: usize,
    /// The greatest request ID whose reply was evicted. No replies are stored for IDs up to this
    /// one.
    last_evicted_reply: Option<RequestId>,
}

#[derive(Clone, Debug, PartialEq)]
struct DedupEntry {
    index: LogIndex,
    /// The command's [`fingerprint`]. `None` if the entry was loaded from a snapshot, which stores
    /// no fingerprints.
    command_hash: Option<u32>,
    reply: Option<Box<[u8]>>,
}

/// Returns a hash of an encoded command. The hash ignores the order of the bytes, so a retry still
/// matches if a `HashMap` in the command is encoded in a different order.
pub(super) fn fingerprint(command: &[u8]) -> u32 {
    let mix = |byte: &u8| (u32::from(*byte) + 1).wrapping_mul(0x9e37_79b1).rotate_left(13);
    let mix = |byte: &u8| mix(byte).wrapping_mul(mix(byte) | 1);
    command.iter().map(mix).fold(0, u32::wrapping_add)
}

impl DedupTable {
    /// Returns the result for a request that was or may have been applied, or `None` if it is new.
    /// `command_hash` is the command's [`fingerprint`].
    pub(super) fn lookup(&self, id: RequestId, command_hash: u32) -> Option<CommandResult> {
        if let Some(horizon) = self.horizon.filter(|horizon| id <= *horizon) {
            return Some(CommandResult::Unknown(evicted_error(id, horizon)));
        }
        let DedupEntry { index, command_hash: stored_hash, reply } = self.requests.get(&id)?;
        if stored_hash.is_some_and(|stored_hash| stored_hash != command_hash) {
            return Some(CommandResult::IdReused(*index));
        }
        Some(match reply {
            Some(reply) => CommandResult::Committed(*index, Bytes::copy_from_slice(reply)),
            None => CommandResult::ReplyEvicted(*index),
        })
    }

    /// Records that a request is applied at `index`, and evicts the oldest request if the table is
    /// full.
    pub(super) fn insert(&mut self, id: RequestId, index: LogIndex, command_hash: Option<u32>) {
        self.requests.insert(id, DedupEntry { index, command_hash, reply: None });
        if self.requests.len() > max_requests()
            && let Some((oldest, entry)) = self.requests.pop_first()
        {
            self.reply_bytes -= entry.reply.map_or(0, |reply| reply.len());
            self.horizon = Some(oldest);
        }
    }

    /// Stores the reply to a request, within the size limits.
    pub(super) fn store_reply(&mut self, id: RequestId, reply: &[u8]) {
        let is_evicted = self.last_evicted_reply.is_some_and(|last| id <= last);
        if is_evicted || reply.len() > MAX_REPLY_LEN {
            return;
        }
        let Some(entry) = self.requests.get_mut(&id) else { return };
        entry.reply = Some(reply.into());
        self.reply_bytes += reply.len();
        if self.reply_bytes > max_reply_bytes() {
            self.evict_replies();
        }
    }

    /// Evicts the oldest replies until the rest fit.
    fn evict_replies(&mut self) {
        use std::ops::Bound::{Excluded, Unbounded};
        let start = self.last_evicted_reply.map_or(Unbounded, Excluded);
        for (id, entry) in self.requests.range_mut((start, Unbounded)) {
            if self.reply_bytes <= max_reply_bytes() {
                return;
            }
            self.last_evicted_reply = Some(*id);
            self.reply_bytes -= entry.reply.take().map_or(0, |reply| reply.len());
        }
    }

    /// Appends the snapshot encoding: the horizon (16 bytes, zero if none), then
    /// `id, index u64, length u32, reply` for each request. A length of `u32::MAX` marks a reply
    /// that is not stored.
    ///
    /// `with_replies` is `false` when the table is hashed to compare the members' states. Members
    /// may store different replies, whereas the rest of the table is identical on all of them.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, with_replies: bool) {
        const ENTRY_HEADER_LEN: usize = 16 + 8 + 4;
        bytes.reserve(16 + self.requests.len() * ENTRY_HEADER_LEN + self.reply_bytes);
        bytes.extend_from_slice(&self.horizon.map_or([0; 16], RequestId::to_bytes));
        for (id, DedupEntry { index, reply, .. }) in &self.requests {
            bytes.extend_from_slice(&id.to_bytes());
            bytes.extend_from_slice(&index.0.to_be_bytes());
            let reply = reply.as_ref().filter(|_| with_replies);
            let len = reply.map_or(u32::MAX, |reply| reply.len() as u32);
            bytes.extend_from_slice(&len.to_be_bytes());
            bytes.extend_from_slice(reply.map(Box::as_ref).unwrap_or_default());
        }
    }

    /// Decodes a table. Returns `None` if `bytes` is truncated.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            let (first, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(*first)
        }
        let horizon = take(&mut bytes)?;
        let horizon = (horizon != [0; 16]).then(|| RequestId::from_bytes(horizon));
        let mut dedup = Self { horizon, ..Self::default() };
        while !bytes.is_empty() {
            let id = RequestId::from_bytes(take(&mut bytes)?);
            let index = LogIndex(u64::from_be_bytes(take(&mut bytes)?));
            let len = u32::from_be_bytes(take(&mut bytes)?);
            dedup.insert(id, index, /* command_hash */ None);
            if len != u32::MAX {
                let (reply, rest) = bytes.split_at_checked(usize::try_from(len).ok()?)?;
                dedup.store_reply(id, reply);
                bytes = rest;
            }
        }
        Some(dedup)
    }
}

fn evicted_error(id: RequestId, horizon: RequestId) -> Status {
    let age = horizon.duration_since(id);
    let message = format!(
        "request {id} is {age:?} older than the oldest request in the dedup table: it may \
         or may not have been applied"
    );
    Status::new(RaftError::ESTALE, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::GroupTime;

    fn id(number: u64) -> RequestId {
        RequestId::new(GroupTime(number), /* origin */ 1, /* counter */ 0)
    }

    /// Returns a table with a request for each of `ids`. All have the command hash 0 and this
    /// `reply`.
    fn table_with(ids: impl Iterator<Item = u64>, reply: &[u8]) -> DedupTable {
        let mut dedup = DedupTable::default();
        for number in ids {
            dedup.insert(id(number), LogIndex(number), Some(0));
            dedup.store_reply(id(number), reply);
        }
        dedup
    }

    fn is_evicted(dedup: &DedupTable, number: u64) -> bool {
        matches!(dedup.lookup(id(number), 0), Some(CommandResult::Unknown(error)) if error.is(RaftError::ESTALE))
    }

    #[test]
    fn evicted_request_is_never_accepted_again() {
        let max = max_requests() as u64;
        let mut dedup = table_with(1..=max, b"");
        assert_eq!(
            dedup.lookup(id(0), 0),
            None,
            "an old ID must be accepted until the first eviction"
        );
        dedup.insert(id(max + 1), LogIndex(1), Some(0));
        assert!(is_evicted(&dedup, 1) && is_evicted(&dedup, 0));
        let second = CommandResult::Committed(LogIndex(2), Bytes::new());
        assert_eq!(dedup.lookup(id(2), 0), Some(second));
        // The horizon survives a snapshot.
        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, /* with_replies */ true);
        assert!(is_evicted(&DedupTable::decode(&bytes).unwrap(), 1));
    }

    #[test]
    fn evicts_oldest_replies_and_skips_large_ones() {
        let reply = vec![7; MAX_REPLY_LEN];
        let max_replies = (max_reply_bytes() / MAX_REPLY_LEN) as u64;
        let mut dedup = table_with(1..=max_replies + 3, &reply);
        for number in 1..=3 {
            assert_eq!(
                dedup.lookup(id(number), 0),
                Some(CommandResult::ReplyEvicted(LogIndex(number)))
            );
        }
        let fourth = CommandResult::Committed(LogIndex(4), reply.clone().into());
        assert_eq!(dedup.lookup(id(4), 0), Some(fourth));
        assert!(dedup.reply_bytes <= max_reply_bytes());
        dedup.insert(id(1000), LogIndex(1000), Some(0));
        dedup.store_reply(id(1000), &[reply, vec![7]].concat());
        assert_eq!(dedup.lookup(id(1000), 0), Some(CommandResult::ReplyEvicted(LogIndex(1000))));
    }

    #[test]
    fn dedup_table_round_trips() {
        let mut dedup = table_with([5, 3, 9].into_iter(), b"reply");
        dedup.insert(id(10), LogIndex(10), Some(0));
        dedup.horizon = Some(id(2));
        dedup.requests.values_mut().for_each(|entry| entry.command_hash = None);
        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, /* with_replies */ true);
        assert_eq!(DedupTable::decode(&bytes), Some(dedup));
        assert_eq!(DedupTable::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn detects_reused_request_id() {
        let mut dedup = DedupTable::default();
        let command_hash = fingerprint(b"reserve seat 12 for ann");
        dedup.insert(id(1), LogIndex(1), Some(command_hash));
        let result = dedup.lookup(id(1), fingerprint(b"pay seat 12 for ann"));
        assert_eq!(result, Some(CommandResult::IdReused(LogIndex(1))));
        // The original command and a reordering of its bytes both match the stored fingerprint. The
        // result is `ReplyEvicted` because this test stored no reply.
        for command in ["reserve seat 12 for ann", "for ann reserve seat 12"] {
            let result = dedup.lookup(id(1), fingerprint(command.as_bytes()));
            assert_eq!(result, Some(CommandResult::ReplyEvicted(LogIndex(1))));
        }
    }
}
