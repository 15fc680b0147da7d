//! The dedup table, which makes requests with a [`RequestId`] idempotent.
//!
//! The table is part of the replicated state. When it is full, every member evicts the smallest ID,
//! without consulting a clock, so all members hold the same IDs. The greatest evicted ID is the
//! *horizon*. A request at or below the horizon is never applied, because it may have been applied
//! before.

use std::collections::BTreeMap;

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};

use super::command_result::CommandResult;
use super::request_id::RequestId;

/// Returns the capacity of the table. It is part of the log format: members with different
/// capacities would evict different requests and diverge.
///
/// Simulations and tests use a small table, because no run is long enough to fill the real one.
fn max_requests() -> usize {
    if is_simulated() || cfg!(test) { 200 } else { 262_144 }
}

/// Returns the maximum total size of stored replies. It may differ between members.
fn max_reply_bytes() -> usize {
    if is_simulated() || cfg!(test) { 4 << 20 } else { 32 << 20 }
}

/// Checked per thread, because real groups may run in the same process.
#[cfg(feature = "sim")]
fn is_simulated() -> bool {
    jraft_spi::sim::is_strict()
}

#[cfg(not(feature = "sim"))]
const fn is_simulated() -> bool {
    false
}

/// Longer replies are not stored.
const MAX_REPLY_LEN: usize = 64 << 10;

/// The recently applied requests and their replies.
#[derive(Debug, Default, PartialEq)]
pub(super) struct DedupTable {
    horizon: Option<RequestId>,
    requests: BTreeMap<RequestId, DedupEntry>,
    /// The total size of the stored replies.
    reply_bytes: usize,
    /// Replies up to and including this request have been evicted.
    last_without_reply: Option<RequestId>,
}

#[derive(Clone, Debug, PartialEq)]
struct DedupEntry {
    at: LogIndex,
    /// The command's [`fingerprint`]. `None` if the entry was loaded from a snapshot.
    checksum: Option<u32>,
    reply: Option<Box<[u8]>>,
}

/// Returns a hash of a command that ignores byte order, so a retry still matches if its maps are
/// encoded in a different order.
pub(super) fn fingerprint(command: &[u8]) -> u32 {
    let mix = |byte: &u8| (u32::from(*byte) + 1).wrapping_mul(0x9e37_79b1).rotate_left(13);
    let mix = |byte: &u8| mix(byte).wrapping_mul(mix(byte) | 1);
    command.iter().map(mix).fold(0, u32::wrapping_add)
}

impl DedupTable {
    /// Returns the result for a request that was or may have been applied, or `None` if it is new.
    /// `checksum` is the command's [`fingerprint`].
    pub(super) fn lookup(&self, id: RequestId, checksum: u32) -> Option<CommandResult> {
        if let Some(horizon) = self.horizon.filter(|horizon| id <= *horizon) {
            return Some(CommandResult::Unknown(evicted_error(id, horizon)));
        }
        let DedupEntry { at, checksum: known, reply } = self.requests.get(&id)?;
        if known.is_some_and(|known| known != checksum) {
            return Some(CommandResult::IdReused(*at));
        }
        Some(match reply {
            Some(reply) => CommandResult::Committed(*at, Bytes::copy_from_slice(reply)),
            None => CommandResult::ReplyEvicted(*at),
        })
    }

    /// Records that a request is applied at index `at`, and evicts the oldest one if the table is
    /// full.
    pub(super) fn insert(&mut self, id: RequestId, at: LogIndex, checksum: Option<u32>) {
        self.requests.insert(id, DedupEntry { at, checksum, reply: None });
        if self.requests.len() > max_requests()
            && let Some((oldest, entry)) = self.requests.pop_first()
        {
            self.reply_bytes -= entry.reply.map_or(0, |reply| reply.len());
            self.horizon = Some(oldest);
        }
    }

    /// Stores the reply to a request, within the size limits.
    pub(super) fn store_reply(&mut self, id: RequestId, reply: &[u8]) {
        let is_late = self.last_without_reply.is_some_and(|last| id <= last);
        if is_late || reply.len() > MAX_REPLY_LEN {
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
        let after = self.last_without_reply.map_or(Unbounded, Excluded);
        for (id, entry) in self.requests.range_mut((after, Unbounded)) {
            if self.reply_bytes <= max_reply_bytes() {
                return;
            }
            self.last_without_reply = Some(*id);
            self.reply_bytes -= entry.reply.take().map_or(0, |reply| reply.len());
        }
    }

    /// Appends the snapshot encoding: the horizon (16 bytes, zero if none), then
    /// `id, index u64, length u32, reply` for each request. A length of `ffffffff` marks a reply
    /// that is not stored.
    ///
    /// Only the replies may differ between members, so the state hash check omits them.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, with_replies: bool) {
        const ENTRY_HEADER_LEN: usize = 16 + 8 + 4;
        bytes.reserve(16 + self.requests.len() * ENTRY_HEADER_LEN + self.reply_bytes);
        bytes.extend_from_slice(&self.horizon.map_or([0; 16], RequestId::to_bytes));
        for (id, DedupEntry { at, reply, .. }) in &self.requests {
            bytes.extend_from_slice(&id.to_bytes());
            bytes.extend_from_slice(&at.0.to_be_bytes());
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
            let at = LogIndex(u64::from_be_bytes(take(&mut bytes)?));
            let len = u32::from_be_bytes(take(&mut bytes)?);
            dedup.insert(id, at, None);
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
    let age = horizon.later_than(id);
    let text = format!(
        "request {id} is {age:?} older than the oldest request in the dedup table: it may \
         or may not have been applied"
    );
    Status::new(RaftError::ESTALE, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::GroupTime;

    fn id(number: u64) -> RequestId {
        RequestId::new(GroupTime(number), 1, 0)
    }

    fn with(ids: impl Iterator<Item = u64>, reply: &[u8]) -> DedupTable {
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
        let mut dedup = with(1..=max, b"");
        assert_eq!(
            dedup.lookup(id(0), 0),
            None,
            "an old ID is accepted until something is evicted"
        );
        dedup.insert(id(max + 1), LogIndex(1), Some(0));
        assert!(is_evicted(&dedup, 1) && is_evicted(&dedup, 0));
        let second = CommandResult::Committed(LogIndex(2), Bytes::new());
        assert_eq!(dedup.lookup(id(2), 0), Some(second));
        // The horizon survives a snapshot.
        let mut back = Vec::new();
        dedup.encode(&mut back, true);
        assert!(is_evicted(&DedupTable::decode(&back).unwrap(), 1));
    }

    #[test]
    fn evicts_oldest_replies_and_skips_large_ones() {
        let reply = vec![7; MAX_REPLY_LEN];
        let fit = (max_reply_bytes() / MAX_REPLY_LEN) as u64;
        let mut dedup = with(1..=fit + 3, &reply);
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
        let mut dedup = with([5, 3, 9].into_iter(), b"reply");
        dedup.insert(id(10), LogIndex(10), Some(0));
        dedup.horizon = Some(id(2));
        dedup.requests.values_mut().for_each(|entry| entry.checksum = None);
        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, true);
        assert_eq!(DedupTable::decode(&bytes), Some(dedup));
        assert_eq!(DedupTable::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn detects_reused_request_id() {
        let mut dedup = DedupTable::default();
        let checksum = fingerprint(b"reserve seat 12 for ann");
        dedup.insert(id(1), LogIndex(1), Some(checksum));
        let other = dedup.lookup(id(1), fingerprint(b"pay seat 12 for ann"));
        assert_eq!(other, Some(CommandResult::IdReused(LogIndex(1))));
        for same in ["reserve seat 12 for ann", "for ann reserve seat 12"] {
            let outcome = dedup.lookup(id(1), fingerprint(same.as_bytes()));
            assert_eq!(outcome, Some(CommandResult::ReplyEvicted(LogIndex(1))));
        }
    }
}
