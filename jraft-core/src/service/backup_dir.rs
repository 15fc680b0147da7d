//! Writes and reads a snapshot directory that belongs to no data directory: a backup.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::snapshot::{
    FileChecksum, MAX_FILES, SnapshotFile, SnapshotFiles, SnapshotTable, TABLE_NAME, check_names,
};
use jraft_spi::{ConfigurationEntry, GroupId};
pub(crate) use jraft_storage::{
    DataDirEngine, DatabaseDir, Disk, DiskLock, FileStream, MACHINE_FILE, platform::private_dir,
};
use jraft_storage::{DiskFile, FileSnapshotStorage, RealDisk, encode_table};

use crate::state_machine::{DATABASE_FILE, OpenExport};

const BUFFER_BYTES: usize = 128 << 10;

pub(crate) fn real_disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk::new())
}

/// Opens the backup in `dir`, with the checks of a restore.
pub(crate) fn open(dir: &Path) -> io::Result<Arc<dyn SnapshotFiles>> {
    FileSnapshotStorage::open_backup(&real_disk(), dir).map_err(io::Error::other)
}

/// Reads the table of the backup in `dir`, and none of its other files.
pub(crate) fn read_table(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<SnapshotTable> {
    FileSnapshotStorage::read_backup_table(disk, dir).map_err(io::Error::other)
}

/// Durably creates or replaces the table of the backup in `dir`.
pub(crate) fn write_table(disk: &dyn Disk, dir: &Path, table: &SnapshotTable) -> io::Result<()> {
    let bytes = encode_table(table).map_err(io::Error::other)?;
    disk.replace_file(&dir.join(TABLE_NAME), &bytes).map_err(io::Error::other)
}

/// Returns the future that opens the database file of the backup in `dir`.
pub(super) fn open_export(disk: Arc<dyn Disk>, dir: &Path) -> OpenExport {
    let path = dir.join(DATABASE_FILE);
    Box::pin(async move {
        let file = disk.open_read_only(&path).map_err(|error| with_path(&error, &path))?;
        Ok(Box::new(FileStream::new(file)) as _)
    })
}

pub(crate) fn with_path(error: &io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the files of a backup, one after the other. All methods block.
pub(crate) struct BackupWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: Vec<SnapshotFile>,
    current: Option<OpenFile>,
}

struct OpenFile {
    name: String,
    file: Arc<dyn DiskFile>,
    output: BufWriter<FileStream>,
    checksum: FileChecksum,
}

impl BackupWriter {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, files: Vec::new(), current: None }
    }

    /// Persists the current file, and creates the one that the next writes go to.
    pub(crate) fn start_file(&mut self, name: &str) -> io::Result<()> {
        self.end_file()?;
        // The name may come from the network.
        check_names([name].into_iter()).map_err(io::Error::other)?;
        if self.files.len() >= MAX_FILES {
            return Err(io::Error::other(format!("a snapshot has at most {MAX_FILES} files")));
        }
        let path = self.dir.join(name);
        let parent = path.parent().expect("the path ends with a name");
        self.disk.create_dir_durable(parent).map_err(io::Error::other)?;
        let file = self.disk.create(&path)?;
        self.disk.sync_dir(parent)?;

        let output = BufWriter::with_capacity(BUFFER_BYTES, FileStream::new(Arc::clone(&file)));
        let checksum = FileChecksum::default();
        self.current = Some(OpenFile { name: name.to_owned(), file, output, checksum });
        Ok(())
    }

    /// Persists the current file, and gives each file so far the metadata that it has in `source`.
    pub(crate) fn copy_file_meta(&mut self, source: &SnapshotTable) -> io::Result<()> {
        self.end_file()?;
        let meta_by_name: BTreeMap<_, _> =
            source.files.iter().map(|file| (&file.name, &file.meta)).collect();
        for file in &mut self.files {
            if let Some(&meta) = meta_by_name.get(&file.name) {
                file.meta = meta.clone();
            }
        }
        Ok(())
    }

    /// Writes the table. It comes last, because a restore rejects a directory without it. Only the
    /// group with the name `group` can restore the backup, or any if that is `None`.
    pub(crate) fn finish(
        &mut self,
        last: ConfigurationEntry,
        group: Option<GroupId>,
    ) -> io::Result<SnapshotTable> {
        self.end_file()?;
        let table = SnapshotTable { last, files: std::mem::take(&mut self.files), group };
        write_table(&*self.disk, &self.dir, &table)?;
        Ok(table)
    }

    fn end_file(&mut self) -> io::Result<()> {
        let Some(OpenFile { name, file, mut output, checksum }) = self.current.take() else {
            return Ok(());
        };
        output.flush()?;
        file.sync_data()?;
        let size_and_crc = Some(checksum.size_and_crc());
        self.files.push(SnapshotFile { name, size_and_crc, ..SnapshotFile::default() });
        Ok(())
    }
}

impl Write for BackupWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let file = self.current.as_mut().ok_or_else(|| io::Error::other("no file is started"))?;
        file.output.write_all(bytes)?;
        file.checksum.update(bytes);
        Ok(bytes.len())
    }

    /// Does nothing, because a file is flushed when it ends.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
