//! Directory operations on the contents of a simulated disk (`Image`), and their rollback in a
//! power loss. Mutating operations have sequence numbers, of which `last_op_number` is the latest.

use std::io;
use std::path::Path;

use super::changes::DirChange;
use super::image::Image;
use crate::disk::parent_dir;

impl Image {
    /// Returns whether the directory exists. The root always does.
    pub(super) fn has_dir(&self, path: &Path) -> bool {
        path.parent().is_none() || self.dirs.contains(path)
    }

    /// Creates a directory and any missing parents.
    pub(super) fn create_dirs(&mut self, dir: &Path) -> io::Result<()> {
        if dir.ancestors().any(|level| self.file_ids.contains_key(level)) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let mut missing: Vec<&Path> = dir.ancestors().collect();
        missing.retain(|dir| !self.has_dir(dir));
        for dir in missing.into_iter().rev() {
            self.dirs.insert(dir.to_path_buf());
            self.record_dir_change(None, dir);
        }
        Ok(())
    }

    /// Renames a directory within its parent. Unlike a real file system, this does not replace an
    /// empty target.
    pub(super) fn rename_dir(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if parent_dir(from) != parent_dir(to) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        if self.file_ids.contains_key(to) || self.has_dir(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.move_dir(from, to);
        self.record_dir_change(Some(from), to);
        Ok(())
    }

    /// Removes an empty directory.
    pub(super) fn remove_dir(&mut self, dir: &Path) -> io::Result<()> {
        if !self.has_dir(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut paths = self.file_ids.keys().chain(&self.dirs);
        if paths.any(|path| path != dir && path.starts_with(dir)) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        // The directory's files may reappear after a power loss. Moving them to an unreachable
        // tombstone path keeps them out of a new directory with the same name.
        let tombstone = parent_dir(dir).join(format!("\0removed {}", self.last_op_number));
        // `op_number` identifies the oldest operation that a power loss could undo. Undoing this
        // removal can also undo the unsynced operations inside the directory, so use the number of
        // the oldest of them.
        let op_number = self.unsynced_ops.oldest_under(dir).unwrap_or(self.last_op_number);
        self.move_dir(dir, &tombstone);
        self.dirs.remove(&tombstone);
        let old_path = Some(dir.to_path_buf());
        self.dir_changes.push(DirChange {
            op_number,
            old_path,
            path: tombstone,
            removed: true,
            survives: false,
        });
        Ok(())
    }

    /// Records the unsynced creation (`old_path` is `None`) or renaming of the directory `path`.
    /// `survives` is a placeholder until `roll_back_dir_changes` sets it.
    fn record_dir_change(&mut self, old_path: Option<&Path>, path: &Path) {
        let old_path = old_path.map(Path::to_path_buf);
        let path = path.to_path_buf();
        let op_number = self.last_op_number;
        self.dir_changes.push(DirChange {
            op_number,
            old_path,
            path,
            removed: false,
            survives: false,
        });
    }

    /// Makes the creation, renaming and removal of the direct subdirectories of `dir` durable, as
    /// an fsync of `dir` does.
    pub(super) fn sync_subdir_changes(&mut self, dir: &Path) {
        let changes = std::mem::take(&mut self.dir_changes);
        let (durable, rest) =
            changes.into_iter().partition(|change| parent_dir(&change.path) == dir);
        self.dir_changes = rest;
        let removals = Vec::into_iter(durable).filter(|change: &DirChange| change.removed);
        removals.for_each(|change| self.drop_dir(&change.path));
    }

    /// Rolls back unsynced directory changes in a power loss. `survives` decides which are kept.
    pub(super) fn roll_back_dir_changes(&mut self, survives: &mut dyn FnMut() -> bool) {
        for change in &mut self.dir_changes {
            change.survives = survives();
        }
        // Newest first, so that each change is undone in the state it produced.
        while let Some(change) = self.dir_changes.pop() {
            match change.old_path {
                // If another directory now has the old name, this change is kept. The later change
                // that created the other directory has survived, and it depends on this change
                // having freed the name.
                Some(old_path) if !change.survives && !self.dirs.contains(&old_path) => {
                    self.move_dir(&change.path, &old_path);
                    self.dirs.insert(old_path);
                }
                Some(_) if change.removed => self.drop_dir(&change.path),
                None if !change.survives => self.drop_dir(&change.path),
                _ => {}
            }
        }
    }

    /// Drops a directory and all its contents.
    fn drop_dir(&mut self, root: &Path) {
        self.dirs.retain(|dir| !dir.starts_with(root));
        self.dir_changes.retain(|change| !change.path.starts_with(root));
        self.durable_file_ids.retain(|name, _| !name.starts_with(root));
        // `name_changes` holds the unsynced changes to file names.
        let changes = std::mem::take(&mut self.name_changes);
        let (lost_changes, rest) =
            changes.into_iter().partition(|(_, change)| change.dir().starts_with(root));
        self.name_changes = rest;
        Vec::into_iter(lost_changes)
            .for_each(|(op_number, change)| self.unsynced_ops.remove(change.dir(), op_number));
    }

    /// Rewrites all paths under `from` to be under `to`.
    fn move_dir(&mut self, from: &Path, to: &Path) {
        let is_inside = |path: &Path| path != from && path.starts_with(from);
        let map_path = |path: &Path| match path.strip_prefix(from) {
            Ok(rest) if rest.as_os_str().is_empty() => to.to_path_buf(),
            Ok(rest) => to.join(rest),
            Err(_) => path.to_path_buf(),
        };
        for names in [&mut self.file_ids, &mut self.durable_file_ids] {
            let entries = std::mem::take(names).into_iter();
            *names = entries
                .map(|(path, id)| (if is_inside(&path) { map_path(&path) } else { path }, id))
                .collect();
        }
        self.dirs = self.dirs.iter().map(|dir| map_path(dir)).collect();
        for change in &mut self.dir_changes {
            change.path = map_path(&change.path);
            // An old path equal to `from` is not rewritten, because it may refer to an earlier
            // directory that had the same name.
            change.old_path = change
                .old_path
                .take()
                .map(|dir| if is_inside(&dir) { map_path(&dir) } else { dir });
        }
        let changes = self.name_changes.iter_mut().map(|(_, change)| change);
        changes
            .filter(|change| change.dir().starts_with(from))
            .for_each(|change| change.move_paths(&map_path));
        let files = self.files.values_mut().filter(|file| is_inside(&file.name));
        files.for_each(|file| file.name = map_path(&file.name));
        self.unsynced_ops.rename(&map_path);
    }
}
