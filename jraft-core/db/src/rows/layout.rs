//! The names in the shared directory.
//!
//! ```text
//! rows.redb              file 0, which is the only one except during a repair
//! rows.<n>.redb          a file that has replaced a corrupt one
//! rows.left/<n>/<group>  an empty file, which records that the group has left file n
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use jraft_core::GroupId;
use jraft_core::internal::platform::{open_dir, private_file};
use jraft_core::store::Location;

use super::writer::NEW_EXTENSION;
use crate::files::remove_if_exists;

const FIRST_FILE: &str = "rows.redb";
/// Exists whenever a file has a number other than 0.
const RECORDS_DIR: &str = "rows.left";

/// Returns whether a store of rows has used the directory of `location`.
pub(crate) fn has_files(location: &Location) -> bool {
    location.has_file(FIRST_FILE) || location.has_file(RECORDS_DIR)
}

/// The shared directory. The caller must hold its lock.
#[derive(Debug)]
pub(super) struct Layout(pub(super) PathBuf);

impl Layout {
    pub(super) fn file(&self, number: u32) -> PathBuf {
        match number {
            0 => self.0.join(FIRST_FILE),
            _ => self.0.join(format!("rows.{number}.redb")),
        }
    }

    fn records(&self, number: u32) -> PathBuf {
        self.0.join(RECORDS_DIR).join(number.to_string())
    }

    /// Removes what a crash or a completed repair has left, and returns the numbers of the files.
    pub(super) fn recover(&self) -> io::Result<BTreeSet<u32>> {
        let mut numbers = BTreeSet::new();
        for name in list(&self.0)? {
            let complete_name = name.strip_suffix(&format!(".{NEW_EXTENSION}"));
            if complete_name.and_then(file_number).is_some() {
                remove_if_exists(&self.0.join(&name))?;
            }
            numbers.extend(file_number(&name));
        }
        sync_dir(&self.0)?;

        let Some(&first) = numbers.first() else { return Ok(numbers) };
        if numbers.len() > 1 || self.records(first).try_exists()? {
            return Ok(numbers);
        }
        if first != 0 {
            self.remove_records(0)?;
            fs::rename(self.file(first), self.file(0))?;
            sync_dir(&self.0)?;
        }
        self.remove_all_records()?;
        Ok(BTreeSet::from([0]))
    }

    /// Returns the groups that have left a file, and persists what a crashed process has recorded.
    pub(super) fn read_records(&self, number: u32) -> io::Result<BTreeSet<GroupId>> {
        let dir = self.records(number);
        if !dir.try_exists()? {
            return Ok(BTreeSet::new());
        }
        sync_records(&dir)?;
        Ok(list(&dir)?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Durably records that `group` has left a file.
    pub(super) fn add_record(&self, number: u32, group: &GroupId) -> io::Result<()> {
        let dir = self.records(number);
        fs::create_dir_all(&dir)?;
        let record = private_file().create(true).truncate(false).open(dir.join(group.as_str()))?;
        record.sync_all().map_err(io::Error::other)?;
        sync_records(&dir)
    }

    /// Durably removes the records of a deleted file, so that its number can be used again.
    pub(super) fn remove_records(&self, number: u32) -> io::Result<()> {
        self.remove_dir(&self.records(number))
    }

    pub(super) fn remove_all_records(&self) -> io::Result<()> {
        self.remove_dir(&self.0.join(RECORDS_DIR))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if !dir.try_exists()? {
            return Ok(());
        }
        // A deleted file must not return after a power failure, once its records are gone.
        sync_dir(&self.0)?;
        // Opened first, because a retry would not find `dir`, and so not persist its removal.
        let parent = open_dir(dir.parent().expect("it is in the shared directory"))?;
        fs::remove_dir_all(dir)?;
        parent.sync_all().map_err(io::Error::other)
    }

    /// Persists the names of the files.
    pub(super) fn sync(&self) -> io::Result<()> {
        sync_dir(&self.0)
    }
}

fn file_number(name: &str) -> Option<u32> {
    if name == FIRST_FILE {
        return Some(0);
    }
    name.strip_prefix("rows.")?.strip_suffix(".redb")?.parse().ok().filter(|number| *number > 0)
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Persists the records of one file, and the two directories that lead to them.
fn sync_records(dir: &Path) -> io::Result<()> {
    dir.ancestors().take(3).try_for_each(sync_dir)
}

/// Hides the kind of a failed fsync, so that it is never taken for an error that can be retried.
fn sync_dir(dir: &Path) -> io::Result<()> {
    open_dir(dir)?.sync_all().map_err(io::Error::other)
}
