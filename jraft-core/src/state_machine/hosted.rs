//! The state machine as the FSM worker sees it.

use jraft_spi::message::StartMethod;

use super::entries::Entries;
use super::error::ApplyError;
use super::machine::StateMachine;
use super::snapshot::{SaveSnapshot, SnapshotReader};

/// The snapshot file with the library state. A node started with `start` writes none.
pub(crate) const LIBRARY_STATE_FILE: &str = "jraft.app";

/// The application's state machine together with the *library state*: the part of the replicated
/// state that the library keeps, such as request IDs and the group time.
///
/// Only a forwarding group has library state. If the application's state is on disk, the library
/// state is saved and restored separately, because it is not in the application's database.
pub(crate) trait HostedMachine: StateMachine {
    fn start_method(&self) -> StartMethod {
        StartMethod::Start
    }

    /// Returns whether it may be able to load a backup of a group that was started with `start`.
    fn converts_snapshots(&self) -> bool {
        false
    }

    /// Updates the library state from entries that the database already holds.
    fn replay(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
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
