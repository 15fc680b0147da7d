//! The snapshot directories of the groups in a data directory: `snapshot/<number>-<group>/`.
//!
//! The group's number is part of the name, so that a group that is removed and created again never
//! sees the snapshots of its predecessor. The test
//! `removed_group_stays_removed_and_its_number_is_not_reused` checks that it gets another number.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use jraft_spi::{GroupId, LogIndex};
use slog::{Logger, warn};

use super::root::SnapshotRoot;
use crate::disk::{Context, Disk};

/// The directory `snapshot/` of a data directory.
pub(crate) struct SnapshotDirs(SnapshotRoot);

impl SnapshotDirs {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self(SnapshotRoot::new(disk, data_dir.join("snapshot")))
    }

    /// Returns the directory of a group, which need not exist.
    pub(crate) fn path(&self, number: u32, group: &GroupId) -> PathBuf {
        self.0.path().join(format!("{number}-{:.MAX_NAME_BYTES$}", group.as_str()))
    }

    /// Returns the index in the name of the group's newest snapshot. Returns 0 if there is none, or
    /// if an installation is unfinished, because the log may then conflict with the snapshot.
    pub(crate) fn newest_index(
        &self,
        number: u32,
        group: &GroupId,
    ) -> Result<LogIndex, StorageError> {
        let root = SnapshotRoot::new(Arc::clone(&self.0.disk), self.path(number, group));
        if !root.exists()? || root.has_install_marker()? {
            return Ok(LogIndex::ZERO);
        }
        Ok(root.published()?.first().map_or(LogIndex::ZERO, |key| key.index))
    }

    /// Removes the directory of a group durably, if it exists.
    pub(crate) fn remove(&self, dir: &Path) -> Result<(), StorageError> {
        self.0.remove(dir)
    }

    /// Clears away the directories of the groups that the log does not have. `name_of` returns the
    /// name of a group in the log.
    ///
    /// A group with a number below `removed_below` was removed, and its snapshots are deleted. Any
    /// other directory may hold the last copy of a lost group, and is renamed to `*.corrupt`.
    pub(crate) fn remove_unknown<'a>(
        &self,
        name_of: impl Fn(u32) -> Option<&'a GroupId>,
        removed_below: u32,
        log: &Logger,
    ) -> Result<(), StorageError> {
        let root = &self.0;
        let disk = &root.disk;
        if !root.exists()? {
            return Ok(());
        }
        for name in disk.list(root.path()).context("list", root.path())? {
            let Some(number) = name.to_str().and_then(parse_number) else { continue };
            let dir = root.path().join(name);
            match name_of(number) {
                Some(group) if self.path(number, group) == dir => {}
                None if number < removed_below => {
                    // The directory only wastes space, because its number is never reused.
                    if let Err(error) = root.remove(&dir) {
                        warn!(log, "cannot delete the snapshots of a removed group";
                            "error" => %error);
                    }
                }
                _ => {
                    let to = dir.with_extension("corrupt");
                    warn!(log, "setting aside the snapshots of a group that is not in the log";
                        "moved_to" => %to.display());
                    root.remove(&to)?;
                    disk.rename(&dir, &to).context_or_disk_full("rename", &dir)?;
                }
            }
        }
        root.sync()
    }
}

/// Returns the group number in the name of a group's directory.
fn parse_number(name: &str) -> Option<u32> {
    let (number, group) = name.split_once('-')?;
    number.parse().ok().filter(|_| group.parse::<GroupId>().is_ok())
}

/// How much of a group's name is part of its directory's name. Group names are ASCII.
const MAX_NAME_BYTES: usize = 64;
