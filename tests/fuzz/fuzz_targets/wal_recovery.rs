//! Writes a valid log on a simulated disk, corrupts it, and runs recovery.
//!
//! - An intact log must be recovered exactly.
//! - A corrupt log must be rejected, or yield only entries that were written. If the log was closed
//!   cleanly, recovery must also return all entries, or report a data loss.
//! - If the checksums are recomputed after the corruption, recovery parses arbitrary records. It
//!   may return any entries, but must not panic.
//!
//! A recovered log must accept a new entry and still contain it after a power loss.
#![no_main]

use std::path::PathBuf;
use std::sync::Arc;

use arbitrary::Arbitrary;
use jraft_spi::storage::{LogEngine, OpenedLog, ReadLimit, StorageError, SyncCallback};
use jraft_spi::{EntryPeers, LogEntry, LogId, LogIndex, Term};
use jraft_storage::sim_disk::{Crash, SimDisk};
use jraft_storage::{DataDirEngine, WalOptions};
use libfuzzer_sys::fuzz_target;

const MAX_OPERATIONS: usize = 24;
const SEGMENT_BYTES: usize = 8192;
// The layout is specified in `jraft-storage/FORMAT.md`.
const SEGMENT_HEADER_BYTES: usize = 64;
const DATA_START: usize = 4096;
const BATCH_HEADER_BYTES: usize = 48;
const RECORD_HEADER_BYTES: usize = 40;

#[derive(Arbitrary, Debug)]
struct Input<'a> {
    close_before_crash: bool,
    recompute_checksums: bool,
    operations: Vec<Operation>,
    /// The corruptions to apply, as `(segment index, corruption)`. The index is taken modulo the
    /// number of segments.
    corruptions: Vec<(u8, Corruption<'a>)>,
}

#[derive(Arbitrary, Debug)]
enum Operation {
    Append {
        size: u8,
        checksum: bool,
    },
    AppendConfiguration,
    TruncatePrefix {
        count: u8,
    },
    TruncateSuffix {
        count: u8,
    },
    /// Removes all entries, and skips `gap` indexes before the next one.
    Reset {
        gap: u8,
    },
    /// Saves metadata and appends an entry in a second group, which never compacts.
    WriteOtherGroup,
    Sync,
}

#[derive(Arbitrary, Debug)]
enum Corruption<'a> {
    XorHeader { offset: u8, mask: u8 },
    XorData { offset: u16, mask: u8 },
    Overwrite { offset: u16, bytes: &'a [u8] },
    ZeroFrom { offset: u16 },
    Resize { len: u16 },
    ReplaceFile { bytes: &'a [u8] },
    RemoveFile,
}

fuzz_target!(|input: Input<'_>| {
    let disk = SimDisk::new(1);
    let (mut engine, mut log) = open(&disk).unwrap();
    let incarnation = log.recovered.incarnation;
    let (expected, written) = write(&mut engine, &mut log, &input.operations);
    if input.close_before_crash {
        engine.close().unwrap();
    }
    let disk = disk.crash(Crash::Kill);

    for (segment_index, corruption) in &input.corruptions {
        let segments = segments(&disk);
        let Some(path) = segments.get(usize::from(*segment_index) % segments.len().max(1)) else {
            break;
        };
        match corruption {
            Corruption::RemoveFile => disk.remove_file(path),
            _ => disk.edit(path, |file| corrupt(file, corruption)),
        }
    }
    if input.recompute_checksums {
        for path in segments(&disk) {
            disk.edit(&path, |file| _ = recompute_checksums(file));
        }
    }

    // Recomputing checksums can change the log even without a corruption. A segment file that was
    // reused still contains stale records, and new checksums make them valid again.
    let is_intact = input.corruptions.is_empty() && !input.recompute_checksums;
    let recovered = open(&disk).and_then(|(mut engine, mut log)| {
        if read_all(&log).is_err() {
            // A corrupt entry in an old segment is repaired when its group is next opened.
            drop(log);
            log = engine.open(&"group".parse().unwrap())?;
        }
        Ok((read_all(&log)?, engine, log))
    });
    let (mut entries, mut engine, mut log) = match recovered {
        Ok(recovered) => recovered,
        Err(error) => return assert!(!is_intact, "an intact log must be recovered: {error}"),
    };
    if is_intact {
        assert_eq!(log.recovered.data_loss, None);
        assert_eq!(entries, expected);
    }
    // libFuzzer observes the operands of comparisons, so it can learn the expected checksum and
    // forge a valid record with `Overwrite`. The log may then contain entries never written.
    let is_overwritten =
        input.corruptions.iter().any(|c| matches!(c.1, Corruption::Overwrite { .. }));
    if !input.recompute_checksums && !is_overwritten {
        assert!(entries.iter().all(|entry| written.contains(entry)), "{entries:?}");
        if input.close_before_crash && log.recovered.data_loss.is_none() {
            assert_eq!(log.recovered.incarnation, incarnation);
            assert_eq!(entries, expected);
        }
    }

    if log.recovered.last.0 >= u64::MAX - 1 {
        return; // A forged record left no index for another entry.
    }
    let entry = LogEntry::no_op(LogId::new(log.recovered.last.next(), Term::MAX));
    log.storage.clear_data_loss().unwrap();
    log.storage.append(std::slice::from_ref(&entry)).unwrap();
    sync(&mut engine);
    entries.push(entry);
    let (_engine, log) = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!(read_all(&log).unwrap(), entries);
    // Forged batch headers can contain any watermark.
    assert!(input.recompute_checksums || is_overwritten || log.recovered.data_loss.is_none());
});

fn open(disk: &SimDisk) -> Result<(DataDirEngine, OpenedLog), StorageError> {
    let segment_bytes = SEGMENT_BYTES as u64;
    let options = WalOptions { segment_bytes, target_bytes: segment_bytes, ..Default::default() };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut engine = DataDirEngine::new(Arc::new(disk.clone()), "/data".as_ref(), options, logger);
    let log = engine.open(&"group".parse().unwrap())?;
    Ok((engine, log))
}

fn sync(engine: &mut DataDirEngine) {
    // The callback receives the result of the fsync, and panics on an error.
    engine.sync(SyncCallback::new(Result::unwrap));
}

/// Executes and fsyncs `operations`. Returns the final log, and every entry that was appended.
fn write(
    engine: &mut DataDirEngine,
    log: &mut OpenedLog,
    operations: &[Operation],
) -> (Vec<LogEntry>, Vec<LogEntry>) {
    let (mut entries, mut written) = (Vec::new(), Vec::new());
    let mut next = 1;
    let (mut other, mut other_last) =
        (engine.open(&"other".parse().unwrap()).unwrap(), LogIndex(0));
    for (term, operation) in (1..).zip(operations.iter().take(MAX_OPERATIONS)) {
        let id = LogId::new(LogIndex(next), Term(term));
        let mut appended = None;
        match *operation {
            Operation::Append { size, checksum } => {
                let mut entry = LogEntry::data(id, vec![size; usize::from(size) * 20].into());
                entry.checksum = checksum.then_some(term);
                appended = Some(entry);
            }
            Operation::AppendConfiguration => {
                let peers = vec!["127.0.0.1:8081".parse().unwrap()];
                let peers = EntryPeers { peers, incarnations: vec![term], ..Default::default() };
                appended = Some(LogEntry::configuration(id, peers));
            }
            Operation::TruncatePrefix { count } => {
                entries.drain(..entries.len().min(count.into()));
                log.storage.truncate_prefix(LogIndex(next - entries.len() as u64)).unwrap();
            }
            Operation::TruncateSuffix { count } => {
                let count = entries.len().min(count.into());
                entries.truncate(entries.len() - count);
                next -= count as u64;
                log.storage.truncate_suffix(LogIndex(next - 1)).unwrap();
            }
            Operation::Reset { gap } => {
                entries.clear();
                next += u64::from(gap);
                log.storage.reset(LogIndex(next)).unwrap();
            }
            Operation::WriteOtherGroup => {
                other_last = other_last.next();
                other.storage.save_meta(&term.to_le_bytes()).unwrap();
                other.storage.append(&[LogEntry::no_op(LogId::new(other_last, id.term))]).unwrap();
            }
            Operation::Sync => sync(engine),
        }
        if let Some(entry) = appended {
            log.storage.append(std::slice::from_ref(&entry)).unwrap();
            entries.push(entry.clone());
            written.push(entry);
            next += 1;
        }
    }
    sync(engine);
    (entries, written)
}

fn read_all(log: &OpenedLog) -> Result<Vec<LogEntry>, StorageError> {
    let mut entries = Vec::new();
    let limit = ReadLimit { entries: usize::MAX, bytes: usize::MAX };
    log.reader.read(log.recovered.first, limit, &mut entries)?;
    let indexes = entries.iter().map(|entry| entry.id.index.0);
    assert!(indexes.eq(log.recovered.first.0..=log.recovered.last.0), "{:?}", log.recovered);
    Ok(entries)
}

fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let paths = disk.files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect()
}

fn corrupt(file: &mut Vec<u8>, corruption: &Corruption<'_>) {
    let data_offset = |offset: u16| DATA_START + usize::from(offset) % (SEGMENT_BYTES - DATA_START);
    match *corruption {
        Corruption::XorHeader { offset, mask } => {
            if let Some(byte) = file.get_mut(usize::from(offset) % SEGMENT_HEADER_BYTES) {
                *byte ^= mask;
            }
        }
        Corruption::XorData { offset, mask } => {
            if let Some(byte) = file.get_mut(data_offset(offset)) {
                *byte ^= mask;
            }
        }
        Corruption::Overwrite { offset, bytes } => {
            file.iter_mut().skip(data_offset(offset)).zip(bytes).for_each(|(old, new)| *old = *new);
        }
        Corruption::ZeroFrom { offset } => {
            file.iter_mut().skip(data_offset(offset)).for_each(|byte| *byte = 0);
        }
        Corruption::Resize { len } => file.resize(usize::from(len) % (2 * SEGMENT_BYTES), 0),
        Corruption::ReplaceFile { bytes } => *file = bytes.to_vec(),
        Corruption::RemoveFile => unreachable!("handled by the caller"),
    }
}

/// Recomputes the checksums of the segment header, the batch headers and the records. Stops at the
/// first length that is out of bounds.
///
/// As specified in `jraft-storage/FORMAT.md`, the segment header has its checksum at offset 60. A
/// batch header has its own checksum at offset 8, the size of its records at offset 12, and the
/// checksum chain at the offsets 40 and 44. A record has its checksums at the offsets 32 and 36.
fn recompute_checksums(file: &mut [u8]) -> Option<()> {
    let seed = crc32(0, file.get(..60)?);
    put_u32(file, 60, seed)?;
    let (mut chain, mut batch) = (seed, DATA_START);
    while file.get(batch..)?.starts_with(b"JRAFTBAT") {
        let mut record = batch + BATCH_HEADER_BYTES;
        let end = record + get_u32(file, batch + 12)? as usize;
        put_u32(file, batch + 40, chain)?;
        while record < end {
            let next = record + get_u32(file, record)? as usize;
            put_u32(file, record + 32, crc32(0, file.get(record + RECORD_HEADER_BYTES..next)?))?;
            let checksum = crc32(seed ^ record as u32, &file[record..record + 36]);
            put_u32(file, record + 36, checksum)?;
            chain = chain.wrapping_mul(31).wrapping_add(checksum);
            record = next;
        }
        put_u32(file, batch + 44, chain)?;
        put_u32(file, batch + 8, crc32(seed, &file[batch + 12..batch + BATCH_HEADER_BYTES]))?;
        batch = end.next_multiple_of(8);
    }
    Some(())
}

fn crc32(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

fn get_u32(file: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*file.get(offset..)?.first_chunk()?))
}

fn put_u32(file: &mut [u8], offset: usize, value: u32) -> Option<()> {
    *file.get_mut(offset..)?.first_chunk_mut()? = value.to_le_bytes();
    Some(())
}
