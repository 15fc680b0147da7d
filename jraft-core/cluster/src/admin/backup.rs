//! Saves a snapshot of each shard to a local directory.
//!
//! `shard-N` in it is an ordinary snapshot directory. `manifest.json` is written last, and has the
//! size and the CRC-32 of each file.
//!
//! The test `restores_intact_backup_on_other_machines` checks that a restore verifies them.

use std::path::PathBuf;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use jraft_core::GroupId;
use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::snapshot::TABLE_NAME;
use serde::{Deserialize, Serialize};

use super::service::{Admin, POLL_INTERVAL};
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::placement::{Assignment, Group, Settings};
use crate::protocol::{
    FileInfo, Probe, ReadSnapshot, ReleaseSnapshot, SaveSnapshot, SavedSnapshot, call,
};
use crate::sync::random_id;

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const FORMAT: u32 = 1;
/// The number of shards that are transferred at a time.
const CONCURRENT_SHARDS: usize = 4;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) first_cluster_id: u32,
    /// The cluster's active application version at the end of the backup.
    pub(super) app_version: u32,
    pub(super) settings: Settings,
    pub(super) shard_count: usize,
    pub(super) shards: Vec<Vec<FileInfo>>,
}

/// What a backup has saved, or a restore has loaded.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The number of shards.
    pub shards: usize,
    /// The size of their files.
    pub bytes: u64,
}

impl BackupInfo {
    pub(super) fn new(shards: &[Vec<FileInfo>]) -> Self {
        Self { shards: shards.len(), bytes: shards.iter().flatten().map(|file| file.bytes).sum() }
    }
}

pub(super) fn shard_dir(backup: &DiskPath, shard: usize) -> DiskPath {
    backup.join(format!("shard-{shard}"))
}

impl Admin {
    /// Saves all shards to `dir` in this process's file system, while the cluster keeps serving.
    ///
    /// Each shard is saved as of one moment during the call, but **different shards at different
    /// moments**. A machine needs room for a copy of the shards that are being saved, up to four.
    ///
    /// # Errors
    /// Fails if `dir` is not empty or not writable, or if any shard cannot be saved. The directory
    /// then has no manifest, and cannot be restored.
    pub async fn backup(&self, dir: impl Into<PathBuf>) -> Result<BackupInfo> {
        self.backup_boxed(dir.into()).await
    }

    #[inline(never)]
    fn backup_boxed(&self, path: PathBuf) -> BoxFuture<'_, Result<BackupInfo>> {
        Box::pin(async move {
            let dir = &DiskPath { runtime: self.directory.runtime.clone(), path };
            let placement = self.directory.fetch().await?;
            let unpruned = placement.groups_where(Assignment::is_being_pruned);
            ensure!(
                unpruned.is_empty(),
                Unavailable,
                "a restore is still pruning {}",
                Group::describe(&unpruned)
            );
            let missing = placement.groups_where(Assignment::is_missing);
            ensure!(
                missing.is_empty(),
                Unavailable,
                "there is no data of {}",
                Group::describe(&missing)
            );
            let _lock = dir
                .run(|disk, path| {
                    disk.create_dir_durable(path)?;
                    let entries = disk.list(path).map_err(Error::storage)?;
                    ensure!(entries.is_empty(), InvalidInput, "the directory is not empty");
                    Ok(disk.lock(&path.join("LOCK"))?)
                })
                .await?;

            let shard_count = placement.shards.len();
            let save = |shard| async move {
                let result = self.retry(|| self.save_shard(shard, shard_dir(dir, shard))).await;
                result.map_err(|error| {
                    error.map_message(|message| format!("cannot back up shard {shard}: {message}"))
                })
            };
            let shards =
                self.for_shards("shards saved", (0..shard_count).map(save).collect()).await?;
            assert_eq!(shards.len(), shard_count, "the manifest is written after all shards");

            let info = BackupInfo::new(&shards);
            let manifest = Manifest {
                format: FORMAT,
                id: random_id(&self.directory.env, "backup"),
                name: placement.name.clone(),
                first_cluster_id: placement.first_cluster_id,
                app_version: self.directory.current()?.app_versions.active,
                settings: placement.settings,
                shard_count,
                shards,
            };
            dir.join(MANIFEST).write_json(manifest).await?;
            Ok(info)
        })
    }

    /// Runs a few of `tasks` at a time, and keeps the directory current meanwhile.
    pub(super) async fn for_shards<T>(
        &self,
        unit: &str,
        tasks: Vec<impl Future<Output = Result<T>>>,
    ) -> Result<Vec<T>> {
        let total = tasks.len();
        let mut results = Vec::new();
        let mut running = stream::iter(tasks).buffered(CONCURRENT_SHARDS);
        let collect = async {
            loop {
                self.report(unit, results.len(), total, "");
                let Some(result) = running.try_next().await? else { return Ok(results) };
                results.push(result);
            }
        };
        tokio::select! {
            biased;
            result = collect => result,
            never = self.directory.follow(POLL_INTERVAL) => never,
        }
    }

    async fn save_shard(&self, shard: usize, dir: DiskPath) -> Result<Vec<FileInfo>> {
        let group = Group::Shard(shard);
        let runtime = &self.directory.runtime;
        let leader = self
            .directory
            .leaders()
            .remove(&group)
            .ok_or_else(|| Error::Unavailable("it has no quorum".into()))?;
        let name = self.directory.current()?.group_name(group);
        let request = SaveSnapshot(name.clone());
        let snapshot = tokio::select! {
            biased;
            snapshot = call(runtime, &leader, &request) => snapshot?,
            error = self.wait_until_down(&leader) => return Err(error),
        };

        let index = snapshot.index;
        let result = self.download(&leader, &name, snapshot, dir).await;
        // Otherwise the machine releases the snapshot by itself.
        drop(call(runtime, &leader, &ReleaseSnapshot(name, index)).await);
        result
    }

    /// Resolves once a machine keeps failing to respond. A save can take hours, so no timeout fits.
    async fn wait_until_down(&self, machine: &Endpoint) -> Error {
        loop {
            self.directory.env.sleep(4 * POLL_INTERVAL).await;
            let request = Probe { sender: None, known: self.directory.version() };
            if let Err(error) =
                self.retry(|| call(&self.directory.runtime, machine, &request)).await
            {
                return error;
            }
        }
    }

    async fn download(
        &self,
        machine: &Endpoint,
        group: &GroupId,
        snapshot: SavedSnapshot,
        dir: DiskPath,
    ) -> Result<Vec<FileInfo>> {
        let SavedSnapshot { index, table, mut files } = snapshot;
        for file in &files {
            let path = &dir.join_checked(&file.name)?;
            let read = |offset| async move {
                let request =
                    ReadSnapshot { group: group.clone(), index, file: file.name.clone(), offset };
                call(&self.directory.runtime, machine, &request).await
            };
            copy(file, path, read, |offset, data| path.write_chunk(offset, data)).await?;
        }

        files.push(FileInfo {
            name: TABLE_NAME.into(),
            bytes: table.len() as u64,
            crc32: crc32fast::hash(&table),
        });
        dir.join(TABLE_NAME).write_chunk(0, table).await?;
        Ok(files)
    }
}

/// Passes each chunk of a file from `read` to `write`, and checks the size and the checksum.
pub(super) async fn copy<R, W>(
    file: &FileInfo,
    path: &DiskPath,
    read: impl Fn(u64) -> R,
    write: impl Fn(u64, Bytes) -> W,
) -> Result<()>
where
    R: Future<Output = Result<Bytes>>,
    W: Future<Output = Result<()>>,
{
    let mut offset = 0;
    let mut hasher = crc32fast::Hasher::new();
    loop {
        let data = read(offset).await?;
        let len = data.len() as u64;
        hasher.update(&data);
        write(offset, data).await?;
        offset += len;
        if len == 0 || offset >= file.bytes {
            let is_intact = offset == file.bytes && hasher.finalize() == file.crc32;
            ensure!(
                is_intact,
                Storage,
                "{} is corrupt: wrong size or checksum",
                path.path.display()
            );
            return Ok(());
        }
    }
}
