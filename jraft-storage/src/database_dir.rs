//! The directory in which the stores of `StoredApp`s keep their files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use jraft_spi::GroupId;

use crate::disk::{RealDisk, create_dir_durable};

/// The size of the ballast file.
const BALLAST_BYTES: u64 = 32 << 20;

/// A directory of databases. It is always on the real file system, because each database does its
/// own I/O. All methods block, and return the errors of the operating system.
///
/// ```text
/// groups/<group>/     the files of one group
/// shared/             the files of a store that has one database for all groups
/// destroyed/<group>/  proves to that store that the group was destroyed
/// BALLAST             space that is released when the disk is full
/// ```
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct DatabaseDir(pub PathBuf);

#[allow(clippy::missing_errors_doc, reason = "the type documents them")]
impl DatabaseDir {
    /// Returns the default place, which is inside a data directory.
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self(data_dir.join("database"))
    }

    /// Durably creates the directory of `group`, unless it exists.
    pub fn create_group(&self, group: &GroupId) -> io::Result<PathBuf> {
        create(self.0.join("groups").join(group.as_str()))
    }

    /// Durably creates the directory that all groups share, unless it exists.
    pub fn create_shared(&self) -> io::Result<PathBuf> {
        create(self.0.join("shared"))
    }

    /// Returns whether the directory of `group` or the shared one has the file `name`.
    pub fn has_file(&self, group: &GroupId, name: &str) -> bool {
        let dirs = [self.0.join("groups").join(group.as_str()), self.0.join("shared")];
        dirs.iter().any(|dir| dir.join(name).exists())
    }

    /// Atomically and durably marks the database of `group` as destroyed, if there is one.
    pub fn mark_destroyed(&self, group: &GroupId) -> io::Result<()> {
        let groups = self.0.join("groups");
        if !groups.join(group.as_str()).try_exists()? {
            return Ok(());
        }
        // A rename replaces only an empty directory.
        self.delete_files_of(group)?;
        let destroyed = create(self.0.join("destroyed"))?;
        // Opened first, because a retry after the rename would not make it durable.
        let source_dir = File::open(&groups)?;
        let target_dir = File::open(&destroyed)?;
        fs::rename(groups.join(group.as_str()), destroyed.join(group.as_str()))?;
        sync(&target_dir)?;
        sync(&source_dir)
    }

    /// Deletes the files of the destroyed groups. Their marks stay if a shared database exists.
    pub fn delete_destroyed(&self) -> io::Result<()> {
        for group in self.destroyed_groups()? {
            if self.0.join("shared").try_exists()? {
                self.delete_files_of(&group)?;
            } else {
                self.forget_destroyed(&group)?;
            }
        }
        Ok(())
    }

    fn delete_files_of(&self, destroyed: &GroupId) -> io::Result<()> {
        for path in list(&self.0.join("destroyed").join(destroyed.as_str()))? {
            remove(&path)?;
        }
        Ok(())
    }

    /// Returns the groups that are marked as destroyed.
    pub fn destroyed_groups(&self) -> io::Result<Vec<GroupId>> {
        let marks = list(&self.0.join("destroyed"))?;
        Ok(marks.iter().filter_map(|mark| mark.file_name()?.to_str()?.parse().ok()).collect())
    }

    /// Durably removes the mark of a destroyed group.
    pub fn forget_destroyed(&self, group: &GroupId) -> io::Result<()> {
        let destroyed = self.0.join("destroyed");
        // Opened first, because a retry would not find the mark, and so not make its removal
        // durable. A mark that returns after a crash would delete a new group of that name.
        let dir = File::open(&destroyed)?;
        remove(&destroyed.join(group.as_str()))?;
        sync(&dir)
    }

    /// Returns the disk space that the databases occupy.
    pub fn used_bytes(&self) -> u64 {
        ["groups", "shared"].iter().map(|name| used_bytes(&self.0.join(name))).sum()
    }

    /// Returns the free and the total bytes of the file system.
    pub fn free_and_total_bytes(&self) -> io::Result<(u64, u64)> {
        let disk = rustix::fs::statvfs(&self.0)?;
        Ok((disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize))
    }

    /// Deletes the ballast if the disk is almost out of space, and creates it if `min_free_bytes`
    /// would remain. Even a deletion needs space, and another program may take all that is free.
    pub fn adjust_ballast(&self, free_bytes: u64, min_free_bytes: u64) -> io::Result<()> {
        let path = self.0.join("BALLAST");
        if free_bytes < BALLAST_BYTES / 8 {
            return remove(&path);
        }
        let is_complete = path.metadata().is_ok_and(|file| file.len() == BALLAST_BYTES);
        if !is_complete && free_bytes > min_free_bytes + 2 * BALLAST_BYTES {
            let flags = rustix::fs::FallocateFlags::empty();
            rustix::fs::fallocate(File::create(path)?, flags, 0, BALLAST_BYTES)?;
        }
        Ok(())
    }
}

fn create(dir: PathBuf) -> io::Result<PathBuf> {
    create_dir_durable(&RealDisk::new(), &dir).map_err(io::Error::other)?;
    Ok(dir)
}

/// Hides the kind of an error, so that a failed fsync is never taken for one that can be retried.
fn sync(dir: &File) -> io::Result<()> {
    dir.sync_all().map_err(io::Error::other)
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    ignore_missing(fs::read_dir(dir).and_then(|dir| dir.map(|entry| Ok(entry?.path())).collect()))
}

fn remove(path: &Path) -> io::Result<()> {
    let is_dir = ignore_missing(path.metadata().map(|file| file.is_dir()))?;
    ignore_missing(if is_dir { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

fn ignore_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// Ignores errors, because a running database creates and deletes files.
fn used_bytes(path: &Path) -> u64 {
    match path.metadata() {
        Ok(file) if file.is_file() => file.blocks() * 512,
        _ => list(path).unwrap_or_default().iter().map(|path| used_bytes(path)).sum(),
    }
}
