//! The session table, which applies each command of a remote client once (Raft thesis 6.3).
//!
//! A client numbers its commands, and sends with each one the lowest number whose result it still
//! needs. The table keeps the results from that number on. Its size therefore depends on the
//! commands in flight, whereas the [request](super::request_table) table covers less than a second
//! of traffic at full load.
//!
//! A session starts with its first command, and belongs to the [`Owner`] of that command. Its ID is
//! a [`RequestId`], and clients switch to a new one every few seconds.
//!
//! A full table evicts the lowest ID of the owner with the most results. The greatest evicted ID is
//! that owner's *horizon*, and the greatest expired ID is the horizon of the table. A command whose
//! session is at or below either horizon is never applied.
//!
//! The table is part of the replicated state, so its decisions depend only on the log.
//!
//! The tests `keeps_results_from_first_pending_call`, `evicted_session_is_never_accepted_again` and
//! `flood_of_one_owner_evicts_only_its_own_sessions_and_replies` check these rules. The simulator
//! checks that all members have the same table (the invariant `state_machine_safety`).
//! [`SessionTable::encode`] asserts that the counters match the contents.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Buf, BufMut};
use jraft_spi::{LogIndex, RaftError, Status};

use super::owner::Owner;
use super::request_id::RequestId;
use super::request_table::{Fingerprint, MAX_REPLY_LEN, expiry, max_reply_bytes, max_requests};
use super::stored_reply::StoredReply;
use crate::command::envelope::SessionCall;
use crate::command::result::CommandResult;
use crate::command::wire::{get_bytes, put_bytes};
use crate::state_machine::GroupTime;

/// The sessions of remote clients. Holds at most [`max_requests`] results, and at least one per
/// session.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SessionTable {
    horizon: Option<RequestId>,
    sessions: BTreeMap<RequestId, Session>,
    /// The owners that have a session or a horizon.
    owners: BTreeMap<Owner, OwnerUsage>,
    /// The number of results in all sessions.
    len: usize,
    /// The total size of the stored replies.
    reply_bytes: usize,
}

#[derive(Debug, Default, PartialEq)]
struct OwnerUsage {
    horizon: Option<RequestId>,
    sessions: BTreeSet<RequestId>,
    /// The number of results in these sessions.
    len: usize,
}

#[derive(Debug, Default, PartialEq)]
struct Session {
    owner: Owner,
    /// Commands with a lower sequence number are not applied.
    first_pending: u64,
    /// The applied commands from `first_pending` on, ordered by sequence number.
    calls: VecDeque<AppliedCall>,
}

#[derive(Debug, PartialEq)]
struct AppliedCall {
    sequence: u64,
    index: LogIndex,
    fingerprint: Fingerprint,
    reply: StoredReply,
}

impl AppliedCall {
    /// Returns the result of a command with the sequence number of this one.
    fn result_for(&self, fingerprint: Fingerprint) -> CommandResult {
        if fingerprint != self.fingerprint {
            return CommandResult::IdReused(self.index);
        }
        self.reply.to_result(self.index)
    }
}

impl Session {
    fn reply_bytes(&self) -> usize {
        self.calls.iter().map(|call| call.reply.evictable_len()).sum()
    }

    /// Returns the position at which a new call would be inserted. Fails with the result of a call
    /// that must not be applied.
    fn check_new(
        &self,
        call: SessionCall,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Result<usize, CommandResult> {
        let SessionCall { session: id, sequence, .. } = call;
        if self.owner != owner {
            let message = format!("session {id} belongs to a client with other certificate names");
            return Err(CommandResult::Rejected(Status::new(RaftError::ESTALE, message)));
        }
        if sequence < self.first_pending {
            return Err(stale(call, "its client no longer waits for it"));
        }
        match self.find(sequence) {
            Ok(position) => Err(self.calls[position].result_for(fingerprint)),
            Err(position) => Ok(position),
        }
    }

    /// Returns the position of a call, or the position at which it would be inserted.
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        // Sequence numbers normally arrive without gaps.
        let first = self.calls.front().map_or(sequence, |call| call.sequence);
        let guess = usize::try_from(sequence.saturating_sub(first)).unwrap_or(usize::MAX);
        match self.calls.get(guess) {
            Some(call) if call.sequence == sequence => Ok(guess),
            _ if self.calls.back().is_none_or(|last| last.sequence < sequence) => {
                Err(self.calls.len())
            }
            _ => self.calls.binary_search_by_key(&sequence, |call| call.sequence),
        }
    }
}

impl SessionTable {
    /// Records that a call is applied at `index`. Fails with the result of a call that must not be
    /// applied, and then changes nothing.
    pub(crate) fn admit(
        &mut self,
        call: SessionCall,
        owner: Owner,
        index: LogIndex,
        fingerprint: Fingerprint,
    ) -> Result<(), CommandResult> {
        let SessionCall { session: id, sequence, first_pending } = call;
        self.check_horizon(call, owner)?;
        let session =
            self.sessions.entry(id).or_insert_with(|| Session { owner, ..Session::default() });
        let position = session.check_new(call, owner, fingerprint)?;

        let usage = self.owners.entry(owner).or_default();
        if session.calls.is_empty() {
            usage.sessions.insert(id);
        }
        let reply = StoredReply::default();
        session.calls.insert(position, AppliedCall { sequence, index, fingerprint, reply });
        self.len += 1;
        usage.len += 1;

        // Discard the results that the client no longer needs.
        session.first_pending = session.first_pending.max(first_pending.min(sequence));
        while let Some(done) =
            session.calls.pop_front_if(|call| call.sequence < session.first_pending)
        {
            self.len -= 1;
            usage.len -= 1;
            self.reply_bytes -= done.reply.evictable_len();
        }
        assert!(!session.calls.is_empty(), "a session must keep the call that it has admitted");

        // Without this, each session could keep the memory of its largest window.
        if session.calls.capacity() > 4 * session.calls.len().max(4) {
            session.calls.shrink_to(2 * session.calls.len());
        }
        if self.len > max_requests() {
            self.evict_from_largest_owner();
        }
        Ok(())
    }

    /// Returns the result of a call that must not be applied, or `None` if it may be applied.
    pub(crate) fn lookup(
        &self,
        call: SessionCall,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Option<CommandResult> {
        if let Err(result) = self.check_horizon(call, owner) {
            return Some(result);
        }
        self.sessions.get(&call.session)?.check_new(call, owner, fingerprint).err()
    }

    fn check_horizon(&self, call: SessionCall, owner: Owner) -> Result<(), CommandResult> {
        let owner_horizon = self.owners.get(&owner).and_then(|usage| usage.horizon);
        let horizon = self.horizon.max(owner_horizon);
        if horizon >= Some(call.session) {
            return Err(stale(call, "the group no longer stores its session"));
        }
        Ok(())
    }

    /// Stores the reply to a call, within the size limits.
    pub(crate) fn store_reply(&mut self, call: SessionCall, reply: &[u8]) {
        if reply.len() <= MAX_REPLY_LEN
            && let Some(session) = self.sessions.get_mut(&call.session)
            && let Ok(position) = session.find(call.sequence)
        {
            let applied = &mut session.calls[position];
            self.reply_bytes -= applied.reply.evictable_len();
            applied.reply = StoredReply::new(reply);
            self.reply_bytes += applied.reply.evictable_len();
        }
        if self.reply_bytes > max_reply_bytes() {
            // Free a quarter of the space, so that the scan is rare.
            self.evict_replies(max_reply_bytes() / 4 * 3);
        }
    }

    /// Returns the number of calls in all sessions.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Estimates the memory of the table without its replies. Its containers are half full on
    /// average, and a session has room for at least four calls.
    pub(crate) fn key_bytes(&self) -> usize {
        let entry_bytes = size_of::<(RequestId, Session)>() + size_of::<RequestId>();
        let session_bytes = 2 * entry_bytes + 2 * size_of::<AppliedCall>();
        self.sessions.len() * session_bytes + self.len * 2 * size_of::<AppliedCall>()
    }

    /// Evicts sessions until at most `len` calls remain.
    pub(crate) fn trim(&mut self, len: usize) {
        while self.len > len {
            self.evict_from_largest_owner();
        }
    }

    pub(crate) const fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Evicts the oldest replies until the rest fit into `limit` bytes. Each owner keeps an equal
    /// share of that limit.
    pub(crate) fn evict_replies(&mut self, limit: usize) {
        let mut bytes_by_owner = BTreeMap::<Owner, usize>::new();
        for session in self.sessions.values() {
            *bytes_by_owner.entry(session.owner).or_default() += session.reply_bytes();
        }
        debug_assert_eq!(
            bytes_by_owner.values().sum::<usize>(),
            self.reply_bytes,
            "`reply_bytes` must be the size of the stored replies"
        );

        let share = limit / bytes_by_owner.len().max(1);
        for session in self.sessions.values_mut() {
            let owner_bytes = bytes_by_owner.entry(session.owner).or_default();
            for call in &mut session.calls {
                if self.reply_bytes <= limit || *owner_bytes <= share {
                    break;
                }
                let len = call.reply.evict();
                self.reply_bytes -= len;
                *owner_bytes -= len;
            }
        }
    }

    fn evict_from_largest_owner(&mut self) {
        let Some(usage) = self.owners.values_mut().max_by_key(|usage| usage.len) else { return };
        let Some(id) = usage.sessions.first().copied() else { return };
        usage.horizon = Some(id);
        self.remove(id);
    }

    fn remove(&mut self, id: RequestId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.len -= session.calls.len();
        self.reply_bytes -= session.reply_bytes();
        let usage = self.owners.entry(session.owner).or_default();
        usage.sessions.remove(&id);
        usage.len -= session.calls.len();
        assert!(
            !self.sessions.is_empty() || (self.len == 0 && self.reply_bytes == 0),
            "a table without sessions must count no calls and no replies"
        );
    }

    /// Evicts the sessions that have expired by `time`.
    pub(crate) fn evict_expired(&mut self, time: GroupTime) {
        while let Some(id) = self.sessions.keys().next().copied()
            && expiry(id) <= time
        {
            self.remove(id);
            self.horizon = Some(id);
        }

        // An owner needs no horizon that the horizon of the table covers.
        for usage in self.owners.values_mut() {
            if usage.horizon <= self.horizon {
                usage.horizon = None;
            }
        }
        self.owners.retain(|_, usage| *usage != OwnerUsage::default());
    }

    /// Returns the time at which the oldest session expires.
    pub(crate) fn next_expiry(&self) -> Option<GroupTime> {
        self.sessions.first_key_value().map(|(id, _)| expiry(*id))
    }

    /// Appends the encoding:
    ///
    /// ```text
    /// horizon (16 bytes, zero if none), number of owners with a horizon u32
    /// each owner:   owner u64, horizon (16 bytes)
    /// number of sessions u32
    /// each session: ID (16 bytes), owner u64, first pending u64, number of calls u32
    /// each call:    sequence u64, index u64, fingerprint u64,
    ///               then 00, or 01 and the reply as a string
    /// ```
    ///
    /// `with_replies` is `false` when the table is hashed to compare the members' states.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>, with_replies: bool) {
        debug_assert!(self.counters_match_contents(), "the counters must match the sessions");

        bytes.put_u128(self.horizon.map_or(0, u128::from));
        let horizons =
            self.owners.iter().filter_map(|(owner, usage)| Some((owner, usage.horizon?)));
        bytes.put_u32(horizons.clone().count() as u32);
        for (owner, horizon) in horizons {
            bytes.put_u64(owner.0);
            bytes.put_u128(horizon.into());
        }

        bytes.put_u32(self.sessions.len() as u32);
        for (id, session) in &self.sessions {
            bytes.put_u128((*id).into());
            bytes.put_u64(session.owner.0);
            bytes.put_u64(session.first_pending);
            bytes.put_u32(session.calls.len() as u32);
            for AppliedCall { sequence, index, fingerprint, reply } in &session.calls {
                bytes.put_u64(*sequence);
                bytes.put_u64(index.0);
                bytes.put_u64(*fingerprint);
                let reply = reply.bytes().filter(|_| with_replies);
                bytes.put_u8(u8::from(reply.is_some()));
                if let Some(reply) = reply {
                    put_bytes(bytes, reply);
                }
            }
        }
    }

    /// Recounts the calls and the sizes of the replies. This scans the whole table.
    fn counters_match_contents(&self) -> bool {
        let calls: usize = self.sessions.values().map(|session| session.calls.len()).sum();
        let calls_of_owners: usize = self.owners.values().map(|usage| usage.len).sum();
        let reply_bytes: usize = self.sessions.values().map(Session::reply_bytes).sum();
        self.len == calls && calls_of_owners == calls && self.reply_bytes == reply_bytes
    }

    /// Decodes a table from the start of `bytes`. Returns `None` if it is truncated or unordered.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let to_id = |number: u128| RequestId::from_bytes(number.to_be_bytes());
        let horizon = Some(bytes.try_get_u128().ok()?).filter(|number| *number != 0).map(to_id);
        let mut table = Self { horizon, ..Self::default() };
        for _ in 0..bytes.try_get_u32().ok()? {
            let owner = Owner(bytes.try_get_u64().ok()?);
            let horizon = to_id(bytes.try_get_u128().ok()?);
            table.owners.entry(owner).or_default().horizon = Some(horizon);
        }

        for _ in 0..bytes.try_get_u32().ok()? {
            let id = to_id(bytes.try_get_u128().ok()?);
            let session = decode_session(bytes)?;
            if table.sessions.last_key_value().is_some_and(|(last, _)| id <= *last) {
                return None;
            }
            table.len += session.calls.len();
            table.reply_bytes += session.reply_bytes();
            let usage = table.owners.entry(session.owner).or_default();
            usage.sessions.insert(id);
            usage.len += session.calls.len();
            table.sessions.insert(id, session);
        }
        Some(table)
    }
}

fn decode_session(bytes: &mut &[u8]) -> Option<Session> {
    let owner = Owner(bytes.try_get_u64().ok()?);
    let first_pending = bytes.try_get_u64().ok()?;
    let mut calls = VecDeque::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        let sequence = bytes.try_get_u64().ok()?;
        let index = LogIndex(bytes.try_get_u64().ok()?);
        let fingerprint = bytes.try_get_u64().ok()?;
        let has_reply = bytes.try_get_u8().ok()? != 0;
        let reply = if has_reply {
            StoredReply::new(get_bytes(bytes).ok()?)
        } else {
            StoredReply::default()
        };
        calls.push_back(AppliedCall { sequence, index, fingerprint, reply });
    }
    let is_ordered = calls.iter().is_sorted_by(|earlier, later| earlier.sequence < later.sequence);
    is_ordered.then_some(Session { owner, first_pending, calls })
}

fn stale(call: SessionCall, reason: &str) -> CommandResult {
    let SessionCall { session, sequence, .. } = call;
    let message =
        format!("call {sequence} of session {session} may or may not have been applied: {reason}");
    CommandResult::Unknown(Status::new(RaftError::ESTALE, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::FAILURE_PREFIX;

    fn call(session: u64, sequence: u64, first_pending: u64) -> SessionCall {
        SessionCall { session: RequestId::new(GroupTime(session), 1, 0), sequence, first_pending }
    }

    /// Applies a call at the index of its sequence number, if the table admits it.
    fn apply(table: &mut SessionTable, call: SessionCall, reply: &[u8]) -> Option<CommandResult> {
        apply_as(Owner(1), table, call, reply)
    }

    fn apply_as(
        owner: Owner,
        table: &mut SessionTable,
        call: SessionCall,
        reply: &[u8],
    ) -> Option<CommandResult> {
        let admission = table.admit(call, owner, LogIndex(call.sequence), /* fingerprint */ 7);
        admission.map(|()| table.store_reply(call, reply)).err()
    }

    #[test]
    fn flood_of_one_owner_evicts_only_its_own_sessions_and_replies() {
        let (mut table, large_reply) = (SessionTable::default(), vec![7; MAX_REPLY_LEN]);
        apply(&mut table, call(1, 1, 1), b"first");
        for session in 10..10 + 2 * max_requests() as u64 {
            assert_eq!(apply_as(Owner(2), &mut table, call(session, 1, 1), &large_reply), None);
        }
        let mut bytes = Vec::new();
        table.encode(&mut bytes, /* with_replies */ true);
        assert_eq!(SessionTable::decode(&mut &bytes[..]).as_ref(), Some(&table));
        let original = CommandResult::Committed(LogIndex(1), "first".into());
        assert_eq!(apply(&mut table, call(1, 1, 1), b""), Some(original));
        assert_eq!(apply(&mut table, call(2, 1, 1), b""), None);
        assert!(is_stale(apply_as(Owner(2), &mut table, call(10, 1, 1), b"")));
        table.evict_expired(GroupTime(660_000));
        assert!(table.owners.is_empty());
    }

    fn is_stale(result: Option<CommandResult>) -> bool {
        matches!(result, Some(CommandResult::Unknown(status)) if status.is(RaftError::ESTALE))
    }

    #[test]
    fn keeps_results_from_first_pending_call() {
        let mut table = SessionTable::default();
        for sequence in [3, 1, 5, 2] {
            assert_eq!(apply(&mut table, call(1, sequence, 1), &[sequence as u8]), None);
        }
        for sequence in [1, 2, 3, 5] {
            let original =
                CommandResult::Committed(LogIndex(sequence), vec![sequence as u8].into());
            assert_eq!(apply(&mut table, call(1, sequence, 1), b"again"), Some(original));
        }
        assert_eq!(apply(&mut table, call(1, 6, 5), b"6"), None);
        assert_eq!((table.len, table.reply_bytes), (2, 2));
        // Call 3 was applied and call 4 was not. The client has given up on both.
        assert!([3, 4].iter().all(|sequence| is_stale(apply(
            &mut table,
            call(1, *sequence, 1),
            b""
        ))));
        assert_eq!(apply(&mut table, call(2, 1, 1), b""), None, "sessions must be independent");
    }

    #[test]
    fn busy_session_does_not_evict_others() {
        let mut table = SessionTable::default();
        apply(&mut table, call(1, 1, 1), b"first");
        for sequence in 10..10 * max_requests() as u64 {
            assert_eq!(apply(&mut table, call(2, sequence, sequence - 10), b"x"), None);
        }
        let original = CommandResult::Committed(LogIndex(1), "first".into());
        assert_eq!(apply(&mut table, call(1, 1, 1), b""), Some(original));
    }

    #[test]
    fn evicted_session_is_never_accepted_again() {
        let mut table = SessionTable::default();
        for session in 1..=max_requests() as u64 + 1 {
            assert_eq!(apply(&mut table, call(session, 1, 1), b"x"), None);
        }
        assert_eq!(table.len, max_requests());
        assert!(is_stale(apply(&mut table, call(1, 1, 1), b"")));
        table.evict_expired(GroupTime(659_999));
        assert_eq!(table.next_expiry(), Some(GroupTime(660_000)));
        table.evict_expired(GroupTime(660_000));
        assert_eq!((table.len, table.reply_bytes, table.next_expiry()), (0, 0, None));
        assert!(is_stale(apply(&mut table, call(7, 1, 1), b"")));
    }

    #[test]
    fn trim_evicts_oldest_sessions() {
        let mut table = SessionTable::default();
        (1..=4).for_each(|session| drop(apply(&mut table, call(session, 1, 1), b"x")));
        let bytes = table.key_bytes();
        table.trim(2);
        assert_eq!((table.key_bytes(), table.reply_bytes), (bytes / 2, 2));
        assert!(is_stale(apply(&mut table, call(2, 1, 1), b"")));
        assert!(!is_stale(apply(&mut table, call(3, 1, 1), b"")));
    }

    #[test]
    fn evicts_oldest_replies() {
        let (mut table, reply) = (SessionTable::default(), vec![7; MAX_REPLY_LEN]);
        let last = (max_reply_bytes() / MAX_REPLY_LEN) as u64 + 1;
        (1..=last).for_each(|session| drop(apply(&mut table, call(session, 1, 1), &reply)));
        assert!(table.reply_bytes <= max_reply_bytes());
        let evicted = CommandResult::ReplyEvicted(LogIndex(1));
        assert_eq!(apply(&mut table, call(1, 1, 1), b""), Some(evicted));
        let stored = CommandResult::Committed(LogIndex(1), reply.into());
        assert_eq!(apply(&mut table, call(last, 1, 1), b""), Some(stored));
    }

    #[test]
    fn failed_call_is_not_reported_as_applied_after_eviction() {
        let mut table = SessionTable::default();
        apply(&mut table, call(1, 1, 1), &[&FAILURE_PREFIX[..], b"why"].concat());
        table.evict_replies(0);
        assert_eq!(table.reply_bytes(), 0);
        let failed = CommandResult::Committed(LogIndex(1), FAILURE_PREFIX.to_vec().into());
        assert_eq!(apply(&mut table, call(1, 1, 1), b""), Some(failed));
    }

    #[test]
    fn session_table_round_trips() {
        let mut table = SessionTable { horizon: Some(call(1, 0, 0).session), ..Default::default() };
        apply(&mut table, call(2, 4, 3), b"reply");
        apply(&mut table, call(3, 1, 1), &[0; MAX_REPLY_LEN + 1]);
        let mut bytes = Vec::new();
        table.encode(&mut bytes, /* with_replies */ true);
        assert_eq!(SessionTable::decode(&mut &bytes[..]), Some(table));
        assert!((0..bytes.len()).all(|len| SessionTable::decode(&mut &bytes[..len]).is_none()));
    }
}
