//! Takes and verifies backups. This is what `jraft-admin backup` runs.
//!
//! The backup of a group is a directory with the files of a snapshot and their checksums. A new
//! group starts from it with [`recover_from`](crate::RaftGroupBuilder::recover_from).
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use jraft_core::{Runtime, backup};
//!
//! let runtime = Runtime::new()?;
//! let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081".parse()?;
//! let target = backup::Target::create(&runtime, "backups/monday").await?;
//! target.download_group(&"counter".parse()?, &members).await?;
//! target.complete().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The leader of an `App` or a `StoredApp` streams its state, and needs no disk space for a copy.
//! That of a `StateMachine` first saves an ordinary snapshot. A backup that would take the space
//! which the group's clients need fails instead. For a group without a running member, use
//! `jraft-admin backup --from`.

mod description;
pub(crate) mod download;
pub(crate) mod extension;
pub(crate) mod json;
pub(crate) mod stopped;
pub(crate) mod target;

use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::Arc;

use jraft_spi::Status;
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotTable};
use jraft_spi::storage::StorageError;

pub use self::description::{BackupKind, Description, describe};
pub use self::target::Target;
use crate::service::Runtime;
use crate::service::backup_dir::{self, Disk, FileStream, with_path};
use crate::service::counted::Counted;

/// Receives the number of bytes that were processed since its last call. It must not block.
pub type OnBytes = Arc<dyn Fn(u64) + Send + Sync>;

/// Why a backup could not be taken, or is not intact.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A local file or directory cannot be used, or is corrupt.
    #[error(transparent)]
    Local(#[from] io::Error),
    /// A group has no leader, has denied the request, needs the disk space that the backup holds,
    /// or its transfer keeps failing.
    #[error("{}", .0.message())]
    Remote(Status),
}

impl From<StorageError> for BackupError {
    fn from(error: StorageError) -> Self {
        Self::Local(io::Error::other(error))
    }
}

/// Returns the list of files of the backup in `dir`, without reading them.
///
/// # Errors
/// Fails if `dir` is not the complete backup of one group.
pub async fn read_table(
    runtime: &Runtime,
    dir: impl Into<PathBuf>,
) -> Result<SnapshotTable, BackupError> {
    let dir = dir.into();
    let disk = runtime.disk();
    let read = move |_: &dyn Disk| {
        target::check_not_interrupted(&*disk, &dir)?;
        backup_dir::read_table(&disk, &dir)
    };
    Ok(runtime.with_disk(read).await??)
}

/// Reads the whole backup in `dir`, checks the size and the checksum of each file, and returns
/// their list. This needs no running group.
///
/// # Errors
/// Fails like [`read_table`], and names the first file that is missing or corrupt.
pub async fn verify(
    runtime: &Runtime,
    dir: impl Into<PathBuf>,
    on_bytes: OnBytes,
) -> Result<SnapshotTable, BackupError> {
    let dir = dir.into();
    let table = read_table(runtime, &dir).await?;
    let verify = move |disk: &dyn Disk| {
        for file in &table.files {
            let path = dir.join(&file.name);
            let opened = disk.open_read_only(&path).map(FileStream::new);
            let result = opened.and_then(|input| verify_file(input, file, &on_bytes));
            result.map_err(|error| with_path(&error, &path))?;
        }
        description::read_manifest(disk, &dir)?;
        Ok(table)
    };
    runtime.with_disk(verify).await?
}

fn verify_file(input: FileStream, file: &SnapshotFile, on_bytes: &OnBytes) -> io::Result<()> {
    let input = BufReader::with_capacity(1 << 20, Counted { inner: input, on_bytes: &**on_bytes });
    let (bytes, crc) = FileChecksum::from_reader(input)?;
    let problem = match file.size_and_crc {
        Some(expected) if expected == (bytes, crc) => return Ok(()),
        Some((expected, _)) if expected == bytes => "is corrupt: wrong checksum".to_owned(),
        Some((expected, _)) => format!("is corrupt: it has {bytes} bytes instead of {expected}"),
        None => "cannot be verified, because SOFAJRaft records no checksums".to_owned(),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("the file {problem}")))
}
