//! A segmented write-ahead log that holds the entries and the Raft metadata of many groups. It
//! takes the place of SOFAJRaft's `RocksDBLogStorage` and `LocalRaftMetaStorage`.
//!
//! # Writing
//!
//! A *record* holds either a run of entries or a control operation, such as a truncation or a vote.
//! Appending encodes records into a buffer. Syncing writes the buffer as one *batch*, with one
//! write and one fsync for all groups.
//!
//! Batches are written to *segments*: fixed-size files that are zero-filled in advance, so that an
//! fsync need not update file system metadata. The first batch of a segment holds the state of all
//! groups and the index of the previous segment. Segments freed by compaction are recycled. If a
//! few old entries keep many segments in use, they are *copied forward* to the end of the log.
//!
//! # Recovery
//!
//! Recovery replays the newest segment until a batch fails verification, and reads only the first
//! batch of the others. Each batch header carries a *durable watermark*: the position up to which
//! the log had been fsynced when the batch was written. A separate file, `END`, records such a
//! position about once a second. Damage after both is an incomplete write from a crash, and is
//! discarded. Damage before either is corruption:
//!
//! - A corrupt entry affects only its group, which is repaired when it is next opened. Recovery
//!   finds it in the newest segment, and a read finds it in an older one.
//! - A corrupt header in the newest segment may hide anything. Recovery keeps the log up to that
//!   batch, and reports a data loss to all groups, whose names it takes from the file `GROUPS`.
//!
//! # Failures
//!
//! A failed write or fsync of the active segment leaves its content unknown, and fails the log for
//! good. Every other file operation is retried: by the caller, who receives
//! [`StorageError::Full`](jraft_spi::storage::StorageError::Full), or in the background.
//!
//! `FORMAT.md` specifies the byte layout and the recovery rules.
//!
//! # Invariants
//!
//! The writer asserts these where the state changes:
//!
//! - The durable position never moves back, and a watermark is never after its own batch.
//! - Each batch starts where the previous one ends, and fits in its segment.
//! - Segments are numbered consecutively. Each is durable before the next one starts, and its first
//!   batch has room for the state of all groups.
//! - A recycled segment holds no live entry and no index of one, and the record that frees it is
//!   durable.
//! - A failed log is never written again.
//!
//! The other guarantees concern what is on the disk after a crash or after damage. These tests
//! check them:
//!
//! | Guarantee | Test |
//! | --- | --- |
//! | A sync takes one write and one fsync. | `sync_issues_one_write_and_one_fsync` |
//! | All groups share that fsync. | `thousand_groups_share_fsyncs_and_need_no_files` |
//! | A first batch holds the current state. | `metadata_outlives_its_segment` |
//! | Copying forward bounds the disk use. | `disk_use_is_bounded_with_silent_groups` |
//! | Recovery skips old entries. | `opening_reads_only_newest_segment_and_first_batches` |
//! | A crash loses no synced write. | `recovers_from_crash_at_any_operation` |
//! | A watermark names only durable data. | `watermark_never_names_unsynced_writes` |
//! | Damage to durable data is reported. | `bit_flip_is_corruption_or_torn_tail` |
//! | A corrupt entry affects one group. | `corrupt_entry_affects_only_its_group` |
//! | A corrupt header affects all groups. | `crash_during_repair_keeps_loss_of_every_group` |
//! | A failed fsync is not retried. | `failed_fsync_is_not_retried` |
//! | Other failures are retried. | `any_other_failed_operation_is_retried` |

mod end;
mod engine;
mod file_cache;
mod format;
mod groups;
mod index;
mod listing;
mod maintenance;
mod names;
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

pub(crate) use engine::Wal;
pub(crate) use format::DATA_DIRECTORY;

/// Options for the write-ahead log of a [`DataDirEngine`](crate::DataDirEngine).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Size of a segment file in bytes, from 8 KiB to 2 GiB, rounded down to a multiple of 4 KiB.
    /// A segment is larger if an entry needs that, or if the state of all groups would fill more
    /// than a quarter of it. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Expected size of the log in bytes before compaction. The engine keeps several spare segment
    /// files only while the total size of all its files is at most this size plus three segments,
    /// and only while the log has recently been large enough to need them. This does not limit the
    /// log itself, which can grow larger. Default: 576 MiB.
    pub target_bytes: u64,
    /// The runtime's option of the same name. The engine keeps several spare segment files only
    /// while they leave that much of the disk free. Default: 0.
    pub min_free_disk_bytes: i64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, target_bytes: 576 << 20, min_free_disk_bytes: 0 }
    }
}

impl WalOptions {
    /// Returns the total size of all files above which at most one spare is kept. It is three
    /// segments more than the target size, because some segments are only partly filled with live
    /// entries.
    const fn max_total_bytes(&self) -> u64 {
        self.target_bytes.saturating_add(3 * self.segment_bytes)
    }
}
