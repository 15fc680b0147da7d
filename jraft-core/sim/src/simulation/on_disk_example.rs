//! A state machine that keeps one number on disk.

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, Position, StateMachine, SyncState};
use jraft_sim::SimFile;

/// The sum of all commands. The file holds the position, followed by the sum.
pub(crate) struct Total {
    file: SimFile,
    sum: u64,
}

impl Total {
    pub(crate) const fn new(file: SimFile) -> Self {
        Self { file, sum: 0 }
    }

    /// A write within one sector is atomic, so it can serve as a transaction.
    fn store(&self, position: Position) -> Result<(), ApplyError> {
        Ok(self.file.write(0, &[&position.to_bytes()[..], &self.sum.to_le_bytes()].concat())?)
    }
}

impl StateMachine for Total {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        if self.file.size()? == 0 {
            return Ok(Some(Position::NONE));
        }
        let mut position = [0; 32];
        let mut sum = [0; 8];
        self.file.read(0, &mut position)?;
        self.file.read(32, &mut sum)?;
        self.sum = u64::from_le_bytes(sum);
        Position::from_bytes(&position).map(Some)
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in &mut *entries {
            self.sum += u64::from(entry.data()[0]);
            entry.reply(Bytes::from(self.sum.to_string()));
        }
        self.store(entries.position())
    }

    fn on_sync(&mut self) -> SyncState {
        let file = self.file.clone();
        SyncState::new(move || Ok(file.sync_data()?))
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let sum = self.sum.to_string();
        Some(SaveSnapshot::new(move |files| Ok(files.write("sum", sum.as_bytes())?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.sum = String::from_utf8(snapshot.read("sum")?)?.parse()?;
        self.store(snapshot.position())
    }
}
