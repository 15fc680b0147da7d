//! A simulated file: its page cache content, its durable content, and the unsynced changes between
//! them.

use std::path::{Path, PathBuf};

use super::pages::{Pages, zeros_at_end};
use crate::disk::parent_dir;

/// Sector size in bytes. A sector is written atomically.
pub const SECTOR: u64 = 512;

/// A file, independent of its name (an inode).
#[derive(Clone, Default)]
pub(super) struct File {
    /// The current or most recent path.
    pub(super) name: PathBuf,
    pub(super) written: Pages,
    durable: Pages,
    /// Unsynced changes with their operation numbers, oldest first.
    unsynced: Vec<(u64, Unsynced)>,
    /// Writes that a failed sync marked clean, so that they never become durable: operation number,
    /// start and end. All are older than `unsynced`.
    lost: Vec<(u64, u64, u64)>,
    pub(super) handles: usize,
    /// Whether the file is durably unlinked. It then exists only while it is open.
    orphan: bool,
}

#[derive(Clone)]
enum Unsynced {
    Write(WriteOp),
    SetLen(u64),
}

/// A write of `bytes` at `at`, followed by zeros up to `end`. Trailing zeros use no memory.
#[derive(Clone)]
struct WriteOp {
    at: u64,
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

    /// Returns the number of the oldest operation that a power loss could undo.
    pub(super) fn floor(&self) -> Option<u64> {
        let unsynced = self.unsynced.first().map(|(number, _)| *number);
        self.lost.first().map(|(number, ..)| *number).or(unsynced)
    }

    pub(super) fn write(&mut self, number: u64, at: u64, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.record(number, Unsynced::Write(WriteOp::new(at, bytes)));
        }
    }

    pub(super) fn set_len(&mut self, number: u64, len: u64) {
        self.record(number, Unsynced::SetLen(len));
    }

    fn record(&mut self, number: u64, change: Unsynced) {
        change.apply(&mut self.written);
        if !self.orphan {
            self.unsynced.push((number, change));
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
        self.lost.retain(|&(_, at, end)| !written.equal_in(durable, at, end));
    }

    /// Simulates a failed sync, which marks dirty pages clean without writing them.
    pub(super) fn lose(&mut self) {
        self.lost.extend(self.unsynced.drain(..).map(|(number, change)| match change {
            Unsynced::Write(write) => (number, write.at, write.end),
            Unsynced::SetLen(_) => (number, 0, u64::MAX),
        }));
    }

    /// Simulates a power loss. `survives` decides which unsynced changes are kept.
    pub(super) fn power_loss(&mut self, survives: &mut dyn FnMut() -> bool) {
        for (_, change) in std::mem::take(&mut self.unsynced) {
            match change {
                Unsynced::Write(write) => write.tear(&mut self.durable, survives),
                Unsynced::SetLen(len) if survives() => self.durable.set_len(len),
                Unsynced::SetLen(_) => {}
            }
        }
        self.lost.clear();
        self.written = self.durable.clone();
    }

    /// Replaces the content durably.
    pub(super) fn replace(&mut self, bytes: &[u8]) {
        self.unsynced.clear();
        self.lost.clear();
        self.durable = Pages::from_bytes(bytes);
        self.written = self.durable.clone();
    }

    /// Marks the file as durably unlinked, so that no crash can restore it.
    pub(super) fn orphan(&mut self) {
        self.orphan = true;
        self.unsynced.clear();
        self.lost.clear();
    }
}

impl Unsynced {
    fn apply(&self, pages: &mut Pages) {
        match self {
            Self::Write(write) => write.put(pages, write.at, write.end),
            Self::SetLen(len) => pages.set_len(*len),
        }
    }
}

impl WriteOp {
    fn new(at: u64, bytes: &[u8]) -> Self {
        let end = at + bytes.len() as u64;
        let bytes = bytes[..bytes.len() - zeros_at_end(bytes, SECTOR as usize)].to_vec();
        Self { at, bytes, end }
    }

    /// Applies the range `from..to` of this write.
    fn put(&self, pages: &mut Pages, from: u64, to: u64) {
        let zeros = (self.at + self.bytes.len() as u64).clamp(from, to);
        if from < zeros {
            pages.write(from, &self.bytes[(from - self.at) as usize..(zeros - self.at) as usize]);
        }
        if zeros < to {
            pages.zero(zeros, to);
        }
    }

    /// Applies a subset of this write's sectors.
    fn tear(&self, pages: &mut Pages, survives: &mut dyn FnMut() -> bool) {
        let mut from = self.at;
        while from < self.end {
            let to = (from / SECTOR * SECTOR + SECTOR).min(self.end);
            if survives() {
                self.put(pages, from, to);
            }
            from = to;
        }
    }
}
