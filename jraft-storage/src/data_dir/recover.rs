//! Starting a data directory from a copied snapshot, after all members of a group were lost (`NodeImpl#bootstrap`).

use std::path::Path;
use std::sync::Arc;

use jraft_spi::conf::{Configuration, ConfigurationEntry};
use jraft_spi::entity::{GroupId, LogIndex};
use jraft_spi::snapshot::{SnapshotDraft, SnapshotFiles, SnapshotStorage, SnapshotTable};
use jraft_spi::storage::{
    Durable, ForcedConfiguration, LogEngine, RaftMeta, RaftMetaStorage, StorageError,
};
use slog::Logger;

use super::DataDir;
use crate::disk::{Context, Disk};
use crate::snapshot::FileSnapshot;
use crate::wal::WalOptions;

impl DataDir {
    /// Makes a data directory whose node starts from the snapshot in the directory `from`, in a new group of `members`. Every member
    /// must start from the same snapshot.
    ///
    /// Does nothing if the directory has a snapshot already. A crash leaves a directory for which this can be called again.
    ///
    /// # Errors
    /// The snapshot is damaged, or the directory has a log: its node knows more than a copied snapshot.
    pub fn recover(
        disk: &Arc<dyn Disk>,
        path: &Path,
        (group, members): (&GroupId, &Configuration),
        from: &Path,
        log: &Logger,
    ) -> Result<(), StorageError> {
        let dir = Self::open(Arc::clone(disk), path)?;
        let mut snapshots = Self::snapshots(Arc::clone(disk), path, group, 1, log.clone());
        if snapshots.open()?.newest.is_some() {
            slog::warn!(
                log,
                "the data directory has data already: the copied snapshot is not used";
                "dir" => %path.display(), "from" => %from.display()
            );
            return Ok(());
        }
        dir.ensure_empty_log(group, log)?;
        let source = FileSnapshot::open(disk, from)?;
        let last = source.table().last.id;
        let mut draft = snapshots.create()?;
        copy(&source, &mut *draft).context("copy", from)?;
        let last = ConfigurationEntry::new(last, members.clone(), Configuration::default());
        let term = last.id.term;
        // What the copied snapshot lacks is lost. Members of the old group may still have it.
        let cluster_id = source.table().last.cluster_id.child();
        draft.seal(&SnapshotTable { last, files: source.table().files.clone() })?;
        // All of them must vote for the first leader. So old copies found no group beside a member that has newer data.
        let reset = Some(ForcedConfiguration { members: members.clone(), up_to_term: term });
        let mut meta = RaftMeta::new(term, None);
        meta.cluster_id = cluster_id;
        meta.forced_conf = reset;
        // Before the snapshot: a node with a snapshot and without a term refuses to start.
        save_term(Self::meta(Arc::clone(disk), path, group), meta)?;
        snapshots.publish(draft, true).map(drop)
    }

    /// Makes the empty log that each data directory has.
    fn ensure_empty_log(&self, group: &GroupId, log: &Logger) -> Result<(), StorageError> {
        let mut wal = self.wal(WalOptions::default(), log.clone())?;
        let last = wal.open(group)?.recovered.last;
        wal.close()?;
        if last == LogIndex::ZERO {
            return Ok(());
        }
        Err(StorageError::Other(format!(
            "{} has a log that ends at entry {last}. Only an empty directory can start from a copied snapshot",
            self.path.display()
        )))
    }
}

fn save_term(mut storage: impl RaftMetaStorage, meta: RaftMeta) -> Result<(), StorageError> {
    // Makes its directory.
    storage.load()?;
    let result = Arc::new(parking_lot::Mutex::new(Ok(())));
    let slot = Arc::clone(&result);
    storage.save(&meta, Durable::new(move |saved| *slot.lock() = saved));
    result.lock().clone()
}

fn copy(from: &dyn SnapshotFiles, to: &mut dyn SnapshotDraft) -> std::io::Result<()> {
    for file in &from.table().files {
        let mut copy = to.create(&file.name)?;
        from.read_chunks(&file.name, &mut |part| copy.write_all(part))?;
        copy.flush()?;
    }
    Ok(())
}
