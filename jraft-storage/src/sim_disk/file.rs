//! A simulated file: its page cache content, its durable content, and the unsynced changes between
//! them.

use std::path::{Path, PathBuf};

use super::pages::{Pages, trailing_zero_bytes};
use crate::disk::parent_dir;

/// Sector size in bytes. A sector is written atomically.
pub const SECTOR: u64 = 512;

/// An inode: the state of a file, independent of its directory entries.
#[derive(Clone, Default)]
pub(super) struct File {
    /// The current or most recent path.
    pub(super) name: PathBuf,
    /// The content in the page cache, which reads return.
    pub(super) written: Pages,
    durable: Pages,
    /// Unsynced changes with their operation numbers, oldest first.
    unsynced: Vec<(u64, UnsyncedChange)>,
    /// Writes that no later sync will persist, because a failed sync marked their pages clean
    /// without writing them. All are older than the changes in `unsynced`.
    lost_writes: Vec<LostWrite>,
    /// The number of open handles.
    pub(super) handles: usize,
    /// Set by `DiskFile::disable_copy_on_write`.
    pub(super) is_overwritten_in_place: bool,
    /// Whether the file is durably unlinked. Such a file exists only while it is open.
    is_durably_unlinked: bool,
}

/// The bytes `offset..end`, which operation `op_number` has changed only in the page cache.
#[derive(Clone)]
struct LostWrite {
    op_number: u64,
    offset: u64,
    end: u64,
}

#[derive(Clone)]
enum UnsyncedChange {
    Write(WriteOp),
    SetLen(u64),
}

/// A write of `bytes` at `offset`, followed by zeros up to `end`. The trailing zeros are not
/// stored, to save memory.
#[derive(Clone)]
struct WriteOp {
    offset: u64,
    bytes: Vec<u8>,
    end: u64,
}

impl File {
    pub(super) fn new(name: &Path) -> Self {
        Self { name: name.to_path_buf(), ..Self::default() }
    }

    pub(super) fn dir(&self) -> &Path {
        parent_dir(&self.name)
    }

    pub(super) fn rename(&mut self, to: &Path) {
        // The old content of a spare log segment is never used. Writes to it that a failed sync has
        // dropped stay lost, but must not keep the segment's later writes from counting as durable.
        if self.name.extension().is_some_and(|extension| extension == "spare") {
            self.lost_writes.clear();
        }
        self.name = to.to_path_buf();
    }

    /// Returns the number of the oldest operation that a power loss could undo.
    pub(super) fn oldest_unsynced_op(&self) -> Option<u64> {
        let unsynced = self.unsynced.first().map(|(op_number, _)| *op_number);
        self.lost_writes.first().map(|lost| lost.op_number).or(unsynced)
    }

    pub(super) fn write(&mut self, op_number: u64, offset: u64, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.record(op_number, UnsyncedChange::Write(WriteOp::new(offset, bytes)));
        }
    }

    pub(super) fn set_len(&mut self, op_number: u64, len: u64) {
        self.record(op_number, UnsyncedChange::SetLen(len));
    }

    fn record(&mut self, op_number: u64, change: UnsyncedChange) {
        change.apply(&mut self.written);
        if !self.is_durably_unlinked {
            self.unsynced.push((op_number, change));
        }
    }

    /// Persists the unsynced changes. Pages dropped by a failed sync stay lost unless they were
    /// rewritten.
    pub(super) fn sync(&mut self) {
        for (_, change) in self.unsynced.drain(..) {
            change.apply(&mut self.durable);
        }
        let written = &self.written;
        let durable = &self.durable;
        self.lost_writes.retain(|lost| !written.is_range_equal(durable, lost.offset, lost.end));
    }

    /// Simulates a failed sync, which marks dirty pages clean without writing them.
    pub(super) fn drop_dirty_pages(&mut self) {
        self.lost_writes.extend(self.unsynced.drain(..).map(|(op_number, change)| match change {
            UnsyncedChange::Write(write) => {
                LostWrite { op_number, offset: write.offset, end: write.end }
            }
            UnsyncedChange::SetLen(_) => LostWrite { op_number, offset: 0, end: u64::MAX },
        }));
    }

    /// Evicts the clean pages, and with them the writes that a failed sync has dropped.
    pub(super) fn discard_cache(&mut self) {
        if self.lost_writes.is_empty() {
            return;
        }
        self.lost_writes.clear();
        self.written = self.durable.clone();
        for (_, change) in &self.unsynced {
            change.apply(&mut self.written);
        }
    }

    /// Simulates a power loss. `survives` decides which unsynced changes are kept.
    pub(super) fn power_loss(&mut self, survives: &mut dyn FnMut() -> bool) {
        for (_, change) in std::mem::take(&mut self.unsynced) {
            match change {
                UnsyncedChange::Write(write) => write.apply_torn(&mut self.durable, survives),
                UnsyncedChange::SetLen(len) if survives() => self.durable.set_len(len),
                UnsyncedChange::SetLen(_) => {}
            }
        }
        self.lost_writes.clear();
        self.written = self.durable.clone();
    }

    /// Replaces the content durably.
    pub(super) fn replace(&mut self, bytes: &[u8]) {
        self.unsynced.clear();
        self.lost_writes.clear();
        self.durable = Pages::from_bytes(bytes);
        self.written = self.durable.clone();
    }

    /// Marks the file as durably unlinked, so that no crash can restore it.
    pub(super) fn mark_durably_unlinked(&mut self) {
        self.is_durably_unlinked = true;
        self.unsynced.clear();
        self.lost_writes.clear();
    }
}

impl UnsyncedChange {
    fn apply(&self, pages: &mut Pages) {
        match self {
            Self::Write(write) => write.apply_range(pages, write.offset, write.end),
            Self::SetLen(len) => pages.set_len(*len),
        }
    }
}

impl WriteOp {
    fn new(offset: u64, bytes: &[u8]) -> Self {
        let end = offset + bytes.len() as u64;
        let bytes = bytes[..bytes.len() - trailing_zero_bytes(bytes, SECTOR as usize)].to_vec();
        Self { offset, bytes, end }
    }

    /// Applies the part of this write that lies between the offsets `from` and `to`.
    fn apply_range(&self, pages: &mut Pages, from: u64, to: u64) {
        let zeros_start = (self.offset + self.bytes.len() as u64).clamp(from, to);
        if from < zeros_start {
            pages.write(
                from,
                &self.bytes[(from - self.offset) as usize..(zeros_start - self.offset) as usize],
            );
        }
        if zeros_start < to {
            pages.zero(zeros_start, to);
        }
    }

    /// Applies only those sectors of this write for which `survives` returns `true`.
    fn apply_torn(&self, pages: &mut Pages, survives: &mut dyn FnMut() -> bool) {
        let mut from = self.offset;
        while from < self.end {
            let to = (from / SECTOR * SECTOR + SECTOR).min(self.end);
            if survives() {
                self.apply_range(pages, from, to);
            }
            from = to;
        }
    }
}
