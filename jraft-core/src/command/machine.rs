//! The state machine that wraps the application's state machine in a forwarding group.
//!
//! It strips the envelope (the library's header) from each command, executes control entries (the
//! library's own entries), and filters duplicate requests. If this member forwarded a command, the
//! result goes to the `tracker`, where the caller waits for it.
//!
//! It also owns the library's part of the replicated state: the group time (the latest timestamp in
//! the log), the recorded versions, the dedup table and the session table.
//! The simulator checks that this state is the same on all members, and that the group time never
//! decreases (the invariants `state_machine_safety`, `snapshot_content` and `monotonic_time`).
//!
//! This file applies the commands of an `App`. If only the leader runs the application, as with a
//! `StoredApp`, [`evaluate`] turns proposals into entries on the leader, and [`replay`] applies
//! those entries on every member.

mod evaluate;
mod replay;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use jraft_consensus::LeaderChange;
use jraft_consensus::admission::rounds::Round;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::message::{StartMethod, SupportedVersions};
use jraft_spi::{Configuration, LogEntry, LogId, LogIndex, Status, Term};

use super::dedup::budget::TableCharges;
use super::dedup::request_table::{DedupTable, fingerprint};
use super::dedup::sessions::SessionTable;
use super::envelope::{Content, Envelope, RequestKey};
use super::forward::tracker::{Applied, AppliedCommand};
use super::hash_check::processor::spawn_periodic_check;
use super::member::{ForwardingState, Member};
use super::metadata::{self, Metadata};
use super::result::{CommandResult, take_reply};
use super::versions::spawn_version_recorder;
use crate::command::hash_check::checker::StateHash;
use crate::node::AppPart;
use crate::state_machine::{
    ApplyContext, ApplyError, CommandInfo, Commands, Entries, ForwardingStateMachine, GroupTime,
    HostedMachine, LIBRARY_STATE_FILE, Position, SaveSnapshot, Slot, SnapshotReader, StateMachine,
    SyncState,
};

/// Wraps the application's state machine.
pub(super) struct EnvelopeMachine {
    inner: Box<dyn ForwardingStateMachine>,
    forwarding: Arc<ForwardingState>,
    time: GroupTime,
    /// The application version that all members run.
    version: u32,
    dedup: DedupTable,
    sessions: SessionTable,
    /// `None` until the node is attached.
    charges: Option<TableCharges>,
    /// The results for local callers, which are delivered together at the end of `on_apply`.
    applied: Applied,
    /// The envelopes of the batch that is passed to `inner` next.
    envelopes: Vec<Envelope>,
    /// Describes each command in that batch.
    infos: Vec<CommandInfo>,
    /// Whether the current entries are already in the application's database, so that they update
    /// only the library's state.
    is_in_database: bool,
    /// The term of the leader whose migration has failed, while the status shows that failure.
    failed_migration_term: Option<Term>,
    /// Generates the seeds of evaluations. `None` until the first round.
    seeds: Option<Box<dyn FnMut() -> u64 + Send>>,
}

impl EnvelopeMachine {
    pub(super) fn new(
        inner: Box<dyn ForwardingStateMachine>,
        forwarding: Arc<ForwardingState>,
    ) -> Self {
        Self {
            inner,
            version: forwarding.recorded_app_version(),
            forwarding,
            time: GroupTime(0),
            dedup: DedupTable::default(),
            sessions: SessionTable::default(),
            charges: None,
            applied: Applied::default(),
            envelopes: Vec::new(),
            infos: Vec::new(),
            is_in_database: false,
            failed_migration_term: None,
            seeds: None,
        }
    }

    /// Handles a control entry, or a fence (an entry that invalidates its sender's commands that
    /// are still in flight).
    fn apply_internal(&mut self, index: LogIndex, content: Content) -> Result<(), ApplyError> {
        match content {
            Content::Fence(fence) if fence.origin == self.forwarding.tracker.origin() => {
                self.applied.fence_epoch = self.applied.fence_epoch.max(Some(fence.number));
            }
            Content::EvictIds(expired_by) => {
                self.dedup.evict_expired(expired_by);
                self.sessions.evict_expired(expired_by);
            }
            Content::Trim(sizes) => {
                self.dedup.trim(sizes.ids as usize);
                self.sessions.trim(sizes.calls as usize);
            }
            Content::HashCheck => {
                // Forget the result of the previous hash check, since this one replaces it.
                self.forwarding.clear_state_divergence();
                catch_panic("on_snapshot_save", || self.start_hashing(index))?;
            }
            Content::RaiseVersion(versions) => self.raise_version(versions),
            Content::Fence(_) | Content::Tick | Content::Command(_) => {}
        }
        Ok(())
    }

    /// Starts hashing the state at `index` for a hash check, which compares the members' states to
    /// detect divergence.
    fn start_hashing(&mut self, index: LogIndex) {
        let mark_unavailable = |reason: &str| {
            self.forwarding.hashes.put(index, StateHash::Unavailable(reason.to_owned()));
        };
        // These reasons appear in the hash check report, where "it" is this member.
        if self.is_in_database || !self.forwarding.is_recent(self.time) {
            mark_unavailable("it applied the entry too late");
            return;
        }

        let encode = || self.inner.on_snapshot_save();
        let Some(save) = self.forwarding.measure_snapshot_encoding(encode) else {
            mark_unavailable("its state machine does not support snapshots");
            return;
        };

        let mut metadata = self.time.0.to_be_bytes().to_vec();
        let with_replies = false; // Members may store different replies.
        self.dedup.encode(&mut metadata, with_replies);
        self.sessions.encode(&mut metadata, with_replies);
        self.forwarding.spawn_hashing(index, save, metadata);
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
            if envelope.time > Some(self.time) {
                break;
            }

            let owner = envelope.owner;
            let index = entry.id.index;
            let fingerprint = || fingerprint(&entry.data[start..]);
            let admission = match envelope.key {
                None => Ok(()),
                Some(RequestKey::Id(id)) => self.dedup.admit(id, index, owner.bind(fingerprint())),
                Some(RequestKey::Call(call)) => {
                    self.sessions.admit(call, owner, index, fingerprint())
                }
            };
            if let Err(result) = admission {
                // The result of a later duplicate may depend on a reply of this batch.
                return self.infos.is_empty().then_some(result);
            }

            let is_local = self.local_number(&envelope).is_some();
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
        if let Some(time) = envelope.time {
            catch_panic("the time callback", || self.advance_time(time, first.id))?;
        }

        if matches!(envelope.content, Content::Command(_)) {
            match self.gather_batch(remaining) {
                Some(result) => self.deliver_result(&envelope, result),
                None => return self.apply_batch(remaining, entries),
            }
        }
        if let Content::RaiseVersion(versions) = envelope.content {
            self.check_supported(versions)?;
            if versions.app_version > self.version {
                let context = ApplyContext::new(first.id, self.time, versions.app_version);
                self.inner.on_version(&context);
            }
        }

        self.apply_internal(first.id.index, envelope.content)?;
        entries.skip_applied(1);
        Ok(())
    }

    fn store_reply(&mut self, key: RequestKey, reply: &[u8]) {
        match key {
            RequestKey::Id(id) => self.dedup.store_reply(id, reply),
            RequestKey::Call(call) => self.sessions.store_reply(call, reply),
        }
    }

    /// Passes the gathered batch to `inner`.
    fn apply_batch(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        assert_eq!(self.infos.len(), self.envelopes.len(), "each command must have an envelope");

        let commands = Commands { infos: &self.infos, time: self.time, version: self.version };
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
            if envelope.key.is_none() && self.local_number(envelope).is_none() {
                continue;
            }
            let result = match take_reply(slot) {
                Ok(reply) => {
                    if let Some(key) = envelope.key {
                        self.store_reply(key, &reply);
                    }
                    CommandResult::Committed(entry.id.index, reply)
                }
                Err(_) => CommandResult::InvalidReply(entry.id.index),
            };
            self.deliver_result(envelope, result);
        }
        self.envelopes = envelopes;
    }

    /// Collects `result` for the caller, if the command was proposed on this member.
    fn deliver_result(&mut self, envelope: &Envelope, result: CommandResult) {
        if let Some(number) = self.local_number(envelope) {
            self.applied.commands.push(AppliedCommand { number, result });
        }
    }

    /// Returns the number of a command that was proposed on this member since it started.
    fn local_number(&self, envelope: &Envelope) -> Option<u64> {
        let origin = self.forwarding.tracker.origin();
        envelope.forward_id.filter(|id| id.origin == origin).map(|id| id.number)
    }

    /// Publishes the applied index, and then wakes the local callers of the applied commands.
    fn complete_local_commands(&mut self, entries: &mut Entries<'_>) {
        let forwarding = &self.forwarding;
        if !self.applied.commands.is_empty()
            && let Some(Member { node, .. }) = forwarding.member()
        {
            entries.commit();
            forwarding.tracker.complete(&mut self.applied, &forwarding.queue, node.inner());
        }
        let term = entries.last_yielded().map_or(Term::ZERO, |id| id.term);
        forwarding.tracker.on_applied(term, self.applied.fence_epoch);
    }

    /// Advances the group time. It never moves backwards.
    fn advance_time(&mut self, time: GroupTime, id: LogId) {
        if time > self.time {
            self.time = time;
            self.dedup.advance_time(time);
            if !self.forwarding.app_info.has_store {
                self.inner.on_time(&ApplyContext::new(id, time, self.version));
            }
        }
    }

    /// Fails if this binary has a lower version. That happens if the binary was downgraded, or was
    /// started on another node's data.
    fn check_supported(&self, versions: SupportedVersions) -> Result<(), ApplyError> {
        let SupportedVersions { protocol_version, app_version: version } = versions;
        if protocol_version > PROTOCOL_VERSION {
            return Err(ApplyError::new(format!(
                "the group uses protocol version {protocol_version} of jraft, but this binary \
                 supports only version {PROTOCOL_VERSION}: upgrade it"
            )));
        }
        let own_version = self.forwarding.app_info.version;
        if version > own_version {
            let message = format!(
                "the group runs version {version} of the application, but this binary is \
                 version {own_version}: upgrade it"
            );
            return Err(ApplyError::new(message));
        }
        Ok(())
    }

    /// Records that all members run `versions`.
    fn raise_version(&mut self, versions: SupportedVersions) {
        if versions.app_version > self.version {
            self.version = versions.app_version;
            self.forwarding.app_info.status.set_failure(AppPart::Migration, None);
        }
        self.forwarding.set_recorded_app_version(self.version);
        self.forwarding.raise_recorded_protocol_version(versions.protocol_version);
    }

    /// Restores the library's state from `snapshot`. Calls `load_application` once the versions are
    /// known to be supported.
    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        load_application: impl FnOnce(&mut dyn ForwardingStateMachine) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let Metadata { time, versions, dedup, sessions } =
            metadata::load(snapshot, LIBRARY_STATE_FILE)?;
        self.check_supported(versions)?;
        self.inner.on_version(&ApplyContext::new(snapshot.last(), time, versions.app_version));
        load_application(&mut *self.inner)?;

        self.raise_version(versions);
        self.time = time;
        self.dedup = dedup;
        self.sessions = sessions;

        self.forwarding.tracker.on_snapshot_loaded();
        self.charge_tables();
        self.set_alarm();
        Ok(())
    }

    fn charge_tables(&mut self) {
        if self.charges.is_none() {
            self.charges = self.forwarding.member().map(|member| TableCharges::new(&member));
        }
        if let Some(charges) = &mut self.charges {
            charges.update(&self.forwarding, &mut self.dedup, &mut self.sessions);
        }
    }

    /// Schedules a wake-up for the group time that the application requests through `wake_at`, and
    /// the next eviction of request IDs.
    fn set_alarm(&self) {
        let expiry = self.dedup.next_expiry().into_iter().chain(self.sessions.next_expiry()).min();
        self.forwarding.set_alarm(self.inner.wake_at(), expiry);
    }
}

impl HostedMachine for EnvelopeMachine {
    fn start_method(&self) -> StartMethod {
        if self.forwarding.app_info.has_store { StartMethod::Stored } else { StartMethod::App }
    }

    fn evaluate(&mut self, round: &Round) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        self.evaluate_round(round)
    }

    fn import(&mut self, input: &mut dyn io::BufRead) -> io::Result<()> {
        self.inner.evaluator().expect("only a `StoredApp` imports a database").import(input)
    }

    fn load_application_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.inner.on_version(&ApplyContext::new(snapshot.last(), self.time, self.version));
        self.inner.on_snapshot_load(snapshot)
    }

    fn update_library_state(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.is_in_database = true;
        let result = self.on_apply(entries);
        self.is_in_database = false;
        result
    }

    fn save_library_state(&self) -> Option<SaveSnapshot> {
        let versions = self.forwarding.recorded_versions();
        let bytes = metadata::encode(self.time, versions, &self.dedup, &self.sessions);
        Some(SaveSnapshot::new(move |writer| Ok(writer.write(LIBRARY_STATE_FILE, &bytes)?)))
    }

    fn load_library_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load(snapshot, |_| Ok(()))
    }

    fn shrink_tables(&mut self) {
        self.charge_tables();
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
            let result = if self.forwarding.app_info.has_store {
                self.replay_next(remaining, entries)
            } else {
                self.apply_next(remaining, entries)
            };
            if let Err(error) = result {
                self.complete_local_commands(entries);
                // `entries` has advanced only past applied entries, so there is nothing to roll
                // back.
                return Err(error.roll_back(0));
            }
        }
        // `wake_at` is called once, after all entries are applied, so a panic in it is attributed
        // to the last entry.
        catch_panic("wake_at", || self.set_alarm())?;
        self.charge_tables();
        self.complete_local_commands(entries);
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        self.charge_tables();
        self.inner.on_leader_start(term);
        self.set_alarm();
        // `member()` is `None` only during startup, before the node is attached to this state.
        if let Some(member) = self.forwarding.member() {
            member.node.inner().report_log_time(term, self.time);
            spawn_periodic_check(member.clone(), term);
            spawn_version_recorder(member, term);
        }
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        self.inner.on_leader_stop(reason);
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        // A snapshot that is loaded at startup cannot be charged yet, and no command may follow it.
        self.charge_tables();
        self.inner.on_start_following(change);
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.inner.on_stop_following(change);
    }

    /// Forwards the call to `inner`, and resolves this member's pending commands from earlier
    /// terms, which can no longer commit. Doing so here covers every term change, because each term
    /// starts with a configuration entry.
    fn on_configuration_committed(&mut self, conf: &Configuration, id: LogId) {
        self.forwarding.tracker.on_applied(id.term, self.applied.fence_epoch);
        // Each leader tries the migration again, possibly with a fixed binary.
        if self.failed_migration_term.take_if(|term| *term < id.term).is_some() {
            self.forwarding.app_info.status.set_failure(AppPart::Migration, None);
        }
        self.inner.on_configuration_committed(conf, id);
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let save = self.forwarding.measure_snapshot_encoding(|| self.inner.on_snapshot_save())?;
        let library_state = self.save_library_state();
        Some(SaveSnapshot::new(move |writer| {
            save.run(writer)?;
            match library_state {
                Some(library_state) => library_state.run(writer),
                None => Ok(()),
            }
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load(snapshot, |inner| inner.on_snapshot_load(snapshot))
    }

    fn on_error(&mut self, reason: &Status) {
        self.forwarding.tracker.on_error(reason);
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

/// Turns a panic in `method` of the application into an error.
fn catch_panic<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| ApplyError::from_panic(method, &*panic))
}
