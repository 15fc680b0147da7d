//! Hashes this member's state when it applies a hash check entry.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::SpawnTarget;

use super::local_hashes::compute_hash;
use super::result::{HashContext, StateHash};
use crate::command::library_state::{LibraryState, catch_panic};
use crate::command::member::Member;
use crate::state_machine::{ApplyError, CheckDepth, SaveSnapshot};

/// A member does not hash its state for an entry that is older than this, because nobody waits.
const MAX_ENTRY_AGE: Duration = Duration::from_secs(600);

/// Why a member has no hash if it had passed the state of a hash check, or is far behind.
pub(crate) const APPLIED_TOO_LATE: &str = "it applied the entry too late";

impl LibraryState {
    /// Starts hashing the state at `index` in the worker pool. Only the hashes of members with the
    /// same `app_version` are compared.
    ///
    /// `capture` returns that state. Its argument is whether all members compare digests.
    pub(crate) fn start_hashing(
        &mut self,
        index: LogIndex,
        depth: CheckDepth,
        app_version: u32,
        capture: impl FnOnce(bool) -> Option<SaveSnapshot>,
    ) -> Result<(), ApplyError> {
        let Some(member) = self.forwarding.member().filter(|member| self.is_recent(member)) else {
            self.skip_hashing(index, APPLIED_TOO_LATE);
            return Ok(());
        };
        let env = &member.node.inner().env;
        let started_at = env.clock.now();
        self.publish_changes(/* reply_shapes */ None);
        self.forwarding.hashes.on_check_started(index, depth, started_at);
        let Some(save) = catch_panic("on_snapshot_save", || capture(self.has_digests()))? else {
            self.skip_hashing(index, "its state machine does not support snapshots");
            return Ok(());
        };

        let metadata = self.hashed_metadata();
        let entries = self.has_digests().then_some(self.sums.entries);
        let engine = self.forwarding.app_info.status.database_engine();
        let copied_at = member.copied_at();
        let hashes = Arc::clone(&self.forwarding.hashes);
        let clock = Arc::clone(&env.clock);
        let pause = clock.now().since(started_at);
        let task = async move {
            let resumed_at = clock.now();
            let (hash, shapes) = compute_hash(save, depth, app_version, &metadata);
            hashes.record_cost(depth, pause + clock.now().since(resumed_at));
            hashes.put(index, hash, Some(HashContext { entries, copied_at, engine, shapes }));
        };
        env.spawn.spawn("state hash", &SpawnTarget::Pool, Box::pin(task));
        Ok(())
    }

    /// Records that this member has no hash for the check at `index`. `reason` appears in the
    /// report, where "it" is this member.
    pub(crate) fn skip_hashing(&self, index: LogIndex, reason: &str) {
        self.forwarding.hashes.put(index, StateHash::Unavailable(reason.to_owned()), None);
    }

    /// Returns whether the applied entry is new. Otherwise this member is replaying its log.
    fn is_recent(&self, member: &Member) -> bool {
        // The entries of a group with paused timers have no time.
        self.forwarding.are_timers_paused || member.estimated_time() - self.time < MAX_ENTRY_AGE
    }

    /// Returns the part of the library state that is hashed with the application's.
    fn hashed_metadata(&self) -> Vec<u8> {
        let mut metadata = self.time.0.to_be_bytes().to_vec();
        if self.has_digests() {
            // The tables follow from the entries, and can take long to encode.
            metadata.extend(self.sums.entries.to_be_bytes());
        } else {
            let with_replies = false; // Members may store different replies.
            self.dedup.encode(&mut metadata, with_replies);
            self.sessions.encode(&mut metadata, with_replies);
        }
        metadata
    }
}
