//! The dedup table, which makes requests with a [`RequestId`] idempotent.
//!
//! The table is part of the replicated state, so its decisions depend only on the log. IDs start
//! with their creation time, and the table always evicts the smallest one. The greatest evicted ID
//! is the *horizon*. A request whose ID is at or below the horizon is never applied, because it may
//! have been applied before.
//!
//! The table evicts an ID when it is full. It also has two time limits:
//!
//! - The leader appends an entry that evicts an ID once it is [`RETENTION`] older than both the
//!   group time and the leader's wall clock.
//! - *Future IDs*, which are more than [`MAX_HORIZON_LEAD`] ahead of the group time, may fill only
//!   a quarter of the table. The smallest ID of a full table is therefore not a future ID, and the
//!   horizon cannot move far enough ahead to reject other clients' requests for long.
//!
//! A [trim entry](super::budget) also evicts the oldest IDs. It cannot evict future IDs, and
//! lowers their limit instead.
//!
//! Replies determine only the response to a duplicate, which is never applied. They may therefore
//! differ between members.
//!
//! The test `evicted_request_is_never_accepted_again` checks the horizon,
//! `idle_group_forgets_old_ids` the retention, and `future_ids_do_not_lock_out_other_clients` the
//! limit of future IDs. The simulator checks that all members have the same table (the invariant
//! `state_machine_safety`). [`DedupTable::encode`] asserts that the counters match the contents.

use std::time::Duration;

use jraft_spi::sim::threshold;
use jraft_spi::{LogEntry, LogIndex, RaftError, Status};

use super::request_id::RequestId;
use super::sorted_deque::SortedDeque;
use super::stored_reply::StoredReply;
use crate::command::result::CommandResult;
use crate::state_machine::GroupTime;

/// How far the horizon may be ahead of the group time.
const MAX_HORIZON_LEAD: Duration = Duration::from_secs(5);
/// The minimum age of an ID that is evicted from a table that is not full.
const RETENTION: Duration = Duration::from_secs(600);
/// IDs that were created within the same minute expire together, so that an idle group appends at
/// most one entry per minute to evict them.
const EXPIRY_STEP_MS: u64 = 60_000;

/// Returns the capacity of the table. It must never change between versions, because members with
/// different capacities would evict different requests and diverge.
///
/// Simulations and unit tests use a small capacity, because they are too short to fill a table of
/// the production size.
pub(crate) fn max_requests() -> usize {
    threshold("request_ids", if cfg!(test) { 200 } else { 262_144 })
}

/// Returns the maximum total size of stored replies. This limit may differ between members.
pub(crate) fn max_reply_bytes() -> usize {
    threshold("reply_bytes", if cfg!(test) { 4 << 20 } else { 32 << 20 })
}

/// The maximum length of a stored reply. Longer replies are not stored.
pub(crate) const MAX_REPLY_LEN: usize = 64 << 10;

/// The recently applied requests and their replies.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct DedupTable {
    horizon: Option<RequestId>,
    requests: SortedDeque<RequestId, DedupEntry>,
    /// The total size of the stored replies.
    reply_bytes: usize,
    /// The greatest request ID whose reply was evicted. No replies are stored for IDs up to this
    /// one.
    last_evicted_reply: Option<RequestId>,
    /// The group time at the last applied entry.
    time: GroupTime,
    /// The number of future IDs.
    future_ids: usize,
    /// The limit for `future_ids` that trim entries have set. It ends once there are no future IDs.
    trimmed_future_limit: Option<u32>,
    /// The total size of the stored replies of future IDs.
    future_reply_bytes: usize,
}

#[derive(Clone, Debug, PartialEq)]
struct DedupEntry {
    index: LogIndex,
    fingerprint: Fingerprint,
    reply: StoredReply,
}

/// A hash of an encoded command. Snapshots store it, so the function must not change.
pub(crate) type Fingerprint = u64;

pub(crate) fn fingerprint(command: &[u8]) -> Fingerprint {
    // This CRC ignores leading zero bytes, so add the length.
    LogEntry::data_checksum(command).wrapping_add(command.len() as u64)
}

/// Returns the group time at which `id` expires.
pub(crate) fn expiry(id: RequestId) -> GroupTime {
    GroupTime((id.created_at().0 / EXPIRY_STEP_MS + 1) * EXPIRY_STEP_MS) + RETENTION
}

impl DedupTable {
    /// Records that a request is applied at `index`. Fails with the result of a request that must
    /// not be applied.
    pub(crate) fn admit(
        &mut self,
        id: RequestId,
        index: LogIndex,
        fingerprint: Fingerprint,
    ) -> Result<(), CommandResult> {
        if let Some(result) = self.lookup(id, fingerprint) {
            return Err(result);
        }
        self.insert(id, index, fingerprint);
        Ok(())
    }

    /// Records a request that the leader has evaluated. The leader has checked the limit of future
    /// IDs, and the horizon may have passed `id` since.
    pub(crate) fn record(&mut self, id: RequestId, index: LogIndex, fingerprint: Fingerprint) {
        if self.earlier_result(id, fingerprint).is_none() {
            self.insert(id, index, fingerprint);
        }
    }

    /// Returns the result of a request that must not be applied, or `None` if it may be applied.
    fn lookup(&self, id: RequestId, fingerprint: Fingerprint) -> Option<CommandResult> {
        self.earlier_result(id, fingerprint).or_else(|| {
            let refusal = self.check_room(id, self.time, /* pending_future_ids */ 0).err()?;
            Some(CommandResult::Rejected(refusal))
        })
    }

    /// Fails if `id` is a future ID at `time`, and the table has no room for it after another
    /// `pending_future_ids`.
    pub(crate) fn check_room(
        &self,
        id: RequestId,
        time: GroupTime,
        pending_future_ids: usize,
    ) -> Result<(), Status> {
        if self.future_ids + pending_future_ids >= self.max_future_ids() && is_future_at(id, time) {
            return Err(future_id_error(id, time));
        }
        Ok(())
    }

    /// Returns the result of a request whose ID has been used, or may have been.
    pub(crate) fn earlier_result(
        &self,
        id: RequestId,
        fingerprint: Fingerprint,
    ) -> Option<CommandResult> {
        if let Some(horizon) = self.horizon
            && id <= horizon
        {
            return Some(CommandResult::Unknown(self.evicted_error(id, horizon)));
        }
        let entry = self.requests.get(id)?;
        if entry.fingerprint != fingerprint {
            return Some(CommandResult::IdReused(entry.index));
        }
        Some(entry.reply.to_result(entry.index))
    }

    /// Records that a new request is applied at `index`, and evicts the oldest request if the table
    /// is full.
    fn insert(&mut self, id: RequestId, index: LogIndex, fingerprint: Fingerprint) {
        self.requests.insert(id, DedupEntry { index, fingerprint, reply: StoredReply::default() });
        if self.is_future(id) {
            self.future_ids += 1;
        }
        if self.requests.len() > max_requests() {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let Some((oldest, entry)) = self.requests.pop_first() else { return };
        self.reply_bytes -= entry.reply.evictable_len();
        if self.is_future(oldest) {
            self.future_ids -= 1;
            self.future_reply_bytes -= entry.reply.evictable_len();
        }
        self.horizon = Some(oldest);
    }

    /// Advances the group time.
    pub(crate) fn advance_time(&mut self, time: GroupTime) {
        let old_first_future_id = self.first_future_id();
        self.time = self.time.max(time);
        if self.future_ids > 0 {
            let first_future_id = self.first_future_id();
            let entries = self.requests.iter_mut_from(old_first_future_id);
            for (_, entry) in entries.take_while(|(id, _)| *id < first_future_id) {
                self.future_ids -= 1;
                self.future_reply_bytes -= entry.reply.evictable_len();
            }
        }
        if self.future_ids == 0 {
            assert_eq!(self.future_reply_bytes, 0, "only future IDs may count as future replies");
            self.trimmed_future_limit = None;
        }
    }

    fn max_future_ids(&self) -> usize {
        self.trimmed_future_limit.map_or_else(|| max_requests() / 4, |limit| limit as usize)
    }

    /// Returns whether [`trim`](Self::trim) would free memory, or stop the growth of future IDs.
    pub(crate) fn can_trim_to(&self, len: usize) -> bool {
        self.requests.len() - self.future_ids > self.ids_kept_by_trim(len)
            || (self.future_ids > 0 && len / 4 < self.max_future_ids())
    }

    /// Evicts the oldest IDs until about `len` remain, and limits future IDs to a quarter of `len`.
    pub(crate) fn trim(&mut self, len: usize) {
        while self.requests.len() - self.future_ids > self.ids_kept_by_trim(len) {
            self.evict_oldest();
        }
        self.trimmed_future_limit = Some(self.max_future_ids().min(len / 4) as u32);
    }

    /// Returns how many IDs that are not future IDs a trim to `len` keeps. They keep at least a
    /// quarter of that space.
    fn ids_kept_by_trim(&self, len: usize) -> usize {
        len.saturating_sub(self.future_ids).max(len / 4)
    }

    pub(crate) const fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns the memory of the table without its replies.
    pub(crate) fn key_bytes(&self) -> usize {
        self.requests.bytes()
    }

    /// Evicts the IDs that have expired by `time`.
    pub(crate) fn evict_expired(&mut self, time: GroupTime) {
        while self.next_expiry().is_some_and(|expiry| expiry <= time) {
            self.evict_oldest();
        }
    }

    /// Returns the time at which the oldest ID expires.
    pub(crate) fn next_expiry(&self) -> Option<GroupTime> {
        self.requests.first_key().map(expiry)
    }

    fn first_future_id(&self) -> RequestId {
        RequestId::first_after(self.time + MAX_HORIZON_LEAD)
    }

    fn is_future(&self, id: RequestId) -> bool {
        is_future_at(id, self.time)
    }

    /// Stores the reply to a request, within the size limits.
    ///
    /// Future IDs may use a quarter of the space, so that they cannot displace all other replies.
    pub(crate) fn store_reply(&mut self, id: RequestId, reply: &[u8]) {
        let is_evicted = self.last_evicted_reply.is_some_and(|last| id <= last);
        let is_future = self.is_future(id);
        let has_room = !is_future || self.future_reply_bytes + reply.len() <= max_reply_bytes() / 4;
        let Some(entry) = self.requests.get_mut(id) else { return };
        if is_evicted || !has_room || reply.len() > MAX_REPLY_LEN {
            entry.reply = StoredReply::evicted(reply);
            return;
        }

        entry.reply = StoredReply::new(reply);
        self.reply_bytes += entry.reply.evictable_len();
        if is_future {
            self.future_reply_bytes += entry.reply.evictable_len();
        }
        if self.reply_bytes > max_reply_bytes() {
            self.evict_replies(max_reply_bytes());
        }
    }

    pub(crate) const fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Evicts the oldest replies until the rest fit into `limit` bytes.
    pub(crate) fn evict_replies(&mut self, limit: usize) {
        // `last_evicted_reply` must not reach a future ID, or no smaller ID could store a reply.
        let first_future_id = self.first_future_id();
        if self.future_reply_bytes > limit / 4 {
            for (_, entry) in self.requests.iter_mut_from(first_future_id) {
                entry.reply.evict();
            }
            self.reply_bytes -= self.future_reply_bytes;
            self.future_reply_bytes = 0;
        }

        let Some(start) = self.last_evicted_reply.or_else(|| self.requests.first_key()) else {
            return;
        };
        for (id, entry) in self.requests.iter_mut_from(start) {
            if self.reply_bytes <= limit {
                return;
            }
            assert!(id < first_future_id, "the eviction of replies must not reach a future ID");
            self.last_evicted_reply = Some(id);
            self.reply_bytes -= entry.reply.evict();
        }
    }

    /// Appends the encoding: the horizon (16 bytes, zero if none), the trimmed limit of future IDs
    /// (u32), then `id, index u64, fingerprint u64, length u32, reply` for each request. `u32::MAX`
    /// marks a limit that is not set, and a reply that is not stored.
    ///
    /// `with_replies` is `false` when the table is hashed to compare the members' states.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>, with_replies: bool) {
        const MAX_ENTRY_HEADER_LEN: usize = 16 + 8 + 8 + 4;
        debug_assert!(self.counters_match_contents(), "the counters must match the requests");

        bytes.reserve(20 + self.requests.len() * MAX_ENTRY_HEADER_LEN + self.reply_bytes);
        bytes.extend_from_slice(&self.horizon.map_or([0; 16], RequestId::to_bytes));
        bytes.extend_from_slice(&self.trimmed_future_limit.unwrap_or(u32::MAX).to_be_bytes());
        for (id, DedupEntry { index, fingerprint, reply }) in self.requests.iter() {
            bytes.extend_from_slice(&id.to_bytes());
            bytes.extend_from_slice(&index.0.to_be_bytes());
            bytes.extend_from_slice(&fingerprint.to_be_bytes());
            let reply = reply.bytes().filter(|_| with_replies);
            let len = reply.map_or(u32::MAX, |reply| reply.len() as u32);
            bytes.extend_from_slice(&len.to_be_bytes());
            bytes.extend_from_slice(reply.unwrap_or_default());
        }
    }

    /// Recounts the future IDs and the sizes of the replies. This scans the whole table.
    fn counters_match_contents(&self) -> bool {
        let first_future_id = self.first_future_id();
        let mut reply_bytes = 0;
        let mut future_ids = 0;
        let mut future_reply_bytes = 0;
        for (id, entry) in self.requests.iter() {
            reply_bytes += entry.reply.evictable_len();
            if *id >= first_future_id {
                future_ids += 1;
                future_reply_bytes += entry.reply.evictable_len();
            }
        }
        self.reply_bytes == reply_bytes
            && self.future_ids == future_ids
            && self.future_reply_bytes == future_reply_bytes
    }

    /// Decodes a table that was encoded with replies at group time `time`. Returns `None` if
    /// `bytes` is truncated or its IDs are not in ascending order.
    pub(crate) fn decode(mut bytes: &[u8], time: GroupTime) -> Option<Self> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            let (first, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(*first)
        }

        let horizon = take(&mut bytes)?;
        let horizon = (horizon != [0; 16]).then(|| RequestId::from_bytes(horizon));
        let limit = u32::from_be_bytes(take(&mut bytes)?);
        let trimmed_future_limit = (limit != u32::MAX).then_some(limit);
        let mut dedup = Self { horizon, time, trimmed_future_limit, ..Self::default() };

        while !bytes.is_empty() {
            let id = RequestId::from_bytes(take(&mut bytes)?);
            if dedup.requests.last_key() >= Some(id) {
                return None;
            }
            let index = LogIndex(u64::from_be_bytes(take(&mut bytes)?));
            let fingerprint = u64::from_be_bytes(take(&mut bytes)?);
            let len = u32::from_be_bytes(take(&mut bytes)?);
            dedup.insert(id, index, fingerprint);
            if len != u32::MAX {
                let (reply, rest) = bytes.split_at_checked(usize::try_from(len).ok()?)?;
                dedup.store_reply(id, reply);
                bytes = rest;
            }
        }
        Some(dedup)
    }

    fn evicted_error(&self, id: RequestId, horizon: RequestId) -> Status {
        let message = format!(
            "request {id} may or may not have been applied: it was created at {}, and the group no \
             longer stores the IDs up to {}; the group time is {}",
            id.created_at(),
            horizon.created_at(),
            self.time
        );
        Status::new(RaftError::ESTALE, message)
    }
}

/// Returns whether `id` is a future ID at the group time `time`.
pub(crate) fn is_future_at(id: RequestId, time: GroupTime) -> bool {
    id >= RequestId::first_after(time + MAX_HORIZON_LEAD)
}

fn future_id_error(id: RequestId, time: GroupTime) -> Status {
    let message = format!(
        "{}, and the group stores too many IDs that are more than {MAX_HORIZON_LEAD:?} ahead",
        id.describe_lead(time)
    );
    Status::new(RaftError::EINVAL, message)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::FAILURE_PREFIX;

    const HASH: Fingerprint = 1;

    fn id(number: u64) -> RequestId {
        RequestId::new(GroupTime(number), /* high */ 1, /* low */ 0)
    }

    /// Returns a table with a request for each of `ids`. All have the fingerprint `HASH` and
    /// this `reply`.
    fn table_with(ids: impl Iterator<Item = u64>, reply: &[u8]) -> DedupTable {
        let mut dedup = DedupTable::default();
        for number in ids {
            dedup.insert(id(number), LogIndex(number), HASH);
            dedup.store_reply(id(number), reply);
        }
        dedup
    }

    fn is_evicted(dedup: &DedupTable, number: u64) -> bool {
        matches!(dedup.lookup(id(number), HASH), Some(CommandResult::Unknown(error)) if error.is(RaftError::ESTALE))
    }

    #[test]
    fn evicted_request_is_never_accepted_again() {
        let max = max_requests() as u64;
        let mut dedup = table_with(1..=max, b"");
        assert_eq!(
            dedup.lookup(id(0), HASH),
            None,
            "an old ID must be accepted until the first eviction"
        );
        dedup.insert(id(max + 1), LogIndex(1), HASH);
        assert!(is_evicted(&dedup, 1) && is_evicted(&dedup, 0));
        let second = CommandResult::Committed(LogIndex(2), Bytes::new());
        assert_eq!(dedup.lookup(id(2), HASH), Some(second));
        // The horizon survives a snapshot.
        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, /* with_replies */ true);
        assert!(is_evicted(&DedupTable::decode(&bytes, GroupTime(0)).unwrap(), 1));
    }

    #[test]
    fn evicts_oldest_replies_and_skips_large_ones() {
        let reply = vec![7; MAX_REPLY_LEN];
        let max_replies = (max_reply_bytes() / MAX_REPLY_LEN) as u64;
        let mut dedup = table_with(1..=max_replies + 3, &reply);
        for number in 1..=3 {
            assert_eq!(
                dedup.lookup(id(number), HASH),
                Some(CommandResult::ReplyEvicted(LogIndex(number)))
            );
        }
        let fourth = CommandResult::Committed(LogIndex(4), reply.clone().into());
        assert_eq!(dedup.lookup(id(4), HASH), Some(fourth));
        assert!(dedup.reply_bytes <= max_reply_bytes());
        dedup.insert(id(1000), LogIndex(1000), HASH);
        dedup.store_reply(id(1000), &[reply, vec![7]].concat());
        assert_eq!(dedup.lookup(id(1000), HASH), Some(CommandResult::ReplyEvicted(LogIndex(1000))));
    }

    #[test]
    fn failed_command_is_not_reported_as_applied_after_eviction() {
        let failure = [&FAILURE_PREFIX[..], b"why"].concat();
        let mut dedup = table_with([2].into_iter(), &failure);
        dedup.evict_replies(0);
        // The table no longer stores the replies of such old IDs.
        dedup.insert(id(1), LogIndex(1), HASH);
        dedup.store_reply(id(1), &failure);

        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, /* with_replies */ true);
        let dedup = DedupTable::decode(&bytes, GroupTime(0)).unwrap();
        assert_eq!(dedup.reply_bytes(), 0);
        for number in [1, 2] {
            let failed = CommandResult::Committed(LogIndex(number), FAILURE_PREFIX.to_vec().into());
            assert_eq!(dedup.lookup(id(number), HASH), Some(failed));
        }
    }

    #[test]
    fn dedup_table_round_trips() {
        let mut dedup = table_with([5, 3, 9, 9_000].into_iter(), b"reply");
        dedup.insert(id(10), LogIndex(10), HASH);
        dedup.advance_time(GroupTime(7));
        dedup.horizon = Some(id(2));
        dedup.trim(100);
        let mut bytes = Vec::new();
        dedup.encode(&mut bytes, /* with_replies */ true);
        assert_eq!(DedupTable::decode(&bytes, GroupTime(7)), Some(dedup));
        assert_eq!(DedupTable::decode(&bytes[..bytes.len() - 1], GroupTime(7)), None);
    }

    #[test]
    fn fingerprint_is_stable_and_depends_on_order_and_length() {
        // The check value of CRC-64/ECMA-182, plus the length.
        assert_eq!(fingerprint(b"123456789"), 0x6c40_df5f_0b49_7347 + 9);
        assert_ne!(fingerprint(b"seat12"), fingerprint(b"seat21"));
        assert_ne!(fingerprint(&[0, 1]), fingerprint(&[1]));
    }

    #[test]
    fn future_ids_free_their_room_as_time_advances() {
        let quarter = max_requests() as u64 / 4;
        let mut dedup = table_with(5_001..=5_000 + quarter, b"reply");
        assert_eq!(dedup.lookup(id(5_000), HASH), None);
        assert!(matches!(dedup.lookup(id(9_000), HASH), Some(CommandResult::Rejected(_))));
        assert!(matches!(dedup.lookup(id(5_001), HASH), Some(CommandResult::Committed(..))));
        dedup.advance_time(GroupTime(1));
        assert_eq!(dedup.lookup(id(9_000), HASH), None);
        dedup.advance_time(GroupTime(659_999));
        assert_eq!((dedup.future_ids, dedup.future_reply_bytes), (0, 0));
        dedup.evict_expired(GroupTime(659_999));
        assert_eq!((dedup.horizon, dedup.next_expiry()), (None, Some(GroupTime(660_000))));
        dedup.evict_expired(GroupTime(660_000));
        assert_eq!((dedup.requests.len(), dedup.reply_bytes, dedup.next_expiry()), (0, 0, None));
        assert!(is_evicted(&dedup, 5_000 + quarter));
    }
}
