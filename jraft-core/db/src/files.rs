//! What both stores need for their files: a lock, and the fields of an export.

use std::fs::{File, TryLockError};
use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use jraft_core::internal::Format;
use jraft_core::internal::platform::{open_dir, private_file};

/// An import commits after this many bytes, because a transaction is held in memory.
#[cfg(feature = "rows")]
pub(crate) const IMPORT_BATCH_BYTES: usize = 1 << 20;
/// The file that is locked in place of its directory, which Windows cannot lock.
const LOCK_FILE: &str = "LOCK";
/// How long to wait for a database that is being closed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// An exclusive lock on the directory of a database.
#[derive(Debug)]
pub(crate) struct DirLock {
    dir: File,
    _locked_file: File,
}

impl DirLock {
    pub(crate) fn acquire(path: &Path) -> io::Result<Self> {
        let dir = open_dir(path)?;
        let file = private_file().create(true).truncate(false).open(path.join(LOCK_FILE))?;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { dir, _locked_file: file }),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(_) if Instant::now() < deadline => std::thread::sleep(LOCK_TIMEOUT / 1000),
                Err(_) => return Err(io::Error::other("another member is using it")),
            }
        }
    }

    /// Persists the names of the directory's files.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.dir.sync_all()
    }
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Keeps an I/O error, such as `EINVAL`, from having the kind with which a store reports that a
/// replay has another effect than on the leader.
pub(crate) fn not_diverged(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::InvalidInput { io::Error::other(error) } else { error }
}

/// Writes a length of four bytes, and then `bytes`.
pub(crate) fn write_field(output: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    output.write_all(&len.to_be_bytes())?;
    output.write_all(bytes)
}

pub(crate) fn read_field(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let len = u32::from_be_bytes(read_array(input)?) as usize;
    // A corrupt length must not cause a large allocation.
    let mut bytes = Vec::with_capacity(len.min(1 << 16));
    input.take(len as u64).read_to_end(&mut bytes)?;
    if bytes.len() == len { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Removes a field from the start of `input`, without a copy. Returns `None` if it is truncated.
pub(crate) fn take_field<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = input.split_first_chunk()?;
    *input = rest;
    input.split_off(..u32::from_be_bytes(*len) as usize)
}

pub(crate) fn read_array<const N: usize>(input: &mut dyn BufRead) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The first line of an export, such as `jraft rows 1`.
pub(crate) struct ExportHeader {
    pub(crate) store: &'static str,
    pub(crate) format: Format,
}

impl ExportHeader {
    pub(crate) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        writeln!(output, "jraft {} {}", self.store, self.format.newest())
    }

    /// Reads the line, and fails unless this build of the store can import the rest.
    pub(crate) fn check(&self, input: &mut dyn BufRead) -> io::Result<()> {
        let mut line = Vec::new();
        input.take(64).read_until(b'\n', &mut line)?;
        let found = String::from_utf8_lossy(&line);
        let expected = format!("jraft {} ", self.store);
        let version = found.strip_prefix(&expected).and_then(|rest| rest.strip_suffix('\n'));
        let Some(Ok(version)) = version.map(str::parse::<u32>) else {
            return Err(io::Error::other(format!(
                "the data is from another store: expected the format {expected:?}, found {found:?}"
            )));
        };
        self.format.check(version).map_err(io::Error::other)
    }
}
