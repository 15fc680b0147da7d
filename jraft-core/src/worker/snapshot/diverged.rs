//! Keeps a copy of a diverged state, before a repair replaces it.

use jraft_spi::snapshot::SnapshotDraft;
use jraft_spi::{LogIndex, RaftError, Status, sim_point};

use super::export::Capture;
use super::{SnapshotThread, SnapshotWorker};
use crate::worker::storage_error_status;

pub(crate) struct DivergedState {
    /// The entry at which the state machine has halted.
    pub(crate) differs_at: LogIndex,
    pub(crate) capture: Capture,
}

impl SnapshotWorker {
    pub(super) fn set_aside(&mut self, state: DivergedState) -> Result<(), Status> {
        let DivergedState { differs_at, capture: Capture { last, save } } = state;
        let storage_error = |error| storage_error_status(&error);
        // A restart must not replace the copy: the state may already be the leader's by then.
        if self.storage.index_set_aside().map_err(storage_error)? >= Some(differs_at.prev()) {
            return Ok(());
        }

        self.begin_job();
        let draft = self.storage.create().map_err(storage_error)?;
        self.handle.check_room_to_set_aside(&*draft)?;
        let draft = self.handle.write_draft(draft, last, save, /* with_hashes */ false)?;
        self.storage.set_aside(draft.files).map_err(storage_error)?;
        sim_point!("diverged state set aside");
        Ok(())
    }
}

impl SnapshotThread {
    /// Fails if a copy of the database would take the space that the log needs.
    fn check_room_to_set_aside(&self, draft: &dyn SnapshotDraft) -> Result<(), Status> {
        let Some((disk, dir)) = self.database_disk.get().zip(draft.dir()) else { return Ok(()) };
        let bytes = self.database_bytes().unwrap_or_default();
        if disk.fits_into(dir, bytes) {
            return Ok(());
        }
        let message = format!("the disk has no room for {} MiB", bytes.div_ceil(1 << 20));
        Err(Status::new(RaftError::ENOSPC, message))
    }
}
