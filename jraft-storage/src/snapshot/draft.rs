//! A snapshot that is being written (`LocalSnapshotWriter`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jraft_spi::snapshot::{
    SnapshotDraft, SnapshotFile, SnapshotTable, TABLE_NAME, check_names, sha256,
};
use jraft_spi::storage::StorageError;

use super::published::check;
use super::root::SnapshotRoot;
use super::stream::FileStream;
use super::table;
use crate::disk::{Context, DiskFile, parent_dir};

/// The directory of the draft. Unless it was published, or can be resumed, it is removed when this is dropped, so that it does not fill the
/// disk.
pub(super) struct FileDraft {
    root: SnapshotRoot,
    dir: PathBuf,
    /// The storage has it, too, until it begins another draft in the same directory.
    sealed: Arc<OnceLock<SnapshotTable>>,
    /// A second try could succeed although the first one lost pages: a failed sync marks them as clean.
    seal_attempted: bool,
    can_resume: bool,
}

impl FileDraft {
    /// Makes an empty directory, in place of an old one.
    pub(super) fn new(
        root: SnapshotRoot,
        sealed: Arc<OnceLock<SnapshotTable>>,
    ) -> Result<Self, StorageError> {
        let dir = root.draft();
        root.remove(&dir)?;
        root.remove(&root.fetched())?;
        root.disk.create_dir_all(&dir).context_or_full("make", &dir)?;
        Ok(Self { root, dir, sealed, seal_attempted: false, can_resume: false })
    }

    /// Goes on with the files that an earlier draft of this kind has left, if they are whole and among `files`.
    pub(super) fn resume(
        root: SnapshotRoot,
        sealed: Arc<OnceLock<SnapshotTable>>,
        files: &[SnapshotFile],
    ) -> Result<Self, StorageError> {
        let dir = root.fetched();
        root.remove(&root.draft())?;
        root.disk.create_dir_all(&dir).context_or_full("make", &dir)?;
        let draft = Self { root, dir, sealed, seal_attempted: false, can_resume: true };
        let files = files.iter().filter(|file| file.sha256.is_some());
        draft.retain_intact(&draft.dir, &files.map(|file| (Path::new(&file.name), file)).collect())?;
        Ok(draft)
    }

    /// Removes all other files below `dir`, and directories without a file. Whether any file is left.
    fn retain_intact(
        &self,
        dir: &Path,
        files: &BTreeMap<&Path, &SnapshotFile>,
    ) -> Result<bool, StorageError> {
        let disk = &*self.root.disk;
        let mut any_retained = false;
        for name in disk.list(dir).context("list", dir)? {
            let path = dir.join(name);
            if disk.is_dir(&path).context("look at", &path)? {
                if self.retain_intact(&path, files)? {
                    any_retained = true;
                } else {
                    disk.remove_dir(&path).context("remove", &path)?;
                }
                continue;
            }
            let expected = path.strip_prefix(&self.dir).ok().and_then(|name| files.get(name));
            let is_intact = |file: Arc<dyn DiskFile>| {
                expected.is_some_and(|expected| {
                    let sum =
                        || sha256(|to| io::copy(&mut FileStream::new(file.clone()), to).map(drop));
                    check(file.clone(), expected).is_ok() && sum().ok() == expected.sha256
                })
            };
            if disk.open(&path).is_ok_and(is_intact) {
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
        let opened = self.root.disk.open(&path).context("open", &path)?;
        let size = opened.size().context("ask the size of", &path)?;
        if let Some((expected, _)) = file.size_and_crc
            && size != expected
        {
            let path = path.display();
            return Err(StorageError::Other(format!("{path} has {size} bytes, not {expected}")));
        }
        opened.sync_data().context_or_full("sync", &path)
    }

    /// Checks what a state machine has left in the directory. Names of snapshots are texts, so other members could not get such a file.
    fn check_utf8_names(&self, dir: &Path) -> Result<(), StorageError> {
        for name in self.root.disk.list(dir).context("list", dir)? {
            let path = dir.join(&name);
            if name.to_str().is_none() {
                let text =
                    format!("the name of {path:?}, a file of the new snapshot, is not UTF-8");
                return Err(StorageError::Other(text));
            }
            if self.root.disk.is_dir(&path).context("look at", &path)? {
                self.check_utf8_names(&path)?;
            }
        }
        Ok(())
    }

    fn write_table(&self, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.dir.join(TABLE_NAME);
        let file = self.root.disk.create(&path).context_or_full("make", &path)?;
        file.write_at(0, bytes).context_or_full("write", &path)?;
        file.sync_data().context_or_full("sync", &path)
    }

    /// Makes the names in the directories of these files durable, those in the lowest directories first.
    fn sync_dirs(&self, files: &[SnapshotFile]) -> Result<(), StorageError> {
        let names = files.iter().map(|file| Path::new(&file.name));
        let dirs: BTreeSet<&Path> = names.flat_map(|name| name.ancestors().skip(1)).collect();
        let below = dirs.into_iter().rev().filter(|dir| !dir.as_os_str().is_empty());
        let dirs = below.map(|dir| self.dir.join(dir)).chain([self.dir.clone()]);
        dirs.into_iter().try_for_each(|dir| self.root.disk.sync_dir(&dir).context_or_full("sync", &dir))
    }
}

impl SnapshotDraft for FileDraft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>> {
        let path = self.path(name)?;
        if self.root.disk.exists(&path)? {
            let text = format!("the snapshot has a file {name:?} already");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        self.root.disk.create_dir_all(parent_dir(&path))?;
        Ok(Box::new(FileStream::new(self.root.disk.create(&path)?)))
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>> {
        Ok(Box::new(FileStream::new(self.root.disk.open(&self.path(name)?)?)))
    }

    fn dir(&self) -> Option<&Path> {
        self.root.disk.is_real().then_some(&self.dir)
    }

    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError> {
        if std::mem::replace(&mut self.seal_attempted, true) {
            return Err(StorageError::Other(
                "a draft can be sealed once: begin another one".into(),
            ));
        }
        // Also checks the names, before they become paths.
        let bytes = table::encode(table)
            .map_err(|reason| StorageError::Other(format!("the table of the new snapshot: {reason}")))?;
        self.check_utf8_names(&self.dir)?;
        table.files.iter().try_for_each(|file| self.sync_file(file))?;
        self.write_table(&bytes)?;
        self.sync_dirs(&table.files)?;
        self.sealed.set(table.clone()).expect("this is the first time");
        Ok(())
    }
}

impl Drop for FileDraft {
    fn drop(&mut self) {
        // If the storage has begun another draft, the directory belongs to that one.
        if !self.can_resume && Arc::strong_count(&self.sealed) > 1 {
            // The next draft, or the next start, removes what is left.
            let _ = self.root.remove(&self.dir);
        }
    }
}
