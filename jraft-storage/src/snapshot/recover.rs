//! Finds the newest snapshot that is whole. Nothing is removed before there is one.

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use slog::{Logger, warn};

use super::published::{FileSnapshot, Unusable};
use super::root::{DAMAGED, PUBLISHED, Root};
use crate::disk::Context;

/// A snapshot that is not what was written.
struct Damage {
    index: LogIndex,
    what: String,
}

/// The newest snapshot that is whole; none if there is no snapshot at all.
pub(super) fn newest_whole(
    root: &Root,
    log: &Logger,
) -> Result<Option<FileSnapshot>, StorageError> {
    let mut damaged = Vec::new();
    for index in root.indexes(PUBLISHED)? {
        match FileSnapshot::load(&root.disk, root.dir(PUBLISHED, index), index) {
            Ok(snapshot) => {
                set_aside(root, &damaged, log)?;
                return Ok(Some(snapshot));
            }
            Err(Unusable::Damaged(what)) => damaged.push(Damage { index, what }),
            Err(Unusable::Unknown(error)) => return Err(error),
        }
    }
    damaged.first().map_or(Ok(None), |newest| Err(none_whole(root, newest)))
}

/// Renames the newest of the damaged snapshots, so that people can look at it, and removes the others.
fn set_aside(root: &Root, damaged: &[Damage], log: &Logger) -> Result<(), StorageError> {
    let Some((newest, others)) = damaged.split_first() else { return Ok(()) };
    for index in root.indexes(DAMAGED)? {
        root.remove(&root.dir(DAMAGED, index))?;
    }
    for damage in others {
        root.remove(&root.dir(PUBLISHED, damage.index))?;
    }
    let from = root.dir(PUBLISHED, newest.index);
    let to = root.dir(DAMAGED, newest.index);
    root.disk.rename(&from, &to).context("rename", &from)?;
    warn!(log, "the newest snapshot is damaged, and an older one is used";
        "why" => &newest.what, "kept_as" => %to.display());
    Ok(())
}

fn none_whole(root: &Root, newest: &Damage) -> StorageError {
    StorageError::Other(format!(
        "the newest snapshot is damaged: {}; and {} holds no other one that is whole. If you have a copy of this snapshot, \
         put it in place of {}. Otherwise {DATA_LOSS_REMEDY}",
        newest.what,
        root.path().display(),
        root.dir(PUBLISHED, newest.index).display()
    ))
}
