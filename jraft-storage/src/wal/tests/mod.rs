//! Tests for the WAL through its public traits, on the real disk and the simulated one.

mod concurrent;
mod contract;
mod corruption;
mod crash;
mod data_loss;
mod failure;
mod file_cache;
mod full_disk;
mod model;
mod segments;
mod worker;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::LogEntry;
use jraft_spi::storage::{LogEngine, LogReader, LogStorage, Recovered, StorageError};

use super::{WalEngine, WalOptions};
use crate::testing::{SimDisk, null_logger, read, sync};

/// A small segment size, in bytes: a 4 KiB header page and 12 KiB for records.
const SMALL_SEGMENT: u64 = 16 * 1024;

/// A WAL engine and the open log of its only group.
struct Log {
    engine: WalEngine,
    storage: Box<dyn LogStorage>,
    reader: Arc<dyn LogReader>,
    recovered: Recovered,
}

fn dir() -> PathBuf {
    PathBuf::from("/data/log")
}

fn segment(sequence: u64) -> PathBuf {
    dir().join(format!("{sequence:020}.wal"))
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "wal")
}

/// Returns the segment files, excluding spare files that are kept for future segments.
fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| is_segment(path)).collect()
}

/// Returns the segment files and the spares.
fn log_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| *path != end_file()).collect()
}

fn end_file() -> PathBuf {
    dir().join("END")
}

/// Removes `END`, and the marker after each segment header which shows that the file must exist.
fn remove_end_as_in_earlier_version(disk: &SimDisk) {
    disk.remove_file(&end_file());
    for path in segments(disk) {
        disk.edit(&path, |bytes| bytes[64..72].fill(0));
    }
}

fn open(disk: &SimDisk) -> Result<Log, StorageError> {
    open_at(Arc::new(disk.clone()), &dir(), SMALL_SEGMENT)
}

fn open_at(
    disk: Arc<dyn crate::Disk>,
    dir: &Path,
    segment_bytes: u64,
) -> Result<Log, StorageError> {
    open_with(disk, dir, WalOptions { segment_bytes, ..WalOptions::default() })
}

fn open_with(
    disk: Arc<dyn crate::Disk>,
    dir: &Path,
    options: WalOptions,
) -> Result<Log, StorageError> {
    let mut engine = WalEngine::open(disk, dir, options, null_logger())?;
    let opened_log = engine.open(&"g".parse().expect("the group name must be valid"))?;
    let (storage, reader, recovered) =
        (opened_log.storage, opened_log.reader, opened_log.recovered);
    Ok(Log { engine, storage, reader, recovered })
}

impl Log {
    fn sync(&mut self) -> Result<(), StorageError> {
        sync(&mut self.engine)
    }

    /// Reads all entries, and asserts that they span the recovered index range.
    fn all_entries(&self) -> Vec<LogEntry> {
        let (first, last) = (self.recovered.first.0, self.recovered.last.0);
        let all_entries = read(&*self.reader, first, usize::MAX);
        assert_eq!(all_entries.len() as u64, last + 1 - first, "{:?}", self.recovered);
        all_entries
    }
}

#[test]
#[ignore = "takes half a minute"]
fn exhaustive_crashes_and_corruption() {
    crate::testing::run_exhaustively(&[
        crash::recovers_from_crash_at_any_operation,
        crash::recovers_from_crash_during_recovery,
        crash::recovers_from_crash_with_file_worker,
        corruption::bit_flip_is_corruption_or_torn_tail,
        corruption::bit_flip_after_close_never_drops_last_batch,
        corruption::zeroed_suffix_is_corruption_or_torn_tail,
        corruption::truncated_segment_is_intact_or_data_loss,
        data_loss::crash_during_repair_keeps_loss_and_prefix,
    ]);
}
