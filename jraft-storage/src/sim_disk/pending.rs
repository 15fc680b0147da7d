//! An index of unsynced operations by directory. The simulator looks up the oldest unsynced
//! operation after every step, and the index makes that lookup cheap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};

/// Holds the sequence numbers of two kinds of unsynced operations:
///
/// - The oldest unsynced change to the content of each file.
/// - Every unsynced creation, rename or removal of a file.
#[derive(Clone, Default)]
pub(super) struct UnsyncedOps {
    /// The operation numbers in each directory. Empty sets are removed. Paths sort by component, so
    /// a directory's descendants immediately follow it.
    by_dir: BTreeMap<PathBuf, BTreeSet<u64>>,
}

impl UnsyncedOps {
    pub(super) fn insert(&mut self, dir: &Path, number: u64) {
        if let Some(numbers) = self.by_dir.get_mut(dir) {
            numbers.insert(number);
        } else {
            self.by_dir.insert(dir.to_path_buf(), BTreeSet::from([number]));
        }
    }

    pub(super) fn remove(&mut self, dir: &Path, number: u64) {
        let Some(numbers) = self.by_dir.get_mut(dir) else { return };
        numbers.remove(&number);
        if numbers.is_empty() {
            self.by_dir.remove(dir);
        }
    }

    /// Replaces the number of a file's oldest unsynced operation. `None` means that the file has no
    /// unsynced operation.
    pub(super) fn replace(&mut self, dir: &Path, old_number: Option<u64>, new_number: Option<u64>) {
        if let Some(number) = old_number {
            self.remove(dir, number);
        }
        if let Some(number) = new_number {
            self.insert(dir, number);
        }
    }

    /// Updates the paths after a directory was renamed.
    pub(super) fn rename(&mut self, map_path: &dyn Fn(&Path) -> PathBuf) {
        for (dir, numbers) in std::mem::take(&mut self.by_dir) {
            self.by_dir.entry(map_path(&dir)).or_default().extend(numbers);
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_dir.clear();
    }

    /// Returns the lowest operation number in `dir` and its descendants.
    pub(super) fn oldest_under(&self, dir: &Path) -> Option<u64> {
        let range = (Bound::Included(dir), Bound::Unbounded);
        let descendants =
            self.by_dir.range::<Path, _>(range).take_while(|(path, _)| path.starts_with(dir));
        descendants.filter_map(|(_, numbers)| numbers.first().copied()).min()
    }
}
