//! Creates and reads the backup of a `StoredApp` without a node.

use std::io::{self, BufReader, Write};
use std::path::Path;

use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, Term};

use super::Store;
use super::database::header;
use crate::command::{Payload, app_version_of, decode_payload, initial_library_state};
use crate::service::backup_dir::{self, BackupWriter};
use crate::service::counted::Counted;
use crate::state_machine::log_file::{self, LOG_FILE, LogFile};
use crate::state_machine::{
    DATABASE_FILE, FileReader, LIBRARY_STATE_FILE, Position, SnapshotReader,
};

const BUFFER_BYTES: usize = 128 << 10;
/// A snapshot must list a member. A restore replaces it with the initial configuration.
const PLACEHOLDER_MEMBER: &str = "imported.invalid:1";

/// The backup of a [`StoredApp`](crate::StoredApp): a snapshot directory that holds the
/// [export](Store::export) of its database, and its application version.
///
/// A store uses this type to convert between backups and the files of its database, as
/// `jraft_db::sqlite::file_to_backup` and `backup_to_file` do. All methods block.
#[derive(Debug)]
pub struct Backup {
    snapshot: SnapshotReader,
    version: u32,
    export_bytes: u64,
    log_bytes: u64,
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
    /// [`Store::export`]. `version` is the last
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
        let bytes_of = |name| Some(files.table().find(name)?.size_and_crc?.0);
        let log_bytes = bytes_of(LOG_FILE).unwrap_or(0);
        let Some(export_bytes) = bytes_of(DATABASE_FILE) else {
            let message = "the backup holds no database: it is of an `App` or a `StateMachine`";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        };
        let snapshot = SnapshotReader::new(files);
        let mut version =
            app_version_of(&snapshot).map_err(|error| io::Error::other(error.to_string()))?;
        let backup = Self { snapshot, version, export_bytes, log_bytes };
        backup.for_each_batch(|payloads, _| {
            for payload in payloads {
                if let Payload::Versions { versions, .. } = payload {
                    version = version.max(versions.app_version);
                }
            }
            Ok(())
        })?;
        Ok(Self { version, ..backup })
    }

    /// Returns the application version, which is the last migration that the data includes.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Returns the size of the export in bytes.
    pub const fn export_bytes(&self) -> u64 {
        self.export_bytes
    }

    /// Returns the size in bytes of the log that follows the export, or 0 if there is none.
    ///
    /// A backup from an archive has one, and so may that of stopped members or without a quorum.
    pub const fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Imports the export into the empty `store`, and replays the log. Calls `on_bytes` with the
    /// number of bytes of either that were read since its last call.
    ///
    /// # Errors
    /// Fails on an I/O error, and if the backup is of another type of store.
    pub fn load_into<S: Store>(&self, store: &S, on_bytes: &dyn Fn(u64)) -> io::Result<()> {
        let export = Counted { inner: self.snapshot.open(DATABASE_FILE)?, on_bytes };
        store.import(&mut BufReader::with_capacity(BUFFER_BYTES, export))?;
        self.for_each_batch(|payloads, bytes| {
            let transaction = store.begin()?;
            for recording in payloads.iter().flat_map(Payload::recordings) {
                store.replay_as_reference(&transaction, recording)?;
            }
            on_bytes(bytes);
            store.commit(transaction, &header(self.version, Position::NONE))
        })
    }

    /// Passes the entries that the export lacks to `visit`, with their size in the file.
    fn for_each_batch(
        &self,
        mut visit: impl FnMut(&[Payload], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.snapshot.has_file(LOG_FILE) {
            return Ok(());
        }
        let mut log = LogFile::open(&self.snapshot)?;
        while let batch @ [first, ..] = &log.read_batch()?[..] {
            if first.id.index > log.state_index() {
                let payloads = batch.iter().map(|entry| decode_payload(&entry.data));
                let payloads = payloads.collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
                visit(&payloads, batch.iter().map(log_file::entry_bytes).sum())?;
            }
        }
        Ok(())
    }

    /// Opens the export, which is the input for [`Store::import`].
    ///
    /// # Errors
    /// Fails on an I/O error. Also fails if the backup has a [log](Self::log_bytes), because the
    /// export then lacks writes: use [`load_into`](Self::load_into).
    pub fn open_export(&self) -> io::Result<FileReader> {
        if self.snapshot.has_file(LOG_FILE) {
            let message = "a part of the backup is a log, which only a store can replay";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        self.snapshot.open(DATABASE_FILE)
    }
}
