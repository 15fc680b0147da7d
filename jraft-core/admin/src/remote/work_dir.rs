//! A temporary directory with room for a backup.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{env, io};

use jraft_core::internal::platform::private_dir;

const PREFIX: &str = "jraft-admin-work-";
/// The file that the owner of a directory keeps locked.
const LOCK_FILE: &str = "in-use";

/// A directory that only this user can read. If its process is killed, the next one deletes it.
pub(crate) struct WorkDir {
    path: PathBuf,
    _lock: File,
}

impl WorkDir {
    pub(crate) fn create() -> io::Result<Self> {
        // `/tmp` is often in memory.
        let is_default = cfg!(unix) && env::var_os("TMPDIR").is_none_or(|dir| dir.is_empty());
        let parent = if is_default { PathBuf::from("/var/tmp") } else { env::temp_dir() };
        Self::create_in(&parent).map_err(|error| {
            let advice = "Set TMPDIR to a directory with room for a backup";
            let message = format!("cannot work in {}: {error}. {advice}", parent.display());
            io::Error::new(error.kind(), message)
        })
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        for sibling in fs::read_dir(parent)?.flatten().map(|entry| entry.path()) {
            if is_abandoned(&sibling) {
                // Another process may be deleting it too.
                drop(fs::remove_dir_all(sibling));
            }
        }
        let mut names = tempfile::Builder::new();
        let create = |path: &Path| private_dir().create(path).map(|()| path.to_owned());
        let path = names.prefix(PREFIX).disable_cleanup(true).make_in(parent, create)?.into_file();
        // The file gets its name only once it is locked.
        let lock = File::create(path.join("new"))?;
        lock.lock()?;
        fs::rename(path.join("new"), path.join(LOCK_FILE))?;
        Ok(Self { path, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.path));
    }
}

fn is_abandoned(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let lock = dir.join(LOCK_FILE);
    name.starts_with(PREFIX)
        && lock.is_file()
        && File::open(lock).is_ok_and(|file| file.try_lock().is_ok())
}
