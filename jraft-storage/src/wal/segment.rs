//! Segment files: naming, header validation and file access.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use jraft_spi::entity::LogIndex;
use jraft_spi::storage::StorageError;

use super::file_cache::FileCache;
use super::format::{
    ALIGN, BATCH_HEADER_BYTES, DATA_START, HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader,
    VERSION,
};
use crate::disk::{Context, DiskFile, check_exists};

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
        }
    }

    /// Opens the segment `sequence` and verifies its header.
    pub(super) fn open(
        file_cache: &Arc<FileCache>,
        dir: &Path,
        sequence: u64,
        directory_id: u64,
    ) -> Result<Self, StorageError> {
        let path = dir.join(Self::file_name(sequence));
        let file = file_cache.disk.open(&path).context("open", &path)?;
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        let len = file.read_at(0, &mut bytes).context("read", &path)?;
        let size = file.size().context("stat", &path)?;
        // The header is at offset 0, and belongs to no group or log index.
        let corrupt = |reason: &str| corruption_error(&path, 0, "", 0, reason);
        if len < SEGMENT_HEADER_BYTES {
            return Err(corrupt("file is shorter than the segment header"));
        }
        let header = SegmentHeader::decode(&bytes).map_err(|error| match error {
            HeaderError::Magic => corrupt("not a log segment"),
            HeaderError::Checksum => corrupt("segment header checksum mismatch"),
            HeaderError::Version(version) => StorageError::Other(format!(
                "{} has unsupported format version {version}, expected {VERSION}",
                path.display()
            )),
        })?;
        if header.sequence != sequence {
            return Err(corrupt(&format!(
                "expected segment {sequence}, but the header has {}",
                header.sequence
            )));
        }
        if header.directory_id != directory_id {
            return Err(corrupt(
                "segment belongs to another data directory; if files were mixed up, move it back",
            ));
        }
        if size < header.file_size
            || !(Self::MIN_BYTES..=Self::MAX_BYTES).contains(&header.file_size)
        {
            return Err(corrupt(&format!(
                "size mismatch: expected {} bytes, found {size}",
                header.file_size
            )));
        }
        Ok(Self::new(header, path, file, file_cache))
    }

    /// Returns the segment's file, reopening it if necessary.
    pub(super) fn file(&self) -> Result<Arc<dyn DiskFile>, StorageError> {
        match self.file.upgrade() {
            Some(file) => Ok(file),
            None => self.file_cache.reopen(self.sequence(), &self.path, &self.is_retired),
        }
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

    /// Returns the highest file offset at which a record may end. The space after it is reserved
    /// for the empty batch that is written when the log is closed.
    pub(super) fn max_record_end(&self) -> u64 {
        self.header.file_size - Self::RESERVED_BYTES
    }

    /// Returns the file name of segment `sequence`.
    pub(super) fn file_name(sequence: u64) -> String {
        format!("{sequence:020}.wal")
    }

    /// Parses the sequence number from a segment's file name.
    pub(super) fn parse_name(name: &str) -> Option<u64> {
        let sequence = name.strip_suffix(".wal")?.parse().ok()?;
        (Self::file_name(sequence) == name).then_some(sequence)
    }

    /// Returns the segment size needed to fit `record_bytes` bytes in the first batch.
    pub(super) fn required_bytes(record_bytes: u64) -> u64 {
        DATA_START + BATCH_HEADER_BYTES as u64 + record_bytes + Self::RESERVED_BYTES
    }

    const RESERVED_BYTES: u64 = BATCH_HEADER_BYTES as u64 + ALIGN;
    /// Minimum size: the header page and one data page.
    pub(super) const MIN_BYTES: u64 = 2 * DATA_START;
    /// Maximum size: offsets are stored as `u32`.
    const MAX_BYTES: u64 = 1 << 32;
}

/// Creates a [`StorageError::Corrupt`]. Pass an empty `group` or an `index` of 0 if that value is
/// unknown.
pub(super) fn corruption_error(
    path: &Path,
    offset: u64,
    group: &str,
    index: u64,
    reason: impl Into<String>,
) -> StorageError {
    let file = path.to_path_buf();
    let group = group.to_owned();
    let index = LogIndex(index);
    StorageError::Corrupt { file, offset, group, index, reason: reason.into() }
}
