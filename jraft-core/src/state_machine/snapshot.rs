//! Snapshot file access for state machines (SOFAJRaft's `SnapshotWriter` and `SnapshotReader`).

use std::fmt;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::snapshot::{
    CHECKPOINT_FILE, FileChecksum, FileMeta, SnapshotDraft, SnapshotFile, SnapshotFiles,
    SnapshotTable, check_names,
};
use jraft_spi::{ConfigurationEntry, LogId};

use super::digest::Shapes;
use super::error::ApplyError;
use super::hash::CheckDepth;
use super::position::Position;
use crate::sync::panic_text;

type SaveFn = dyn FnOnce(&mut SnapshotWriter<'_>) -> Result<(), ApplyError> + Send;

/// A captured state and the closure that writes it to a snapshot.
///
/// Returned by [`StateMachine::on_snapshot_save`](crate::StateMachine::on_snapshot_save). The
/// closure runs on a background thread while entries continue to be applied.
pub struct SaveSnapshot(Box<SaveFn>);

impl SaveSnapshot {
    /// Wraps `write`, which must own a copy or an encoding of the state.
    pub fn new(
        write: impl FnOnce(&mut SnapshotWriter<'_>) -> Result<(), ApplyError> + Send + 'static,
    ) -> Self {
        Self(Box::new(write))
    }

    /// Runs the closure. Use this in a state machine that wraps another one.
    ///
    /// # Errors
    /// Returns the closure's [`ApplyError`], for example if a file cannot be written.
    pub fn run(self, writer: &mut SnapshotWriter<'_>) -> Result<(), ApplyError> {
        (self.0)(writer)
    }

    /// Like [`Self::run`], but returns a panic of the closure as an error.
    pub(crate) fn run_catching_panic(
        self,
        writer: &mut SnapshotWriter<'_>,
    ) -> Result<(), ApplyError> {
        let result = catch_unwind(AssertUnwindSafe(|| self.run(writer)));
        result.map_err(|panic| ApplyError::new(panic_text(&*panic)))?
    }
}

impl fmt::Debug for SaveSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaveSnapshot")
    }
}

/// Creates the files of a new snapshot. The snapshot takes effect only when all its files are
/// durable.
pub struct SnapshotWriter<'a> {
    /// The storage for the unfinished snapshot.
    draft: &'a mut dyn SnapshotDraft,
    /// Called with the size of each write. Returns an error if the node is shutting down.
    on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    files: Vec<SnapshotFile>,
    /// The size that counts against [`Self::MAX_FILE_META_BYTES`].
    file_meta_bytes: usize,
    /// The first error from flushing a dropped `FileWriter`. `drop` cannot return the error to the
    /// state machine, so `finish` reports it.
    flush_error: Option<io::Error>,
    /// Set for a *hash check*, which hashes the files instead of storing them, in order to compare
    /// this member's state with that of the others.
    pub(crate) hash_check: Option<CheckDepth>,
    /// In a hash check of an `App`, the structs in its state.
    pub(crate) shapes: Shapes,
}

impl<'a> SnapshotWriter<'a> {
    /// The maximum size of the [`FileMeta`] of all files of one snapshot, in bytes (2 MiB).
    ///
    /// A file with metadata counts with the lengths of its name, `user_meta` and `checksum`. The
    /// size is limited because a follower receives all metadata in one message, which gRPC limits
    /// to 4 MiB by default.
    pub const MAX_FILE_META_BYTES: usize = 2 << 20;

    /// Creates a writer for a state hash check.
    pub(crate) fn for_hash_check(
        draft: &'a mut dyn SnapshotDraft,
        on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
        depth: CheckDepth,
    ) -> Self {
        Self { hash_check: Some(depth), ..Self::new(draft, on_write) }
    }

    /// Returns `true` if the files are hashed instead of stored. The hash is used to compare this
    /// member's state with that of the others.
    pub const fn is_hash_check(&self) -> bool {
        self.hash_check.is_some()
    }

    pub(crate) fn new(
        draft: &'a mut dyn SnapshotDraft,
        on_write: &'a (dyn Fn(usize) -> io::Result<()> + Sync),
    ) -> Self {
        Self {
            draft,
            on_write,
            files: Vec::new(),
            file_meta_bytes: 0,
            flush_error: None,
            hash_check: None,
            shapes: Shapes::default(),
        }
    }

    /// Writes the file `name` with the contents `bytes`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] if `name` is not a valid path inside the snapshot.
    /// Also fails if the name is already used, the disk is full or fails, or the node shuts down.
    pub fn write(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.create(name)?;
        file.write_all(bytes)?;
        file.flush()
    }

    /// Creates the file `name` and returns a buffered writer. Dropping the writer completes the
    /// file.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] if `name` is not a valid path inside the snapshot.
    /// Also fails if the name is already used or the file cannot be created.
    pub fn create(&mut self, name: &str) -> io::Result<FileWriter<'_>> {
        check_application_file(name)?;
        self.create_unchecked(name)
    }

    /// Makes this snapshot a checkpoint of a database that has persisted `position`.
    pub(crate) fn write_checkpoint_file(&mut self, position: Position) -> io::Result<()> {
        self.create_unchecked(CHECKPOINT_FILE)?.write_all(&position.to_bytes())
    }

    fn create_unchecked(&mut self, name: &str) -> io::Result<FileWriter<'_>> {
        let file = ChecksumWriter {
            file: self.draft.create(name)?,
            on_write: self.on_write,
            checksum: FileChecksum::default(),
        };
        let files = &mut self.files;
        let flush_error = &mut self.flush_error;
        let name = name.to_owned();
        Ok(FileWriter {
            file: io::BufWriter::with_capacity(BUFFER_BYTES, file),
            name,
            files,
            flush_error,
        })
    }

    /// Returns the snapshot directory, or `None` if the snapshot is not stored in a file system.
    ///
    /// Use this if a database writes its own checkpoint, and register each file with [`Self::add`].
    /// A hard link to one of the database's files is sufficient if that file is never modified in
    /// place. Deleting the snapshot does not damage the database's file: this library normally
    /// truncates a snapshot file before deleting it, but not if the file has other hard links.
    pub fn dir(&self) -> Option<&Path> {
        self.draft.dir()
    }

    /// Registers a file that was created in [`Self::dir`], and reads it once to compute its
    /// checksum.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] if `name` is not a valid path inside the snapshot.
    /// Also fails if the file does not exist or cannot be read.
    pub fn add(&mut self, name: &str) -> io::Result<()> {
        check_application_file(name)?;
        let size_and_crc = Some(FileChecksum::from_reader(self.draft.read(name)?)?);
        self.files.push(SnapshotFile {
            name: name.to_owned(),
            size_and_crc,
            ..SnapshotFile::default()
        });
        Ok(())
    }

    /// Attaches `meta` to the file `name`, and replaces any metadata that the file had.
    ///
    /// Call this after [`write`](Self::write), [`create`](Self::create) or [`add`](Self::add). The
    /// state machine that loads the snapshot gets the value from [`SnapshotReader::file_meta`].
    /// Corresponds to the second argument of SOFAJRaft's `SnapshotWriter.addFile`.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::snapshot::{FileMeta, SnapshotWriter};
    /// # fn save(writer: &mut SnapshotWriter<'_>, state: &[u8]) -> std::io::Result<()> {
    /// writer.write("state", state)?;
    /// let meta = FileMeta { user_meta: Some("format 2".into()), checksum: None };
    /// writer.set_file_meta("state", meta)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the snapshot has no such file yet, and
    /// [`io::ErrorKind::InvalidInput`] if the metadata of all files would exceed
    /// [`Self::MAX_FILE_META_BYTES`]. The snapshot is unchanged in both cases.
    pub fn set_file_meta(&mut self, name: &str, meta: FileMeta) -> io::Result<()> {
        // The search starts at the end, because the file is usually the one that was added last.
        let Some(file) = self.files.iter_mut().rfind(|file| file.name == name) else {
            let text = format!("the snapshot has no file {name:?}: add it before its metadata");
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        };
        let other_bytes = self.file_meta_bytes - file_meta_bytes(name, &file.meta);
        let total_bytes = other_bytes + file_meta_bytes(name, &meta);
        if total_bytes > Self::MAX_FILE_META_BYTES {
            return Err(invalid_input(format!(
                "cannot set the metadata of {name:?}: the snapshot would have {total_bytes} bytes \
                 of file metadata, and the limit is {}",
                Self::MAX_FILE_META_BYTES
            )));
        }
        self.file_meta_bytes = total_bytes;
        file.meta = meta;
        Ok(())
    }

    /// Returns the list of files, or an error if one is incomplete or the names conflict.
    pub(crate) fn finish(self) -> io::Result<Vec<SnapshotFile>> {
        if let Some(error) = self.flush_error {
            return Err(error);
        }
        check_names(self.files.iter().map(|file| file.name.as_str())).map_err(invalid_input)?;
        Ok(self.files)
    }
}

fn file_meta_bytes(name: &str, meta: &FileMeta) -> usize {
    if meta.is_empty() {
        return 0;
    }
    let user_meta_bytes = meta.user_meta.as_ref().map_or(0, Bytes::len);
    let checksum_bytes = meta.checksum.as_ref().map_or(0, String::len);
    name.len() + user_meta_bytes + checksum_bytes
}

fn check_application_file(name: &str) -> io::Result<()> {
    if name == CHECKPOINT_FILE {
        return Err(invalid_input(format!("the name {name:?} is reserved for checkpoints")));
    }
    check_names([name].into_iter()).map_err(invalid_input)
}

fn invalid_input(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

/// A buffered writer for one snapshot file, returned by [`SnapshotWriter::create`].
pub struct FileWriter<'a> {
    file: io::BufWriter<ChecksumWriter<'a>>,
    name: String,
    files: &'a mut Vec<SnapshotFile>,
    flush_error: &'a mut Option<io::Error>,
}

/// A writer that computes a checksum and reports the size of each write.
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
        let size_and_crc = Some(self.file.get_ref().checksum.size_and_crc());
        let name = std::mem::take(&mut self.name);
        self.files.push(SnapshotFile { name, size_and_crc, ..SnapshotFile::default() });
    }
}

/// A snapshot to load. The checksums of its files have already been verified.
pub struct SnapshotReader {
    files: Arc<dyn SnapshotFiles>,
}

impl SnapshotReader {
    pub(crate) fn new(files: Arc<dyn SnapshotFiles>) -> Self {
        Self { files }
    }

    /// Returns the snapshot's metadata: its list of files, and `last`, which holds the ID of the
    /// last included entry and the configuration at that entry.
    fn table(&self) -> &SnapshotTable {
        self.files.table()
    }

    /// Returns the ID of the last entry that the snapshot includes.
    pub fn last(&self) -> LogId {
        self.table().last.id
    }

    /// Returns the configuration as of the last included entry.
    pub fn members(&self) -> &ConfigurationEntry {
        // The table's `last` field holds both the last log ID and the configuration.
        &self.table().last
    }

    /// Returns the names of the snapshot's files.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.table().files.iter().map(|file| file.name.as_str())
    }

    pub(crate) fn has_file(&self, name: &str) -> bool {
        self.table().find(name).is_some()
    }

    /// Returns the metadata that was attached to the file `name` when the snapshot was saved.
    ///
    /// It is [empty](FileMeta::is_empty) unless the state machine has called
    /// [`SnapshotWriter::set_file_meta`] or, in Java, `addFile` with metadata. Corresponds to
    /// SOFAJRaft's `SnapshotReader.getFileMeta`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the snapshot has no such file.
    pub fn file_meta(&self, name: &str) -> io::Result<&FileMeta> {
        Ok(&self.find(name)?.meta)
    }

    fn find(&self, name: &str) -> io::Result<&SnapshotFile> {
        self.table().find(name).ok_or_else(|| {
            let text = format!("the snapshot at {} has no file {name:?}", self.last());
            io::Error::new(io::ErrorKind::NotFound, text)
        })
    }

    /// Reads the entire file `name`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the snapshot has no such file, or the error of the
    /// read.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut self.open(name)?, &mut bytes)?;
        Ok(bytes)
    }

    /// Opens the file `name` for buffered reading.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the snapshot has no such file.
    pub fn open(&self, name: &str) -> io::Result<FileReader> {
        self.find(name)?;
        let file = FileCursor { files: Arc::clone(&self.files), name: name.to_owned(), offset: 0 };
        Ok(FileReader(io::BufReader::with_capacity(BUFFER_BYTES, file)))
    }

    /// Returns the snapshot directory, or `None` if the snapshot is not stored in a file system.
    ///
    /// Do not modify the files. They are truncated and deleted when a newer snapshot replaces this
    /// one, so copy or hard-link those that you need for longer.
    pub fn dir(&self) -> Option<&Path> {
        self.files.dir()
    }
}

/// A buffered reader for one snapshot file, returned by [`SnapshotReader::open`].
pub struct FileReader(io::BufReader<FileCursor>);

struct FileCursor {
    files: Arc<dyn SnapshotFiles>,
    name: String,
    offset: u64,
}

impl io::Read for FileCursor {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.files.read_at(&self.name, self.offset, buf)?;
        self.offset += len as u64;
        Ok(len)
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

const BUFFER_BYTES: usize = 128 << 10;
