//! Decides on the leader whether a command is evaluated, before its round is in the log.
//!
//! The dedup and session tables change only when entries are applied, so they lack the keys of the
//! current round and of the uncommitted entries before it. [`RoundKeys`] adds those. It ignores the
//! evictions that the round will cause: a key that is not in the tables and above their horizons
//! has never been applied, so evaluating its command is safe even if the key is evicted at once.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::dedup::owner::Owner;
use crate::command::dedup::request_id::RequestId;
use crate::command::dedup::request_table::{DedupTable, Fingerprint, is_future_at};
use crate::command::dedup::sessions::SessionTable;
use crate::command::envelope::{RequestKey, SessionCall};
use crate::command::result::CommandResult;
use crate::command::stored::entry::Verdict;
use crate::state_machine::GroupTime;

/// The tables at the applied index, and the keys of the commands that were evaluated since.
pub(in crate::command) struct RoundKeys<'a> {
    dedup: &'a DedupTable,
    sessions: &'a SessionTable,
    time: GroupTime,
    new_ids: BTreeSet<RequestId>,
    new_future_ids: usize,
    new_calls: BTreeMap<RequestId, NewCalls>,
}

/// The evaluated calls of one session.
#[derive(Default)]
struct NewCalls {
    owner: Owner,
    first_pending: u64,
    sequences: BTreeSet<u64>,
}

impl<'a> RoundKeys<'a> {
    /// `time` is the group time of the round.
    pub(in crate::command) fn new(
        dedup: &'a DedupTable,
        sessions: &'a SessionTable,
        time: GroupTime,
    ) -> Self {
        let new_ids = BTreeSet::new();
        Self { dedup, sessions, time, new_ids, new_future_ids: 0, new_calls: BTreeMap::new() }
    }

    /// Fails with the verdict for a command that must not be evaluated.
    pub(in crate::command) fn check(
        &self,
        key: RequestKey,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Result<(), Verdict> {
        match key {
            RequestKey::Id(id) => self.check_id(id, owner.bind(fingerprint)),
            RequestKey::Call(call) => self.check_call(call, owner, fingerprint),
        }
    }

    /// Records the key of a command that has passed the [check](Self::check), and is evaluated.
    pub(in crate::command) fn insert(&mut self, key: RequestKey, owner: Owner) {
        match key {
            RequestKey::Id(id) => {
                self.new_ids.insert(id);
                self.new_future_ids += usize::from(is_future_at(id, self.time));
            }
            RequestKey::Call(SessionCall { session, sequence, first_pending }) => {
                let new_session = || NewCalls { owner, ..NewCalls::default() };
                let calls = self.new_calls.entry(session).or_insert_with(new_session);
                calls.sequences.insert(sequence);
                calls.first_pending = calls.first_pending.max(first_pending.min(sequence));
            }
        }
    }

    fn check_id(&self, id: RequestId, fingerprint: Fingerprint) -> Result<(), Verdict> {
        if self.new_ids.contains(&id) || self.dedup.earlier_result(id, fingerprint).is_some() {
            return Err(Verdict::Duplicate);
        }
        self.dedup.check_room(id, self.time, self.new_future_ids).map_err(Verdict::Rejected)
    }

    fn check_call(
        &self,
        call: SessionCall,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Result<(), Verdict> {
        match self.sessions.lookup(call, owner, fingerprint) {
            None => {}
            Some(CommandResult::Rejected(status)) => return Err(Verdict::Rejected(status)),
            Some(_) => return Err(Verdict::Duplicate),
        }

        let Some(calls) = self.new_calls.get(&call.session) else { return Ok(()) };
        let is_new = calls.owner == owner
            && call.sequence >= calls.first_pending
            && !calls.sequences.contains(&call.sequence);
        if is_new { Ok(()) } else { Err(Verdict::Duplicate) }
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::LogIndex;

    use super::*;
    use crate::command::dedup::request_table::max_requests;

    const HASH: Fingerprint = 7;
    const OWNER: Owner = Owner::NONE;

    fn id(created_at: u64) -> RequestId {
        RequestId::new(GroupTime(created_at), /* high */ 1, /* low */ 0)
    }

    fn call(sequence: u64, first_pending: u64) -> SessionCall {
        SessionCall { session: id(1), sequence, first_pending }
    }

    fn admit_id(keys: &mut RoundKeys<'_>, created_at: u64) -> Result<(), Verdict> {
        admit(keys, RequestKey::Id(id(created_at)))
    }

    fn admit_call(keys: &mut RoundKeys<'_>, call: SessionCall) -> Result<(), Verdict> {
        admit(keys, RequestKey::Call(call))
    }

    fn admit(keys: &mut RoundKeys<'_>, key: RequestKey) -> Result<(), Verdict> {
        keys.check(key, OWNER, HASH)?;
        keys.insert(key, OWNER);
        Ok(())
    }

    #[test]
    fn id_in_table_or_in_round_is_duplicate_whatever_its_command() {
        let mut dedup = DedupTable::default();
        dedup.record(id(1), LogIndex(1), HASH);
        let sessions = SessionTable::default();
        let mut keys = RoundKeys::new(&dedup, &sessions, GroupTime(0));
        assert_eq!(admit_id(&mut keys, 2), Ok(()));
        for key in [id(1), id(2)].map(RequestKey::Id) {
            assert_eq!(keys.check(key, OWNER, HASH), Err(Verdict::Duplicate));
            assert_eq!(keys.check(key, OWNER, HASH + 1), Err(Verdict::Duplicate));
        }
    }

    #[test]
    fn evicted_keys_are_not_evaluated() {
        let mut dedup = DedupTable::default();
        dedup.record(id(5), LogIndex(1), HASH);
        dedup.trim(0);
        let mut sessions = SessionTable::default();
        sessions.admit(call(1, 1), OWNER, LogIndex(2), HASH).unwrap();
        sessions.evict_expired(GroupTime(1 << 40));

        let mut keys = RoundKeys::new(&dedup, &sessions, GroupTime(0));
        assert_eq!(admit_id(&mut keys, 4), Err(Verdict::Duplicate));
        assert_eq!(admit_id(&mut keys, 5), Err(Verdict::Duplicate));
        assert_eq!(admit_id(&mut keys, 6), Ok(()));
        assert_eq!(admit_call(&mut keys, call(1, 1)), Err(Verdict::Duplicate));
    }

    #[test]
    fn future_ids_of_table_and_round_share_one_limit() {
        let mut dedup = DedupTable::default();
        dedup.record(id(9_000), LogIndex(1), HASH);
        let sessions = SessionTable::default();
        let mut keys = RoundKeys::new(&dedup, &sessions, GroupTime(1_000));
        for number in 1..max_requests() as u64 / 4 {
            assert_eq!(admit_id(&mut keys, 9_000 + number), Ok(()));
        }
        for _ in 0..2 {
            assert!(matches!(admit_id(&mut keys, 20_000), Err(Verdict::Rejected(_))));
        }
        // This is a future ID at the time of the table, but not at that of the round.
        assert_eq!(admit_id(&mut keys, 5_500), Ok(()));
    }

    #[test]
    fn call_is_evaluated_once_and_only_while_its_client_waits() {
        let dedup = DedupTable::default();
        let mut sessions = SessionTable::default();
        sessions.admit(call(2, 2), OWNER, LogIndex(1), HASH).unwrap();
        let mut keys = RoundKeys::new(&dedup, &sessions, GroupTime(0));
        assert_eq!(admit_call(&mut keys, call(1, 1)), Err(Verdict::Duplicate));
        assert_eq!(admit_call(&mut keys, call(2, 2)), Err(Verdict::Duplicate));

        assert_eq!(admit_call(&mut keys, call(5, 4)), Ok(()));
        assert_eq!(admit_call(&mut keys, call(5, 4)), Err(Verdict::Duplicate));
        assert_eq!(admit_call(&mut keys, call(3, 2)), Err(Verdict::Duplicate));
        assert_eq!(admit_call(&mut keys, call(4, 2)), Ok(()));
    }

    #[test]
    fn session_of_other_owner_is_not_used() {
        let dedup = DedupTable::default();
        let mut sessions = SessionTable::default();
        let second_call = RequestKey::Call(call(2, 1));
        let mut keys = RoundKeys::new(&dedup, &sessions, GroupTime(0));
        assert_eq!(admit_call(&mut keys, call(1, 1)), Ok(()));
        assert_eq!(keys.check(second_call, Owner(9), HASH), Err(Verdict::Duplicate));

        sessions.admit(call(1, 1), OWNER, LogIndex(1), HASH).unwrap();
        let keys = RoundKeys::new(&dedup, &sessions, GroupTime(0));
        assert!(matches!(keys.check(second_call, Owner(9), HASH), Err(Verdict::Rejected(_))));
    }
}
