//! A segmented write-ahead log. It takes the place of SOFAJRaft's `RocksDBLogStorage`.
//!
//! # Writing
//!
//! A *record* holds either a log entry or a control operation, such as a truncation. Appending
//! encodes records into a buffer. Syncing writes the buffer as one *batch*, with one write and one
//! fsync. Each record's checksum also depends on the checksum of the previous record.
//!
//! Batches are written to *segments*: fixed-size files that are zero-filled in advance, so that an
//! fsync need not update file system metadata. Segments freed by compaction are recycled.
//!
//! # Recovery
//!
//! Each batch header carries a *durable watermark*: the position up to which the log had been
//! fsynced when the batch was written. A separate file, `END`, records such a position about once a
//! second. Recovery replays batches until one fails verification. If a watermark or `END` is beyond
//! the failed position, the damaged data had been fsynced: recovery keeps the intact prefix and
//! reports a data loss, unless only entries that a snapshot covers are affected. Otherwise, it
//! treats the rest of the log as an incomplete write from a crash, and discards it.
//!
//! `FORMAT.md` specifies the byte layout and the recovery rules.

mod end;
mod engine;
mod file_cache;
mod format;
mod index;
mod listing;
mod pool;
mod reader;
mod record;
mod recover;
mod replay;
mod scan;
mod segment;
mod shared;
mod verify;
mod worker;
mod writer;

#[cfg(test)]
mod tests;

pub(crate) use end::END;
pub use engine::WalEngine;

/// Options for a [`WalEngine`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Size of a segment file in bytes, from 8 KiB to 2 GiB, rounded down to a multiple of 4 KiB.
    /// An entry that is larger than this gets a segment of its own. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Expected size of the log in bytes before compaction. The engine keeps spare segment files
    /// for reuse only while the total size of all its files is at most this size plus three
    /// segments. This does not limit the log itself, which can grow larger. Default: 576 MiB.
    pub target_bytes: u64,
    /// ID written to each segment header, to detect segments from another data directory.
    /// [`DataDirEngine`](crate::DataDirEngine) overrides it with its directory's ID. Default: 0.
    pub directory_id: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, target_bytes: 576 << 20, directory_id: 0 }
    }
}

impl WalOptions {
    /// Returns the total size of all files above which no spare segments are kept. It is three
    /// segments more than the target size, because some segments are only partly filled with live
    /// entries.
    const fn max_total_bytes(&self) -> u64 {
        self.target_bytes.saturating_add(3 * self.segment_bytes)
    }
}
