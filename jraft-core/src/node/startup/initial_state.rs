//! Stores the initial state of an `App`, and loads it after a restart.
//!
//! It is a snapshot that ends at index 0. The node stores it before it has an entry, so no crash
//! can leave a log without the state to which it applies. The first real snapshot replaces it.
//! `jraft_consensus::snapshot::initial_state` has the rules for the running node.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::env::{Env, SpawnTarget};
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::storage::StorageError;
use jraft_spi::{NodeId, Term};
use tokio::sync::oneshot;

use crate::state_machine::log_file::LOG_FILE;
use crate::state_machine::{ApplyError, HostedMachine, SnapshotReader};
use crate::worker::snapshot::SnapshotThread;

/// What a node of an `App` has found in its storage.
pub(crate) struct InitialState<'a> {
    pub(crate) id: &'a NodeId,
    pub(crate) env: &'a Env,
    pub(crate) snapshots: &'a SnapshotThread,
    /// The initial state that an earlier start has stored.
    pub(crate) stored: Option<Arc<dyn SnapshotFiles>>,
    pub(crate) has_entries: bool,
    pub(crate) term: Term,
}

/// A state machine that has the state to which the log applies, unless a snapshot has it.
pub(crate) struct PreparedMachine {
    pub(crate) machine: Box<dyn HostedMachine>,
    /// Whether that state is not stored, so that it depends on the running binary.
    pub(crate) is_missing: bool,
}

impl InitialState<'_> {
    /// Loads the stored initial state into `machine`, or stores that of `machine` on a new node.
    pub(crate) async fn prepare(
        self,
        mut machine: Box<dyn HostedMachine>,
    ) -> Result<PreparedMachine, StorageError> {
        if let Some(newest) = self.snapshots.newest() {
            // A restored backup may consist of nothing but a log.
            let is_missing = newest.table().find(LOG_FILE).is_some();
            return Ok(PreparedMachine { machine, is_missing });
        }

        // A node that has never taken part in an election may found the group with this binary.
        let is_new = !self.has_entries && (self.stored.is_none() || self.term == Term::ZERO);
        if is_new {
            let (returned, save) =
                call_in_pool(self.env, machine, |machine| Ok(machine.export())).await?;
            machine = returned;
            let result = match save {
                Ok(None) => Ok(()),
                Ok(Some(save)) => self.snapshots.save_initial_state(save).await,
                Err(error) => Err(error.to_string()),
            };
            // A full disk must not prevent the start. The node tries again after its first entry.
            match result {
                Ok(()) => return Ok(PreparedMachine { machine, is_missing: false }),
                Err(error) => slog::warn!(self.env.log, "failed to save the initial state";
                    "node" => %self.id, "error" => error),
            }
        }

        let Some(files) = self.stored else {
            return Ok(PreparedMachine { machine, is_missing: true });
        };
        let load =
            |machine: &mut dyn HostedMachine| machine.load_snapshot(&SnapshotReader::new(files));
        let (machine, result) = call_in_pool(self.env, machine, load).await?;
        result.map_err(|error| {
            StorageError::Other(format!("cannot load the snapshot of the initial state: {error}"))
        })?;
        Ok(PreparedMachine { machine, is_missing: false })
    }
}

/// Calls `machine` in the worker pool, because it may block. A panic becomes the error of the call.
async fn call_in_pool<T: Send + 'static>(
    env: &Env,
    mut machine: Box<dyn HostedMachine>,
    call: impl FnOnce(&mut dyn HostedMachine) -> Result<T, ApplyError> + Send + 'static,
) -> Result<(Box<dyn HostedMachine>, Result<T, ApplyError>), StorageError> {
    let (sender, receiver) = oneshot::channel();
    let task = async move {
        let result = catch_unwind(AssertUnwindSafe(|| call(&mut *machine)));
        let on_panic = |panic: Box<_>| Err(ApplyError::from_panic("the application", &*panic));
        drop(sender.send((machine, result.unwrap_or_else(on_panic))));
    };
    env.spawn.spawn("fsm", &SpawnTarget::Pool, Box::pin(task));
    receiver.await.map_err(|_| StorageError::Other("the runtime has stopped".into()))
}
