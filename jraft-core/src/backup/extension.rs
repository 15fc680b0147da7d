//! Advances the backup of a group to a later entry, by giving it a [log](log_file).

use std::io;
use std::path::PathBuf;

use jraft_spi::message::SupportedVersions;
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotTable};
use jraft_spi::{EntryType, LogId, LogIndex};

use crate::command::{Payload, decode_payload};
use crate::service::admin::archive::Batch;
use crate::service::backup_dir::{Disk, write_table};
use crate::state_machine::LIBRARY_STATE_FILE;
use crate::state_machine::log_file::{self, LOG_FILE};

/// A backup to which entries are being added. All methods block.
///
/// It keeps no file open, because the backup of a cluster extends up to 1,024 at a time.
#[derive(Debug)]
pub struct Extension {
    dir: PathBuf,
    table: SnapshotTable,
    /// The last entry that the backup had before.
    state_index: LogIndex,
    log_checksum: FileChecksum,
    raised_versions: Option<SupportedVersions>,
}

impl Extension {
    /// Starts to extend the backup in `dir`, which has `table`.
    ///
    /// # Errors
    /// Fails if it has a log already.
    pub fn new(dir: PathBuf, table: SnapshotTable) -> io::Result<Self> {
        if table.find(LOG_FILE).is_some() {
            return Err(io::Error::other("the backup has a log already"));
        }
        let state_index = table.last.id.index;
        let log_checksum = FileChecksum::default();
        Ok(Self { dir, table, state_index, log_checksum, raised_versions: None })
    }

    /// Returns the last entry so far.
    pub const fn last(&self) -> LogId {
        self.table.last.id
    }

    /// Returns the versions that the added entries have recorded last, if any have.
    pub const fn raised_versions(&self) -> Option<SupportedVersions> {
        self.raised_versions
    }

    /// Adds the entries of `batch` that follow [`last`](Self::last), up to `end`.
    ///
    /// # Errors
    /// Fails with `InvalidData` if `batch` does not continue the backup, and on an I/O error.
    pub fn append(&mut self, disk: &dyn Disk, batch: &Batch, end: LogIndex) -> io::Result<()> {
        let is_typed = self.table.find(LIBRARY_STATE_FILE).is_some();
        let mut bytes = Vec::new();
        let mut previous = batch.after();
        for entry in batch.entries().take_while(|entry| entry.id.index <= end) {
            let predecessor = std::mem::replace(&mut previous, entry.id);
            if entry.id.index <= self.last().index {
                continue;
            }
            if predecessor != self.last() {
                let message = format!("its entry {} does not follow {}", entry.id, self.last());
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            self.table.last.id = entry.id;
            if entry.kind != EntryType::Data {
                continue;
            }
            log_file::write_entry(&mut bytes, &entry)?;
            if is_typed && let Ok(Payload::Versions { versions, .. }) = decode_payload(&entry.data)
            {
                self.raised_versions = Some(versions);
            }
        }
        if bytes.is_empty() { Ok(()) } else { self.write_log(disk, &bytes) }
    }

    fn write_log(&mut self, disk: &dyn Disk, entries: &[u8]) -> io::Result<()> {
        let path = self.dir.join(LOG_FILE);
        let (len, _) = self.log_checksum.size_and_crc();
        let mut bytes = Vec::new();
        if len == 0 {
            disk.create(&path)?;
            log_file::write_state_index(&mut bytes, self.state_index)?;
        }
        bytes.extend_from_slice(entries);
        self.log_checksum.update(&bytes);
        disk.open(&path)?.write_at(len, &bytes)
    }

    /// Persists the log, and replaces the table. Returns the new one.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn finish(mut self, disk: &dyn Disk) -> io::Result<SnapshotTable> {
        if let size_and_crc @ (1.., _) = self.log_checksum.size_and_crc() {
            disk.open(&self.dir.join(LOG_FILE))?.sync_data()?;
            let name = LOG_FILE.to_owned();
            let size_and_crc = Some(size_and_crc);
            self.table.files.push(SnapshotFile { name, size_and_crc, ..SnapshotFile::default() });
        }
        write_table(disk, &self.dir, &self.table)?;
        Ok(self.table)
    }
}
