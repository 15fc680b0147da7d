//! Stores the pages of redb in a file, with checksums. redb verifies its own only in a repair.
//!
//! The file is a sequence of *segments*: a page of checksums, and the 1,024 pages that they cover.
//! A checksum is the CRC-32 of a page's offset and contents, and every read verifies it.
//!
//! A crash can separate a page from its checksum. That is harmless, because redb writes only to
//! free pages, which it never reads. They become used through its header, which is written after
//! they are durable. Only that header is overwritten in place, so it shares one sector with its
//! checksum. This assumes that the disk writes a sector of 512 bytes atomically.

use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io, iter, thread};

use jraft_core::internal::is_disk_full;
use jraft_core::storage::DiskFile;
use jraft_core::store::is_transient_error;
use parking_lot::{Mutex, RwLock};
use redb::BackendError;

use super::bad_page;
use super::fsync::FsyncWorker;

const PAGE_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 4;
/// The size of the pages of one segment, without their checksums.
const SEGMENT_BYTES: usize = PAGE_BYTES / CHECKSUM_BYTES * PAGE_BYTES;
/// The header of redb is padded to this size, so that it fills a sector with its checksum.
const HEADER_BYTES: usize = 512 - CHECKSUM_BYTES;
/// An fsync starts in the background after this many bytes. One large fsync at the end of a flush
/// would delay those of the Raft log, and the disk would be idle until then.
const WRITEBACK_BYTES: usize = 4 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Offsets and lengths in calls from redb do not count the pages of checksums.
#[derive(Debug)]
pub(super) struct Backend {
    file: Arc<File>,
    access: Arc<FileAccess>,
    /// The header that the next sync writes. In a compaction, redb itself does not wait for the
    /// pages to be durable.
    pending_header: Mutex<Option<Vec<u8>>>,
    /// Whether `pending_header` must be written before anything else. See [`Self::defer_header`].
    is_header_deferred: AtomicBool,
    has_unsynced_pages: AtomicBool,
    has_written_pages: AtomicBool,
    /// The size of the pages that were written since the last fsync started.
    bytes_since_fsync: AtomicUsize,
    fsync: FsyncWorker,
}

impl Backend {
    pub(super) fn new(file: Arc<File>, access: Arc<FileAccess>) -> io::Result<Self> {
        Ok(Self {
            file: Arc::clone(&file),
            access,
            pending_header: Mutex::default(),
            is_header_deferred: AtomicBool::new(false),
            // A previous process may have left some.
            has_unsynced_pages: AtomicBool::new(true),
            has_written_pages: AtomicBool::new(false),
            bytes_since_fsync: AtomicUsize::new(0),
            fsync: FsyncWorker::spawn(move || file.sync_data())?,
        })
    }

    fn read_header(&self) -> io::Result<Vec<u8>> {
        let pending_header = self.pending_header.lock().clone();
        pending_header.map_or_else(|| self.access.read_header(&self.file), Ok)
    }

    /// Writes pages of one segment.
    fn write_pages(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        let checksums = checksums(offset, pages);
        self.access.write(|| {
            self.file.write_at(page_position(offset), pages)?;
            self.file.write_at(checksum_position(offset), &checksums)
        })?;
        self.has_unsynced_pages.store(true, Ordering::Relaxed);
        self.has_written_pages.store(true, Ordering::Relaxed);
        self.access.written_bytes.fetch_add(pages.len() as u64, Ordering::Relaxed);
        let earlier_bytes = self.bytes_since_fsync.fetch_add(pages.len(), Ordering::Relaxed);
        if earlier_bytes + pages.len() >= WRITEBACK_BYTES {
            self.bytes_since_fsync.store(0, Ordering::Relaxed);
            self.fsync.start();
        }
        Ok(())
    }

    /// Keeps `header` for the next write, so that the file opens on a full copy-on-write file
    /// system. redb writes its header when it opens a file, but no commit depends on that write.
    ///
    /// Returns `false` if the header on disk is not the one that redb has read, as after a failed
    /// fsync. The next attempt to open the file then reads the former.
    fn defer_header(&self, header: Vec<u8>) -> io::Result<bool> {
        let cached = self.read_header()?;
        self.fsync.sync()?;
        if self.file.discard_cache().is_err() || self.read_header()? != cached {
            return Ok(false);
        }
        *self.pending_header.lock() = Some(header);
        self.is_header_deferred.store(true, Ordering::Relaxed);
        Ok(true)
    }

    fn write_deferred_header(&self) -> Result<(), BackendError> {
        let is_deferred = self.is_header_deferred.load(Ordering::Relaxed);
        if is_deferred { redb::StorageBackend::sync_data(self) } else { Ok(()) }
    }
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        let file_len = self.access.retry(|| self.file.metadata())?.len();
        let segments = file_len.div_ceil((PAGE_BYTES + SEGMENT_BYTES) as u64);
        Ok(file_len.saturating_sub(segments * PAGE_BYTES as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            out.copy_from_slice(&self.read_header()?[..out.len()]);
            return Ok(());
        }
        Ok(self.access.read_pages(&self.file, offset, out).map_err(bad_page::raise)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.write_deferred_header()?;
        let file_len = len + len.div_ceil(SEGMENT_BYTES as u64) * PAGE_BYTES as u64;
        Ok(self.access.write(|| self.file.set_len(file_len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.bytes_since_fsync.store(0, Ordering::Relaxed);
        let pending_header = self.pending_header.lock().take();
        if let Some(header) = pending_header {
            if self.has_unsynced_pages.load(Ordering::Relaxed) {
                self.fsync.sync()?;
                self.has_unsynced_pages.store(false, Ordering::Relaxed);
            }
            let sector = [&header[..], &checksums(0, &header)].concat();
            let result = self.access.write(|| self.file.write_at(page_position(0), &sector));
            let may_defer = result.as_ref().is_err_and(is_disk_full)
                && !self.access.is_running.load(Ordering::Relaxed)
                && !self.has_written_pages.load(Ordering::Relaxed);
            if may_defer && self.defer_header(header)? {
                return Ok(());
            }
            result?;
            self.is_header_deferred.store(false, Ordering::Relaxed);
        }
        Ok(self.fsync.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.write_deferred_header()?;
        if offset == 0 {
            assert!(data.len() <= HEADER_BYTES, "the header of redb must fit into a sector");
            let mut header = data.to_vec();
            header.resize(HEADER_BYTES, 0);
            *self.pending_header.lock() = Some(header);
            return Ok(());
        }
        for part in split_at_segments(offset, data.len()) {
            self.write_pages(offset + part.start as u64, &data[part])?;
        }
        Ok(())
    }
}

/// Divides `len` bytes at `offset` into parts that each lie in one segment.
fn split_at_segments(offset: u64, len: usize) -> impl Iterator<Item = Range<usize>> {
    let start = (offset % SEGMENT_BYTES as u64) as usize;
    assert!(
        start.is_multiple_of(PAGE_BYTES) && len.is_multiple_of(PAGE_BYTES),
        "redb must access whole pages"
    );
    iter::successors(Some(0..len.min(SEGMENT_BYTES - start)), move |part: &Range<usize>| {
        (part.end < len).then_some(part.end..len.min(part.end + SEGMENT_BYTES))
    })
}

/// Converts an offset of redb to one in the file.
pub(super) const fn page_position(offset: u64) -> u64 {
    offset + (offset / SEGMENT_BYTES as u64 + 1) * PAGE_BYTES as u64
}

const fn checksum_position(offset: u64) -> u64 {
    let segment = offset / SEGMENT_BYTES as u64;
    let page = offset % SEGMENT_BYTES as u64 / PAGE_BYTES as u64;
    segment * (PAGE_BYTES + SEGMENT_BYTES) as u64 + page * CHECKSUM_BYTES as u64
}

fn checksums(offset: u64, pages: &[u8]) -> Vec<u8> {
    let mut checksums = Vec::new();
    for (index, page) in pages.chunks(PAGE_BYTES).enumerate() {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&(offset + (index * PAGE_BYTES) as u64).to_be_bytes());
        hasher.update(page);
        checksums.extend(hasher.finalize().to_be_bytes());
    }
    checksums
}

/// Controls the access to a file. redb fails permanently after any error of its backend, so a
/// write to a full disk waits for space instead, and a transient error is retried.
#[derive(Debug, Default)]
pub(super) struct FileAccess {
    /// Names the file in errors.
    path: PathBuf,
    /// Describes the first corruption that was found in the file.
    corruption: OnceLock<String>,
    /// Set if corruption keeps redb from writing. All writes are then refused, because closing the
    /// file would commit whatever state redb was left in.
    pub(super) is_read_only: AtomicBool,
    /// Unset while the database is being opened or closed, when a call must not wait.
    pub(super) is_running: AtomicBool,
    is_disk_full: AtomicBool,
    /// The file may have been opened again since. An old view must then not read pages that were
    /// reused, and redb must not write when that view is dropped.
    pub(super) is_closed: RwLock<bool>,
    /// The size of all pages that were written, and of all files that were replaced. Its increase
    /// during the life of a view estimates the space that the view holds.
    pub(super) written_bytes: AtomicU64,
    /// The number of rows that the running flush has written or deleted.
    pub(super) flushed_rows: AtomicU64,
}

impl FileAccess {
    pub(super) fn new(path: PathBuf) -> Arc<Self> {
        Arc::new(Self { path, ..Self::default() })
    }

    pub(super) fn is_corrupt(&self) -> bool {
        self.corruption.get().is_some()
    }

    /// Fails with the first corruption that was found, if any.
    pub(super) fn check_intact(&self) -> io::Result<()> {
        match self.corruption.get() {
            Some(message) => Err(io::Error::new(io::ErrorKind::InvalidData, message.clone())),
            None => Ok(()),
        }
    }

    /// Marks the file as corrupt, and returns the error that says so.
    pub(super) fn report_corruption(&self, finding: impl fmt::Display) -> io::Error {
        let message = format!("the file {} is corrupt: {finding}", self.path.display());
        self.corruption.get_or_init(|| message.clone());
        io::Error::new(io::ErrorKind::InvalidData, message)
    }

    /// Reads the header of redb as of the last sync.
    pub(super) fn read_header(&self, file: &File) -> io::Result<Vec<u8>> {
        let mut header = vec![0; HEADER_BYTES + CHECKSUM_BYTES];
        self.read(file, page_position(0), &mut header)?;
        let stored = header.split_off(HEADER_BYTES);
        self.verify(0, &header, &stored)?;
        Ok(header)
    }

    pub(super) fn read_pages(&self, file: &File, start: u64, out: &mut [u8]) -> io::Result<()> {
        for part in split_at_segments(start, out.len()) {
            let offset = start + part.start as u64;
            let pages = &mut out[part];
            let mut stored = vec![0; pages.len() / PAGE_BYTES * CHECKSUM_BYTES];
            self.read(file, page_position(offset), pages)?;
            self.read(file, checksum_position(offset), &mut stored)?;
            self.verify(offset, pages, &stored)?;
        }
        Ok(())
    }

    /// Reads bytes that must exist. If the disk cannot return them, they are corrupt.
    fn read(&self, file: &File, position: u64, out: &mut [u8]) -> io::Result<()> {
        self.unless_closed(|| {
            file.read_exact_at(position, out).map_err(|error| match error.kind() {
                _ if is_transient_error(&error) => error,
                io::ErrorKind::UnexpectedEof => {
                    let end = position + out.len() as u64;
                    self.report_corruption(format_args!("it ends before byte {end}"))
                }
                _ => self.report_corruption(format_args!("cannot read byte {position}: {error}")),
            })
        })
    }

    fn verify(&self, offset: u64, pages: &[u8], stored: &[u8]) -> io::Result<()> {
        let computed = checksums(offset, pages);
        let Some(index) = iter::zip(&computed, stored).position(|(left, right)| left != right)
        else {
            return Ok(());
        };
        let position = page_position(offset + (index / CHECKSUM_BYTES * PAGE_BYTES) as u64);
        let finding = format!("the page at byte {position} has a wrong checksum");
        Err(self.report_corruption(finding))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Repeats a system call for as long as its error is transient.
    pub(super) fn retry<T>(&self, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let result = call();
            let is_transient = result.as_ref().is_err_and(is_transient_error);
            if !is_transient || !self.is_running.load(Ordering::Relaxed) {
                return result;
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    fn write(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        if self.is_read_only.load(Ordering::Relaxed) {
            return Err(io::Error::other("the database is read-only"));
        }
        loop {
            let result = self.unless_closed(&write);
            let is_full = result.as_ref().is_err_and(is_disk_full);
            self.is_disk_full.store(is_full, Ordering::Relaxed);
            if !is_full || !self.is_running.load(Ordering::Relaxed) {
                return result;
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    fn unless_closed(&self, mut call: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        self.retry(|| {
            let is_closed = self.is_closed.read();
            if *is_closed { Err(io::Error::other("the database is closed")) } else { call() }
        })
    }
}

#[cfg(test)]
mod tests {
    use redb::StorageBackend;

    use super::*;

    fn open(file: &Arc<File>) -> Backend {
        Backend::new(Arc::clone(file), Arc::default()).unwrap()
    }

    #[test]
    fn pages_span_segments() {
        let backend = open(&Arc::new(tempfile::tempfile().unwrap()));
        for len in [SEGMENT_BYTES, SEGMENT_BYTES + PAGE_BYTES, 3 * SEGMENT_BYTES] {
            backend.set_len(len as u64).unwrap();
            assert_eq!(backend.len().unwrap(), len as u64);
        }
        let mut pages = vec![0; SEGMENT_BYTES + 2 * PAGE_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut pages);
        backend.write((SEGMENT_BYTES - PAGE_BYTES) as u64, &pages).unwrap();

        let mut read = vec![0; SEGMENT_BYTES + PAGE_BYTES];
        backend.read(SEGMENT_BYTES as u64, &mut read).unwrap();
        assert!(read == pages[PAGE_BYTES..]);
        assert!(backend.read(PAGE_BYTES as u64, &mut [0; PAGE_BYTES]).is_err(), "never written");
    }

    #[test]
    fn header_reaches_the_file_only_in_a_sync() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let backend = open(&file);
        backend.write(0, b"old").unwrap();
        backend.sync_data().unwrap();
        backend.write(0, b"new").unwrap();
        assert!(backend.read_header().unwrap().starts_with(b"new"));
        assert!(open(&file).read_header().unwrap().starts_with(b"old"));
        backend.sync_data().unwrap();
        assert!(open(&file).read_header().unwrap().starts_with(b"new"));

        file.write_at(page_position(0), b"N").unwrap();
        assert_eq!(backend.read_header().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn header_is_not_written_after_background_fsync_has_failed() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let mut first_result = Some(Err(io::Error::other("lost")));
        let fsync = FsyncWorker::spawn(move || first_result.take().unwrap_or(Ok(()))).unwrap();
        let backend = Backend { fsync, ..open(&file) };
        backend.fsync.start();
        for _ in 0..2 {
            backend.write(0, b"header").unwrap();
            assert!(backend.sync_data().is_err());
        }
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn failed_read_is_corruption() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let unreadable = File::options().write(true).open(&path).unwrap();
        let access = FileAccess::new("rows.redb".into());
        let error = access.read_pages(&unreadable, 4096, &mut [0; PAGE_BYTES]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let message = access.check_intact().unwrap_err().to_string();
        assert!(message.starts_with("the file rows.redb is corrupt: cannot read byte 8192: "));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs to discard the page cache")]
    fn deferred_header_precedes_next_write() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let backend = open(&file);
        backend.write(0, b"closed").unwrap();
        backend.sync_data().unwrap();
        assert!(backend.defer_header([&b"opened"[..], &[0; HEADER_BYTES - 6]].concat()).unwrap());
        assert!(backend.read_header().unwrap().starts_with(b"opened"));
        assert!(open(&file).read_header().unwrap().starts_with(b"closed"));

        backend.write(0, b"commit").unwrap();
        assert!(open(&file).read_header().unwrap().starts_with(b"opened"));
    }

    #[test]
    fn header_is_not_deferred_if_only_the_cache_had_the_previous_one() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let store_header = |backend: &Backend, header: &[u8]| {
            backend.write(0, header).unwrap();
            backend.sync_data().unwrap();
        };
        let other = open(&file);
        store_header(&other, b"in the cache");
        let fsync = FsyncWorker::spawn(move || {
            store_header(&other, b"on the disk");
            Ok(())
        });
        let backend = Backend { fsync: fsync.unwrap(), ..open(&file) };
        assert!(!backend.defer_header(vec![0; HEADER_BYTES]).unwrap());
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let access = FileAccess { is_running: AtomicBool::new(true), ..FileAccess::default() };
        let mut errors = vec![io::ErrorKind::NotFound, io::ErrorKind::OutOfMemory];
        let result: io::Result<()> = access.retry(|| Err(errors.pop().unwrap().into()));
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
