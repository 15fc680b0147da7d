//! Decides on the leader whether a command is evaluated, before its round is in the log.
//!
//! The dedup and session tables change only when entries are applied, so they lack the keys of the
//! current round. [`RoundKeys`] adds those. It ignores the evictions that the round will cause: a
//! key that is not in the tables and above their horizons has never been applied, so evaluating its
//! command is safe even if the key is evicted at once.

use std::collections::{BTreeMap, BTreeSet};

use super::owner::Owner;
use super::request_id::RequestId;
use super::request_table::{DedupTable, Fingerprint, is_future_at};
use super::sessions::SessionTable;
use crate::command::envelope::{RequestKey, SessionCall};
use crate::command::evaluated::Verdict;
use crate::command::result::CommandResult;
use crate::state_machine::GroupTime;

/// The tables at the base of a round, and the keys of the commands that it has evaluated.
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

    /// Records the key of a command that will be evaluated. Fails with the verdict for a command
    /// that must not be.
    pub(in crate::command) fn admit(
        &mut self,
        key: RequestKey,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Result<(), Verdict> {
        match key {
            RequestKey::Id(id) => self.admit_id(id, owner.bind(fingerprint)),
            RequestKey::Call(call) => self.admit_call(call, owner, fingerprint),
        }
    }

    fn admit_id(&mut self, id: RequestId, fingerprint: Fingerprint) -> Result<(), Verdict> {
        if self.new_ids.contains(&id) || self.dedup.earlier_result(id, fingerprint).is_some() {
            return Err(Verdict::Duplicate);
        }
        self.dedup.check_room(id, self.time, self.new_future_ids).map_err(Verdict::Rejected)?;
        self.new_ids.insert(id);
        self.new_future_ids += usize::from(is_future_at(id, self.time));
        Ok(())
    }

    fn admit_call(
        &mut self,
        call: SessionCall,
        owner: Owner,
        fingerprint: Fingerprint,
    ) -> Result<(), Verdict> {
        match self.sessions.lookup(call, owner, fingerprint) {
            None => {}
            Some(CommandResult::Rejected(status)) => return Err(Verdict::Rejected(status)),
            Some(_) => return Err(Verdict::Duplicate),
        }

        let SessionCall { session, sequence, first_pending } = call;
        let new_session = || NewCalls { owner, ..NewCalls::default() };
        let calls = self.new_calls.entry(session).or_insert_with(new_session);
        if calls.owner != owner || sequence < calls.first_pending {
            return Err(Verdict::Duplicate);
        }
        if !calls.sequences.insert(sequence) {
            return Err(Verdict::Duplicate);
        }
        calls.first_pending = calls.first_pending.max(first_pending.min(sequence));
        Ok(())
    }
}
