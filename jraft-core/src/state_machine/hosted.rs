//! The replicated state as the FSM worker sees it.
//!
//! Each start method has a *host*, which implements [`HostedMachine`] and calls the application:
//!
//! | start method | host | it calls |
//! | --- | --- | --- |
//! | `start` | [`PlainHost`] | a [`StateMachine`] |
//! | `start_app` | `command::apply::AppHost` | a `ForwardingStateMachine` |
//! | `start_stored` | `command::stored::StoredHost` | a `Database` |

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use jraft_consensus::LeaderChange;
use jraft_consensus::admission::rounds::Round;
use jraft_consensus::effect::FsmNotice;
use jraft_spi::env::BoxFuture;
use jraft_spi::message::StartMethod;
use jraft_spi::{ConfigurationEntry, GroupId, LogIndex};

use super::database::PendingSync;
use super::entries::Entries;
use super::error::ApplyError;
use super::log_file::{LOG_FILE, LogFile};
use super::machine::StateMachine;
use super::position::Position;
use super::snapshot::{SaveSnapshot, SnapshotReader};

/// The snapshot file with the library state. A node started with `start` writes none.
pub(crate) const LIBRARY_STATE_FILE: &str = "jraft.app";
/// The snapshot file with the data of a `StoredApp`.
pub const DATABASE_FILE: &str = "database";

/// Opens that file of a backup. It is awaited only if the restore has yet to import the data.
pub(crate) type OpenExport = BoxFuture<'static, io::Result<Box<dyn Read + Send>>>;

/// The application's state together with the *library state*: the part of the replicated state that
/// the library keeps in a forwarding group, such as request IDs and the group time.
///
/// The default methods are those of a state in memory.
pub(crate) trait HostedMachine: Send + 'static {
    fn start_method(&self) -> StartMethod;

    /// Returns the position that the database of `group` holds, or `None` if the state is in
    /// memory. This is the first call.
    fn open(
        &mut self,
        _group: &GroupId,
        _log: &slog::Logger,
    ) -> Result<Option<Position>, ApplyError> {
        Ok(None)
    }

    /// Describes the first bad page of the database. It may then be replaced, even after a halt.
    fn corruption(&self) -> Option<String> {
        None
    }

    /// Applies consecutive data entries, like [`StateMachine::on_apply`].
    fn apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError>;

    /// Applies a configuration entry, or the configuration at the end of a snapshot.
    fn apply_configuration(&mut self, conf: &ConfigurationEntry);

    /// Handles a change of the leader, or an error of the node.
    fn notify(&mut self, notice: &FsmNotice);

    /// Returns the payloads and checksums of the entries for a prefix of `round`. An error is a
    /// fault of the database.
    fn evaluate(&mut self, _round: &Round) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        Err(needs_database())
    }

    /// Returns the work that makes the applied entries durable, unless a snapshot does that.
    fn sync(&mut self) -> Option<PendingSync> {
        None
    }

    /// Captures what the node stores in order to compact its log: the whole state, or the
    /// checkpoint of a database. Returns `None` if snapshots are not supported.
    fn save_snapshot(&mut self) -> Option<SaveSnapshot> {
        self.export()
    }

    /// Captures the whole state. Returns `None` if snapshots are not supported.
    fn export(&mut self) -> Option<SaveSnapshot>;

    /// Replaces the data with `input`, which is from the snapshot that ends at `last`. A load of
    /// that snapshot completes the import.
    fn import(&mut self, _last: &ConfigurationEntry, _input: &mut dyn BufRead) -> io::Result<()> {
        Err(needs_database())
    }

    /// Replaces the state with that of `snapshot`.
    fn load_snapshot(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError>;

    /// Replaces the state with the backup of a stopped member, which consists of `snapshot` and
    /// the later entries in `log`.
    fn load_with_log(&mut self, snapshot: &SnapshotReader, log: LogFile) -> Result<(), ApplyError> {
        let state_index = log.state_index();
        // Only an `App` has files at index 0: those of its initial state.
        let has_initial_state = snapshot.has_file(LIBRARY_STATE_FILE)
            && snapshot.names().any(|name| ![LIBRARY_STATE_FILE, LOG_FILE].contains(&name));
        if state_index > LogIndex::ZERO || has_initial_state {
            self.load_snapshot(snapshot)?;
        }
        log.for_each_batch(|index, entries| {
            if index <= state_index {
                return Ok(());
            }
            self.apply(entries)?;
            entries.check_consumed()
        })
    }

    /// Continues after a restart from `snapshot`, which [`Self::save_snapshot`] has captured.
    fn resume(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.load_snapshot(snapshot)
    }

    /// Frees the stored replies and request IDs that exceed this group's share of the runtime's
    /// budgets.
    fn shrink_tables(&mut self) {}

    /// This is the last call.
    fn shut_down(&mut self) {}
}

fn needs_database() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this needs a database: use `start_stored`")
}

/// Hosts a state machine that has no library state.
pub(crate) struct PlainHost(Box<dyn StateMachine>);

impl PlainHost {
    pub(crate) fn boxed(machine: impl StateMachine) -> Box<dyn HostedMachine> {
        Box::new(Self(Box::new(machine)))
    }
}

impl HostedMachine for PlainHost {
    fn start_method(&self) -> StartMethod {
        StartMethod::Start
    }

    fn apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.0.on_apply(entries)
    }

    fn apply_configuration(&mut self, conf: &ConfigurationEntry) {
        deliver_configuration(&mut *self.0, conf);
    }

    fn notify(&mut self, notice: &FsmNotice) {
        deliver_notice(&mut *self.0, notice);
    }

    fn export(&mut self) -> Option<SaveSnapshot> {
        self.0.on_snapshot_save()
    }

    fn load_snapshot(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.0.on_snapshot_load(snapshot)
    }

    fn shut_down(&mut self) {
        self.0.on_shutdown();
    }
}

/// Reports `conf` to `machine`, unless it is a joint configuration.
pub(crate) fn deliver_configuration(machine: &mut dyn StateMachine, conf: &ConfigurationEntry) {
    if conf.is_stable() {
        machine.on_configuration_committed(&conf.conf, conf.id);
    }
}

/// Calls the method of `machine` that `notice` stands for.
pub(crate) fn deliver_notice(machine: &mut dyn StateMachine, notice: &FsmNotice) {
    match notice {
        FsmNotice::LeaderStart(term) => machine.on_leader_start(*term),
        FsmNotice::LeaderStop(reason) => machine.on_leader_stop(&reason.status()),
        FsmNotice::StartFollowing { leader, term, reason } => {
            let change = LeaderChange::new(leader.clone(), *term, reason.status());
            machine.on_start_following(&change);
        }
        FsmNotice::StopFollowing { leader, term, reason } => {
            let change = LeaderChange::new(leader.clone(), *term, reason.status());
            machine.on_stop_following(&change);
        }
        FsmNotice::Error(reason) => machine.on_error(reason),
    }
}
