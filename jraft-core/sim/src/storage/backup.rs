//! Puts a backup on a simulated disk.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::snapshot::{SnapshotFiles, SnapshotStorage};
use jraft_storage::FileSnapshotStorage;
use jraft_storage::sim_disk::SimDisk;

const BACKUP_DIR: &str = "/backup";

/// Copies `backup` to `disk`, and returns the directory from which it can be restored.
pub(crate) fn write_backup(
    disk: &SimDisk,
    backup: &dyn SnapshotFiles,
) -> Result<PathBuf, Box<dyn Error + Send + Sync>> {
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let mut storage = FileSnapshotStorage::new(Arc::new(disk.clone()), BACKUP_DIR, log);
    storage.open()?;
    let mut draft = storage.create()?;
    for file in &backup.table().files {
        let mut writer = draft.create(&file.name)?;
        backup.read_chunks(&file.name, &mut |chunk| writer.write_all(chunk))?;
        writer.flush()?;
    }
    draft.seal(backup.table())?;
    storage.publish(draft, /* is_from_leader */ false)?;
    Ok(format!("{BACKUP_DIR}/snapshot_{}", backup.table().last.id.index).into())
}
