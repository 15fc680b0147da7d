//! What a state machine writes its snapshots to, and reads them from (`SnapshotWriter`, `SnapshotReader`).

use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use jraft_spi::snapshot::{
    FileChecksum, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotTable, check_names,
};
use jraft_spi::{ConfigurationEntry, LogId};

use super::error::ApplyError;

type SaveFn = dyn FnOnce(&mut SnapshotWriter<'_>) -> Result<(), ApplyError> + Send;

/// The state of a state machine at one moment, and how to write it down. It runs on a thread of its own, while entries go on being
/// applied.
pub struct SaveSnapshot(Box<SaveFn>);

impl SaveSnapshot {
    /// `write` owns what it writes: a copy of the state, or its encoding.
    pub fn new(
        write: impl FnOnce(&mut SnapshotWriter<'_>) -> Result<(), ApplyError> + Send + 'static,
    ) -> Self {
        Self(Box::new(write))
    }

    /// Writes it down: for a state machine that has another one within it.
    ///
    /// # Errors
    /// A file cannot be written, or the state has no encoding.
    pub fn run(self, writer: &mut SnapshotWriter<'_>) -> Result<(), ApplyError> {
        (self.0)(writer)
    }
}

impl fmt::Debug for SaveSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaveSnapshot")
    }
}

/// Takes the files of a new snapshot. They count when all of them are on the disk, and not before.
pub struct SnapshotWriter<'a> {
    draft: &'a mut dyn SnapshotDraft,
    /// Told of all bytes that are written; fails when the node ends.
    on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    files: Vec<SnapshotFile>,
    /// Why a file is not complete. A state machine may not look at the result of each write.
    flush_error: Option<io::Error>,
    /// Whether the state is only compared with that of other members.
    is_hash_check: bool,
}

impl<'a> SnapshotWriter<'a> {
    /// For a state of which only its checksums matter.
    pub(crate) fn for_hash_check(
        draft: &'a mut dyn SnapshotDraft,
        on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    ) -> Self {
        Self { is_hash_check: true, ..Self::new(draft, on_write) }
    }

    /// Whether the state is only compared with that of other members ([`CliService::check_hash`](crate::admin::CliService::check_hash)), and not kept.
    pub const fn is_hash_check(&self) -> bool {
        self.is_hash_check
    }

    pub(crate) fn new(
        draft: &'a mut dyn SnapshotDraft,
        on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    ) -> Self {
        Self { draft, on_write, files: Vec::new(), flush_error: None, is_hash_check: false }
    }

    /// Writes a whole file.
    ///
    /// # Errors
    /// The name leads out of the snapshot or is taken, the disk is full or fails, the node ends.
    pub fn write(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.create(name)?;
        file.write_all(bytes)?;
        file.flush()
    }

    /// Makes a file, to be written piece by piece. It is complete when the writer is dropped. Small pieces are gathered.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn create(&mut self, name: &str) -> io::Result<FileWriter<'_>> {
        check_names([name].into_iter()).map_err(invalid)?;
        let file = ChecksumWriter {
            file: self.draft.create(name)?,
            on_write: self.on_write,
            checksum: FileChecksum::default(),
        };
        let files = &mut self.files;
        let flush_error = &mut self.flush_error;
        let name = name.to_owned();
        Ok(FileWriter { file: io::BufWriter::with_capacity(BUFFER_BYTES, file), name, files, flush_error })
    }

    /// The directory of the snapshot, for a state machine that makes its files itself, as databases do. Nothing if the snapshot is not
    /// kept in the file system. Each of these files must be named with [`Self::add`].
    ///
    /// A hard link to a live file is enough if that file is never changed in place. The library leaves files with other names as they are.
    pub fn dir(&self) -> Option<&Path> {
        self.draft.dir()
    }

    /// Adds a file that was made in [`Self::dir`]. It is read once, for its checksum.
    ///
    /// # Errors
    /// There is no such file, or it cannot be read.
    pub fn add(&mut self, name: &str) -> io::Result<()> {
        check_names([name].into_iter()).map_err(invalid)?;
        let content = Some(FileChecksum::from_reader(self.draft.read(name)?)?);
        self.files.push(SnapshotFile {
            name: name.to_owned(),
            size_and_crc: content,
            ..SnapshotFile::default()
        });
        Ok(())
    }

    /// All files, if they are complete.
    pub(crate) fn finish(self) -> io::Result<Vec<SnapshotFile>> {
        if let Some(error) = self.flush_error {
            return Err(error);
        }
        check_names(self.files.iter().map(|file| file.name.as_str())).map_err(invalid)?;
        Ok(self.files)
    }
}

fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

/// Writes a file of a snapshot.
pub struct FileWriter<'a> {
    file: io::BufWriter<ChecksumWriter<'a>>,
    name: String,
    files: &'a mut Vec<SnapshotFile>,
    flush_error: &'a mut Option<io::Error>,
}

/// Counts and sums up what reaches the file.
struct ChecksumWriter<'a> {
    file: Box<dyn Write + Send>,
    on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    checksum: FileChecksum,
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.checksum.update(&bytes[..written]);
        (self.on_write)(written)?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Write for FileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for FileWriter<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.file.flush() {
            self.flush_error.get_or_insert(error);
        }
        let content = Some(self.file.get_ref().checksum.size_and_crc());
        let name = std::mem::take(&mut self.name);
        self.files.push(SnapshotFile { name, size_and_crc: content, ..SnapshotFile::default() });
    }
}

/// A snapshot to be loaded. Its files were checked before.
pub struct SnapshotReader {
    files: Arc<dyn SnapshotFiles>,
}

impl SnapshotReader {
    pub(crate) fn new(files: Arc<dyn SnapshotFiles>) -> Self {
        Self { files }
    }

    fn table(&self) -> &SnapshotTable {
        self.files.table()
    }

    /// The last entry that the snapshot holds.
    pub fn last(&self) -> LogId {
        self.table().last.id
    }

    /// The members of the group after that entry.
    pub fn members(&self) -> &ConfigurationEntry {
        &self.table().last
    }

    /// The names of the files.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.table().files.iter().map(|file| file.name.as_str())
    }

    /// Reads a whole file.
    ///
    /// # Errors
    /// There is no such file, or it cannot be read.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut self.open(name)?, &mut bytes)?;
        Ok(bytes)
    }

    /// Reads a file piece by piece. Small pieces are read ahead.
    ///
    /// # Errors
    /// There is no such file.
    pub fn open(&self, name: &str) -> io::Result<FileReader> {
        if self.table().find(name).is_none() {
            let text = format!("the snapshot up to {} has no file {name:?}", self.last());
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let file = FileCursor { files: Arc::clone(&self.files), name: name.to_owned(), offset: 0 };
        Ok(FileReader(io::BufReader::with_capacity(BUFFER_BYTES, file)))
    }

    /// The directory of the snapshot, if it is kept in the file system. Its files must stay as they are.
    ///
    /// A newer snapshot replaces this one, and its files are then emptied and removed. Copy or hard-link what you need longer.
    pub fn dir(&self) -> Option<&Path> {
        self.files.dir()
    }
}

/// Reads a file of a snapshot.
pub struct FileReader(io::BufReader<FileCursor>);

struct FileCursor {
    files: Arc<dyn SnapshotFiles>,
    name: String,
    offset: u64,
}

impl io::Read for FileCursor {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.files.read_at(&self.name, self.offset, buf)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl io::Read for FileReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(buf)
    }
}

impl io::BufRead for FileReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.0.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.0.consume(amount);
    }
}

macro_rules! debug_by_name {
    ($($type:ty),+) => {
        $(impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($type))
            }
        })+
    };
}

debug_by_name!(SnapshotWriter<'_>, FileWriter<'_>, SnapshotReader, FileReader);

/// Bytes that are written or read at a time.
const BUFFER_BYTES: usize = 128 << 10;
