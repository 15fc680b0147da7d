//! Hosts a `StoredApp`: only the leader runs its commands, and the log carries their writes.
//!
//! 1. The leader turns a *round* of proposals into entries ([`evaluate`]). It looks up their
//!    request IDs ([`round_keys`]), runs them in a transaction, and rolls that back.
//! 2. Each [`entry`] has the writes and the reply of one command.
//! 3. Every member, the leader too, stores the writes of the committed entries ([`replay`]).
//!
//! These invariants hold:
//!
//! - **An entry is replayed on the state on which it was evaluated.** Every log that holds the
//!   entry holds the same entries before it, so any prefix of a round may commit.
//! - **Evaluation changes nothing.** No transaction outlives a call of the worker, so reads,
//!   checkpoints and exports see only committed state.
//! - **An error is committed like a reply,** because a deposed leader may have evaluated the
//!   command on stale state.
//!
//! This file has the rest of what the FSM worker asks of a database: checkpoints, exports and
//! imports. The library state is not in the database. A checkpoint saves it, and after a restart
//! the entries between the checkpoint and the position of the database update it again.

pub(super) mod entry;
mod evaluate;
mod replay;
mod round_keys;
mod slow_writes;

use std::io::{self, BufRead};

use bytes::Bytes;
use jraft_consensus::admission::rounds::Round;
use jraft_consensus::effect::FsmNotice;
use jraft_spi::message::StartMethod;
use jraft_spi::message::SupportedVersions;
use jraft_spi::snapshot::OMITTED_FILE;
use jraft_spi::{ConfigurationEntry, GroupId, HistoryId, LogId, Term};

use self::slow_writes::SlowWrites;
use super::library_state::LibraryState;
use crate::node::AppPart;
use crate::state_machine::log_file::LogFile;
use crate::state_machine::{
    ApplyContext, ApplyError, DATABASE_FILE, Database, Entries, GroupTime, HostedMachine,
    LIBRARY_STATE_FILE, PendingSync, Position, SaveSnapshot, SnapshotReader,
};

/// How many election timeouts a new leader waits before a migration, to know that all members run.
///
/// Its predecessor may be stopping for a rollback, because the migration has failed there. That
/// member can respond for a moment longer, and then counts as reachable for an election timeout.
const MIGRATION_DELAY_TIMEOUTS: u32 = 2;

/// The database of a `StoredApp`, together with the library's state.
pub(super) struct StoredHost {
    library: LibraryState,
    database: Box<dyn Database>,
    /// The position that the database has stored last.
    stored: Position,
    /// The position before the first entry of this group, from which the others are derived.
    origin: Position,
    /// The history ID at the applied entries.
    history_id: HistoryId,
    /// The term of the leader whose migration has failed, while the status shows that failure.
    failed_migration_term: Option<Term>,
    /// Generates the seeds of evaluations. `None` until the first round.
    seeds: Option<Box<dyn FnMut() -> u64 + Send>>,
    slow_writes: SlowWrites,
    /// Whether the last round has ended early, to commit the rejections of expired commands.
    has_round_ended_after_expiry: bool,
    /// Whether the entries are those of a backup.
    is_restoring: bool,
}

impl HostedMachine for StoredHost {
    fn start_method(&self) -> StartMethod {
        StartMethod::Stored
    }

    fn open(
        &mut self,
        group: &GroupId,
        log: &slog::Logger,
    ) -> Result<Option<Position>, ApplyError> {
        self.origin = Position::new(group, &ConfigurationEntry::default());
        self.stored = self.database.open()?;
        if self.stored != Position::NONE {
            self.database.upgrade(log)?;
        }
        // A killed process may have left transactions that are not durable.
        match self.database.sync()() {
            Err(error) if !error.is_corruption() => Err(error),
            _ => Ok(Some(self.stored)),
        }
    }

    fn corruption(&self) -> Option<String> {
        self.database.corruption()
    }

    fn apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        while let remaining @ [_, ..] = entries.remaining() {
            // After a restart, the database is usually ahead of the library state.
            let stored_index = self.stored.id().index;
            let result = match remaining.partition_point(|entry| entry.id.index <= stored_index) {
                0 => self.replay_next(remaining, entries),
                stored_len => self.record_next(&remaining[..stored_len], entries),
            };
            if let Err(error) = result {
                return Err(self.library.fail_batch(entries, error));
            }
        }
        self.library.finish_batch(entries, self.database.wake_at(), /* reply_shapes */ None);
        Ok(())
    }

    fn apply_configuration(&mut self, conf: &ConfigurationEntry) {
        self.library.apply_configuration(conf);
        self.history_id = conf.history_id;
        // Each leader tries the migration again, possibly with a fixed binary.
        if self.failed_migration_term.take_if(|term| *term < conf.id.term).is_some() {
            self.library.forwarding.app_info.status.set_failure(AppPart::Migration, None);
        }
    }

    fn notify(&mut self, notice: &FsmNotice) {
        self.library.notify(notice);
        match notice {
            FsmNotice::LeaderStart(term) => {
                self.database.on_leader_start(self.library.time);
                let wake_at = self.database.wake_at();
                self.library.start_leading(*term, wake_at, MIGRATION_DELAY_TIMEOUTS);
            }
            FsmNotice::LeaderStop(_) => self.database.on_leader_stop(),
            _ => {}
        }
    }

    fn evaluate(&mut self, round: &Round) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        self.evaluate_round(round)
    }

    fn sync(&mut self) -> Option<PendingSync> {
        Some(self.database.sync())
    }

    fn save_snapshot(&mut self) -> Option<SaveSnapshot> {
        let position = self.stored;
        let checkpoint =
            SaveSnapshot::new(move |writer| Ok(writer.write_checkpoint_file(position)?));
        Some(self.library.append_to(checkpoint))
    }

    fn export(&mut self) -> Option<SaveSnapshot> {
        Some(self.library.append_to(self.database.export()))
    }

    fn import(&mut self, last: &ConfigurationEntry, input: &mut dyn BufRead) -> io::Result<()> {
        self.check_replaceable(last).map_err(io::Error::other)?;
        self.database.import(input)
    }

    fn load_snapshot(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.check_replaceable(snapshot.members())?;
        let metadata = self.library.read(snapshot)?;
        self.load_database(snapshot, metadata.time, metadata.versions)?;
        self.library.restore(metadata, snapshot.last().index, self.database.wake_at());
        Ok(())
    }

    fn load_with_log(&mut self, snapshot: &SnapshotReader, log: LogFile) -> Result<(), ApplyError> {
        self.check_replaceable(snapshot.members())?;
        // A restore omits the export, and has already imported it from the backup. The export was
        // copied if the restore began with another start method.
        if snapshot.has_file(DATABASE_FILE) && snapshot.has_file(LIBRARY_STATE_FILE) {
            self.database.import(&mut snapshot.open(DATABASE_FILE)?)?;
        } else if !snapshot.has_file(OMITTED_FILE) {
            return Err(ApplyError::new(
                "the backup of a stopped member cannot be converted: restore it with the \
                 application that wrote it, and back up that group",
            ));
        }
        self.resume(snapshot)?;

        self.history_id = snapshot.members().history_id;
        let state_index = log.state_index();
        self.is_restoring = true;
        let result = log.for_each_batch(|index, entries| {
            while let remaining @ [_, ..] = entries.remaining() {
                if index <= state_index {
                    self.record_next(remaining, entries)?;
                } else {
                    self.replay_next(remaining, entries)?;
                }
            }
            self.library.finish_batch(
                entries,
                self.database.wake_at(),
                /* reply_shapes */ None,
            );
            Ok(())
        });
        self.is_restoring = false;
        result?;
        self.load_database(snapshot, self.library.time, self.library.forwarding.recorded_versions())
    }

    fn resume(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let metadata = self.library.read(snapshot)?;
        self.library.restore(metadata, snapshot.last().index, self.database.wake_at());
        Ok(())
    }

    fn shrink_tables(&mut self) {
        self.library.charge_tables();
    }
}

impl StoredHost {
    pub(super) fn new(library: LibraryState, database: Box<dyn Database>) -> Self {
        Self {
            library,
            database,
            stored: Position::NONE,
            origin: Position::NONE,
            history_id: HistoryId::UNKNOWN,
            failed_migration_term: None,
            seeds: None,
            slow_writes: SlowWrites::default(),
            has_round_ended_after_expiry: false,
            is_restoring: false,
        }
    }

    /// Returns the position of the entry `id`, which follows the applied configuration.
    const fn position_of(&self, id: LogId) -> Position {
        self.origin.at(id, self.history_id)
    }

    /// Fails if the database has writes that the group lost in a recovery, before the snapshot that
    /// ends at `last`. A node that has lost its log follows such a group without noticing.
    fn check_replaceable(&self, last: &ConfigurationEntry) -> Result<(), String> {
        self.stored.check_not_after_fork(last.history_id)
    }

    /// Makes the database hold the data and the position of `snapshot`.
    fn load_database(
        &mut self,
        snapshot: &SnapshotReader,
        time: GroupTime,
        versions: SupportedVersions,
    ) -> Result<(), ApplyError> {
        let context = ApplyContext::new(snapshot.last(), time, versions.app_version);
        let position = self.origin.at(snapshot.last(), snapshot.members().history_id);
        self.database.load(snapshot, &context, versions.protocol_version, position)?;
        self.stored = position;
        Ok(())
    }
}
