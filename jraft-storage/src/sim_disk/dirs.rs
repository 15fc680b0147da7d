//! Directory operations on the contents of a simulated disk (`Image`), and their rollback in a
//! power loss. Mutating operations have sequence numbers, of which `last_op_number` is the latest.

use std::io;
use std::path::Path;

use super::changes::{DirChange, DirChangeKind};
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
            self.record_dir_change(DirChangeKind::Create, dir);
        }
        Ok(())
    }

    /// Renames a directory. Unlike a real file system, this does not replace an empty target.
    pub(super) fn rename_dir(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if self.file_ids.contains_key(to) || self.has_dir(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.move_dir(from, to);
        self.record_dir_change(DirChangeKind::Rename { old_path: from.to_path_buf() }, to);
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
        let kind = DirChangeKind::Remove { old_path: dir.to_path_buf() };
        self.dir_changes.push(DirChange { op_number, kind, path: tombstone, survives: false });
        Ok(())
    }

    /// Records the unsynced creation or renaming of the directory `path`. `survives` is a
    /// placeholder until `roll_back_dir_changes` sets it.
    fn record_dir_change(&mut self, kind: DirChangeKind, path: &Path) {
        let path = path.to_path_buf();
        let op_number = self.last_op_number;
        self.dir_changes.push(DirChange { op_number, kind, path, survives: false });
    }

    /// Makes the creation, renaming and removal of the direct subdirectories of `dir` durable, as
    /// an fsync of `dir` does.
    pub(super) fn sync_subdir_changes(&mut self, dir: &Path) {
        let is_in_dir = |change: &mut DirChange| parent_dir(&change.path) == dir;
        let durable: Vec<DirChange> = self.dir_changes.extract_if(.., is_in_dir).collect();
        for change in durable {
            if matches!(change.kind, DirChangeKind::Remove { .. }) {
                self.drop_dir(&change.path);
            }
        }
    }

    /// Rolls back unsynced directory changes in a power loss. `survives` decides which are kept.
    pub(super) fn roll_back_dir_changes(&mut self, survives: &mut dyn FnMut() -> bool) {
        for change in &mut self.dir_changes {
            change.survives = survives();
        }
        // Newest first, so that each change is undone in the state it produced.
        while let Some(change) = self.dir_changes.pop() {
            match change.kind {
                // If another directory now has the old name, this change is kept. The later change
                // that created the other directory has survived, and it depends on this change
                // having freed the name.
                DirChangeKind::Rename { old_path } | DirChangeKind::Remove { old_path }
                    if !change.survives && !self.dirs.contains(&old_path) =>
                {
                    self.move_dir(&change.path, &old_path);
                    self.dirs.insert(old_path);
                }
                DirChangeKind::Remove { .. } => self.drop_dir(&change.path),
                DirChangeKind::Create if !change.survives => self.drop_dir(&change.path),
                DirChangeKind::Create | DirChangeKind::Rename { .. } => {}
            }
        }
    }

    /// Drops a directory and all its contents.
    fn drop_dir(&mut self, root: &Path) {
        self.dirs.retain(|dir| !dir.starts_with(root));
        self.dir_changes.retain(|change| !change.path.starts_with(root));
        self.durable_file_ids.retain(|name, _| !name.starts_with(root));
        // `name_changes` holds the unsynced changes to file names.
        for (op_number, change) in std::mem::take(&mut self.name_changes) {
            if change.dir().starts_with(root) {
                self.unsynced_ops.remove(change.dir(), op_number);
            } else {
                self.name_changes.push((op_number, change));
            }
        }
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
            if let DirChangeKind::Rename { old_path } | DirChangeKind::Remove { old_path } =
                &mut change.kind
                && is_inside(old_path)
            {
                *old_path = map_path(old_path);
            }
        }
        for (_, change) in &mut self.name_changes {
            if change.dir().starts_with(from) {
                change.move_paths(&map_path);
            }
        }
        for file in self.files.values_mut() {
            if is_inside(&file.name) {
                file.name = map_path(&file.name);
            }
        }
        self.unsynced_ops.rename(&map_path);
    }
}
