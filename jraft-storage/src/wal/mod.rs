//! A segmented write-ahead log. It takes the place of SOFAJRaft's `RocksDBLogStorage`.
//!
//! # Writing
//!
//! A *record* is a log entry or a control record, such as a truncation. Appends encode records into
//! a buffer. A sync writes the buffer as one *batch*, with one write and one fsync. Each record's
//! checksum is chained to the previous one.
//!
//! Batches fill *segments*: fixed-size files that are zero-filled in advance, so that an fsync need
//! not update file system metadata. Segments freed by compaction are recycled.
//!
//! # Recovery
//!
//! Each batch header carries a *durable watermark*: the position up to which the log had been
//! fsynced when the batch was written. Recovery replays batches until one fails verification. If
//! any watermark is past that point, durable data is corrupt and the log does not open. Otherwise
//! the rest is a torn tail that was never fsynced, and is discarded.
//!
//! `FORMAT.md` specifies the byte layout and the recovery rules.

mod engine;
mod file_cache;
mod format;
mod index;
mod pool;
mod reader;
mod record;
mod recover;
mod replay;
mod scan;
mod segment;
mod shared;
mod worker;
mod writer;

#[cfg(test)]
mod tests;

pub use engine::WalEngine;

/// Options for a [`WalEngine`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Size of a segment file in bytes, from 8 KiB to 2 GiB, rounded down to a multiple of 4 KiB. A
    /// larger entry gets a dedicated segment. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Expected size of the log in bytes before compaction. Segment files are recycled and
    /// preallocated up to this size plus three segments. The log itself may grow beyond it.
    /// Default: 576 MiB.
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
    /// Returns the maximum total size of all files, unless live entries need more. The three extra
    /// segments allow for partially used ones.
    const fn max_total_bytes(&self) -> u64 {
        self.target_bytes.saturating_add(3 * self.segment_bytes)
    }
}
