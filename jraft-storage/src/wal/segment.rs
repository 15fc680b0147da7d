//! Segment files: naming, header validation and file access.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use jraft_spi::storage::{DATA_LOSS_REMEDY, StorageError};
use jraft_spi::{GroupId, LogIndex};

use super::file_cache::FileCache;
use super::format::{
    BATCH_HEADER_BYTES, DATA_START, HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::pool::ZEROS;
use super::record::RecordError;
use crate::disk::{Context, DiskFile, check_exists, read_or_fill, read_or_fill_pages};

/// An open segment file.
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    /// Initial value for the segment's checksums.
    pub(super) checksum_seed: u32,
    pub(super) path: PathBuf,
    file_cache: Arc<FileCache>,
    /// A weak reference to the open file. [`FileCache`] keeps the files of the newest segments
    /// open, so the reference is valid while this segment is among them.
    file: Weak<dyn DiskFile>,
    /// Set when the segment is removed from the log, so that its file is not cached again.
    is_retired: AtomicBool,
    /// Whether the file is set aside instead of recycled when the segment is retired.
    is_preserved: AtomicBool,
    /// The offset at which the last page ends that the disk has failed to read, or zero.
    unreadable_end: AtomicU64,
}

/// The reason why a file has no valid segment header.
pub(super) enum InvalidHeader {
    /// The disk fails to read the header. A crash does not cause this.
    Unreadable,
    /// The bytes are not the header of this segment, for the given reason.
    Corrupt(String),
}

impl fmt::Display for InvalidHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreadable => "its header cannot be read",
            Self::Corrupt(reason) => reason,
        })
    }
}

impl Segment {
    /// Creates a segment whose header is already on disk.
    pub(super) fn new(
        header: SegmentHeader,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        file_cache: &Arc<FileCache>,
    ) -> Self {
        let checksum_seed = header.checksum_seed();
        let weak = Arc::downgrade(&file);
        file_cache.insert_newest(header.sequence, file);
        Self {
            header,
            checksum_seed,
            path,
            file_cache: Arc::clone(file_cache),
            file: weak,
            is_retired: AtomicBool::new(false),
            is_preserved: AtomicBool::new(false),
            unreadable_end: AtomicU64::new(0),
        }
    }

    /// Opens the segment `sequence` and verifies its header. The inner error describes a corrupt
    /// header. The outer error is fatal.
    pub(super) fn open(
        file_cache: &Arc<FileCache>,
        dir: &Path,
        sequence: u64,
        directory_id: u64,
    ) -> Result<Result<Self, InvalidHeader>, StorageError> {
        let corrupt = |reason: &str| Ok(Err(InvalidHeader::Corrupt(reason.to_owned())));
        let path = dir.join(Self::file_name(sequence));
        let file = file_cache.disk.open(&path).context("open", &path)?;
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        let filled = read_or_fill(&*file, 0, &mut bytes).context("read", &path)?;
        if filled.unreadable_end.is_some() {
            return Ok(Err(InvalidHeader::Unreadable));
        }
        if filled.len < SEGMENT_HEADER_BYTES {
            return corrupt("file is shorter than the segment header");
        }

        let header = match SegmentHeader::decode(&bytes) {
            Ok(header) => header,
            Err(HeaderError::Magic) => return corrupt("not a log segment"),
            Err(HeaderError::Checksum) => return corrupt("header checksum mismatch"),
            Err(HeaderError::Version(error)) => {
                return Err(StorageError::Other(format!("{}: {error}", path.display())));
            }
        };
        if header.directory_id != directory_id {
            return Err(StorageError::Other(format!(
                "{} belongs to another data directory: it has the number {:016x}, but FORMAT has \
                 {directory_id:016x}. If files were mixed up, move them back. If FORMAT is \
                 corrupt, write the first of these numbers into it. Otherwise, {DATA_LOSS_REMEDY}",
                path.display(),
                header.directory_id
            )));
        }
        if header.sequence != sequence {
            let actual = header.sequence;
            return corrupt(&format!("expected segment {sequence}, but the header has {actual}"));
        }
        let size = header.file_size;
        if !(Self::MIN_BYTES..=Self::MAX_BYTES).contains(&size) || !size.is_multiple_of(DATA_START)
        {
            return corrupt(&format!("invalid size {size}"));
        }
        Ok(Ok(Self::new(header, path, file, file_cache)))
    }

    /// Returns the size of the file. It is less than the size in the header if the file was
    /// truncated.
    pub(super) fn size(&self) -> Result<u64, StorageError> {
        self.file()?.size().context("stat", &self.path)
    }

    /// Fsyncs the file, and makes later reads fetch it from the disk.
    pub(super) fn sync_and_discard_cache(&self) -> Result<(), StorageError> {
        let file = self.file()?;
        file.sync_data().context("fsync", &self.path)?;
        file.discard_cache().context("verify, on a full disk, the last writes to", &self.path)
    }

    /// Overwrites `range` with zeros, without an fsync.
    pub(super) fn erase(&self, range: Range<u64>) -> Result<(), StorageError> {
        let file = self.file()?;
        for offset in range.clone().step_by(ZEROS.len()) {
            let zeros = &ZEROS[..(range.end - offset).min(ZEROS.len() as u64) as usize];
            file.write_at(offset, zeros).context_or_disk_full("write", &self.path)?;
        }
        Ok(())
    }

    /// Keeps the file for inspection when the segment is retired.
    pub(super) fn preserve(&self) {
        self.is_preserved.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_preserved(&self) -> bool {
        self.is_preserved.load(Ordering::SeqCst)
    }

    /// Returns the segment's file, reopening it if necessary.
    pub(super) fn file(&self) -> Result<Arc<dyn DiskFile>, StorageError> {
        match self.file.upgrade() {
            Some(file) => Ok(file),
            None => self.file_cache.reopen(self.sequence(), &self.path, &self.is_retired),
        }
    }

    /// Reads like [`read_or_fill`].
    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, StorageError> {
        // Retries can delay the writes of all groups, so a segment gets them only until they fail.
        let read = if self.unreadable_end().is_none() { read_or_fill } else { read_or_fill_pages };
        let filled = read(&*self.file()?, offset, buffer).context("read", &self.path)?;
        if let Some(end) = filled.unreadable_end {
            self.unreadable_end.fetch_max(end, Ordering::Relaxed);
        }
        Ok(filled.len)
    }

    /// Returns the offset at which the last page ends that the disk has failed to read, if any.
    pub(super) fn unreadable_end(&self) -> Option<u64> {
        let end = self.unreadable_end.load(Ordering::Relaxed);
        (end > 0).then_some(end)
    }

    /// Fails if the file was removed.
    pub(super) fn check_exists(&self) -> Result<(), StorageError> {
        check_exists(&*self.file_cache.disk, &self.path)
    }

    /// Marks the segment as no longer part of the log, and drops its cached file.
    pub(super) fn mark_retired(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
        self.file_cache.evict(self.sequence());
    }

    pub(super) fn sequence(&self) -> u64 {
        self.header.sequence
    }

    /// Returns the file name of segment `sequence`.
    pub(super) fn file_name(sequence: u64) -> String {
        format!("{sequence:020}.wal")
    }

    /// Parses the sequence number from a segment's file name.
    pub(super) fn parse_name(name: &str) -> Option<u64> {
        let sequence = name.strip_suffix(".wal")?.parse().ok()?;
        ((1..u64::MAX).contains(&sequence) && Self::file_name(sequence) == name).then_some(sequence)
    }

    /// Returns the size of the reserve at the end of a segment of `size` bytes.
    ///
    /// 1 KiB per group holds its state with a data loss, and a few compactions. Even in a small
    /// segment, each group can compact once, in a batch of its own.
    #[inline]
    pub(super) fn reserved_bytes(size: u64, groups: usize) -> u64 {
        let groups = groups as u64;
        (size / 16).min((64 + groups) << 10).max(128 * groups)
    }

    /// Returns the size of a segment that has room for a first batch with `checkpoint_bytes` of
    /// records, and for one more record. The first batch fills at most a quarter of the segment.
    pub(super) fn required_bytes(
        checkpoint_bytes: usize,
        record_bytes: usize,
        groups: usize,
    ) -> Result<u64, StorageError> {
        let batch_bytes =
            |records: usize| (BATCH_HEADER_BYTES + records).next_multiple_of(8) as u64;
        let used = DATA_START + batch_bytes(checkpoint_bytes) + batch_bytes(record_bytes);
        let reserved = Self::reserved_bytes(2 * used, groups);
        let bytes = (used + reserved).max(4 * batch_bytes(checkpoint_bytes));
        if bytes > Self::MAX_BYTES {
            return Err(StorageError::Other(format!(
                "the state of all groups is too large for a log segment: {checkpoint_bytes} bytes"
            )));
        }
        Ok(bytes.next_multiple_of(DATA_START))
    }

    /// Minimum size: the header page and one data page.
    pub(super) const MIN_BYTES: u64 = 2 * DATA_START;
    /// Maximum size: offsets are stored as `u32`.
    const MAX_BYTES: u64 = 1 << 32;
}

/// Converts the error of the record at `offset`. `group` and `index` identify the affected entry,
/// as far as they are known.
pub(super) fn record_error(
    path: &Path,
    offset: u64,
    group: Option<&GroupId>,
    index: Option<u64>,
    error: RecordError,
) -> StorageError {
    match error {
        RecordError::Corrupt(reason) => StorageError::Corrupt {
            file: path.to_owned(),
            offset,
            group: group.map_or("", GroupId::as_str).to_owned(),
            index: index.map_or(LogIndex::ZERO, LogIndex),
            reason: reason.to_owned(),
        },
        RecordError::Unsupported(reason) => StorageError::Other(format!(
            "{}: {reason} at byte {offset}; the log was written by a newer version of jraft, use \
             that version",
            path.display()
        )),
    }
}

/// Returns the path under which a repair keeps the segment at `path`.
pub(super) fn set_aside_path(path: &Path) -> PathBuf {
    path.with_extension(format!("wal{CORRUPT_SUFFIX}"))
}

/// Ends the name of a segment that a repair has set aside.
pub(super) const CORRUPT_SUFFIX: &str = ".corrupt";
