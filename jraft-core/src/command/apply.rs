//! The state machine that wraps the application's state machine in a forwarding group.
//!
//! It strips the envelope (the library's header) from each command, executes control entries (the
//! library's own entries), and filters duplicate requests. If this member forwarded a command, the
//! result goes to the `tracker`, where the caller waits for it.
//!
//! This file applies the commands of an `App`. If only the leader runs the application, as with a
//! `StoredApp`, `evaluate` turns proposals into entries on the leader, and `replay` applies
//! those entries on every member.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use jraft_consensus::LeaderChange;
use jraft_consensus::replication::rounds::Round;
use jraft_spi::message::StartMethod;
use jraft_spi::{Configuration, LogEntry, LogId, Status, Term};

use super::dedup::request_table::fingerprint;
use super::envelope::{Content, Envelope, RequestKey};
use super::library_state::{LibraryState, catch_panic};
use super::member::ForwardingState;
use super::result::{CommandResult, take_reply};
use crate::node::AppPart;
use crate::state_machine::{
    ApplyContext, ApplyError, CommandInfo, Commands, Entries, ForwardingStateMachine,
    HostedMachine, Position, SaveSnapshot, Slot, SnapshotReader, StateMachine, SyncState,
};

/// Wraps the application's state machine.
pub(super) struct EnvelopeMachine {
    pub(super) inner: Box<dyn ForwardingStateMachine>,
    pub(super) library: LibraryState,
    /// The envelopes of the batch that is passed to `inner` next.
    envelopes: Vec<Envelope>,
    /// Describes each command in that batch.
    infos: Vec<CommandInfo>,
    /// Whether the current entries are already in the application's database, so that they update
    /// only the library's state.
    pub(super) is_in_database: bool,
    /// The term of the leader whose migration has failed, while the status shows that failure.
    pub(super) failed_migration_term: Option<Term>,
    /// Generates the seeds of evaluations. `None` until the first round.
    pub(super) seeds: Option<Box<dyn FnMut() -> u64 + Send>>,
}

impl EnvelopeMachine {
    pub(super) fn new(
        inner: Box<dyn ForwardingStateMachine>,
        forwarding: Arc<ForwardingState>,
    ) -> Self {
        Self {
            inner,
            library: LibraryState::new(forwarding),
            envelopes: Vec::new(),
            infos: Vec::new(),
            is_in_database: false,
            failed_migration_term: None,
            seeds: None,
        }
    }

    /// Collects the next batch of commands, and records their keys. The batch ends before any entry
    /// that is not a command, is a duplicate, or advances the group time. If the first entry is a
    /// duplicate, returns its result.
    fn gather_batch(&mut self, entries: &[LogEntry]) -> Option<CommandResult> {
        self.envelopes.clear();
        self.infos.clear();
        for entry in entries {
            let envelope = Envelope::decode(&entry.data).ok()?;
            let Content::Command(start) = envelope.content else { break };
            if envelope.time > Some(self.library.time) {
                break;
            }

            let owner = envelope.owner;
            let index = entry.id.index;
            let fingerprint = || fingerprint(&entry.data[start..]);
            let admission = match envelope.key {
                None => Ok(()),
                Some(RequestKey::Id(id)) => {
                    self.library.dedup.admit(id, index, owner.bind(fingerprint()))
                }
                Some(RequestKey::Call(call)) => {
                    self.library.sessions.admit(call, owner, index, fingerprint())
                }
            };
            if let Err(result) = admission {
                // The result of a later duplicate may depend on a reply of this batch.
                return self.infos.is_empty().then_some(result);
            }

            let is_local = self.library.local_number(&envelope).is_some();
            let can_be_retried = envelope.key.is_some();
            self.infos.push(CommandInfo { start, can_be_retried, is_local });
            self.envelopes.push(envelope);
        }
        None
    }

    /// Applies the next entry, or the next batch of consecutive commands. Advances `entries` only
    /// past the applied entries, so after an error the next entry is the one that failed.
    fn apply_next(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let first = &remaining[0];
        let envelope = Envelope::decode(&first.data)
            .map_err(|error| ApplyError::new(format!("cannot decode the command: {error}")))?;
        if let Some(time) = envelope.time
            && self.library.advance_time(time)
        {
            let context = ApplyContext::new(first.id, time, self.library.version);
            catch_panic("the time callback", || self.inner.on_time(&context))?;
        }

        if matches!(envelope.content, Content::Command(_)) {
            match self.gather_batch(remaining) {
                Some(result) => self.library.deliver_result(&envelope, result),
                None => return self.apply_batch(remaining, entries),
            }
        }
        if let Content::RaiseVersion(versions) = envelope.content {
            self.library.check_supported(versions)?;
        }

        self.library.apply_control(envelope.content);
        if matches!(envelope.content, Content::HashCheck) {
            // The encoding of the state depends on the binary.
            let version = self.library.forwarding.app_info.version;
            self.library
                .start_hashing(first.id.index, version, || self.inner.on_snapshot_save())?;
        }
        entries.skip_applied(1);
        Ok(())
    }

    /// Passes the gathered batch to `inner`.
    fn apply_batch(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        assert_eq!(self.infos.len(), self.envelopes.len(), "each command must have an envelope");

        let commands =
            Commands { infos: &self.infos, time: self.library.time, version: self.library.version };
        let mut unwrapped = entries.without_envelopes(commands);
        let result = apply_all(&mut *self.inner, &mut unwrapped);

        let consumed = self.infos.len() - unwrapped.len();
        let rolled_back = result.as_ref().err().map_or(0, |error| unwrapped.rolled_back(error));
        let applied = consumed.saturating_sub(rolled_back);
        self.complete_commands(&remaining[..applied], entries.slots());
        entries.skip_applied(applied);
        result
    }

    /// Stores the replies of applied commands for retries, and collects those for local callers.
    fn complete_commands(&mut self, applied: &[LogEntry], slots: &mut [Slot]) {
        let envelopes = std::mem::take(&mut self.envelopes);
        for ((entry, slot), envelope) in applied.iter().zip(slots).zip(&envelopes) {
            if envelope.key.is_none() && self.library.local_number(envelope).is_none() {
                continue;
            }
            let result = match take_reply(slot) {
                Ok(reply) => {
                    if let Some(key) = envelope.key {
                        self.library.store_reply(key, &reply);
                    }
                    CommandResult::Committed(entry.id.index, reply)
                }
                Err(_) => CommandResult::InvalidReply(entry.id.index),
            };
            self.library.deliver_result(envelope, result);
        }
        self.envelopes = envelopes;
    }

    /// Restores the library's state from `snapshot`. Calls `load_application` once the versions are
    /// known to be supported.
    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        load_application: impl FnOnce(&mut dyn ForwardingStateMachine) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let metadata = self.library.read(snapshot)?;
        let version = metadata.versions.app_version;
        self.inner.on_version(&ApplyContext::new(snapshot.last(), metadata.time, version));
        load_application(&mut *self.inner)?;
        self.library.restore(metadata, self.inner.wake_at());
        Ok(())
    }
}

impl HostedMachine for EnvelopeMachine {
    fn start_method(&self) -> StartMethod {
        if self.library.forwarding.app_info.has_store {
            StartMethod::Stored
        } else {
            StartMethod::App
        }
    }

    fn evaluate(&mut self, round: &Round) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        self.evaluate_round(round)
    }

    fn import(&mut self, input: &mut dyn io::BufRead) -> io::Result<()> {
        self.inner.evaluator().expect("only a `StoredApp` imports a database").import(input)
    }

    fn load_application_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.inner.on_version(&ApplyContext::new(
            snapshot.last(),
            self.library.time,
            self.library.version,
        ));
        self.inner.on_snapshot_load(snapshot)
    }

    fn update_library_state(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.is_in_database = true;
        let result = self.on_apply(entries);
        self.is_in_database = false;
        result
    }

    fn save_library_state(&self) -> Option<SaveSnapshot> {
        Some(self.library.append_to(SaveSnapshot::new(|_| Ok(()))))
    }

    fn load_library_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load(snapshot, |_| Ok(()))
    }

    fn shrink_tables(&mut self) {
        self.library.charge_tables();
    }
}

impl StateMachine for EnvelopeMachine {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        self.inner.on_open()
    }

    fn on_sync(&mut self) -> SyncState {
        self.inner.on_sync()
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        while let remaining @ [_, ..] = entries.remaining() {
            let result = if self.library.forwarding.app_info.has_store {
                self.replay_next(remaining, entries)
            } else {
                self.apply_next(remaining, entries)
            };
            if let Err(error) = result {
                self.library.complete_local_commands(entries);
                // `entries` has advanced only past applied entries, so there is nothing to roll
                // back.
                return Err(error.roll_back(0));
            }
        }
        // `wake_at` is called once, after all entries are applied, so a panic in it is attributed
        // to the last entry.
        catch_panic("wake_at", || self.library.set_alarm(self.inner.wake_at()))?;
        self.library.charge_tables();
        self.library.complete_local_commands(entries);
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        self.library.charge_tables();
        self.inner.on_leader_start(term);
        self.library.start_leading(term, self.inner.wake_at());
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        self.inner.on_leader_stop(reason);
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        // A snapshot that is loaded at startup cannot be charged yet, and no command may follow it.
        self.library.charge_tables();
        self.inner.on_start_following(change);
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.inner.on_stop_following(change);
    }

    /// Forwards the call to `inner`, and resolves this member's pending commands from earlier
    /// terms, which can no longer commit. Doing so here covers every term change, because each term
    /// starts with a configuration entry.
    fn on_configuration_committed(&mut self, conf: &Configuration, id: LogId) {
        self.library.resolve_commands_before(id.term);
        // Each leader tries the migration again, possibly with a fixed binary.
        if self.failed_migration_term.take_if(|term| *term < id.term).is_some() {
            self.library.forwarding.app_info.status.set_failure(AppPart::Migration, None);
        }
        self.inner.on_configuration_committed(conf, id);
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let save =
            self.library.forwarding.measure_snapshot_encoding(|| self.inner.on_snapshot_save())?;
        Some(self.library.append_to(save))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load(snapshot, |inner| inner.on_snapshot_load(snapshot))
    }

    fn on_error(&mut self, reason: &Status) {
        self.library.forwarding.tracker.on_error(reason);
        self.inner.on_error(reason);
    }

    fn on_shutdown(&mut self) {
        self.inner.on_shutdown();
    }
}

/// Passes `entries` to the application, which must take all of them. The dedup table already lists
/// the whole batch, so a second call would treat the remaining commands as duplicates.
fn apply_all(
    machine: &mut dyn ForwardingStateMachine,
    entries: &mut Entries<'_>,
) -> Result<(), ApplyError> {
    catch_panic("on_apply", || machine.on_apply(entries))??;
    entries.check_consumed()
}
