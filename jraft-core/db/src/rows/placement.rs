//! Decides which file holds the rows of each group. There is one, unless it has become corrupt.
//!
//! The rows in a bad page cannot be deleted, so a corrupt file is replaced. Its groups are repaired
//! at different times, and each *leaves* the file when it is cleared or destroyed. That is recorded
//! in [the directory](super::layout), and is the only step of a move:
//!
//! - A group lives in the oldest file that it has not left. If there is none, a new one is created.
//! - A corrupt file is deleted once no group lives in it, whether running or not.
//!
//! The test `crash_during_move_loses_no_other_group` checks each state in between.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::{io, str};

use jraft_core::GroupId;
use jraft_core::internal::platform;
use jraft_core::store::Location;

use super::backend::FileAccess;
use super::bad_page::unless_corrupt;
use super::buffer::Buffer;
use super::database::Database;
use super::layout::Layout;
use super::view::View;
use super::writer::{Settings, WriterThread, create_file};
use super::{DATA, HEADER, group_range, prefix};
use crate::files::{DirLock, remove_if_exists};

/// The files of a directory. They are closed when this is dropped.
#[derive(Debug)]
pub(super) struct Placement {
    /// Oldest first. All but the last are corrupt.
    files: Vec<OpenFile>,
    /// The groups that may have rows in a file. Any other is new.
    groups: BTreeSet<GroupId>,
    layout: Layout,
    /// Holds the lock of the directory, and is therefore dropped last.
    settings: Settings,
}

#[derive(Debug)]
struct OpenFile {
    number: u32,
    database: Arc<Database>,
    /// `None` if the file is too corrupt to write, or about to be deleted.
    writer: Option<WriterThread>,
}

impl Placement {
    pub(super) fn open(dir: PathBuf, location: &Location, cache_bytes: u64) -> io::Result<Self> {
        let lock = Arc::new(DirLock::acquire(&dir)?);
        let mut placement = Self {
            files: Vec::new(),
            groups: location.groups()?.into_iter().collect(),
            layout: Layout(dir),
            settings: Settings { lock, location: location.clone(), cache_bytes },
        };
        for number in placement.layout.recover()? {
            let database = placement.open_file(number)?;
            // The directory of a group is empty, so a copy of the data directory may lack it.
            let sizes = database.group_sizes.lock();
            let names = sizes.keys().filter_map(|name| str::from_utf8(name).ok());
            placement.groups.extend(names.filter_map(|name| name.parse::<GroupId>().ok()));
        }
        Ok(placement)
    }

    /// Returns the database of a group that starts. One without rows does not join a corrupt file.
    pub(super) fn add_group(&mut self, group: &GroupId) -> io::Result<Arc<Database>> {
        let mut database = self.database_of(group)?;
        let is_new = !self.groups.contains(group);
        let is_empty = unless_corrupt(is_empty(&database, group))?.unwrap_or(is_new);
        if is_empty && database.access.is_corrupt() {
            database = self.move_group(group)?;
        }
        self.groups.insert(group.clone());
        Ok(database)
    }

    /// Durably abandons the rows that `group` has in a corrupt file, and returns its new database.
    pub(super) fn move_group(&mut self, group: &GroupId) -> io::Result<Arc<Database>> {
        self.leave_corrupt_files(group)?;
        // On a full disk, the new file needs this space.
        self.delete_unused_files()?;
        self.database_of(group)
    }

    /// Deletes the rows of the destroyed groups, and the corrupt files that no group needs.
    pub(super) fn collect_garbage(&mut self) -> io::Result<()> {
        self.settings.location.clone().collect_destroyed(|group| {
            if let Some(newest) = self.files.last() {
                unless_corrupt(delete_rows(&newest.database, group))?;
            }
            // A later group of the same name must not find the rows that remain.
            self.leave_corrupt_files(group)?;
            self.groups.remove(group);
            Ok(())
        })?;
        if self.files.last().is_some_and(|newest| newest.database.access.is_corrupt()) {
            // Only the writer of an intact file reports this.
            self.settings.location.set_reusable_bytes(0);
        }
        self.delete_unused_files()
    }

    fn file_of(&self, group: &GroupId) -> Option<&OpenFile> {
        self.files.iter().find(|file| !file.database.has_left(group))
    }

    fn database_of(&mut self, group: &GroupId) -> io::Result<Arc<Database>> {
        if let Some(file) = self.file_of(group) {
            return Ok(Arc::clone(&file.database));
        }
        let number = self.files.last().map_or(0, |newest| newest.number + 1);
        match number {
            0 => self.layout.remove_all_records()?,
            _ => self.layout.remove_records(number)?,
        }
        create_file(&self.layout.file(number))?;
        self.layout.sync()?;
        self.open_file(number)
    }

    fn open_file(&mut self, number: u32) -> io::Result<Arc<Database>> {
        let path = self.layout.file(number);
        let left = self.layout.read_records(number)?;
        let database = Database::new(FileAccess::new(path.clone()));
        if !left.is_empty() {
            database.access.report_corruption("that was found before it was last closed");
        }
        database.state.lock().left = left;
        let mut file = OpenFile { number, database: Arc::clone(&database), writer: None };
        file.writer = WriterThread::start(&path, &database, &self.settings)?;
        self.files.push(file);
        Ok(database)
    }

    fn leave_corrupt_files(&self, group: &GroupId) -> io::Result<()> {
        // The newest is first, so that the group moves only once, with the last record.
        for OpenFile { number, database, .. } in self.files.iter().rev() {
            if database.access.is_corrupt() && !database.has_left(group) {
                self.layout.add_record(*number, group)?;
                database.state.lock().left.insert(group.clone());
            }
        }
        Ok(())
    }

    pub(super) fn delete_unused_files(&mut self) -> io::Result<()> {
        for index in (0..self.files.len()).rev() {
            if self.is_needed(&self.files[index]) {
                continue;
            }
            let file = &mut self.files[index];
            file.writer = None;
            file.database.set_read_only(None);
            // Windows may keep the name of a deleted file in use until the last view is dropped.
            if platform::CAN_REPLACE_OPEN_FILE || Arc::strong_count(&file.database) == 1 {
                remove_if_exists(&self.layout.file(file.number))?;
                file.detach_views();
                self.files.remove(index);
                self.layout.sync()?;
            }
        }
        Ok(())
    }

    fn is_needed(&self, file: &OpenFile) -> bool {
        let lives_in_file = |group: &GroupId| {
            self.file_of(group).is_some_and(|home| home.number == file.number)
                && !has_other_store(&self.settings.location.for_group(group.clone()))
        };
        let is_being_replaced = !file.database.state.lock().left.is_empty();
        !is_being_replaced || self.groups.iter().any(lives_in_file)
    }
}

impl OpenFile {
    /// Lets the open views outlive this. Nothing can reuse the pages of a deleted file.
    fn detach_views(&mut self) {
        self.database = Arc::default();
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.writer = None;
        // redb closes the file with its last view.
        let view = self.database.state.lock().file.take();
        drop(view);
        *self.database.access.is_closed.write() = true;
    }
}

/// Durably deletes the header and the data of `group`. Fails if the file is or proves corrupt.
pub(super) fn delete_rows(database: &Arc<Database>, group: &GroupId) -> io::Result<()> {
    database.access.check_intact()?;
    if !is_empty(database, group)? {
        let mut changes = Buffer::default();
        changes.clear(group_range(group));
        database.commit(group, &changes)?;
    }
    // Only the flush shows whether the rows are in bad pages.
    database.sync(group)?;
    database.access.check_intact()
}

fn is_empty(database: &Arc<Database>, group: &GroupId) -> io::Result<bool> {
    for part in [HEADER, DATA] {
        let view = View::new(Arc::clone(database), group, prefix(group, part))?;
        if view.prefix([]).next().transpose()?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the group of `location` is known not to use a store of rows.
#[cfg(feature = "sqlite")]
fn has_other_store(location: &Location) -> bool {
    location.has_file(crate::sqlite::DATABASE_FILE)
}

#[cfg(not(feature = "sqlite"))]
const fn has_other_store(_: &Location) -> bool {
    false
}
