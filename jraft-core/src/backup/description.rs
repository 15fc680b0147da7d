//! Records when and how a backup was taken.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use jraft_consensus::peer_reports::versions::FIRST_PROTOCOL_VERSION;
use jraft_spi::env::Env;
use jraft_spi::format::Format;
use jraft_spi::snapshot::TABLE_NAME;
use jraft_spi::storage::StorageError;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::json::{decode_json, encode_json};
use crate::command::versions_in;
use crate::service::Runtime;
use crate::service::backup_dir::{Disk, with_path};
use crate::state_machine::LIBRARY_STATE_FILE;

/// The file in the backup of a group. A restore ignores it.
const MANIFEST: &str = "jraft.manifest.json";
const FORMAT: Format = Format::new("manifest of a group's backup", 1..=1);
const MAX_MANIFEST_BYTES: u64 = 1 << 20;
/// More than the table of a snapshot can take.
const MAX_TABLE_BYTES: u64 = 1 << 31;
/// The library's state has its versions within this many bytes.
const VERSIONS_BYTES: usize = 64;

/// When and how a backup was taken. `Display` prints this in one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Description {
    /// When the state was captured, by the clock of the program that took the backup. The format is
    /// that of RFC 3339, as in `2027-01-04T19:16:26Z`. Empty if the kind is
    /// [unknown](BackupKind::Unknown).
    #[serde(default)]
    pub taken_at: String,
    /// Which writes the backup has.
    #[serde(default)]
    pub kind: BackupKind,
    /// The application version that the data has reached. No older binary can restore it. `None`
    /// for a `StateMachine`.
    pub app_version: Option<u32>,
    /// The protocol version of jraft that the data has reached. No older binary can restore it.
    /// Only a backup of the kind [`OneInstant`](BackupKind::OneInstant) records it. `None` also for
    /// a `StateMachine`, and if the program that took the backup had protocol version 1.
    #[serde(default)]
    pub protocol_version: Option<u32>,
    /// The groups, or the directories of the shards, that were copied without a quorum.
    #[serde(default)]
    pub without_quorum: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    #[serde(flatten)]
    description: Description,
    /// Ties the manifest to its backup, whose table has the checksums of all other files.
    table_crc32: Option<u32>,
}

/// Which writes a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackupKind {
    /// Every write that was acknowledged before it was taken, in all groups as of one instant.
    OneInstant,
    /// Some groups are the newest copy on a running member, and may lack their latest writes.
    WithoutQuorum,
    /// Each group is the newest copy in the directories of stopped members. It may lack its latest
    /// writes, and is as old as the stop of its member.
    Stopped,
    /// The backup is that of a cluster, in the first format of its manifest, which records neither
    /// the kind nor the time.
    #[default]
    Unknown,
}

impl Description {
    /// Describes a backup whose state is captured now.
    pub(super) fn new(kind: BackupKind, env: &Env) -> Self {
        let taken_at = humantime::format_rfc3339_seconds(env.clock.wall()).to_string();
        Self {
            taken_at,
            kind,
            app_version: None,
            protocol_version: None,
            without_quorum: Vec::new(),
        }
    }

    /// Adds the versions of the group whose backup is in `dir`.
    pub(super) fn add_versions(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let library_state = dir.join(LIBRARY_STATE_FILE);
        if !disk.exists(&library_state)? {
            return Ok(());
        }
        let mut start = [0; VERSIONS_BYTES];
        let len = disk.open_read_only(&library_state)?.read_at(0, &mut start)?;
        let Some(versions) = versions_in(&start[..len]) else { return Ok(()) };
        self.app_version = self.app_version.max(Some(versions.app_version));
        // The other kinds have log entries after that state, which may raise the version.
        if self.kind == BackupKind::OneInstant {
            let version = versions.protocol_version.max(FIRST_PROTOCOL_VERSION);
            self.protocol_version = self.protocol_version.max(Some(version));
        }
        Ok(())
    }

    /// Stores this in `dir`, the backup of a group, which must already have its table.
    pub(super) fn store(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let table_crc32 = Some(table_checksum(disk, dir).map_err(io::Error::other)?);
        let json = encode_json(&Manifest { description: self, table_crc32 })?;
        disk.replace_file(&dir.join(MANIFEST), &json).map_err(io::Error::other)
    }
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = &self.taken_at;
        match self.kind {
            BackupKind::OneInstant => write!(f, "taken at {time}, as of one instant")?,
            BackupKind::WithoutQuorum => {
                let groups = self.without_quorum.join(", ");
                write!(f, "taken at {time}, without a quorum of {groups}")?;
            }
            BackupKind::Stopped => write!(f, "taken at {time}, from stopped processes")?,
            BackupKind::Unknown => f.write_str("taken at an unknown time")?,
        }
        if let Some(version) = self.app_version {
            write!(f, ", with app version {version}")?;
        }
        self.protocol_version.map_or(Ok(()), |version| write!(f, " and protocol version {version}"))
    }
}

/// Returns when and how the backup of a group in `dir` was taken. Returns `None` for a copied
/// snapshot or a converted database, which do not record that.
///
/// # Errors
/// Fails if the record cannot be read, is corrupt, or is from another backup or a newer build of
/// jraft.
pub async fn describe(
    runtime: &Runtime,
    dir: impl Into<PathBuf>,
) -> Result<Option<Description>, BackupError> {
    let dir = dir.into();
    runtime.with_disk(move |disk| read_manifest(disk, &dir)).await?
}

pub(super) fn read_manifest(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<Description>, BackupError> {
    let path = dir.join(MANIFEST);
    if !disk.exists(&path).map_err(|error| with_path(&error, &path))? {
        return Ok(None);
    }
    let json = disk.read_file(&path, MAX_MANIFEST_BYTES)?;
    let Manifest { description, table_crc32 } =
        decode_json(&json, &FORMAT).map_err(|error| with_path(&error, &path))?;
    if table_crc32.is_some() && table_crc32 != Some(table_checksum(disk, dir)?) {
        let message = format!("{} is from another backup", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message).into());
    }
    Ok(Some(description))
}

fn table_checksum(disk: &dyn Disk, dir: &Path) -> Result<u32, StorageError> {
    Ok(crc32fast::hash(&disk.read_file(&dir.join(TABLE_NAME), MAX_TABLE_BYTES)?))
}
