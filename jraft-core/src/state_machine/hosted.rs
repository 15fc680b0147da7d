//! The state machine as the FSM worker sees it.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use jraft_consensus::admission::rounds::Round;
use jraft_spi::env::BoxFuture;
use jraft_spi::message::StartMethod;

use super::entries::Entries;
use super::error::ApplyError;
use super::machine::StateMachine;
use super::snapshot::{SaveSnapshot, SnapshotReader};

/// The snapshot file with the library state. A node started with `start` writes none.
pub(crate) const LIBRARY_STATE_FILE: &str = "jraft.app";
/// The snapshot file with the data of a `StoredApp`.
pub const DATABASE_FILE: &str = "database";

/// Opens that file of a backup. It is awaited only if the restore has yet to import the data.
pub(crate) type OpenExport = BoxFuture<'static, io::Result<Box<dyn Read + Send>>>;

/// The application's state machine together with the *library state*: the part of the replicated
/// state that the library keeps, such as request IDs and the group time.
///
/// Only a forwarding group has library state. If the application's state is on disk, the library
/// state is saved and restored separately, because it is not in the application's database.
pub(crate) trait HostedMachine: StateMachine {
    fn start_method(&self) -> StartMethod {
        StartMethod::Start
    }

    /// Returns the payloads and checksums of the entries for a prefix of `round`. Called only if
    /// the start method is [`StartMethod::Stored`]. An error is a fault of the database.
    fn evaluate(&mut self, _round: &Round) -> io::Result<Vec<(Bytes, Option<u64>)>> {
        unreachable!("only a group that evaluates commands on the leader has rounds")
    }

    /// Calls [`Evaluator::import`](super::Evaluator::import), under the same condition.
    fn import(&mut self, _input: &mut dyn BufRead) -> io::Result<()> {
        unreachable!("only a `StoredApp` imports a database")
    }

    /// Like `on_snapshot_load`, but keeps the current library state.
    fn load_application_state(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.on_snapshot_load(snapshot)
    }

    /// Updates the library state from entries that the database already holds.
    fn update_library_state(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.skip_applied(entries.len());
        Ok(())
    }

    /// Captures the library state, if there is any.
    fn save_library_state(&self) -> Option<SaveSnapshot> {
        None
    }

    /// Restores the library state from a checkpoint or a snapshot.
    fn load_library_state(&mut self, _snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Frees the stored replies and request IDs that exceed this group's share of the runtime's
    /// budgets.
    fn shrink_tables(&mut self) {}
}

impl HostedMachine for Box<dyn StateMachine> {}

/// Wraps a state machine that has no library state.
pub(crate) fn hosted(machine: impl StateMachine) -> Box<dyn HostedMachine> {
    Box::new(Box::new(machine) as Box<dyn StateMachine>)
}
