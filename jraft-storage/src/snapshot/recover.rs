//! Finds the newest snapshot that is whole. Nothing is removed before there is one.

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use slog::{Logger, warn};

use super::published::{FileSnapshot, LoadError};
use super::root::{CORRUPT_PREFIX, PUBLISHED_PREFIX, SnapshotRoot};
use crate::disk::Context;

/// A snapshot that is not what was written.
struct CorruptSnapshot {
    index: LogIndex,
    reason: String,
}

/// The newest snapshot that is whole; none if there is no snapshot at all.
pub(super) fn newest_intact(
    root: &SnapshotRoot,
    log: &Logger,
) -> Result<Option<FileSnapshot>, StorageError> {
    let mut corrupt = Vec::new();
    for index in root.indexes(PUBLISHED_PREFIX)? {
        match FileSnapshot::load(&root.disk, root.dir(PUBLISHED_PREFIX, index), index) {
            Ok(snapshot) => {
                quarantine(root, &corrupt, log)?;
                return Ok(Some(snapshot));
            }
            Err(LoadError::Corrupt(reason)) => corrupt.push(CorruptSnapshot { index, reason }),
            Err(LoadError::Inaccessible(error)) => return Err(error),
        }
    }
    corrupt.first().map_or(Ok(None), |newest| Err(no_intact_snapshot(root, newest)))
}

/// Renames the newest of the damaged snapshots, so that people can look at it, and removes the others.
fn quarantine(root: &SnapshotRoot, corrupt: &[CorruptSnapshot], log: &Logger) -> Result<(), StorageError> {
    let Some((newest, others)) = corrupt.split_first() else { return Ok(()) };
    for index in root.indexes(CORRUPT_PREFIX)? {
        root.remove(&root.dir(CORRUPT_PREFIX, index))?;
    }
    for snapshot in others {
        root.remove(&root.dir(PUBLISHED_PREFIX, snapshot.index))?;
    }
    let from = root.dir(PUBLISHED_PREFIX, newest.index);
    let to = root.dir(CORRUPT_PREFIX, newest.index);
    root.disk.rename(&from, &to).context("rename", &from)?;
    warn!(log, "the newest snapshot is damaged, and an older one is used";
        "why" => &newest.reason, "kept_as" => %to.display());
    Ok(())
}

fn no_intact_snapshot(root: &SnapshotRoot, newest: &CorruptSnapshot) -> StorageError {
    StorageError::Other(format!(
        "the newest snapshot is damaged: {}; and {} holds no other one that is whole. If you have a copy of this snapshot, \
         put it in place of {}. Otherwise {DATA_LOSS_REMEDY}",
        newest.reason,
        root.path().display(),
        root.dir(PUBLISHED_PREFIX, newest.index).display()
    ))
}
