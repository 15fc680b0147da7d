//! Changes of names that are not durable yet: a power loss may undo them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::disk::parent_dir;

/// A change of names, all of them in one directory.
#[derive(Clone)]
pub(super) enum NameChange {
    Link(PathBuf, u64),
    Rename(PathBuf, PathBuf, u64),
    Unlink(PathBuf, u64),
}

impl NameChange {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Link(path, _) | Self::Rename(_, path, _) | Self::Unlink(path, _) => path,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        parent_dir(self.path())
    }

    /// The directory that it is in has another name.
    pub(super) fn move_paths(&mut self, moved: &dyn Fn(&Path) -> PathBuf) {
        match self {
            Self::Link(path, _) | Self::Unlink(path, _) => *path = moved(path),
            Self::Rename(from, to, _) => (*from, *to) = (moved(from), moved(to)),
        }
    }

    pub(super) fn file(&self) -> u64 {
        match self {
            Self::Link(_, file) | Self::Rename(_, _, file) | Self::Unlink(_, file) => *file,
        }
    }

    /// Changes the names if they still lead to this file: an earlier change may be lost.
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

/// A change of a directory's own name that is not durable. What is in the directory moved along with it.
#[derive(Clone)]
pub(super) struct DirChange {
    /// The number of its call.
    pub(super) number: u64,
    /// The name that a power loss gives back to it; none if the directory was made.
    pub(super) before: Option<PathBuf>,
    /// Its name now.
    pub(super) now: PathBuf,
    /// It was removed, and its name now is one that no call can use. The removals of its files may not be durable either.
    pub(super) removed: bool,
    /// Whether the power loss that happens now keeps it.
    pub(super) survives: bool,
}

impl DirChange {
    /// Whether a power loss that undoes this changes something in `dir` or below.
    pub(super) fn touches(&self, dir: &Path) -> bool {
        let names = self.before.iter().chain([&self.now]);
        names.into_iter().any(|name| name.starts_with(dir) || dir.starts_with(name))
    }
}
