//! The FSM worker's part in a streamed snapshot: the capture on the sender, and the import on the
//! receiver. `jraft_consensus::snapshot::stream` describes the protocol.

use std::io::{self, BufRead};
use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_consensus::ids::JobId;
use jraft_spi::storage::is_disk_full;
use jraft_spi::{ConfigurationEntry, LogIndex, RaftError, Status, sim_point};

use super::FsmWorker;
use super::SAVE_METHOD;
use crate::state_machine::can_retry;
use crate::sync::panic_text;
use crate::worker::snapshot::export::Capture;
use crate::worker::snapshot::import::PendingImport;
use crate::worker::snapshot::pipe::PipeReader;

impl FsmWorker {
    /// Captures the state at the applied index, which must be at least `min_index`.
    pub(super) fn capture(&mut self, min_index: LogIndex) -> Result<Capture, Status> {
        if let Some(status) = self.stop_reason() {
            return Err(status);
        }
        if self.applied < min_index || self.is_replaying() || self.is_database_discarded {
            return Err(Status::new(RaftError::EBUSY, "the state machine is catching up"));
        }
        self.capture_now()
    }

    pub(super) fn capture_now(&mut self) -> Result<Capture, Status> {
        sim_point!("before snapshot capture");
        let save = self.try_call(SAVE_METHOD, |machine| {
            machine.export().ok_or_else(|| "snapshots are not supported".into())
        });
        let save =
            save.map_err(|error| Status::new(RaftError::ESTATEMACHINE, error.to_string()))?;
        Ok(Capture { last: self.last_applied(), save })
    }

    /// Imports the database that the snapshot worker is downloading, unless that was cancelled.
    pub(super) async fn import_download(&mut self, job_id: JobId) {
        let import = self.snapshots.as_ref().and_then(|worker| worker.take_import(job_id));
        let Some(import) = import else { return };
        let PendingImport { last, input, result, .. } = *import;
        // The download looks for the result once the pipe breaks, so `input` is dropped last.
        let mut input = input.await;
        drop(result.send(self.import_or_halt(&last, &mut input)));
    }

    /// Fails only if a later transfer may succeed. A halted state machine usually skips the data,
    /// so that its node keeps replicating. After its restart, it is repaired like any stale
    /// database.
    fn import_or_halt(
        &mut self,
        last: &ConfigurationEntry,
        input: &mut PipeReader,
    ) -> Result<(), Status> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if self.accepts_snapshot()
            && let Err(error) = self.import(last, input)
        {
            if input.is_broken() || can_retry(&error) {
                return Err(import_error(&error));
            }
            let cause = format!("cannot load the snapshot up to {}: {error}", last.id);
            self.halt(Self::halted_at_entry(last.id.index, &cause));
            self.resolve_orphans_and_applied_callbacks();
        }
        io::copy(input, &mut io::sink()).map(drop).map_err(|error| import_error(&error))
    }

    /// Replaces the data with `input`, which is from the snapshot that ends at `last`.
    pub(super) fn import(
        &mut self,
        last: &ConfigurationEntry,
        input: &mut dyn BufRead,
    ) -> io::Result<()> {
        self.is_database_discarded = true;
        // The watchdog is not notified, because the call lasts as long as the transfer.
        catch_unwind(AssertUnwindSafe(|| self.machine.import(last, input)))
            .map_err(|panic| io::Error::other(format!("panicked: {}", panic_text(&*panic))))?
    }
}

fn import_error(error: &io::Error) -> Status {
    let is_full = is_disk_full(error);
    let code = if is_full { RaftError::ENOSPC } else { RaftError::EIO };
    Status::new(code, format!("cannot import the database: {error}"))
}
