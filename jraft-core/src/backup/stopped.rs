//! Backs up the data directory of a member that is not running.
//!
//! The backup has the latest snapshot, or an export of the database, and the
//! [rest of the log](crate::state_machine::log_file). It therefore needs no code of the
//! application.
//!
//! If the log has lost entries that the database holds, the backup has only the database. It then
//! lacks the library's state, such as the request IDs.

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::message::StartMethod;
use jraft_spi::snapshot::{
    CHECKPOINT_FILE, OMITTED_FILE, SnapshotFiles, SnapshotStorage, SnapshotTable,
};
use jraft_spi::storage::{LogEngine, LogReader, OpenedLog, RaftMeta, Recovered, StorageError};
use jraft_spi::{ConfigurationEntry, GroupId, HistoryId, LogId};

use super::target::Part;
use super::{BackupError, BackupKind, Description, Target};
use crate::app::{Store, last_entry_without_members, parse_header};
use crate::command::initial_library_state;
use crate::service::Location;
use crate::service::backup_dir::{BackupWriter, DataDirEngine, DatabaseDir, real_disk};
use crate::service::counted::Counted;
use crate::state_machine::log_file::{self, LOG_FILE, read_commands};
use crate::state_machine::{DATABASE_FILE, LIBRARY_STATE_FILE, Position, SnapshotReader};

/// Opens the database of a `StoredApp`, such as `StoppedDatabase::open::<Sqlite>`.
pub type OpenDatabase = fn(&Location) -> io::Result<StoppedDatabase>;

type ExportFn = dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync;

/// The database of a member that is not running, whatever its type of [`Store`].
pub struct StoppedDatabase {
    app_version: u32,
    position: Position,
    export: Box<ExportFn>,
}

impl StoppedDatabase {
    /// Opens the database at `location`.
    ///
    /// # Errors
    /// Fails like [`Store::open`].
    pub fn open<S: Store>(location: &Location) -> io::Result<Self> {
        let store = S::open(location)?;
        let header = store.header()?.map(|header| parse_header(&header)).transpose();
        let header = header.map_err(|error| io::Error::other(error.to_string()))?;
        let (app_version, position) = header.unwrap_or_default();
        Ok(Self {
            app_version,
            position,
            export: Box::new(move |output| S::export(&store.view()?, output)),
        })
    }

    fn last_entry(&self) -> ConfigurationEntry {
        let history_id = HistoryId::new(self.position.history_id());
        ConfigurationEntry { history_id, ..last_entry_without_members(self.position.id()) }
    }
}

/// The data directory of a process that is not running. It is locked while this value exists.
///
/// Opening it runs the recovery after a crash, as a start would, but changes no configuration and
/// applies no entry. The process can start on it afterwards. All methods block.
#[derive(Debug)]
pub struct StoppedDirectory {
    path: PathBuf,
    database_dir: PathBuf,
    open_database: OpenDatabase,
    engine: DataDirEngine,
    groups: Vec<GroupId>,
}

/// What a [`StoppedDirectory`] stores of one group. Save it with
/// [`TargetExt::copy`](crate::internal::TargetExt::copy).
pub struct StoppedReplica {
    start_method: Option<StartMethod>,
    snapshot: Option<Arc<dyn SnapshotFiles>>,
    database: Option<StoppedDatabase>,
    /// Keeps the log open.
    _storage: Box<dyn Send>,
    log: Arc<dyn LogReader>,
    recovered: Recovered,
    /// The last entry, and the configuration at that entry.
    last: ConfigurationEntry,
    /// Whether only `database` is saved, because the log has lost its last entry.
    is_database_only: bool,
    has_diverged: bool,
}

impl StoppedDirectory {
    /// Opens the data directory `path`. `open_database` is called only for a `StoredApp`.
    ///
    /// # Errors
    /// Fails if `path` is not a data directory, or if a process is using it.
    pub fn open(path: &Path, open_database: OpenDatabase) -> Result<Self, BackupError> {
        let no_directory =
            || io::Error::other(format!("{} is not a data directory", path.display()));
        let engine = DataDirEngine::existing(real_disk(), path, discarding_logger())?;
        let mut engine = engine.ok_or_else(no_directory)?;
        let groups = engine.groups()?;
        let database_dir = DatabaseDir::in_data_dir(path).0;
        Ok(Self { path: path.to_owned(), database_dir, open_database, engine, groups })
    }

    /// Looks for the databases in `path`, as set with
    /// [`database_dir`](crate::RaftGroupBuilder::database_dir).
    #[must_use = "this returns the modified directory"]
    pub fn database_dir(self, path: impl Into<PathBuf>) -> Self {
        Self { database_dir: path.into(), ..self }
    }

    /// Returns the stored groups, in ascending order.
    pub fn groups(&self) -> &[GroupId] {
        &self.groups
    }

    /// Returns the replica of `group` with the newest log among `directories`. A database counts
    /// instead of a log that has lost its entries.
    ///
    /// # Errors
    /// Fails if none has the group, or if they have different histories of it. Also fails if the
    /// newest replica lacks its database, or if a damaged one might be the newest.
    pub fn newest_replica(
        directories: &mut [Self],
        group: &GroupId,
    ) -> Result<StoppedReplica, BackupError> {
        let mut replicas = Vec::new();
        for directory in directories.iter_mut().filter(|dir| dir.groups.contains(group)) {
            let replica =
                directory.open_log(group).map_err(|error| directory.error(group, error))?;
            replicas.push((&*directory, replica));
        }
        let newest = replicas.iter().map(|(_, replica)| &replica.last).max_by_key(|last| last.id);
        let newest = newest.cloned().unwrap_or_default();
        if replicas.iter().any(|(_, other)| other.last.history_id.conflicts_with(newest.history_id))
        {
            let message = format!("the directories have different histories of {group}");
            return Err(io::Error::other(message).into());
        }

        replicas.retain(|(_, replica)| replica.last.id == newest.id && newest.id != LogId::NONE);
        let mut error = io::Error::other(format!("none of the directories has data of {group}"));
        // A replica with a log also has the request IDs.
        replicas.sort_by_key(|(_, replica)| replica.is_database_only);
        for (directory, replica) in replicas {
            if replica.has_diverged {
                error = directory.error(group, "its state has diverged, and awaits a repair");
                continue;
            }
            if replica.is_database_only {
                return Ok(replica);
            }
            match directory.database_of(&replica, group) {
                Ok(database) => return Ok(StoppedReplica { database, ..replica }),
                Err(reason) => error = directory.error(group, reason),
            }
        }
        Err(error.into())
    }

    fn open_log(&mut self, group: &GroupId) -> Result<StoppedReplica, StorageError> {
        let OpenedLog { storage, reader, recovered, .. } = self.engine.open(group)?;
        let meta = storage.load_meta()?.map(|bytes| RaftMeta::decode(&bytes)).transpose()?;
        let meta = meta.unwrap_or_default();
        let opened = self.engine.dir().snapshots(group, discarding_logger()).open()?;
        // An earlier start with `start_app` may have left its initial state.
        let is_app = meta.start_method == Some(StartMethod::App);
        let snapshot = opened.newest.filter(|files| is_app || files.table().last.id != LogId::NONE);
        let base = snapshot.as_ref().map(|files| files.table().last.clone()).unwrap_or_default();
        let last = last_entry(base, &recovered, opened.is_install_pending);

        let replaces_log = |position: Position| match &last {
            Ok(last) if position.id() > last.id => true,
            // A recovery has discarded the database's writes. Do not give up newer ones for them.
            Ok(_) if position.check_not_after_fork(meta.history_id).is_err() => {
                has_no_command_after(meta.history_id.fork, &recovered, &*reader)
            }
            Ok(_) => false,
            // Until a start has recorded the loss, the operator may not know about it.
            Err(_) => meta.lost_data,
        };
        let database =
            self.own_database(group, &meta).filter(|database| replaces_log(database.position));
        let last = database.as_ref().map_or(last, |database| Ok(database.last_entry()))?;
        Ok(StoppedReplica {
            start_method: meta.start_method,
            snapshot: snapshot.filter(|_| database.is_none()),
            is_database_only: database.is_some(),
            has_diverged: meta.hash_differed_at.max(meta.replay_differed_at).0 > 0,
            database,
            _storage: storage,
            log: reader,
            recovered,
            last,
        })
    }

    /// Opens the database of `group`, if it is readable, and of the history that `meta` records.
    fn own_database(&self, group: &GroupId, meta: &RaftMeta) -> Option<StoppedDatabase> {
        if meta.start_method != Some(StartMethod::Stored) {
            return None;
        }
        let database =
            (self.open_database)(&Location::new(&self.database_dir, group.clone())).ok()?;
        let is_in_group = database.position.matches(Position::new(group, &database.last_entry()));
        let is_in_history = database.position.is_known_in_history(meta.history_id);
        (is_in_group && is_in_history).then_some(database)
    }

    /// Opens the database of `replica`, unless its snapshot and its log have the whole state.
    fn database_of(
        &self,
        replica: &StoppedReplica,
        group: &GroupId,
    ) -> io::Result<Option<StoppedDatabase>> {
        if replica.start_method != Some(StartMethod::Stored) || replica.has_file(DATABASE_FILE) {
            if replica.has_file(CHECKPOINT_FILE) || replica.has_file(OMITTED_FILE) {
                return Err(io::Error::other("only its own state machine can read its database"));
            }
            return Ok(None);
        }
        let database = (self.open_database)(&Location::new(&self.database_dir, group.clone()))?;
        let found = database.position;
        let is_in_log = found.id() > replica.base()
            && replica.recovered.continues(found.id())
            && found.matches(Position::new(group, &replica.conf_at(found.id())));
        if is_in_log || found.matches(replica.recorded_position(group)?) {
            return Ok(Some(database));
        }
        Err(io::Error::other(format!("its database is lost or incomplete: it holds {found}")))
    }

    fn error(&self, group: &GroupId, reason: impl fmt::Display) -> io::Error {
        io::Error::other(format!(
            "{group} in {}: {reason}. To use the other directories, omit this one",
            self.path.display()
        ))
    }
}

/// Returns the last entry of a replica whose snapshot ends at `base`, with its configuration.
fn last_entry(
    base: ConfigurationEntry,
    log: &Recovered,
    is_install_pending: bool,
) -> Result<ConfigurationEntry, StorageError> {
    if let Some(loss) = &log.data_loss {
        let advice = "To save what is intact, first start and stop its process";
        return Err(StorageError::Other(format!("its log is damaged: {loss}. {advice}")));
    }
    if !log.continues(base.id) {
        let gap = StorageError::Other("its log does not continue its snapshot".to_owned());
        return if is_install_pending { Ok(base) } else { Err(gap) };
    }
    let last_term = log.terms.last().map(|&(_, term)| term).unwrap_or_default();
    let id = LogId::new(log.last, last_term).max(base.id);
    Ok(ConfigurationEntry { id, ..log.conf_at(base, id.index) })
}

/// Returns whether the log has all entries after `start`, and none of them is a command.
fn has_no_command_after(start: LogId, log: &Recovered, reader: &dyn LogReader) -> bool {
    let first = start.index.next();
    let has_no_command = |batch: io::Result<Vec<_>>| batch.is_ok_and(|batch| batch.is_empty());
    log.first <= first && read_commands(reader, first, log.last).all(has_no_command)
}

fn discarding_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

impl StoppedReplica {
    /// Returns the last entry of the snapshot or the checkpoint.
    fn base(&self) -> LogId {
        self.snapshot.as_ref().map_or(LogId::NONE, |files| files.table().last.id)
    }

    /// Returns the configuration at the entry `id`, with that ID.
    fn conf_at(&self, id: LogId) -> ConfigurationEntry {
        let base = self.snapshot.as_ref().map(|files| files.table().last.clone());
        ConfigurationEntry { id, ..self.recovered.conf_at(base.unwrap_or_default(), id.index) }
    }

    fn has_file(&self, name: &str) -> bool {
        self.snapshot.as_ref().is_some_and(|files| files.table().find(name).is_some())
    }

    /// Returns what the database held at the time of the snapshot or the checkpoint.
    fn recorded_position(&self, group: &GroupId) -> io::Result<Position> {
        let Some(files) = &self.snapshot else { return Ok(Position::NONE) };
        if !files.table().is_checkpoint() {
            return Ok(Position::new(group, &files.table().last));
        }
        let bytes = SnapshotReader::new(Arc::clone(files)).read(CHECKPOINT_FILE)?;
        Position::from_bytes(&bytes).map_err(|error| io::Error::other(error.to_string()))
    }

    fn write_state(&self, writer: &mut BackupWriter, on_bytes: &dyn Fn(u64)) -> io::Result<()> {
        if let Some(database) = &self.database {
            writer.start_file(DATABASE_FILE)?;
            let mut output =
                BufWriter::with_capacity(1 << 20, Counted { inner: &mut *writer, on_bytes });
            (database.export)(&mut output)?;
            output.flush()?;
        }
        let Some(snapshot) = &self.snapshot else {
            let initial_version = match (self.start_method, &self.database) {
                (_, Some(database)) if self.is_database_only => database.app_version,
                (Some(StartMethod::Stored), _) => 0,
                (Some(StartMethod::App), _) => 1,
                _ => return Ok(()),
            };
            writer.start_file(LIBRARY_STATE_FILE)?;
            return writer.write_all(&initial_library_state(initial_version));
        };
        for file in &snapshot.table().files {
            if ![CHECKPOINT_FILE, OMITTED_FILE, LOG_FILE].contains(&file.name.as_str()) {
                writer.start_file(&file.name)?;
                let mut output = Counted { inner: &mut *writer, on_bytes };
                snapshot.read_chunks(&file.name, &mut |chunk| output.write_all(chunk))?;
            }
        }
        writer.copy_file_meta(snapshot.table())
    }

    /// Writes the commands after the snapshot, unless there are none.
    fn write_log(&self, writer: &mut BackupWriter, on_bytes: &dyn Fn(u64)) -> io::Result<()> {
        let mut is_started = self.snapshot.is_none() || self.has_file(LOG_FILE);
        if is_started {
            self.start_log_file(writer)?;
        }
        for entries in read_commands(&*self.log, self.base().index.next(), self.last.id.index) {
            let entries = entries?;
            if !entries.is_empty() && !std::mem::replace(&mut is_started, true) {
                self.start_log_file(writer)?;
            }
            entries.iter().try_for_each(|entry| log_file::write_entry(writer, entry))?;
            on_bytes(entries.iter().map(|entry| entry.data.len() as u64).sum());
        }
        Ok(())
    }

    fn start_log_file(&self, writer: &mut BackupWriter) -> io::Result<()> {
        writer.start_file(LOG_FILE)?;
        let database_index = self.database.as_ref().map(|database| database.position.id().index);
        let Some(restored) = self.snapshot.clone().filter(|_| self.has_file(LOG_FILE)) else {
            return log_file::write_state_index(
                writer,
                database_index.unwrap_or_else(|| self.base().index),
            );
        };
        // The member was itself restored from such a backup, and has saved no snapshot since.
        let mut earlier = SnapshotReader::new(restored).open(LOG_FILE)?;
        let state_index = log_file::read_state_index(&mut earlier)?;
        log_file::write_state_index(writer, database_index.unwrap_or(state_index))?;
        io::copy(&mut earlier, writer).map(drop)
    }
}

impl Target {
    /// Saves `replica` as `part`, and returns its table. Its directory must still be open.
    ///
    /// The backup has the replica's whole log. It lacks the writes that the group has acknowledged
    /// without this member, and may include the last few whose callers got no response.
    ///
    /// # Errors
    /// Fails if the replica cannot be read, or the target cannot be written.
    pub(crate) async fn copy(
        &self,
        replica: StoppedReplica,
        part: &Part,
    ) -> Result<SnapshotTable, BackupError> {
        let mut writer = self.writer(part);
        let name = part.recorded_name();
        let on_bytes = Arc::clone(&self.on_bytes);
        let is_whole_backup = part.subdir.is_none();
        let mut description = self.describe_stopped();
        description.app_version = replica.database.as_ref().map(|database| database.app_version);
        self.run(move |disk, dir| {
            replica.write_state(&mut writer, &*on_bytes)?;
            if !replica.is_database_only {
                replica.write_log(&mut writer, &*on_bytes)?;
            }
            let table = writer.finish(replica.last, name)?;
            if is_whole_backup {
                description.add_versions(disk, dir)?;
                description.store(disk, dir)?;
            }
            Ok(table)
        })
        .await
    }

    /// Describes a backup of stopped members that is taken now.
    pub(crate) fn describe_stopped(&self) -> Description {
        Description::new(BackupKind::Stopped, &self.runtime.env())
    }
}

impl fmt::Debug for StoppedDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoppedDatabase({})", self.position)
    }
}

impl fmt::Debug for StoppedReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoppedReplica({})", self.last.id)
    }
}
