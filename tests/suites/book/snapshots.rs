//! The samples of `docs/develop/in-memory.md#snapshots`.

use jraft_core::{
    ApplyError, Entries, StateMachine,
    snapshot::{SaveSnapshot, SnapshotReader},
};

struct Sum(u64);

impl StateMachine for Sum {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.0 += entry.data().len() as u64;
            entry.reply(self.0);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        // No entries are applied until this method returns. The closure runs on another thread.
        let state = self.0;
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("sum", &state.to_be_bytes())?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.0 = u64::from_be_bytes(snapshot.read("sum")?[..].try_into()?);
        Ok(())
    }
}
