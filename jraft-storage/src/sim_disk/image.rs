//! The contents of the simulated disk's files and directories, in two views: as the process sees
//! them, and as a power loss would leave them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use super::changes::{DirChange, NameChange};
use super::file::File;
use super::pages::Pages;
use super::pending::UnsyncedOps;
use crate::disk::parent_dir;

/// The files and directories of a simulated disk.
#[derive(Clone, Default)]
pub(super) struct Image {
    pub(super) files: BTreeMap<u64, File>,
    last_file_id: u64,
    /// File IDs by path, as the process sees them.
    pub(super) file_ids: BTreeMap<PathBuf, u64>,
    /// File IDs by path, including only the changes that have been fsynced.
    pub(super) durable_file_ids: BTreeMap<PathBuf, u64>,
    /// The unsynced changes that turn `durable_file_ids` into `file_ids`, oldest first. Each is
    /// paired with the number of the operation that made it.
    pub(super) name_changes: Vec<(u64, NameChange)>,
    pub(super) dirs: BTreeSet<PathBuf>,
    /// Unsynced changes to `dirs`, oldest first.
    pub(super) dir_changes: Vec<DirChange>,
    /// The sequence numbers of the unsynced operations on files, by directory.
    pub(super) unsynced_ops: UnsyncedOps,
    /// The sequence number of the last mutating operation.
    pub(super) last_op_number: u64,
    /// Maximum total size of all files in bytes.
    pub(super) capacity: Option<u64>,
    /// The sizes of the files that are not simulated, but count against `capacity`.
    pub(super) external_files: BTreeMap<PathBuf, u64>,
}

impl Image {
    pub(super) fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.file_ids.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn file(&self, id: u64) -> &File {
        self.files.get(&id).expect("an open or linked file exists")
    }

    /// Calls `run` to modify a file, and then updates `unsynced_ops` if the file's oldest unsynced
    /// operation has changed.
    pub(super) fn modify_file<T>(&mut self, id: u64, run: impl FnOnce(&mut File) -> T) -> T {
        let file = self.files.get_mut(&id).expect("an open or linked file exists");
        let oldest_before = file.oldest_unsynced_op();
        let result = run(file);
        let oldest_after = file.oldest_unsynced_op();
        if oldest_before != oldest_after {
            self.unsynced_ops.replace(file.dir(), oldest_before, oldest_after);
        }
        result
    }

    pub(super) fn open(&mut self, path: &Path) -> io::Result<u64> {
        let id = self.file_id(path)?;
        self.modify_file(id, |file| file.handles += 1);
        Ok(id)
    }

    /// Creates and opens a file, unlinking any existing file at `path`.
    pub(super) fn create(&mut self, path: &Path) -> io::Result<u64> {
        if self.file_ids.contains_key(path) {
            self.remove(path)?;
        }
        let id = self.add_file(File::new(path));
        self.change_names(NameChange::Link { path: path.to_path_buf(), file: id });
        self.open(path)
    }

    /// Adds a file that has no directory entry yet, and returns its ID.
    pub(super) fn add_file(&mut self, file: File) -> u64 {
        self.last_file_id += 1;
        self.files.insert(self.last_file_id, file);
        self.last_file_id
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        // A move up the tree is atomic, and durable once its target directory is synced. Nothing
        // uses other moves between directories, so they are not modeled.
        if !parent_dir(from).starts_with(parent_dir(to)) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        if self.has_dir(from) {
            return self.rename_dir(from, to);
        }
        let id = self.file_id(from)?;
        if from != to {
            let change =
                NameChange::Rename { from: from.to_path_buf(), to: to.to_path_buf(), file: id };
            self.change_names(change);
            self.modify_file(id, |file| file.rename(to));
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let id = self.file_id(path)?;
        self.change_names(NameChange::Unlink { path: path.to_path_buf(), file: id });
        Ok(())
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.file_ids);
        self.unsynced_ops.insert(change.dir(), self.last_op_number);
        self.name_changes.push((self.last_op_number, change));
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) {
        for (op_number, change) in std::mem::take(&mut self.name_changes) {
            if change.dir() == dir {
                self.unsynced_ops.remove(dir, op_number);
                change.apply(&mut self.durable_file_ids);
            } else {
                self.name_changes.push((op_number, change));
            }
        }
        self.sync_subdir_changes(dir);
        self.collect_garbage();
    }

    /// Writes at most `limit` bytes of `bytes`, or fewer if the disk fills up. Returns the number
    /// of bytes written.
    pub(super) fn write(&mut self, id: u64, offset: u64, bytes: &[u8], limit: usize) -> usize {
        let fitting_len = self.max_len(id).saturating_sub(offset).min(bytes.len() as u64) as usize;
        let op_number = self.last_op_number;
        let len = fitting_len.min(limit);
        self.modify_file(id, |file| file.write(op_number, offset, &bytes[..len]));
        len
    }

    pub(super) fn set_len(&mut self, id: u64, len: u64) -> io::Result<()> {
        if len > self.max_len(id) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let op_number = self.last_op_number;
        self.modify_file(id, |file| file.set_len(op_number, len));
        Ok(())
    }

    /// Returns the maximum length to which a file can grow.
    fn max_len(&self, id: u64) -> u64 {
        let Some(capacity) = self.capacity else { return u64::MAX };
        self.file(id).written.len() + capacity.saturating_sub(self.used_bytes())
    }

    /// Returns the size of all files, including those that are removed but not freed yet.
    pub(super) fn used_bytes(&self) -> u64 {
        let simulated = self.files.values().map(|file| file.written.len());
        simulated.chain(self.external_files.values().copied()).sum()
    }

    /// Returns the size of the files at or below `root`.
    pub(super) fn used_bytes_under(&self, root: &Path) -> u64 {
        let simulated = self.file_ids.iter().map(|(path, id)| (path, self.file(*id).written.len()));
        let files = simulated.chain(self.external_files.iter().map(|(path, len)| (path, *len)));
        files.filter(|(path, _)| path.starts_with(root)).map(|(_, len)| len).sum()
    }

    /// Lists the files and subdirectories in `dir`.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let paths =
            self.file_ids.keys().chain(&self.dirs).filter(|path| path.parent() == Some(dir));
        let names: BTreeSet<&OsStr> = paths.filter_map(|path| path.file_name()).collect();
        if names.is_empty() && !self.has_dir(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(names.into_iter().map(OsStr::to_owned).collect())
    }

    /// Returns the number of the oldest operation under `dir` that a power loss could undo.
    pub(super) fn oldest_unsynced_op(&self, dir: &Path) -> Option<u64> {
        self.oldest_unsynced_dir_op(dir)
            .into_iter()
            .chain(self.unsynced_ops.oldest_under(dir))
            .min()
    }

    fn oldest_unsynced_dir_op(&self, dir: &Path) -> Option<u64> {
        let changes = self.dir_changes.iter().filter(|change| change.touches(dir));
        changes.map(|change| change.op_number).min()
    }

    /// Like `oldest_unsynced_op`, but considers only the files that match `filter`.
    pub(super) fn oldest_unsynced_op_matching(
        &self,
        dir: &Path,
        filter: &dyn Fn(&Path) -> bool,
    ) -> Option<u64> {
        let matches = |path: &Path| path.starts_with(dir) && filter(path);
        let files = self
            .files
            .values()
            .filter(|file| matches(&file.name))
            .filter_map(File::oldest_unsynced_op);
        let names = self.name_changes.iter().filter(|(_, change)| matches(change.path()));
        let numbers = files.chain(names.map(|(op_number, _)| *op_number));
        numbers.chain(self.oldest_unsynced_dir_op(dir)).min()
    }

    /// Closes one handle.
    pub(super) fn close(&mut self, id: u64) {
        let handles = self.modify_file(id, |file| {
            file.handles -= 1;
            file.handles
        });
        if handles == 0 && self.file_ids.get(&self.file(id).name) != Some(&id) {
            self.collect_garbage();
        }
    }

    /// Drops the files that have no open handle and no directory entry. A file is kept if a crash
    /// could bring back one of its directory entries.
    pub(super) fn collect_garbage(&mut self) {
        let names = self.file_ids.values().chain(self.durable_file_ids.values()).copied();
        let linked_files: BTreeSet<u64> =
            names.chain(self.name_changes.iter().map(|(_, change)| change.file())).collect();
        let unsynced_ops = &mut self.unsynced_ops;
        self.files.retain(|id, file| {
            if !linked_files.contains(id) {
                unsynced_ops.replace(file.dir(), file.oldest_unsynced_op(), None);
                file.mark_durably_unlinked();
            }
            linked_files.contains(id) || file.handles > 0
        });
    }

    /// Returns a file's content as the process sees it.
    pub(super) fn written(&self, path: &Path) -> Option<&Pages> {
        self.file_ids.get(path).map(|id| &self.file(*id).written)
    }
}
