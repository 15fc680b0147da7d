//! Finds the newest intact snapshot at startup, and quarantines the corrupt ones after it.

use jraft_spi::storage::StorageError;
use slog::{Logger, warn};

use super::published::{FileSnapshot, LoadError};
use super::root::{CORRUPT_PREFIX, SnapshotKey, SnapshotRoot};
use crate::disk::Context;

struct CorruptSnapshot {
    key: SnapshotKey,
    reason: String,
}

/// Returns the newest intact snapshot, if any. If newer snapshots are corrupt, the node checks
/// whether its log still has the entries that they covered.
pub(super) fn find_newest_intact(
    root: &SnapshotRoot,
    log: &Logger,
) -> Result<Option<FileSnapshot>, StorageError> {
    let mut corrupt_snapshots = Vec::new();
    for key in root.published()? {
        let load = || FileSnapshot::load(&root.disk, root.published_dir(key), key);
        // A read error counts as corruption. Try twice, so that a transient error does not discard
        // the snapshot and exclude the node from voting.
        match load().or_else(|_| load()) {
            Ok(snapshot) => {
                quarantine(root, &corrupt_snapshots, log)?;
                return Ok(Some(snapshot));
            }
            Err(LoadError::Corrupt(reason)) => {
                corrupt_snapshots.push(CorruptSnapshot { key, reason })
            }
            Err(LoadError::Inaccessible(error)) => return Err(error),
        }
    }
    quarantine(root, &corrupt_snapshots, log)?;
    Ok(None)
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
        root.remove(&root.published_dir(snapshot.key))?;
    }
    let from = root.published_dir(newest.key);
    let to = root.dir(CORRUPT_PREFIX, newest.key.index);
    root.disk.rename(&from, &to).context("rename", &from)?;
    warn!(log, "newest snapshot is corrupt, falling back to an older one or to none";
        "reason" => &newest.reason, "moved_to" => %to.display());
    Ok(())
}
