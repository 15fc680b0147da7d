//! The directory in which the stores of `StoredApp`s keep their files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::GroupId;

use crate::disk::{Disk, DiskFile, RealDisk, create_dir_durable, shrink_in_steps};
use crate::platform::{self, open_dir, private_file};

const BALLAST_FILE: &str = "BALLAST";
const BALLAST_BYTES: u64 = 32 << 20;
/// The directory in which a [`SpillFile`] has a name for a moment.
const SPILL_DIR: &str = "jraft-spill";
/// A spill file is fsynced in steps of this size. If the operating system wrote all of it back at
/// once, the fsyncs of the log would wait for seconds.
const SPILL_SYNC_BYTES: u64 = 4 << 20;

/// A directory of databases. It is always on the real file system, because each database does its
/// own I/O. All methods block, and return the errors of the operating system.
///
/// ```text
/// groups/<group>/     the files of one group
/// shared/             the files of a store that has one database for all groups
/// destroyed/<group>/  proves to that store that the group was destroyed
/// BALLAST             space that is released when the disk is full
/// jraft-spill/        where the buffers of exports are created, and unlinked at once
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
        let dir = create(self.0.join("groups").join(group.as_str()))?;
        match name_in_other_case(&dir) {
            None => Ok(dir),
            Some(other) => Err(io::Error::other(format!(
                "the groups {group} and {other} cannot share {}, because its file system ignores \
                 the case of names: rename one of them",
                self.0.display()
            ))),
        }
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
        let dir = groups.join(group.as_str());
        if !dir.try_exists()? || name_in_other_case(&dir).is_some() {
            return Ok(());
        }
        // A rename replaces only an empty directory.
        self.delete_files_of(group)?;
        let destroyed = create(self.0.join("destroyed"))?;
        // Opened first, because a retry after the rename would not make it durable.
        let source_dir = open_dir(&groups)?;
        let target_dir = open_dir(&destroyed)?;
        fs::rename(dir, destroyed.join(group.as_str()))?;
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
        list_groups(&self.0.join("destroyed"))
    }

    /// Returns the groups that have a directory.
    pub fn groups(&self) -> io::Result<Vec<GroupId>> {
        list_groups(&self.0.join("groups"))
    }

    /// Durably removes the mark of a destroyed group.
    pub fn forget_destroyed(&self, group: &GroupId) -> io::Result<()> {
        let destroyed = self.0.join("destroyed");
        // Opened first, because a retry would not find the mark, and so not make its removal
        // durable. A mark that returns after a crash would delete a new group of that name.
        let dir = open_dir(&destroyed)?;
        remove(&destroyed.join(group.as_str()))?;
        sync(&dir)
    }

    /// Returns the disk space that the databases occupy.
    pub fn used_bytes(&self, disk: &dyn Disk) -> u64 {
        ["groups", "shared"].iter().map(|name| disk.used_bytes(&self.0.join(name))).sum()
    }

    /// Returns the disk space that the directory of `group` occupies.
    pub fn used_bytes_of(&self, group: &GroupId, disk: &dyn Disk) -> u64 {
        disk.used_bytes(&self.0.join("groups").join(group.as_str()))
    }

    /// Creates a file without a name.
    pub fn create_spill_file(&self, disk: &dyn Disk) -> io::Result<SpillFile> {
        let dir = self.0.join(SPILL_DIR);
        let path = dir.join(format!("{:016x}", disk.unique_id()));
        disk.create_dir_all(&dir)?;
        let file = disk.create(&path)?;
        ignore_missing(disk.remove(&path))?;
        // A power failure could otherwise bring the name back, with all that is written later.
        disk.sync_dir(&dir)?;
        Ok(SpillFile(file))
    }

    /// Deletes the empty files that a crash during [`Self::create_spill_file`] leaves.
    pub fn delete_spill_files(&self) -> io::Result<()> {
        list(&self.0.join(SPILL_DIR))?.iter().try_for_each(|path| remove(path))
    }

    /// Returns the space that the ballast has yet to take. The first database creates it.
    pub fn missing_ballast_bytes(&self) -> u64 {
        let existing_bytes = self.0.join(BALLAST_FILE).metadata().map_or(0, |file| file.len());
        BALLAST_BYTES.saturating_sub(existing_bytes)
    }

    /// Deletes the ballast if the disk is almost out of space, and creates it if `min_free_bytes`
    /// would remain. Even a deletion needs space, and another program may take all that is free.
    pub fn adjust_ballast(&self, free_bytes: u64, min_free_bytes: u64) -> io::Result<()> {
        let path = self.0.join(BALLAST_FILE);
        if free_bytes < BALLAST_BYTES / 8 {
            return remove(&path);
        }
        if self.missing_ballast_bytes() > 0 && free_bytes > min_free_bytes + 2 * BALLAST_BYTES {
            platform::allocate(&private_file().create(true).open(path)?, BALLAST_BYTES)?;
        }
        Ok(())
    }
}

/// A temporary file. It has no name, so the operating system frees its space once it is closed,
/// even after a crash. All methods block.
#[doc(hidden)]
pub struct SpillFile(Arc<dyn DiskFile>);

#[allow(clippy::missing_errors_doc, reason = "the errors are those of the operating system")]
impl SpillFile {
    /// Writes all of `bytes` at `offset`.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)?;
        let end = offset + bytes.len() as u64;
        if end / SPILL_SYNC_BYTES > offset / SPILL_SYNC_BYTES { self.0.sync_data() } else { Ok(()) }
    }

    /// Fills `buffer` with the bytes at `offset`.
    pub fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(offset, buffer)
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        // After an error, closing the file frees the rest.
        drop(shrink_in_steps(&*self.0, &|_| Ok(())));
    }
}

impl std::fmt::Debug for SpillFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SpillFile")
    }
}

fn create(dir: PathBuf) -> io::Result<PathBuf> {
    create_dir_durable(&RealDisk::new(), &dir).map_err(io::Error::other)?;
    Ok(dir)
}

/// Returns the actual name of `dir` if that differs only in case, as it can on Windows and macOS.
fn name_in_other_case(dir: &Path) -> Option<String> {
    let requested = dir.file_name()?;
    let resolved = dir.canonicalize().ok()?;
    let actual = resolved.file_name()?;
    let differs_in_case = actual != requested && actual.eq_ignore_ascii_case(requested);
    differs_in_case.then(|| actual.to_string_lossy().into_owned())
}

/// Hides the kind of an error, so that a failed fsync is never taken for one that can be retried.
fn sync(dir: &File) -> io::Result<()> {
    dir.sync_all().map_err(io::Error::other)
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    ignore_missing(fs::read_dir(dir).and_then(|dir| dir.map(|entry| Ok(entry?.path())).collect()))
}

fn list_groups(dir: &Path) -> io::Result<Vec<GroupId>> {
    Ok(list(dir)?.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()).collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_whose_names_differ_in_case_never_share_a_directory() {
        let root = tempfile::tempdir().unwrap();
        let databases = DatabaseDir(root.path().to_owned());
        let [lower, upper]: [GroupId; 2] = ["orders", "Orders"].map(|name| name.parse().unwrap());
        let file = databases.create_group(&lower).unwrap().join("data");
        fs::write(&file, "rows").unwrap();

        match databases.create_group(&upper) {
            Ok(dir) => assert!(!dir.join("data").exists()),
            Err(error) => assert!(error.to_string().contains("Orders and orders"), "{error}"),
        }
        databases.mark_destroyed(&upper).unwrap();
        assert!(file.exists());
    }
}
