//! Finds the newest intact snapshot at startup. Corrupt snapshots are removed only after an intact
//! one has been found.

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use slog::{Logger, warn};

use super::published::{FileSnapshot, LoadError};
use super::root::{CORRUPT_PREFIX, PUBLISHED_PREFIX, SnapshotRoot};
use crate::disk::Context;

struct CorruptSnapshot {
    index: LogIndex,
    reason: String,
}

/// Returns the newest intact snapshot, or `None` if there are no snapshots. Fails if all are
/// corrupt.
pub(super) fn find_newest_intact(
    root: &SnapshotRoot,
    log: &Logger,
) -> Result<Option<FileSnapshot>, StorageError> {
    let mut corrupt_snapshots = Vec::new();
    for index in root.indexes_newest_first(PUBLISHED_PREFIX)? {
        match FileSnapshot::load(&root.disk, root.dir(PUBLISHED_PREFIX, index), index) {
            Ok(snapshot) => {
                quarantine(root, &corrupt_snapshots, log)?;
                return Ok(Some(snapshot));
            }
            Err(LoadError::Corrupt(reason)) => {
                corrupt_snapshots.push(CorruptSnapshot { index, reason })
            }
            Err(LoadError::Inaccessible(error)) => return Err(error),
        }
    }
    corrupt_snapshots.first().map_or(Ok(None), |newest| Err(no_intact_snapshot_error(root, newest)))
}

/// Renames the newest corrupt snapshot so that the operator can inspect it. Removes the other
/// corrupt snapshots, including any that an earlier startup renamed.
fn quarantine(
    root: &SnapshotRoot,
    corrupt_snapshots: &[CorruptSnapshot],
    log: &Logger,
) -> Result<(), StorageError> {
    let Some((newest, others)) = corrupt_snapshots.split_first() else { return Ok(()) };
    for index in root.indexes_newest_first(CORRUPT_PREFIX)? {
        root.remove(&root.dir(CORRUPT_PREFIX, index))?;
    }
    for snapshot in others {
        root.remove(&root.dir(PUBLISHED_PREFIX, snapshot.index))?;
    }
    let from = root.dir(PUBLISHED_PREFIX, newest.index);
    let to = root.dir(CORRUPT_PREFIX, newest.index);
    root.disk.rename(&from, &to).context("rename", &from)?;
    warn!(log, "newest snapshot is corrupt, falling back to an older one";
        "reason" => &newest.reason, "moved_to" => %to.display());
    Ok(())
}

fn no_intact_snapshot_error(root: &SnapshotRoot, newest: &CorruptSnapshot) -> StorageError {
    StorageError::Other(format!(
        "the newest snapshot is corrupt ({}), and {} has no intact one. If you have a copy \
         of this snapshot, restore it to {}. Otherwise {DATA_LOSS_REMEDY}",
        newest.reason,
        root.path().display(),
        root.dir(PUBLISHED_PREFIX, newest.index).display()
    ))
}
