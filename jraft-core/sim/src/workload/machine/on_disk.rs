//! What the simulated state machine does in addition if its state is on disk.
//!
//! An application under test has its own database. The simulated database then records one
//! transaction for each of the application's, and follows the application's position after a crash.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use jraft_core::{ApplyError, LogIndex, Position, SyncState};

use super::{MachineState, SimStateMachine};
use crate::app::checker::hash_bytes;
use crate::checks::Observation;
use crate::plan::Callback;
use crate::rng::KeyedRng;
use crate::storage::database::{Connection, Contents};
use crate::workload::command::Output;

/// The key of the random stream that selects the missing replies. The value is arbitrary.
const MISSING_REPLIES: u64 = 0x4e91;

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

    /// Ends a transaction: stores the state with `position`, and shows it to readers.
    pub(super) fn commit(&mut self, position: Position) {
        self.unstored_time = None;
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

    /// Checks that a transaction has stored the changes of the last `on_time` (`stored_time`).
    pub(super) fn check_time_is_stored(&self, method: &str) {
        if let Some(context) = &self.unstored_time
            && self.group.executor.is_alive(self.pid)
        {
            self.fail(&format!(
                "stored_time: `{method}` follows `on_time` at entry {}",
                context.id
            ));
        }
    }

    /// Returns the closure of `on_sync`. After a failure, later syncs succeed without effect, like
    /// an fsync after the kernel has dropped the dirty pages.
    pub(super) fn sync_database(&mut self, checkpoint: LogIndex) -> SyncState {
        self.check_time_is_stored("on_sync");
        let app_sync = self.app.as_mut().map(|app| app.machine().on_sync());
        let sync = self.database.as_ref().map(|database| database.sync(checkpoint));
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

    /// Returns the stored reply to the command at `index`. Some nodes store no replies, or only
    /// half of them.
    pub(super) fn find_reply(&mut self, index: LogIndex) -> Option<Bytes> {
        let reply = self.database.as_ref()?.stored_reply(index);
        let is_stored = match self.app.as_mut().map(|app| app.machine().stored_reply(index)) {
            Some(app_reply) => {
                let actual = app_reply.map(|app_reply| Output::App(hash_bytes(&app_reply)));
                let expected = reply.as_ref().and_then(|reply| Output::decode(reply));
                if actual.zip(expected).is_some_and(|(actual, (_, expected))| actual != expected) {
                    self.fail(&format!(
                        "reply divergence: `stored_reply` differs from the reply to entry {index}"
                    ));
                }
                actual.is_some()
            }
            None => {
                let key = KeyedRng::new(self.group.seed, MISSING_REPLIES);
                let key = key.with(self.pid.node as u64);
                key.chance(700) || key.chance(850) && key.with(index.0).chance(500)
            }
        };
        let reply = reply.filter(|_| is_stored);
        if let (None, Some(requests)) = (&reply, &self.group.request_tracker) {
            requests.record_missing_reply(index);
        }
        reply
    }

    /// Reports a violation, and returns it as an error.
    fn fail(&self, violation: &str) -> ApplyError {
        self.group.fail(format!("{violation} (node {})", self.pid.node));
        ApplyError::new(violation.to_owned())
    }
}
