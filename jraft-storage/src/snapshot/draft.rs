//! A snapshot that is being written. Corresponds to SOFAJRaft's `LocalSnapshotWriter`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jraft_spi::GroupId;
use jraft_spi::snapshot::{
    SnapshotDraft, SnapshotFile, SnapshotTable, TABLE_NAME, check_names, sha256,
};
use jraft_spi::storage::StorageError;

use super::published::verify_file;
use super::root::SnapshotRoot;
use super::stream::FileStream;
use super::table;
use crate::disk::{Context, DiskFile, parent_dir};

/// The directory of an unpublished snapshot. Dropping the draft removes the directory to free its
/// space, unless the snapshot was published or is a download that can be resumed.
pub(super) struct FileDraft {
    root: SnapshotRoot,
    dir: PathBuf,
    /// The snapshot's metadata and file list. `seal` sets it after making the finished draft
    /// durable. The snapshot storage holds a clone of this `Arc` until the storage starts another
    /// draft.
    sealed_table: Arc<OnceLock<SnapshotTable>>,
    /// Whether `seal` has been called. A failed `seal` must not be retried: a failed fsync marks
    /// dirty pages clean, so a second fsync could succeed although data was lost.
    seal_attempted: bool,
    /// Whether this draft is a download, whose files are kept on drop for a later attempt.
    can_resume: bool,
    /// The name that `seal` records in the table.
    group: Option<GroupId>,
}

impl FileDraft {
    /// Creates an empty draft directory, removing any earlier drafts.
    pub(super) fn new(
        root: SnapshotRoot,
        dir: PathBuf,
        sealed_table: Arc<OnceLock<SnapshotTable>>,
    ) -> Result<Self, StorageError> {
        root.remove(&dir)?;
        root.remove(&root.download_dir())?;
        root.disk.create_dir_all(&dir).context_or_disk_full("create", &dir)?;
        Ok(Self { root, dir, sealed_table, seal_attempted: false, can_resume: false, group: None })
    }

    /// Resumes an interrupted download, keeping the existing files that match an entry of `files`.
    pub(super) fn resume(
        root: SnapshotRoot,
        sealed_table: Arc<OnceLock<SnapshotTable>>,
        files: &[SnapshotFile],
    ) -> Result<Self, StorageError> {
        let dir = root.download_dir();
        root.remove(&root.draft_dir())?;
        root.disk.create_dir_all(&dir).context_or_disk_full("create", &dir)?;
        let draft =
            Self { root, dir, sealed_table, seal_attempted: false, can_resume: true, group: None };
        let files = files.iter().filter(|file| file.sha256.is_some());
        draft.retain_intact(
            &draft.dir,
            &files.map(|file| (Path::new(&file.name), file)).collect(),
        )?;
        Ok(draft)
    }

    pub(super) fn of_group(mut self, group: Option<GroupId>) -> Self {
        self.group = group;
        self
    }

    /// Removes every file under `dir` that does not match its entry in `files`, and every directory
    /// left empty. Returns whether any file remains.
    fn retain_intact(
        &self,
        dir: &Path,
        files: &BTreeMap<&Path, &SnapshotFile>,
    ) -> Result<bool, StorageError> {
        let disk = &*self.root.disk;
        let mut any_retained = false;
        for name in disk.list(dir).context("list", dir)? {
            let path = dir.join(name);
            if disk.is_dir(&path).context("stat", &path)? {
                if self.retain_intact(&path, files)? {
                    any_retained = true;
                } else {
                    disk.remove_dir(&path).context("remove", &path)?;
                }
                continue;
            }
            let expected = path.strip_prefix(&self.dir).ok().and_then(|name| files.get(name));
            if let Ok(file) = disk.open(&path)
                && let Some(expected) = expected
                && verify_and_rewrite(&file, expected)
            {
                any_retained = true;
            } else {
                disk.remove(&path).context("remove", &path)?;
            }
        }
        Ok(any_retained)
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        check_names([name].into_iter())
            .map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
        Ok(self.dir.join(name))
    }

    fn sync_file(&self, file: &SnapshotFile) -> Result<(), StorageError> {
        let path = self.dir.join(&file.name);
        let handle = self.root.disk.open(&path).context("open", &path)?;
        let size = handle.size().context("stat", &path)?;
        if let Some((expected, _)) = file.size_and_crc
            && size != expected
        {
            let path = path.display();
            return Err(StorageError::Other(format!(
                "size mismatch in {path}: expected {expected} bytes, found {size}"
            )));
        }
        handle.sync_data().context_or_disk_full("fsync", &path)
    }

    /// Rejects non-UTF-8 file names, which a state machine can create by writing directly to the
    /// draft's directory. File names are sent as strings, so other members could not download such
    /// a file.
    fn check_utf8_names(&self, dir: &Path) -> Result<(), StorageError> {
        for name in self.root.disk.list(dir).context("list", dir)? {
            let path = dir.join(&name);
            if name.to_str().is_none() {
                let text = format!("snapshot file name {path:?} is not UTF-8");
                return Err(StorageError::Other(text));
            }
            if self.root.disk.is_dir(&path).context("stat", &path)? {
                self.check_utf8_names(&path)?;
            }
        }
        Ok(())
    }

    fn write_table(&self, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.dir.join(TABLE_NAME);
        let file = self.root.disk.create(&path).context_or_disk_full("create", &path)?;
        file.write_at(0, bytes).context_or_disk_full("write", &path)?;
        file.sync_data().context_or_disk_full("fsync", &path)
    }

    /// Fsyncs the directories that contain `files`, children before parents.
    fn sync_dirs(&self, files: &[SnapshotFile]) -> Result<(), StorageError> {
        let names = files.iter().map(|file| Path::new(&file.name));
        let dirs: BTreeSet<&Path> = names.flat_map(|name| name.ancestors().skip(1)).collect();
        let subdirs = dirs.into_iter().rev().filter(|dir| !dir.as_os_str().is_empty());
        for dir in subdirs.map(|dir| self.dir.join(dir)).chain([self.dir.clone()]) {
            self.root.disk.sync_dir(&dir).context_or_disk_full("fsync", &dir)?;
        }
        Ok(())
    }
}

/// Returns whether a downloaded file matches `expected`, and could be written again.
///
/// After a failed fsync, the content may exist only in clean pages of the cache, which the next
/// fsync skips unless they are rewritten.
fn verify_and_rewrite(file: &Arc<dyn DiskFile>, expected: &SnapshotFile) -> bool {
    let stream = || FileStream::new(Arc::clone(file));
    let sum = || sha256(|writer| io::copy(&mut stream(), writer).map(drop));
    verify_file(Arc::clone(file), expected).is_ok()
        && io::copy(&mut stream(), &mut stream()).is_ok()
        && sum().ok() == expected.sha256
}

impl SnapshotDraft for FileDraft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>> {
        let path = self.path(name)?;
        if self.root.disk.exists(&path)? {
            let text = format!("snapshot file {name:?} already exists");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        self.root.disk.create_dir_all(parent_dir(&path))?;
        Ok(Box::new(FileStream::new(self.root.disk.create(&path)?)))
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>> {
        Ok(Box::new(FileStream::new(self.root.disk.open(&self.path(name)?)?)))
    }

    fn dir(&self) -> Option<&Path> {
        // A simulated disk has no paths that `std::fs` could open.
        self.root.disk.is_real().then_some(&self.dir)
    }

    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError> {
        if self.seal_attempted {
            return Err(StorageError::Other(
                "a snapshot draft can be sealed only once; create a new draft".into(),
            ));
        }
        self.seal_attempted = true;

        let mut table = table.clone();
        table.group = self.group.take().or(table.group);
        // Encoding also validates the file names before they are used as paths.
        let bytes = table::encode(&table)
            .map_err(|reason| StorageError::Other(format!("invalid snapshot table: {reason}")))?;
        self.check_utf8_names(&self.dir)?;
        for file in &table.files {
            self.sync_file(file)?;
        }
        self.write_table(&bytes)?;
        self.sync_dirs(&table.files)?;
        self.sealed_table.set(table).expect("a draft is sealed at most once");
        Ok(())
    }
}

impl Drop for FileDraft {
    fn drop(&mut self) {
        // If the storage has dropped its reference to `sealed_table`, it has started a newer draft,
        // which may use the same directory. In that case, do not remove the directory.
        if !self.can_resume && Arc::strong_count(&self.sealed_table) > 1 {
            // If this fails, the remaining files are removed when the next draft is created or the
            // node restarts.
            let _ = self.root.remove(&self.dir);
        }
    }
}
