//! Disaster recovery: initializes a data directory from a snapshot backup after all members of a
//! group were lost. Corresponds to SOFAJRaft's `NodeImpl#bootstrap`.

use std::path::Path;

use jraft_spi::snapshot::{
    FileChecksum, OMITTED_FILE, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage,
    SnapshotTable,
};
use jraft_spi::storage::{ForcedConfiguration, RaftMeta, Recovered, StorageError};
use jraft_spi::{Configuration, ConfigurationEntry, GroupId, HistoryId, LogIndex};
use slog::Logger;

use super::DataDir;
use super::open::OpenDir;
use crate::disk::Context;
use crate::snapshot::FileSnapshot;
use crate::wal::Wal;

const NOT_EMPTY_ADVICE: &str = "To keep this data, start the node without `recover_from`. To discard \
    it, call `Runtime::destroy_stored_group` first, or use an empty data directory";

/// What [`DataDir::recover`] has left in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// The group has exactly the state of the backup.
    AtBackup,
    /// Nothing was restored, and the group may have another state: it has received entries since
    /// an earlier restore, or there is no backup to compare it with.
    Skipped,
}

/// The backup that is restored.
struct Source<'a> {
    snapshot: FileSnapshot,
    dir: &'a Path,
    omitted: Option<&'a str>,
}

impl DataDir {
    /// Initializes `group` from the snapshot directory `backup_dir`, to bootstrap a new group with
    /// the configuration `members`. Blocks until the files are copied. The engine can serve other
    /// groups meanwhile.
    ///
    /// Every member should be initialized from the same snapshot; members reject each other if
    /// their snapshots are from different histories. The call is idempotent: it does nothing if the
    /// group was already restored from this backup, and it can be retried after a crash. An error
    /// leaves no new group behind. A crash may leave one, but that member cannot bootstrap an empty
    /// group.
    ///
    /// The file `omitted` is not copied, and need not be in `backup_dir`. The caller imports it
    /// into a database, so that the disk needs no room for both. The snapshot gets an
    /// [`OMITTED_FILE`].
    ///
    /// # Errors
    ///
    /// - [`StorageError::Locked`] if another engine has the directory open.
    /// - [`StorageError::Other`] if the group is open, if the engine has been dropped, if `members`
    ///   is empty, if the backup is corrupt or names another group, if `backup_dir` has other
    ///   snapshots nested in it, or if the group has data that is not from this backup.
    /// - [`StorageError::Io`] or [`StorageError::Full`] if a file operation fails.
    pub fn recover(
        &self,
        group: &GroupId,
        members: &Configuration,
        backup_dir: &Path,
        omitted: Option<&str>,
    ) -> Result<Restore, StorageError> {
        let Some(engine) = self.engine.upgrade() else {
            return Err(StorageError::Other(format!("{} is closed", self.path.display())));
        };
        let dir = engine.open_dir()?;
        let logger = &engine.logger;
        if dir.wal.group_number(group).is_some() && !self.needs_restore(&dir, group, logger)? {
            return self.compare_with_backup(&dir, group, backup_dir);
        }
        if members.is_empty() {
            return Err(StorageError::Other(format!(
                "cannot restore group {group} on this node: only the seeds are restored, or the \
                 members of an initial configuration. List the own address of each restored member \
                 there. Start any other one without the backup, and it joins the restored group"
            )));
        }
        let source = FileSnapshot::open(&self.disk, backup_dir, omitted)?;
        if let Some(owner) = source.table().group.as_ref().filter(|owner| *owner != group) {
            return Err(StorageError::Other(format!(
                "cannot restore group {group} from {}: it is a snapshot of group {owner}",
                backup_dir.display()
            )));
        }
        let remove = || {
            dir.remove_group(group)?;
            dir.delete_removed_snapshots(Wal::sync_now)
        };
        // This discards the remains of an earlier attempt.
        remove()?;
        let source = Source { snapshot: source, dir: backup_dir, omitted };
        let result = self.restore(&dir, group, members, &source, logger);
        if result.is_err() {
            // If the removal fails too, the group is left as after a crash.
            drop(remove());
        }
        result.map(|()| Restore::AtBackup)
    }

    /// Returns whether a stored group is empty or partly restored. Fails if it has entries but no
    /// snapshot.
    fn needs_restore(
        &self,
        dir: &OpenDir,
        group: &GroupId,
        logger: &Logger,
    ) -> Result<bool, StorageError> {
        let log = dir.wal.open_group(group, /* initial_meta */ &[])?;
        let is_interrupted = log.storage.load_meta()? == Some(meta_during_restore().into());
        if is_interrupted && log.recovered.last == LogIndex::ZERO {
            return Ok(true);
        }
        let mut snapshots = self.snapshots(group, logger.clone());
        if snapshots.open()?.newest.is_some() {
            return Ok(false);
        }
        self.check_log_is_empty(group, &log.recovered)?;
        Ok(true)
    }

    /// Returns whether the stored `group` still has the state of the backup. Fails if it is known
    /// not to have started from it, as when it still has the data from before the disaster.
    fn compare_with_backup(
        &self,
        dir: &OpenDir,
        group: &GroupId,
        backup_dir: &Path,
    ) -> Result<Restore, StorageError> {
        let log = dir.wal.open_group(group, /* initial_meta */ &[])?;
        let meta = log.storage.load_meta()?.and_then(|bytes| RaftMeta::decode(&bytes).ok());
        let RaftMeta { history_id: stored_id, restored_as, .. } = meta.unwrap_or_default();
        // The operator may have deleted the backup after the restore.
        let table = FileSnapshot::table_in(&self.disk, backup_dir);
        let is_from_backup = table.as_ref().map(|table| starts_at(stored_id, table));
        let was_restored = stored_id.parent != 0 && is_from_backup != Some(false);
        // The first entry after a restore records a new history ID, unless SOFAJRaft leads.
        let has_no_new_entry = stored_id.current == 0 && log.recovered.last <= stored_id.fork.index;
        if was_restored && is_from_backup == Some(true) && has_no_new_entry {
            return Ok(Restore::AtBackup);
        }
        let was_recovered_since = table.is_some_and(|table| starts_at(restored_as, &table));
        if was_restored || was_recovered_since || stored_id == HistoryId::UNKNOWN {
            return Ok(Restore::Skipped);
        }
        Err(StorageError::Other(format!(
            "cannot restore {} into {}: group {group} has data that is not from this backup. \
             {NOT_EMPTY_ADVICE}",
            backup_dir.display(),
            self.path.display()
        )))
    }

    /// Creates `group` with a copy of `source`.
    fn restore(
        &self,
        dir: &OpenDir,
        group: &GroupId,
        members: &Configuration,
        source: &Source<'_>,
        logger: &Logger,
    ) -> Result<(), StorageError> {
        let mut log = dir.wal.open_group(group, &meta_during_restore())?;
        // The group's number must be durable before it names a snapshot directory.
        dir.wal.sync_now()?;
        let mut snapshots = self.snapshots(group, logger.clone());
        snapshots.open()?;

        // `table()` is the snapshot's metadata: its last included entry and its list of files.
        let last_id = source.snapshot.table().last.id;
        let mut draft = snapshots.create()?;
        let mut files = copy_files(source, &mut *draft).context("copy", source.dir)?;
        let mut last = ConfigurationEntry::new(last_id, members.clone(), Configuration::default());
        last.history_id = history_id_of(&source.snapshot.table().last, &files);
        // A member that is wiped later may receive this snapshot, and must not form a second group
        // from it. The restored members campaign with their forced configuration.
        last.exclude_all_directories();
        if let Some(file) = files.iter_mut().find(|file| source.omitted == Some(&file.name)) {
            *file = describe_omitted(file, &mut *draft).context("copy", source.dir)?;
        }

        let term = last.id.term;
        // The backup lacks the writes made after the snapshot, but surviving members of the old
        // group may still have them. The two histories must not mix. The new group therefore gets a
        // different history ID (a child of the old ID), which makes its members reject the old
        // ones.
        let history_id = last.history_id.child(last_id);
        // Sealing writes the metadata and makes the files durable.
        draft.seal(&SnapshotTable { last, files, group: None })?;

        // A forced configuration overrides the configurations logged in terms up to `up_to_term`.
        // While it is in effect, the first leader needs the vote of every member. The restored
        // members therefore cannot elect a leader while a listed member has newer data or is
        // unreachable.
        let forced_conf = Some(ForcedConfiguration { members: members.clone(), up_to_term: term });
        let mut meta = RaftMeta::new(term, /* voted_for */ None);
        meta.history_id = history_id;
        meta.restored_as = history_id;
        meta.forced_conf = forced_conf;
        // Like a snapshot that is installed from a leader, this one is ahead of the local log.
        let is_from_leader = true;
        snapshots.publish(draft, is_from_leader)?;
        // Replacing the metadata completes the restore.
        log.storage.save_meta(&meta.encode())?;
        dir.wal.sync_now()
    }

    fn check_log_is_empty(&self, group: &GroupId, log: &Recovered) -> Result<(), StorageError> {
        let Recovered { last, data_loss, .. } = log;
        if let Some(reason) = data_loss {
            return Err(StorageError::Other(format!(
                "cannot restore a snapshot into {}: group {group} must be empty, but it has a \
                 corrupt log ({reason}). {NOT_EMPTY_ADVICE}",
                self.path.display()
            )));
        }
        if *last == LogIndex::ZERO {
            return Ok(());
        }
        Err(StorageError::Other(format!(
            "cannot restore a snapshot into {}: group {group} must be empty, but its log \
             ends at index {last}. {NOT_EMPTY_ADVICE}",
            self.path.display()
        )))
    }
}

/// Returns the metadata of a group whose restore is incomplete. A node with `lost_data` does not
/// take part in a bootstrap, so it cannot replace the backup with an empty state.
fn meta_during_restore() -> Vec<u8> {
    let mut meta = RaftMeta::default();
    meta.lost_data = true;
    meta.encode()
}

/// Returns whether `history` has forked from its parent at the snapshot that `table` describes.
fn starts_at(history: HistoryId, table: &SnapshotTable) -> bool {
    // The ID of a snapshot of SOFAJRaft is derived from checksums that only a restore computes.
    let is_id_known = table.files.iter().all(|file| file.size_and_crc.is_some());
    let snapshot_id = history_id_of(&table.last, &table.files).latest();
    history.fork == table.last.id && (!is_id_known || history.parent == snapshot_id)
}

/// Returns the history ID of the snapshot that ends at `last`.
///
/// If it has none, as when SOFAJRaft wrote it, the ID is derived from its files. Members then
/// reject each other unless they were given the same snapshot.
fn history_id_of(last: &ConfigurationEntry, files: &[SnapshotFile]) -> HistoryId {
    if last.history_id != HistoryId::UNKNOWN {
        return last.history_id;
    }
    let checksums = files.iter().filter_map(|file| file.size_and_crc);
    let id = checksums.fold(last.id.checksum(), |id, (_, crc)| id.rotate_left(17) ^ u64::from(crc));
    HistoryId::new(id.max(1))
}

/// Copies the files of `source`, and returns their list. It has a checksum for each file, even if
/// SOFAJRaft wrote `source` without any.
fn copy_files(
    source: &Source<'_>,
    draft: &mut dyn SnapshotDraft,
) -> std::io::Result<Vec<SnapshotFile>> {
    let mut files = source.snapshot.table().files.clone();
    for file in files.iter_mut().filter(|file| source.omitted != Some(&file.name)) {
        let mut writer = draft.create(&file.name)?;
        source.snapshot.read_chunks(&file.name, &mut |chunk| writer.write_all(chunk))?;
        writer.flush()?;
        if file.size_and_crc.is_none() {
            file.size_and_crc = Some(FileChecksum::from_reader(draft.read(&file.name)?)?);
        }
    }
    Ok(files)
}

/// Writes the [`OMITTED_FILE`] for `file`, and returns its entry for the table.
fn describe_omitted(
    file: &SnapshotFile,
    draft: &mut dyn SnapshotDraft,
) -> std::io::Result<SnapshotFile> {
    let no_checksum = || std::io::Error::other(format!("{:?} has no checksum", file.name));
    let (size, crc) = file.size_and_crc.ok_or_else(no_checksum)?;
    let description = [&size.to_be_bytes()[..], &crc.to_be_bytes()].concat();
    draft.create(OMITTED_FILE)?.write_all(&description)?;
    let size_and_crc = Some(FileChecksum::from_reader(&description[..])?);
    Ok(SnapshotFile { name: OMITTED_FILE.to_owned(), size_and_crc, ..SnapshotFile::default() })
}
