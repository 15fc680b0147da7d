//! The state machine that wraps the application's state machine in a forwarding group, that is, a
//! group in which every member accepts commands and forwards them to the leader.
//!
//! It strips the envelope (the library's header) from each command, executes control entries (the
//! library's own entries), and filters duplicate requests. If this member forwarded a command, the
//! result goes to the `tracker`, where the caller waits for it.
//!
//! It also owns the library's part of the replicated state: the group time (the latest timestamp in
//! the log), the recorded versions and the dedup table.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::message::SupportedVersions;
use jraft_spi::{Configuration, LogEntry, LogId, LogIndex, Status, Term};

use super::command_result::{CommandResult, reply_bytes};
use super::dedup::{DedupTable, TIME_LIMITS_VERSION, fingerprint};
use super::envelope::{Content, Envelope};
use super::hash_check::processor::spawn_periodic_check;
use super::member::ForwardingState;
use super::metadata::{self, Metadata};
use super::versions::spawn_version_recorder;
use crate::cli::StateHash;
use crate::closure::Reply;
use crate::fsm::{
    ApplyContext, ApplyError, Commands, Entries, ForwardingStateMachine, GroupTime, SaveSnapshot,
    Slot, SnapshotReader, StateMachine,
};
use crate::node_status::LeaderChange;
use crate::raft::state::membership::cluster_version::PROTOCOL_VERSION;

/// Wraps the application's state machine.
pub(super) struct EnvelopeMachine {
    inner: Box<dyn ForwardingStateMachine>,
    forwarding: Arc<ForwardingState>,
    time: GroupTime,
    /// The application version that all members run. A new group starts at version 1.
    version: u32,
    dedup: DedupTable,
    /// The envelopes of the batch that is passed to `inner` next.
    envelopes: Vec<Envelope>,
    /// For each entry in that batch, the offset of the command in the payload, and whether its
    /// reply is needed. See [`Commands`].
    offsets: Vec<(usize, bool)>,
}

impl EnvelopeMachine {
    pub(super) fn new(
        inner: Box<dyn ForwardingStateMachine>,
        forwarding: Arc<ForwardingState>,
    ) -> Self {
        Self {
            inner,
            forwarding,
            time: GroupTime(0),
            version: 1,
            dedup: DedupTable::default(),
            envelopes: Vec::new(),
            offsets: Vec::new(),
        }
    }

    /// Handles an entry that `inner` must not see: a control entry, a duplicate request or a fence
    /// (an entry that invalidates its sender's commands that are still in flight). Returns `false`
    /// for any other entry.
    fn try_handle_internal(
        &mut self,
        entry: &LogEntry,
        envelope: &Envelope,
        slot: &mut Slot,
    ) -> bool {
        let previous_result = self.previous_result(entry, envelope);
        if matches!(envelope.content, Content::Command(_)) && previous_result.is_none() {
            return false;
        }
        self.forwarding.tracker.on_term_applied(entry.id.term);
        if let Content::Fence(fence) = envelope.content {
            self.forwarding.tracker.on_fence_applied(fence);
        }
        if let Content::EvictIds(expired_by) = envelope.content {
            self.dedup.evict_expired(expired_by);
        }
        if envelope.content == Content::HashCheck {
            // Forget the result of the previous hash check, since this one replaces it.
            self.forwarding.clear_state_divergence();
            self.start_hashing(entry.id.index);
        }
        if let Some(result) = previous_result {
            self.deliver_result(envelope, slot, result);
        }
        true
    }

    /// Returns the result from the dedup table if the entry is a request that must not be applied.
    fn previous_result(&self, entry: &LogEntry, envelope: &Envelope) -> Option<CommandResult> {
        let Content::Command(start) = envelope.content else { return None };
        self.dedup.lookup(envelope.request_id?, fingerprint(&entry.data[start..]))
    }

    /// Starts hashing the state at `index` for a hash check, which compares the members' states to
    /// detect divergence.
    fn start_hashing(&mut self, index: LogIndex) {
        let mark_unavailable = |reason: &str| {
            self.forwarding.hashes.put(index, StateHash::Unavailable(reason.to_owned()));
        };
        // These reasons appear in the hash check report, where "it" is this member.
        if !self.forwarding.is_recent(self.time) {
            return mark_unavailable("it applied the entry too late");
        }
        let encode = || self.inner.on_snapshot_save();
        let Some(save) = self.forwarding.measure_snapshot_encoding(encode) else {
            return mark_unavailable("its state machine does not support snapshots");
        };
        let mut metadata = self.time.0.to_be_bytes().to_vec();
        let with_replies = false; // Members may store different replies.
        self.dedup.encode(&mut metadata, with_replies);
        self.forwarding.spawn_hashing(index, save, metadata);
    }

    /// Collects the next batch of commands, and adds their request IDs to the dedup table. The
    /// batch ends before any entry that is not a command, is a duplicate, or advances the group
    /// time.
    fn gather_batch(&mut self, entries: &[LogEntry]) {
        self.envelopes.clear();
        self.offsets.clear();
        for entry in entries {
            let Ok(envelope) = Envelope::decode(&entry.data) else { return };
            let Content::Command(start) = envelope.content else { return };
            if envelope.time > Some(self.time) {
                return;
            }
            if let Some(request) = envelope.request_id {
                let checksum = fingerprint(&entry.data[start..]);
                if self.dedup.lookup(request, checksum).is_some() {
                    return;
                }
                self.dedup.insert(request, entry.id.index, Some(checksum));
            }
            self.offsets
                .push((start, envelope.forward_id.is_some() || envelope.request_id.is_some()));
            self.envelopes.push(envelope);
        }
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
        if let Content::RaiseVersion(versions) = envelope.content {
            self.raise_version(versions)?;
        }
        // A hash check entry calls `on_snapshot_save`, which may panic.
        if catch_panic("on_snapshot_save", || {
            self.try_handle_internal(first, &envelope, &mut entries.slots()[0])
        })? {
            entries.skip(1);
            return Ok(());
        }
        self.gather_batch(remaining);
        self.apply_batch(remaining, entries)
    }

    /// Passes the gathered batch to `inner`.
    fn apply_batch(
        &mut self,
        remaining: &[LogEntry],
        entries: &mut Entries<'_>,
    ) -> Result<(), ApplyError> {
        let commands = Commands { offsets: &self.offsets, time: self.time, version: self.version };
        let mut unwrapped = entries.without_envelopes(commands);
        let result = catch_panic("on_apply", || self.inner.on_apply(&mut unwrapped))
            .and_then(|result| result)
            // The dedup table already lists the whole batch, so a second call would treat the
            // remaining commands as duplicates.
            .and_then(|()| unwrapped.check_consumed());
        let consumed = self.offsets.len() - unwrapped.len();
        let rolled_back = result.as_ref().err().map_or(0, ApplyError::rolled_back);
        let applied = consumed.saturating_sub(rolled_back);
        self.complete_commands(&remaining[..applied], entries.slots());
        entries.skip(applied);
        result
    }

    /// Delivers the results of applied commands to local callers and stores replies in the dedup
    /// table.
    fn complete_commands(&mut self, applied: &[LogEntry], slots: &mut [Slot]) {
        let envelopes = std::mem::take(&mut self.envelopes);
        for ((entry, slot), envelope) in applied.iter().zip(slots).zip(&envelopes) {
            self.forwarding.tracker.on_term_applied(entry.id.term);
            if envelope.forward_id.is_none() && envelope.request_id.is_none() {
                continue;
            }
            let result = match reply_bytes(Reply::new(slot.reply.take())) {
                Ok(reply) => {
                    if let Some(request) = envelope.request_id {
                        self.dedup.store_reply(request, &reply);
                    }
                    CommandResult::Committed(entry.id.index, reply)
                }
                Err(_) => CommandResult::InvalidReply(entry.id.index),
            };
            self.deliver_result(envelope, slot, result);
        }
        self.envelopes = envelopes;
    }

    /// Passes `result` to the caller that waits for it on this member, if any. `slot.task` is the
    /// entry's proposal, and is set only if the entry was proposed on this node.
    fn deliver_result(&self, envelope: &Envelope, slot: &mut Slot, result: CommandResult) {
        if let Some(forward_id) = envelope.forward_id {
            self.forwarding.tracker.on_command_applied(forward_id, result.clone());
        }
        if slot.task.is_some() {
            slot.reply = Some(Box::new(result));
        }
    }

    /// Advances the group time. It never moves backwards.
    fn advance_time(&mut self, time: GroupTime, id: LogId) {
        // The leader adds timestamps to entries only once all members support the protocol version
        // that introduced timestamps. This entry has a timestamp, so all members support that
        // version.
        self.forwarding.clock.mark_protocol_version_recorded();
        if time > self.time {
            self.time = time;
            self.dedup.advance_time(time);
            self.inner.on_time(&ApplyContext::new(id, time, self.version));
        }
    }

    /// Records that all members run `versions`.
    ///
    /// # Errors
    /// Fails if this binary has a lower version. That happens if the binary was downgraded, or was
    /// started on another node's data.
    fn raise_version(&mut self, versions: SupportedVersions) -> Result<(), ApplyError> {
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
        self.version = self.version.max(version);
        self.forwarding.set_recorded_app_version(self.version);
        self.forwarding.raise_recorded_protocol_version(protocol_version);
        if protocol_version >= TIME_LIMITS_VERSION {
            self.dedup.enable_time_limits();
        }
        Ok(())
    }

    /// Schedules a wake-up for the group time that the application requests through `wake_at`, and
    /// the next eviction of request IDs.
    fn set_alarm(&self) {
        self.forwarding.set_alarm(self.inner.wake_at(), self.dedup.next_expiry());
    }
}

impl StateMachine for EnvelopeMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        while let remaining @ [_, ..] = entries.remaining() {
            // `apply_next` advances only past applied entries, so there is nothing to roll back.
            self.apply_next(remaining, entries).map_err(|error| error.roll_back(0))?;
        }
        // `wake_at` is called once, after all entries are applied, so a panic in it is attributed
        // to the last entry.
        catch_panic("wake_at", || self.set_alarm())
    }

    fn on_leader_start(&mut self, term: Term) {
        self.forwarding.mark_startup_replay_ended();
        self.inner.on_leader_start(term);
        self.set_alarm();
        // `member()` is `None` only during startup, before the node is attached to this state.
        if let Some(member) = self.forwarding.member() {
            member.node.inner().report_log_time(term, self.time);
            if self.forwarding.app_info.periodic_hash_check {
                spawn_periodic_check(member.clone(), term);
            }
            spawn_version_recorder(member, term);
        }
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        self.inner.on_leader_stop(reason);
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        self.inner.on_start_following(change);
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.inner.on_stop_following(change);
    }

    /// Forwards the call to `inner`, and resolves this member's pending commands from earlier
    /// terms, which can no longer commit. Doing so here covers every term change, because each term
    /// starts with a configuration entry.
    fn on_configuration_committed(&mut self, conf: &Configuration, id: LogId) {
        self.forwarding.tracker.on_term_applied(id.term);
        self.inner.on_configuration_committed(conf, id);
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let save = self.forwarding.measure_snapshot_encoding(|| self.inner.on_snapshot_save())?;
        if self.time == GroupTime(0) && self.version == 1 && self.dedup == DedupTable::default() {
            return Some(save);
        }
        let bytes = metadata::encode(self.time, self.forwarding.recorded_versions(), &self.dedup);
        Some(SaveSnapshot::new(move |writer| {
            save.run(writer)?;
            Ok(writer.write(metadata::FILE, &bytes)?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let Metadata { time, versions, dedup } = metadata::load(snapshot)?;
        self.raise_version(versions)?;
        self.inner.on_snapshot_load(snapshot)?;
        (self.time, self.dedup) = (time, dedup);
        if time != GroupTime(0) {
            self.forwarding.clock.mark_protocol_version_recorded();
        }
        // The snapshot may already include pending commands, but it does not hold their results.
        self.forwarding.tracker.resolve_all_as_unknown();
        self.set_alarm();
        Ok(())
    }

    fn on_error(&mut self, reason: &Status) {
        self.forwarding.tracker.resolve_all_as_unknown();
        self.forwarding.mark_startup_replay_ended();
        self.inner.on_error(reason);
    }

    fn on_shutdown(&mut self) {
        self.inner.on_shutdown();
    }
}

/// Turns a panic in `method` of the application into an error.
fn catch_panic<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| ApplyError::from_panic(method, &*panic))
}
