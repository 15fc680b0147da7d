//! Unsynced changes to directory entries, which a power loss may undo.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::disk::parent_dir;

/// The creation, rename or removal of a file name within one directory. The `u64` is the file's ID.
#[derive(Clone)]
pub(super) enum NameChange {
    Link(PathBuf, u64),
    Rename(PathBuf, PathBuf, u64),
    Unlink(PathBuf, u64),
}

impl NameChange {
    /// Returns the affected path. For a rename, this is the new path.
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Link(path, _) | Self::Rename(_, path, _) | Self::Unlink(path, _) => path,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        parent_dir(self.path())
    }

    /// Updates the paths after a directory was renamed.
    pub(super) fn move_paths(&mut self, map_path: &dyn Fn(&Path) -> PathBuf) {
        match self {
            Self::Link(path, _) | Self::Unlink(path, _) => *path = map_path(path),
            Self::Rename(from, to, _) => (*from, *to) = (map_path(from), map_path(to)),
        }
    }

    pub(super) fn file(&self) -> u64 {
        match self {
            Self::Link(_, file) | Self::Rename(_, _, file) | Self::Unlink(_, file) => *file,
        }
    }

    /// Applies the change. A rename or unlink is skipped if its source path does not refer to this
    /// file, which happens if the power loss undid an earlier change.
    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link(path, file) => drop(names.insert(path.clone(), *file)),
            Self::Rename(from, to, file) if names.get(from) == Some(file) => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Unlink(path, file) if names.get(path) == Some(file) => drop(names.remove(path)),
            Self::Rename(..) | Self::Unlink(..) => {}
        }
    }
}

/// An unsynced creation, rename or removal of a directory. Undoing it also affects everything in
/// that directory.
#[derive(Clone)]
pub(super) struct DirChange {
    /// The number of the operation that made the change.
    pub(super) op_number: u64,
    /// The path that a power loss would restore, or `None` if the directory was created.
    pub(super) old_path: Option<PathBuf>,
    /// The current path.
    pub(super) path: PathBuf,
    /// Whether the directory was removed. A removed directory is moved to a hidden tombstone path,
    /// which is stored in `path`. A power loss can then restore the directory, along with any files
    /// in it whose removal is also unsynced.
    pub(super) removed: bool,
    /// Whether the change survives the power loss being simulated.
    pub(super) survives: bool,
}

impl DirChange {
    /// Returns whether undoing this change would affect anything under `dir`.
    pub(super) fn touches(&self, dir: &Path) -> bool {
        let names = self.old_path.iter().chain([&self.path]);
        names.into_iter().any(|name| name.starts_with(dir) || dir.starts_with(name))
    }
}
