//! Creates and reads the backup of a `StoredApp` without a node.

use std::io::{self, Write};
use std::path::Path;

use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, Term};

use crate::command::{app_version_of, initial_library_state};
use crate::service::backup_dir::{self, BackupWriter};
use crate::state_machine::DATABASE_FILE;
use crate::state_machine::log_file::LOG_FILE;
use crate::state_machine::{FileReader, LIBRARY_STATE_FILE, SnapshotReader};

/// A snapshot must list a member. A restore replaces it with the initial configuration.
const PLACEHOLDER_MEMBER: &str = "imported.invalid:1";

/// The backup of a [`StoredApp`](crate::StoredApp): a snapshot directory that holds the
/// [export](super::Store::export) of its database, and its application version.
///
/// A store uses this type to convert between backups and the files of its database, as
/// `jraft_db::sqlite::file_to_backup` and `backup_to_file` do. All methods block.
#[derive(Debug)]
pub struct Backup {
    snapshot: SnapshotReader,
    version: u32,
    export_bytes: u64,
}

/// Returns the last entry of a backup whose members are unknown. A restore replaces them anyway.
pub(crate) fn last_entry_without_members(id: LogId) -> ConfigurationEntry {
    let members = PLACEHOLDER_MEMBER.parse().expect("the placeholder is a valid address");
    ConfigurationEntry::new(id, members, Configuration::default())
}

impl Backup {
    /// Creates the directory `dir` with a backup, from which a group of any name can start with
    /// [`recover_from`](crate::RaftGroupBuilder::recover_from).
    ///
    /// `export` writes the data to a buffered writer, in the format of
    /// [`Store::export`](super::Store::export). `version` is the last
    /// [migration](crate::StoredApp::migrate) that this data includes.
    ///
    /// # Errors
    /// Fails if `version` is 0, if `dir` exists or its parent does not, if `export` fails, and on
    /// an I/O error. An error leaves no new directory. A crash may leave one, which a restore
    /// rejects.
    pub fn create(
        dir: &Path,
        version: u32,
        export: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        if version == 0 {
            let message = "the application version must be at least 1, but is 0";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let id = LogId::new(LogIndex(1), Term(1));
        // Without a history ID, a restore derives one from the checksums. Members that were given
        // different data then reject each other.
        let last = last_entry_without_members(id);
        backup_dir::private_dir().create(dir).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot create {}: {error}", dir.display()))
        })?;
        let write_files = || {
            let mut writer = BackupWriter::new(backup_dir::real_disk(), dir.to_owned());
            writer.start_file(DATABASE_FILE)?;
            export(&mut writer)?;
            writer.start_file(LIBRARY_STATE_FILE)?;
            writer.write_all(&initial_library_state(version))?;
            writer.finish(last, /* group */ None).map(drop)
        };
        // The first error is the one that explains the failure.
        write_files().inspect_err(|_| drop(std::fs::remove_dir_all(dir)))
    }

    /// Opens a backup, and reads it once to verify its checksums.
    ///
    /// `dir` is the backup of a group, a directory `shard-N` in the backup of a
    /// cluster, or the result of [`create`](Self::create).
    ///
    /// # Errors
    /// Fails if the backup is incomplete or corrupt, or was not saved by a `StoredApp`.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let files = backup_dir::open(dir)?;
        let export = files.table().find(DATABASE_FILE);
        let Some((export_bytes, _)) = export.and_then(|file| file.size_and_crc) else {
            let message = "the backup holds no database: it is of an `App` or a `StateMachine`";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        };
        let snapshot = SnapshotReader::new(files);
        if snapshot.has_file(LOG_FILE) {
            let message = "the backup is of a member that did not shut down cleanly, so a part of \
                           it is a log: restore it into a new group, and back up that group";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let version =
            app_version_of(&snapshot).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self { snapshot, version, export_bytes })
    }

    /// Returns the application version, which is the last migration that the data includes.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Returns the size of the export in bytes.
    pub const fn export_bytes(&self) -> u64 {
        self.export_bytes
    }

    /// Opens the export, which is the input for [`Store::import`](super::Store::import).
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn open_export(&self) -> io::Result<FileReader> {
        self.snapshot.open(DATABASE_FILE)
    }
}
