//! What the simulated state machine does in addition if its state is on disk.
//!
//! An application under test has its own database. The simulated database then records one
//! transaction for each of the application's, and follows the application's position after a crash.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jraft_core::{ApplyError, Position, SyncState};

use super::{MachineState, SimStateMachine};
use crate::checks::Observation;
use crate::plan::Callback;
use crate::storage::database::{Connection, Contents};

impl SimStateMachine {
    /// Continues from what the last crash has left in the database.
    pub(super) fn open_database(&mut self) -> Result<Option<Position>, ApplyError> {
        let Some(database) = self.database.clone() else { return Ok(None) };
        if !self.group.executor.is_alive(self.pid) {
            return Err(ApplyError::new("the process is dead"));
        }
        let Contents { position, state } = if self.app.is_some() {
            self.open_app_database(&database).map_err(|error| self.fail(&error))?
        } else {
            let (contents, has_lost_transactions) = database.recover();
            if has_lost_transactions {
                self.armed_faults.lock().injected.increment("transactions lost");
            }
            contents
        };
        self.group
            .observe(&Observation::OpensDatabase { node: self.pid.node, last: position.id() });
        self.machine_state = state;
        self.publish(&self.machine_state);
        Ok(Some(position))
    }

    fn open_app_database(
        &mut self,
        database: &Connection<MachineState>,
    ) -> Result<Contents<MachineState>, String> {
        let (app, checker) = self.app.as_mut().zip(self.group.app_checker.get()).ok_or("")?;
        let position = checker.open_database(&mut **app)?;
        let synced = database.durable_position();
        database.recover_at(position).ok_or_else(|| {
            format!(
                "lost transactions: `on_open` returned {position} after a crash, although \
                 `on_sync` must have persisted {synced}"
            )
        })
    }

    /// Durably empties the database, as an import does first.
    pub(super) fn discard_database(&self) {
        let database = self.database.as_ref().expect("only a state machine on disk imports");
        if self.group.executor.is_alive(self.pid) {
            self.group.observe(&Observation::DiscardsDatabase { node: self.pid.node });
            *self.group.members[self.pid.node].may_lack_database.lock() = true;
        }
        database.clear();
        database.sync().run().expect("this sync cannot fail");
        self.publish(&MachineState::default());
    }

    /// Ends a transaction: stores the state with `position`, and shows it to readers.
    pub(super) fn commit(&self, position: Position) {
        if let Some(database) = &self.database
            && self.group.executor.is_alive(self.pid)
        {
            let node = self.pid.node;
            let last = position.id();
            self.group.observe(&Observation::Stores { node, last });
            database.commit(position, self.machine_state.clone());
        }
        self.publish(&self.machine_state);
    }

    /// Returns the closure of `on_sync`. After a failure, later syncs succeed without effect, like
    /// an fsync after the kernel has dropped the dirty pages.
    pub(super) fn sync_database(&mut self) -> SyncState {
        let app_sync = self.app.as_mut().map(|app| app.machine().on_sync());
        let sync = self.database.as_ref().map(Connection::sync);
        let armed_faults = Arc::clone(&self.armed_faults);
        let has_failed = Arc::clone(&self.has_sync_failed);
        let stall = self.stall_point(Callback::Sync);
        SyncState::new(move || {
            stall();
            if armed_faults.lock().on_database_sync() {
                has_failed.store(true, Ordering::Relaxed);
                return Err(ApplyError::new("injected error"));
            }
            if let Some(app_sync) = app_sync {
                app_sync.run()?;
            }
            match sync {
                Some(sync) if !has_failed.load(Ordering::Relaxed) => sync.run(),
                _ => Ok(()),
            }
        })
    }

    /// Reports a violation, and returns it as an error.
    pub(super) fn fail(&self, violation: &str) -> ApplyError {
        self.group.fail(format!("{violation} (node {})", self.pid.node));
        ApplyError::new(violation.to_owned())
    }
}
