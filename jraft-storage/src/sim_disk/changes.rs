//! Unsynced changes to directory entries, which a power loss may undo.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::disk::parent_dir;

/// The creation, rename or removal of a file name within one directory. `file` is the file's ID.
#[derive(Clone)]
pub(super) enum NameChange {
    Link { path: PathBuf, file: u64 },
    Rename { from: PathBuf, to: PathBuf, file: u64 },
    Unlink { path: PathBuf, file: u64 },
}

impl NameChange {
    /// Returns the affected path. For a rename, this is the new path.
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Link { path, .. } | Self::Rename { to: path, .. } | Self::Unlink { path, .. } => {
                path
            }
        }
    }

    pub(super) fn dir(&self) -> &Path {
        parent_dir(self.path())
    }

    /// Updates the paths after a directory was renamed.
    pub(super) fn move_paths(&mut self, map_path: &dyn Fn(&Path) -> PathBuf) {
        match self {
            Self::Link { path, .. } | Self::Unlink { path, .. } => *path = map_path(path),
            Self::Rename { from, to, .. } => {
                *from = map_path(from);
                *to = map_path(to);
            }
        }
    }

    pub(super) fn file(&self) -> u64 {
        match self {
            Self::Link { file, .. } | Self::Rename { file, .. } | Self::Unlink { file, .. } => {
                *file
            }
        }
    }

    /// Applies the change. A rename or unlink is skipped if its source path does not refer to this
    /// file, which happens if the power loss undid an earlier change.
    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link { path, file } => {
                names.insert(path.clone(), *file);
            }
            Self::Rename { from, to, file } if names.get(from) == Some(file) => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Unlink { path, file } if names.get(path) == Some(file) => {
                names.remove(path);
            }
            Self::Rename { .. } | Self::Unlink { .. } => {}
        }
    }
}

/// An unsynced creation, rename or removal of a directory. Undoing it also affects everything in
/// that directory.
#[derive(Clone)]
pub(super) struct DirChange {
    /// The number of the operation that made the change.
    pub(super) op_number: u64,
    pub(super) kind: DirChangeKind,
    /// The current path.
    pub(super) path: PathBuf,
    /// Whether the change survives the power loss being simulated.
    pub(super) survives: bool,
}

/// What has happened to a directory. `old_path` is the path that a power loss would restore.
#[derive(Clone)]
pub(super) enum DirChangeKind {
    Create,
    Rename {
        old_path: PathBuf,
    },
    /// A removed directory is moved to a hidden tombstone path, which is [`DirChange::path`]. A
    /// power loss can then restore the directory, along with any files in it whose removal is also
    /// unsynced.
    Remove {
        old_path: PathBuf,
    },
}

impl DirChange {
    /// Returns whether undoing this change would affect anything under `dir`.
    pub(super) fn touches(&self, dir: &Path) -> bool {
        let overlaps = |path: &Path| path.starts_with(dir) || dir.starts_with(path);
        match &self.kind {
            DirChangeKind::Create => overlaps(&self.path),
            DirChangeKind::Rename { old_path } | DirChangeKind::Remove { old_path } => {
                overlaps(old_path) || overlaps(&self.path)
            }
        }
    }
}
