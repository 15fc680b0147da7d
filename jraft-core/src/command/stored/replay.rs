//! Applies the entries that a leader has evaluated, on every member.
//!
//! The leader's verdict is final. The writes of an entry are replayed even if this member's tables
//! would no longer accept its key, because the entries after it were evaluated on those writes.
//! No code of the application runs here, so a member whose binary differs still gets the same
//! state.

use jraft_consensus::health::FsmMethod;
use jraft_spi::{LogEntry, LogId, LogIndex, RaftError, Status, Term};

use super::StoredHost;
use super::entry::{EvaluatedEntry, Verdict};
use crate::command::envelope::{Content, RequestKey};
use crate::command::hash_check::hashing::APPLIED_TOO_LATE;
use crate::command::library_state::catch_panic;
use crate::command::result::CommandResult;
use crate::node::AppPart;
use crate::state_machine::{ApplyContext, ApplyError, CheckDepth, Entries, EntryWrites};

impl StoredHost {
    /// Applies the next entries in one transaction. Advances `entries` only past the applied ones,
    /// so after an error the next entry is the one that failed.
    pub(super) fn replay_next(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let mut batch = decode_batch(remaining)?;
        let version = self.version_after(&batch[0])?;
        if version > self.library.version
            && let Some(member) = self.library.forwarding.member()
        {
            member.node.inner().mark_call_as(FsmMethod::Migrate);
        }
        if let Some(budget) = self.slow_writes.budget_from(remaining[0].id.index)
            && let Some(member) = self.library.forwarding.member()
        {
            member.node.inner().allow_call(budget);
        }
        let stored_len = self.store_writes(&batch, remaining, version)?;
        batch.truncate(stored_len);

        for (entry, &LogEntry { id, .. }) in batch.into_iter().zip(remaining) {
            let is_rejected = matches!(entry.verdict, Verdict::Rejected(_));
            match self.record_entry(entry, id) {
                Content::HashCheck(depth) => self.start_hashing(id.index, depth)?,
                Content::RaiseVersion(_) if is_rejected => self.log_failed_migration(id.term),
                _ => {}
            }
            entries.skip_applied(1);
        }
        Ok(())
    }

    /// Like [`Self::replay_next`], for entries whose writes the database already holds. They update
    /// only the library's state.
    pub(super) fn record_next(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let batch = decode_batch(remaining)?;
        self.version_after(&batch[0])?;
        for (entry, &LogEntry { id, .. }) in batch.into_iter().zip(remaining) {
            if let Content::HashCheck(_) = self.record_entry(entry, id) {
                self.library.skip_hashing(id.index, APPLIED_TOO_LATE);
            }
            entries.skip_applied(1);
        }
        Ok(())
    }

    /// Returns the application version once `entry` is applied. Fails if this binary is older.
    fn version_after(&self, entry: &EvaluatedEntry) -> Result<u32, ApplyError> {
        if let Content::RaiseVersion(versions) = entry.envelope.content
            && !matches!(entry.verdict, Verdict::Rejected(_))
        {
            self.library.check_supported(versions)?;
            return Ok(self.library.version.max(versions.app_version));
        }
        Ok(self.library.version)
    }

    /// Replays the writes of `batch`. Returns how many of its entries the database holds
    /// afterwards.
    fn store_writes(
        &mut self,
        batch: &[EvaluatedEntry],
        log_entries: &[LogEntry],
        version: u32,
    ) -> Result<usize, ApplyError> {
        let member = self.library.forwarding.member();
        let own = member.map(|member| member.node.inner().own_entries());
        let mut to_replay = Vec::with_capacity(batch.len());
        for (entry, &LogEntry { id, .. }) in batch.iter().zip(log_entries) {
            let Some(writes) = entry.writes() else { continue };
            let time = entry.envelope.time.unwrap_or(self.library.time);
            to_replay.push(EntryWrites {
                context: ApplyContext::new(id, time, version),
                position: self.position_of(id),
                writes: writes.clone(),
                is_reference: self.is_restoring || own.is_some_and(|own| own.contains(id)),
            });
        }
        if to_replay.is_empty() {
            return Ok(batch.len());
        }

        let count = catch_panic("the store", || self.database.replay(&to_replay))??;
        self.stored = to_replay[count - 1].position;
        Ok(match to_replay.get(count) {
            Some(failed) => (failed.context.id.index.0 - log_entries[0].id.index.0) as usize,
            None => batch.len(),
        })
    }

    /// Updates the library's state for an entry that the database holds. Returns its kind.
    fn record_entry(&mut self, entry: EvaluatedEntry, id: LogId) -> Content {
        let envelope = entry.envelope;
        if let Some(time) = envelope.time {
            self.library.advance_time(time);
        }
        match (envelope.content, &entry.verdict) {
            (Content::Command(_), _) => self.complete_command(entry, id.index),
            (Content::RaiseVersion(versions), Verdict::Rejected(failure)) => {
                self.report_failed_migration(versions.app_version, id.term, failure);
            }
            (Content::Tick, _) => {
                self.library.forwarding.clock.record_tick(entry.writes().is_some());
                self.library.apply_control(Content::Tick);
            }
            (content, _) => self.library.apply_control(content),
        }
        envelope.content
    }

    fn start_hashing(&mut self, index: LogIndex, depth: CheckDepth) -> Result<(), ApplyError> {
        // A database does not depend on the binary, so members are comparable during an upgrade.
        self.library
            .start_hashing(index, depth, self.library.version, |_| Some(self.database.export()))
    }

    /// Records the key and the reply of a command, and collects the result for a local caller.
    fn complete_command(&mut self, entry: EvaluatedEntry, index: LogIndex) {
        let EvaluatedEntry { envelope, fingerprint, verdict } = entry;
        let owner = envelope.owner;
        // The reply is in the entry, so it cannot differ.
        self.library.count_command(index, &envelope, /* reply_digest */ 0);
        if let (Some(key), Verdict::Applied { reply, .. }) = (envelope.key, &verdict) {
            match key {
                RequestKey::Id(id) => self.library.dedup.record(id, index, owner.bind(fingerprint)),
                // This fails only if the session has been evicted since, which also stops a retry.
                RequestKey::Call(call) => {
                    drop(self.library.sessions.admit(call, owner, index, fingerprint))
                }
            }
            self.library.store_reply(key, reply);
        }
        if self.library.local_number(&envelope).is_none() {
            return;
        }

        let result = match (verdict, envelope.key) {
            (Verdict::Applied { reply, .. }, _) => Some(CommandResult::Committed(index, reply)),
            (Verdict::Rejected(status), _) => Some(CommandResult::Rejected(status)),
            (Verdict::Duplicate, Some(RequestKey::Id(id))) => {
                self.library.dedup.earlier_result(id, owner.bind(fingerprint))
            }
            (Verdict::Duplicate, Some(RequestKey::Call(call))) => {
                self.library.sessions.lookup(call, owner, fingerprint)
            }
            (Verdict::Duplicate, None) => None,
        };
        // The call has used the session of another owner, which has been evicted since.
        let not_found = || {
            let message = "the group no longer stores the earlier call with this key";
            CommandResult::Unknown(Status::new(RaftError::ESTALE, message))
        };
        self.library.deliver_result(&envelope, result.unwrap_or_else(not_found));
    }

    /// Shows in the status that the migration to `version` has failed.
    fn report_failed_migration(&mut self, version: u32, term: Term, failure: &Status) {
        let app_info = &self.library.forwarding.app_info;
        // After a rollback, this binary no longer wants that version.
        if version > app_info.version {
            return;
        }
        let consequence = match self.library.version {
            0 => "The group serves nothing".to_owned(),
            version => format!("The group stays at version {version}"),
        };
        let message = format!(
            "{}. {consequence} until a new leader succeeds: fix the migration, or the data with \
             commands, and then restart the leader or transfer its leadership",
            failure.message()
        );
        app_info.status.set_failure(AppPart::Migration, Some(message));
        self.failed_migration_term = Some(term);
    }

    /// Logs the failure that the status shows for the migration of `term`, if any.
    fn log_failed_migration(&self, term: Term) {
        let forwarding = &self.library.forwarding;
        if self.failed_migration_term == Some(term)
            && let Some(message) = forwarding.app_info.status.failure(AppPart::Migration)
            && let Some(member) = forwarding.member()
        {
            slog::error!(member.node.inner().env.log, "{message}");
        }
    }
}

/// Decodes the first entries, as many as can share a transaction. Fails only because of the first.
fn decode_batch(log_entries: &[LogEntry]) -> Result<Vec<EvaluatedEntry>, ApplyError> {
    let first = EvaluatedEntry::decode(&log_entries[0].data)
        .map_err(|error| ApplyError::new(format!("cannot decode the entry: {error}")))?;
    // An error is reported for the first entry of a batch, so that entry must be able to cause it.
    let may_write = first.writes().is_some();
    let is_alone = needs_own_batch(&first);
    let mut batch = vec![first];
    if is_alone {
        return Ok(batch);
    }

    for log_entry in &log_entries[1..] {
        let Ok(entry) = EvaluatedEntry::decode(&log_entry.data) else { break };
        if needs_own_batch(&entry) || (entry.writes().is_some() && !may_write) {
            break;
        }
        batch.push(entry);
    }
    Ok(batch)
}

/// Returns whether an entry needs the database at exactly its index, or changes its version.
const fn needs_own_batch(entry: &EvaluatedEntry) -> bool {
    matches!(entry.envelope.content, Content::HashCheck(_) | Content::RaiseVersion(_))
}
