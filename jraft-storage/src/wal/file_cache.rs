//! A bounded cache of open segment files.
//!
//! A log can have more segments than the process has file descriptors. The newest segments stay
//! open, and older ones share a small LRU cache. The tests `open_files_are_bounded` and
//! `caches_newest_and_recently_read_files` check this.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_spi::sim::threshold;
use jraft_spi::storage::StorageError;
use parking_lot::Mutex;

use crate::disk::{Context, Disk, DiskFile};

/// Owns the file handles. Each of the newest segments accesses its handle through a weak reference,
/// without locking.
pub(super) struct FileCache {
    pub(super) disk: Arc<dyn Disk>,
    /// Files of the most recently opened or created segments.
    newest: Mutex<Files>,
    /// Files of older segments, least recently used first.
    older: Mutex<Files>,
}

type Files = VecDeque<CachedFile>;

struct CachedFile {
    /// The sequence number of the segment.
    sequence: u64,
    file: Arc<dyn DiskFile>,
}

impl FileCache {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, newest: Mutex::default(), older: Mutex::default() }
    }

    /// Adds the file of the newest segment. If `newest` is full, evicts its oldest file.
    pub(super) fn insert_newest(&self, sequence: u64, file: Arc<dyn DiskFile>) {
        let limit = threshold("open_newest_segments", MAX_NEWEST_FILES);
        insert_file(&self.newest, limit, sequence, file);
    }

    /// Returns the file of a segment that is no longer among the newest, opening it if necessary.
    /// `is_retired` is a flag of the segment. It is set when the segment is removed from the log.
    pub(super) fn reopen(
        &self,
        sequence: u64,
        path: &Path,
        is_retired: &AtomicBool,
    ) -> Result<Arc<dyn DiskFile>, StorageError> {
        let cached = remove_file(&self.older, sequence);
        let file = match cached {
            Some(file) => file,
            // Open the file without holding a lock, so that other readers are not blocked.
            None => self.disk.open(path).context("open", path)?,
        };
        let limit = threshold("open_older_segments", MAX_OLDER_FILES);
        insert_file(&self.older, limit, sequence, Arc::clone(&file));
        if is_retired.load(Ordering::SeqCst) {
            // The segment was retired concurrently, and `evict` may have run before the insert.
            drop(remove_file(&self.older, sequence));
        }
        Ok(file)
    }

    /// Drops the cached file of a retired segment.
    pub(super) fn evict(&self, sequence: u64) {
        drop(remove_file(&self.newest, sequence));
        drop(remove_file(&self.older, sequence));
    }
}

/// Inserts a file. An evicted file is closed after the lock is released.
fn insert_file(files: &Mutex<Files>, limit: usize, sequence: u64, file: Arc<dyn DiskFile>) {
    let mut files = files.lock();
    let evicted = if files.len() == limit { files.pop_front() } else { None };
    files.push_back(CachedFile { sequence, file });
    drop(files);
    drop(evicted);
}

fn remove_file(files: &Mutex<Files>, sequence: u64) -> Option<Arc<dyn DiskFile>> {
    let mut files = files.lock();
    let position = files.iter().position(|cached| cached.sequence == sequence)?;
    files.remove(position).map(|cached| cached.file)
}

/// Number of newest segments that stay open: the active one, the one prepared to follow it, and
/// those still being read for slightly lagging followers or for the state machine.
pub(super) const MAX_NEWEST_FILES: usize = 16;
/// Number of older segments that stay open. A few suffice, because a single worker performs the
/// reads of a log directory.
pub(super) const MAX_OLDER_FILES: usize = 4;
