//! Writes and reads a snapshot directory that belongs to no data directory: a backup.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use jraft_spi::ConfigurationEntry;
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotFiles, SnapshotTable, TABLE_NAME};
use jraft_storage::{Disk, FileSnapshotStorage, RealDisk, encode_table};

const BUFFER_BYTES: usize = 128 << 10;

/// Opens the backup in `dir`, with the checks of a restore.
pub(crate) fn open(dir: &Path) -> io::Result<Arc<dyn SnapshotFiles>> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    FileSnapshotStorage::open_backup(&disk, dir).map_err(io::Error::other)
}

/// Creates the backup `dir`, which ends at `last`. `write_files` calls [`write_file`] for each of
/// its files. After an error, the directory is removed, unless it existed before.
pub(crate) fn create(
    dir: &Path,
    last: ConfigurationEntry,
    write_files: impl FnOnce() -> io::Result<Vec<SnapshotFile>>,
) -> io::Result<()> {
    fs::create_dir(dir).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot create {}: {error}", dir.display()))
    })?;
    let result =
        write_files().and_then(|files| seal(dir, &SnapshotTable { last, files, group: None }));
    if result.is_err() {
        // The first error is the one that explains the failure.
        drop(fs::remove_dir_all(dir));
    }
    result
}

/// Creates and persists the file `name` in `dir`, and returns its entry for the table.
pub(crate) fn write_file(
    dir: &Path,
    name: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<SnapshotFile> {
    let file = File::create_new(dir.join(name))?;
    let file = ChecksumFile { file, checksum: FileChecksum::default() };
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, file);
    write(&mut output)?;
    output.flush()?;

    let ChecksumFile { file, checksum } = output.get_ref();
    file.sync_all()?;
    let size_and_crc = Some(checksum.size_and_crc());
    Ok(SnapshotFile { name: name.to_owned(), size_and_crc, ..SnapshotFile::default() })
}

/// Writes the table. It comes last, because a restore rejects a directory without it.
fn seal(dir: &Path, table: &SnapshotTable) -> io::Result<()> {
    let bytes = encode_table(table).map_err(io::Error::other)?;
    write_file(dir, TABLE_NAME, |output| output.write_all(&bytes))?;
    File::open(dir)?.sync_all()?;
    File::open(dir.join(".."))?.sync_all()
}

/// A file that computes the checksum of what is written to it.
struct ChecksumFile {
    file: File,
    checksum: FileChecksum,
}

impl Write for ChecksumFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.checksum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
