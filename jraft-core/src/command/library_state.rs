//! The library's part of the replicated state of a forwarding group.
//!
//! It consists of the group time (the latest timestamp in the log), the recorded versions, the
//! sum of the entries, the dedup table and the session table. An `App` and a `StoredApp` have the
//! same library state, and differ in how their commands reach it: see [`apply`](super::apply) and
//! [`stored`](super::stored).
//!
//! The simulator checks that this state is the same on all members, and that the group time never
//! decreases (the invariants `state_machine_safety`, `snapshot_content` and `monotonic_time`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_consensus::effect::FsmNotice;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::message::SupportedVersions;
use jraft_spi::{ConfigurationEntry, LogIndex, Term};

use super::dedup::budget::TableCharges;
use super::dedup::request_table::DedupTable;
use super::dedup::sessions::SessionTable;
use super::envelope::{Content, Envelope, RequestKey};
use super::forward::tracker::{Applied, AppliedCommand};
use super::hash_check::DIGESTS_SINCE;
use super::hash_check::schedule::spawn_checks;
use super::hash_check::sums::Sums;
use super::member::{ForwardingState, Member};
use super::metadata::{self, Metadata};
use super::result::CommandResult;
use super::versions::{needs_migration, spawn_version_recorder};
use crate::node::AppPart;
use crate::state_machine::{
    ApplyError, Entries, GroupTime, LIBRARY_STATE_FILE, SaveSnapshot, Shapes, SnapshotReader,
};

/// The replicated state that the library keeps beside the application's, and the results that
/// wait for local callers.
pub(super) struct LibraryState {
    pub(super) forwarding: Arc<ForwardingState>,
    pub(super) time: GroupTime,
    /// The application version that all members run.
    pub(super) version: u32,
    pub(super) dedup: DedupTable,
    pub(super) sessions: SessionTable,
    pub(super) sums: Sums,
    /// Whether the current batch may have changed the application's state.
    has_changed: bool,
    /// `None` until the node is attached.
    charges: Option<TableCharges>,
    /// The results for local callers, which are delivered together at the end of a batch.
    applied: Applied,
}

impl LibraryState {
    pub(super) fn new(forwarding: Arc<ForwardingState>) -> Self {
        Self {
            version: forwarding.recorded_app_version(),
            forwarding,
            time: GroupTime(0),
            dedup: DedupTable::default(),
            sessions: SessionTable::default(),
            sums: Sums::default(),
            has_changed: false,
            charges: None,
            applied: Applied::default(),
        }
    }

    /// Advances the group time, which never decreases. Returns whether it has changed.
    pub(super) fn advance_time(&mut self, time: GroupTime) -> bool {
        if time <= self.time {
            return false;
        }
        self.time = time;
        self.dedup.advance_time(time);
        true
    }

    /// Applies a control entry, or a fence (an entry that invalidates its sender's commands that
    /// are still in flight). A hash check also needs [`Self::start_hashing`].
    pub(super) fn apply_control(&mut self, content: Content) {
        self.has_changed |= matches!(content, Content::Tick | Content::RaiseVersion(_));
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
            Content::RaiseVersion(versions) => self.raise_version(versions),
            Content::Fence(_) | Content::Tick | Content::HashCheck(_) | Content::Command(_) => {}
        }
    }

    /// Adds the command at `index` to the sums that the leader compares.
    #[inline]
    pub(super) fn count_command(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        reply_digest: u64,
    ) {
        if self.has_digests() {
            self.sums.add_entry(envelope);
        }
        self.sums.add_reply(index, self.time, reply_digest);
        self.has_changed = true;
    }

    pub(super) fn has_digests(&self) -> bool {
        self.forwarding.app_info.status.protocol_version() >= DIGESTS_SINCE
    }

    /// Shows the changes so far to the leader's checks.
    pub(super) fn publish_changes(&mut self, reply_shapes: Option<&Shapes>) {
        if std::mem::take(&mut self.has_changed) {
            self.forwarding.hashes.on_changed(&mut self.sums, reply_shapes);
        }
    }

    /// Fails if this binary has a lower version. That happens if the binary was downgraded, or was
    /// started on another node's data.
    pub(super) fn check_supported(&self, versions: SupportedVersions) -> Result<(), ApplyError> {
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
        if needs_migration(self.forwarding.recorded_versions(), versions) {
            self.forwarding.app_info.status.set_failure(AppPart::Migration, None);
        }
        self.version = self.version.max(versions.app_version);
        self.forwarding
            .record_versions(SupportedVersions { app_version: self.version, ..versions });
    }

    /// Stores the reply that a retry with `key` gets.
    pub(super) fn store_reply(&mut self, key: RequestKey, reply: &[u8]) {
        match key {
            RequestKey::Id(id) => self.dedup.store_reply(id, reply),
            RequestKey::Call(call) => self.sessions.store_reply(call, reply),
        }
    }

    /// Collects `result` for the caller, if the command was proposed on this member.
    pub(super) fn deliver_result(&mut self, envelope: &Envelope, result: CommandResult) {
        if let Some(number) = self.local_number(envelope) {
            self.applied.commands.push(AppliedCommand { number, result });
        }
    }

    /// Returns the number of a command that was proposed on this member since it started.
    pub(super) fn local_number(&self, envelope: &Envelope) -> Option<u64> {
        let origin = self.forwarding.tracker.origin();
        envelope.forward_id.filter(|id| id.origin == origin).map(|id| id.number)
    }

    /// Ends a batch whose entries are all applied. `wake_at` is the application's next wake-up.
    pub(super) fn finish_batch(
        &mut self,
        entries: &mut Entries<'_>,
        wake_at: Option<GroupTime>,
        reply_shapes: Option<&Shapes>,
    ) {
        self.publish_changes(reply_shapes);
        self.set_alarm(wake_at);
        self.charge_tables();
        self.complete_local_commands(entries);
    }

    /// Ends a batch whose next entry has failed with `error`, and returns the error to report.
    pub(super) fn fail_batch(
        &mut self,
        entries: &mut Entries<'_>,
        error: ApplyError,
    ) -> ApplyError {
        self.complete_local_commands(entries);
        // `entries` has advanced only past applied entries, so there is nothing to roll back.
        error.roll_back(0)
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

    /// Resolves this member's pending commands from earlier terms, which can no longer commit.
    /// Doing so here covers every term change, because each term starts with a configuration entry.
    pub(super) fn apply_configuration(&self, conf: &ConfigurationEntry) {
        self.forwarding.tracker.on_applied(conf.id.term, self.applied.fence_epoch);
    }

    /// Does the library's part for `notice`, before the application gets it.
    pub(super) fn notify(&mut self, notice: &FsmNotice) {
        match notice {
            // A snapshot that is loaded at startup cannot be charged yet, and no command may
            // follow.
            FsmNotice::LeaderStart(_) | FsmNotice::StartFollowing { .. } => self.charge_tables(),
            FsmNotice::Error(reason) => self.forwarding.tracker.on_error(reason),
            FsmNotice::LeaderStop(_) | FsmNotice::StopFollowing { .. } => {}
        }
    }

    /// Schedules a wake-up for the group time that the application requests, and the next eviction
    /// of request IDs.
    fn set_alarm(&self, wake_at: Option<GroupTime>) {
        let expiry = self.dedup.next_expiry().into_iter().chain(self.sessions.next_expiry()).min();
        self.forwarding.set_alarm(wake_at, expiry);
    }

    /// Charges the tables to the runtime's budgets, and frees what exceeds this group's share.
    pub(super) fn charge_tables(&mut self) {
        if self.charges.is_none() {
            self.charges = self.forwarding.member().map(|member| TableCharges::new(&member));
        }
        if let Some(charges) = &mut self.charges {
            charges.update(&self.forwarding, &mut self.dedup, &mut self.sessions);
        }
    }

    /// Starts the leader's background tasks for `term`. The leader raises the group's version only
    /// after `version_delay_timeouts` election timeouts.
    pub(super) fn start_leading(
        &self,
        term: Term,
        wake_at: Option<GroupTime>,
        version_delay_timeouts: u32,
    ) {
        self.set_alarm(wake_at);
        // `member()` is `None` only during startup, before the node is attached to this state.
        if let Some(member) = self.forwarding.member() {
            member.node.inner().report_log_time(term, self.time);
            spawn_checks(&member, term);
            spawn_version_recorder(member, term, version_delay_timeouts);
        }
    }

    /// Returns a snapshot that has the files of `save`, followed by the current library state.
    pub(super) fn append_to(&self, save: SaveSnapshot) -> SaveSnapshot {
        let versions = self.forwarding.recorded_versions();
        let bytes =
            metadata::encode(self.time, versions, self.sums.entries, &self.dedup, &self.sessions);
        SaveSnapshot::new(move |writer| {
            save.run(writer)?;
            Ok(writer.write(LIBRARY_STATE_FILE, &bytes)?)
        })
    }

    /// Reads the library state in `snapshot`. Fails if this binary does not support its versions.
    pub(super) fn read(&self, snapshot: &SnapshotReader) -> Result<Metadata, ApplyError> {
        let metadata = metadata::load(snapshot, LIBRARY_STATE_FILE)?;
        self.check_supported(metadata.versions)?;
        Ok(metadata)
    }

    /// Replaces the state with the result of [`Self::read`], for a snapshot that ends at `last`.
    pub(super) fn restore(
        &mut self,
        metadata: Metadata,
        last: LogIndex,
        wake_at: Option<GroupTime>,
    ) {
        let Metadata { time, versions, entry_sum, dedup, sessions } = metadata;
        self.raise_version(versions);
        self.time = time;
        self.dedup = dedup;
        self.sessions = sessions;
        self.sums = Sums::after_snapshot(entry_sum);

        self.forwarding.hashes.on_snapshot_loaded(last);
        self.forwarding.tracker.on_snapshot_loaded();
        self.charge_tables();
        self.set_alarm(wake_at);
    }
}

/// Turns a panic in `method` of the application into an error.
pub(crate) fn catch_panic<T>(method: &str, call: impl FnOnce() -> T) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| ApplyError::from_panic(method, &*panic))
}
