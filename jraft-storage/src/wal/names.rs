//! The `GROUPS` file, a copy of the numbers and names of the groups in the log.
//!
//! If corruption destroys the record that created a group, the log cannot distinguish it
//! from a new one, which would bootstrap with an empty state. The file lists only groups whose
//! creation is durable, so a crash cannot leave it ahead of the log. The writer asserts this
//! before it replaces the file. The test `no_damage_makes_stored_group_look_new` checks the effect.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::GroupId;
use jraft_spi::storage::StorageError;

use super::record::{Fields, MALFORMED, RecordError, push_bytes, to_u32};
use crate::disk::{Context, Disk, read_or_fill, replace_atomically};

/// The name of each group, by its number.
pub(super) type Names = BTreeMap<u32, GroupId>;

/// The `GROUPS` file of a data directory.
pub(super) struct NamesFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory_id: u64,
}

impl NamesFile {
    /// Returns the file of the data directory `dir`. Performs no I/O.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, directory_id: u64) -> Self {
        Self { disk, path: dir.join(GROUPS), directory_id }
    }

    /// Returns `None` if the file is missing, corrupt, or from another directory.
    pub(super) fn read(&self) -> Result<Option<Names>, StorageError> {
        let path = &self.path;
        if !self.disk.exists(path).context("stat", path)? {
            return Ok(None);
        }
        let file = self.disk.open(path).context("open", path)?;
        let mut bytes = vec![0; file.size().context("stat", path)?.min(MAX_BYTES) as usize];
        read_or_fill(&*file, /* offset */ 0, &mut bytes).context("read", path)?;
        Ok(self.decode(&bytes).ok())
    }

    /// Replaces the file atomically and durably.
    pub(super) fn write(&self, names: &Names) -> Result<(), StorageError> {
        let mut bytes = self.directory_id.to_le_bytes().to_vec();
        bytes.extend(to_u32(names.len()).to_le_bytes());
        for (number, name) in names {
            bytes.extend(number.to_le_bytes());
            push_bytes(&mut bytes, name.as_str().as_bytes());
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        replace_atomically(&*self.disk, &self.path, &bytes)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Names, RecordError> {
        let (content, checksum) = bytes.split_last_chunk().ok_or(MALFORMED)?;
        let mut fields = Fields(content);
        let is_intact = crc32fast::hash(content).to_le_bytes() == *checksum;
        if !is_intact || fields.u64()? != self.directory_id {
            return Err(MALFORMED.into());
        }
        let names = fields.list(|group| {
            let number = group.u32()?;
            let name = group.text()?.parse().map_err(|_| MALFORMED)?;
            Ok((number, name))
        })?;
        Ok(names.into_iter().collect())
    }
}

/// The name of the file.
pub(super) const GROUPS: &str = "GROUPS";
/// Limits the memory for a file that something else has replaced. Far larger than a valid one.
const MAX_BYTES: u64 = 1 << 28;
