//! Tests for the WAL through its public traits, on the real disk and the simulated one.

mod concurrent;
mod contract;
mod copy_on_write;
mod corruption;
mod crash;
mod data_loss;
mod failure;
mod file_cache;
mod fixtures;
mod full_disk;
mod groups;
mod images;
mod model;
mod segments;
mod space;
mod worker;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::LogEntry;
use jraft_spi::storage::{LogEngine, Recovered, StorageError};

use super::WalOptions;
use super::format::{BATCH_HEADER_BYTES, BatchHeader, DATA_START, get_u32};
use super::record::{Header, Kind, Record};
use crate::DataDirEngine;
use crate::testing::{
    Log, ManualExecutor, SMALL_SEGMENT, SimDisk, engine, engine_at, group, null_logger, open,
    open_and_read, read, shared, sync,
};

/// Returns the data directory.
fn dir() -> PathBuf {
    PathBuf::from("/data")
}

fn segment(sequence: u64) -> PathBuf {
    dir().join(format!("log/{sequence:020}.wal"))
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "wal")
}

/// Returns whether `path` is a spare: an unused file that is kept to become a segment later.
fn is_spare(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "spare")
}

/// Returns the segment files, excluding spare files that are kept for future segments.
fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| is_segment(path)).collect()
}

/// Returns the segment files and the spares.
fn log_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| is_segment(path) || is_spare(path)).collect()
}

fn end_file() -> PathBuf {
    dir().join("END")
}

fn open_at(
    disk: Arc<dyn crate::Disk>,
    dir: &Path,
    segment_bytes: u64,
) -> Result<Log, StorageError> {
    Log::open(engine_at(disk, dir, segment_bytes))
}

fn open_with(disk: &SimDisk, options: WalOptions) -> Result<Log, StorageError> {
    Log::open(DataDirEngine::new(shared(disk.clone()), &dir(), options, null_logger()))
}

/// Opens a log whose file worker and `END` timer are tasks of the returned executor.
fn open_with_worker(disk: &SimDisk, segment_bytes: u64) -> (Log, ManualExecutor) {
    let executor = ManualExecutor::default();
    let engine = engine_at(shared(disk.clone()), &dir(), segment_bytes);
    (Log::open(engine.preallocate_on(executor.env())).unwrap(), executor)
}

/// A record in a segment file.
#[derive(Clone, Debug)]
struct StoredRecord {
    path: PathBuf,
    /// The offset of the record's batch.
    batch: usize,
    bytes: std::ops::Range<usize>,
    header: Header,
}

/// Returns the records in the valid batches of all segments, in log order.
fn stored_records(disk: &SimDisk) -> Vec<StoredRecord> {
    let mut records = Vec::new();
    for path in segments(disk) {
        let bytes = disk.bytes(&path);
        let (seed, mut batch) = (get_u32(&bytes, 60), DATA_START as usize);
        while let Some(header) = BatchHeader::decode(&bytes[batch..], batch as u64, seed) {
            let mut at = batch + BATCH_HEADER_BYTES;
            while let Ok(record) = Record::parse(&bytes[at..], at as u64, seed)
                && (at as u64) < header.records_end()
            {
                let (path, bytes) = (path.clone(), at..at + record.length);
                at = bytes.end;
                records.push(StoredRecord { path, batch, bytes, header: record.header });
            }
            batch = header.end() as usize;
        }
    }
    records
}

/// Returns the last record that holds the entry `index` of the group with the given number.
fn record_of(disk: &SimDisk, number: u32, index: u64) -> StoredRecord {
    stored_records(disk).into_iter().rfind(|record| record.header.has_entry(number, index)).unwrap()
}

/// Flips a bit in the header of [`record_of`].
fn flip_header_of(disk: &SimDisk, number: u32, index: u64) {
    let record = record_of(disk, number, index);
    disk.flip_bit(&record.path, record.bytes.start as u64 + 20, /* bit */ 0);
}

/// Flips a bit in the body of [`record_of`].
fn flip_entry_of(disk: &SimDisk, number: u32, index: u64) {
    let record = record_of(disk, number, index);
    disk.flip_bit(&record.path, record.bytes.end as u64 - 5, /* bit */ 0);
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
