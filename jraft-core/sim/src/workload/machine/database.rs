//! The simulated state machine as a `Database`, in a plan with `on-disk`.
//!
//! An application under test has its own database. The simulated database then records one
//! transaction for each of the application's, and follows the application's position after a crash.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jraft_core::internal::DATABASE_FILE;
use jraft_core::sim::{Database, EntryWrites, PendingSync, Position, RoundEvaluator};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyContext, ApplyError, GroupTime};
use jraft_tripwire::exempt;

use super::evaluation::SimRound;
use super::{MachineState, SimStateMachine};
use crate::checks::Observation;
use crate::plan::Callback;
use crate::storage::database::{Connection, Contents};

impl Database for SimStateMachine {
    fn open(&mut self) -> Result<Position, ApplyError> {
        self.registration()();
        self.group.block_if_stalled(self.pid, Callback::Open);
        self.open_database()
    }

    fn begin_round(&mut self) -> io::Result<Box<dyn RoundEvaluator + '_>> {
        self.inject_fault().map_err(|error| io::Error::other(error.to_string()))?;
        let app_database = self.app.as_mut().and_then(|app| app.database());
        let app_round = app_database.map(Database::begin_round).transpose()?;
        Ok(Box::new(SimRound::new(&self.group, self.pid, self.machine_state.clone(), app_round)))
    }

    fn replay(&mut self, entries: &[EntryWrites]) -> Result<usize, ApplyError> {
        self.replay_transaction(entries)
    }

    fn sync(&mut self) -> PendingSync {
        self.sync_database()
    }

    fn export(&mut self) -> SaveSnapshot {
        self.group.block_if_stalled(self.pid, Callback::Capture);
        let state_hash = self.machine_state.hash();
        self.group.observe(&Observation::Captures { node: self.pid.node, state_hash });
        let app_export = self.app_database().map(Database::export);
        // The simulated rows are in the other files, but a stream needs this one.
        let padding = || SaveSnapshot::new(|files| Ok(files.write(DATABASE_FILE, &[0; 256])?));
        self.capture(Some(app_export.unwrap_or_else(padding)))
    }

    fn import(&mut self, input: &mut dyn io::BufRead) -> io::Result<()> {
        self.discard_database();
        self.group.block_if_stalled(self.pid, Callback::Load);
        match self.app_database() {
            Some(database) => database.import(input),
            // The simulated rows are in the other files of the snapshot.
            None => io::copy(input, &mut io::sink()).map(drop),
        }
    }

    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        context: &ApplyContext,
        protocol_version: u32,
        position: Position,
    ) -> Result<(), ApplyError> {
        self.connection().clear();
        self.publish(&MachineState::default());
        self.load_state(snapshot, |app| {
            app.database().map_or(Ok(()), |database| {
                database.load(snapshot, context, protocol_version, position)
            })
        })?;
        self.commit(position);
        Ok(())
    }

    /// Only the leader's instance of a `StoredApp` asks for wakeups.
    fn on_leader_start(&mut self, time: GroupTime) {
        if let Some(database) = self.app_database() {
            exempt(|| database.on_leader_start(time));
        }
    }

    fn on_leader_stop(&mut self) {
        if let Some(database) = self.app_database() {
            database.on_leader_stop();
        }
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.next_wakeup()
    }
}

impl SimStateMachine {
    fn connection(&self) -> &Connection<MachineState> {
        self.database.as_ref().expect("a plan with `on-disk` must give each member a database")
    }

    /// Returns the database of the application under test, if there is one.
    fn app_database(&mut self) -> Option<&mut dyn Database> {
        self.app.as_mut()?.database()
    }

    /// Continues from what the last crash has left in the database.
    fn open_database(&mut self) -> Result<Position, ApplyError> {
        let database = self.connection().clone();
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
        Ok(position)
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
                "lost transactions: the database holds {position} after a crash, although \
                 `sync` must have persisted {synced}"
            )
        })
    }

    /// Durably empties the database, as an import does first.
    fn discard_database(&self) {
        let database = self.connection();
        if self.group.executor.is_alive(self.pid) {
            self.group.observe(&Observation::DiscardsDatabase { node: self.pid.node });
            *self.group.members[self.pid.node].may_lack_database.lock() = true;
        }
        database.clear();
        database.sync()().expect("this sync cannot fail");
        self.publish(&MachineState::default());
    }

    /// Ends a transaction: stores the state with `position`, and shows it to readers.
    pub(super) fn commit(&self, position: Position) {
        if self.group.executor.is_alive(self.pid) {
            let node = self.pid.node;
            let last = position.id();
            self.group.observe(&Observation::Stores { node, last });
            self.connection().commit(position, self.machine_state.clone());
        }
        self.publish(&self.machine_state);
    }

    /// Returns the closure that persists the database. After a failure, later syncs succeed
    /// without effect, like an fsync after the kernel has dropped the dirty pages.
    fn sync_database(&mut self) -> PendingSync {
        let app_sync = self.app_database().map(Database::sync);
        let sync = self.connection().sync();
        let armed_faults = Arc::clone(&self.armed_faults);
        let has_failed = Arc::clone(&self.has_sync_failed);
        let stall = self.stall_point(Callback::Sync);
        Box::new(move || {
            stall();
            if armed_faults.lock().on_database_sync() {
                has_failed.store(true, Ordering::Relaxed);
                return Err(ApplyError::new("injected error"));
            }
            if let Some(app_sync) = app_sync {
                app_sync()?;
            }
            if has_failed.load(Ordering::Relaxed) { Ok(()) } else { sync() }
        })
    }

    /// Reports a violation, and returns it as an error.
    pub(super) fn fail(&self, violation: &str) -> ApplyError {
        self.group.fail(format!("{violation} (node {})", self.pid.node));
        ApplyError::new(violation.to_owned())
    }
}
