//! Fills the shards that are missing, from a backup or with empty state.

use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::env::BoxFuture;

use super::backup::{BackupInfo, FORMAT, MANIFEST, Manifest, copy, shard_dir};
use super::create::{InitOptions, NewGroup};
use super::service::Admin;
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::placement::{Assignment, Change, Group, Origin, Placement, Source, Version};
use crate::protocol::{FileInfo, Upload, call};

impl Admin {
    /// Creates a cluster from the backup in `dir`, like [`init`](Self::init), and waits until it
    /// serves. It has the shards of the backup, and may have other machines.
    ///
    /// If the cluster exists, this fills only the shards that have no data: after an interrupted
    /// restore, or after a recovery that found no copy of them.
    ///
    /// # Errors
    /// Fails without a change if the backup is incomplete or corrupt, if it has a newer application
    /// version than a machine, or if all shards have data.
    pub async fn restore(
        &self,
        dir: impl Into<PathBuf>,
        options: InitOptions,
    ) -> Result<BackupInfo> {
        self.restore_boxed(dir.into(), options).await
    }

    #[inline(never)]
    fn restore_boxed(
        &self,
        path: PathBuf,
        options: InitOptions,
    ) -> BoxFuture<'_, Result<BackupInfo>> {
        Box::pin(async move {
            let dir = &DiskPath { runtime: self.directory.runtime.clone(), path };
            let manifest = &self.verify(dir).await?;
            let placement = &*self.target_of(manifest, options).await?;

            let missing = placement.groups_where(Assignment::is_missing);
            let load = |new: NewGroup| async move {
                let files = self.retry(|| self.upload(dir, manifest, &new)).await?;
                Ok((files, self.fill(placement, &new).await?))
            };
            let groups =
                self.place(&mut placement.clone(), &missing, Source::Backup(manifest.id))?;
            let loaded =
                self.for_shards("shards uploaded", groups.into_iter().map(load).collect()).await;
            let incomplete = |error: Error| {
                error.into_incomplete().map_message(|message| {
                    format!("{message}. Run the restore again to continue it")
                })
            };
            let (files, versions): (Vec<_>, Vec<_>) =
                loaded.map_err(incomplete)?.into_iter().unzip();

            let latest = versions.into_iter().max_by_key(|version| version.changes);
            self.wait_until_created(latest.unwrap_or(placement.version)).await?;
            Ok(BackupInfo::new(&files))
        })
    }

    /// Starts the shards that have no data with **empty** state, and returns them.
    ///
    /// # Errors
    /// Fails during a restore, if the placement group has no quorum, or if too few machines are up.
    pub async fn recreate(&self) -> Result<Vec<Group>> {
        self.recreate_boxed().await
    }

    #[inline(never)]
    fn recreate_boxed(&self) -> BoxFuture<'_, Result<Vec<Group>>> {
        Box::pin(async move {
            let placement = &*self.directory.fetch().await?;
            ensure!(
                placement.restoring.is_none(),
                InvalidInput,
                "a restore is incomplete: run it again instead"
            );

            let missing = placement.groups_where(Assignment::is_missing);
            let mut version = placement.version;
            for new in self.place(&mut placement.clone(), &missing, Source::Recreated)? {
                version = self.fill(placement, &new).await?;
            }
            self.wait_until_created(version).await?;
            Ok(missing)
        })
    }

    /// Returns the manifest of a backup, after checking the size and the checksum of each file.
    async fn verify(&self, dir: &DiskPath) -> Result<Manifest> {
        let path = dir.path.display();
        let incomplete = |error: Error| {
            error.map_message(|message| format!("{path} is not a complete backup: {message}"))
        };
        let manifest: Manifest = dir.join(MANIFEST).read_json().await.map_err(incomplete)?;
        ensure!(
            manifest.format == FORMAT,
            Storage,
            "{path} has the unknown format {}",
            manifest.format
        );
        ensure!(
            manifest.shard_count == manifest.shards.len(),
            Storage,
            "the manifest of {path} lacks shards"
        );

        for (shard, files) in manifest.shards.iter().enumerate() {
            self.report("shards verified", shard, manifest.shard_count, "");
            for file in files {
                let path = &shard_dir(dir, shard).join_checked(&file.name)?;
                copy(file, path, |offset| path.read_chunk(offset), |_, _| ready(Ok(()))).await?;
            }
        }
        Ok(manifest)
    }

    /// Returns the placement of the cluster that receives a backup, and creates it if necessary.
    async fn target_of(&self, backup: &Manifest, options: InitOptions) -> Result<Arc<Placement>> {
        match self.new_placement(backup.shard_count, options).await {
            Ok(mut placement) => {
                placement.restoring = Some(backup.id);
                placement.first_cluster_id = backup.first_cluster_id;
                check_target(&placement, backup)?;
                placement.app_versions.active = backup.app_version;
                self.place(&mut placement, &[Group::Placement], Source::Empty)?;
                let version = placement.version;
                self.install(placement).await?;
                self.wait_until_created(version).await?;
            }
            Err(Error::Exists) => check_target(&*self.directory.current()?, backup)?,
            Err(error) => return Err(error),
        }
        self.directory.current()
    }

    async fn upload(
        &self,
        dir: &DiskPath,
        backup: &Manifest,
        new: &NewGroup,
    ) -> Result<Vec<FileInfo>> {
        let Group::Shard(shard) = new.group else {
            return Err(Error::InvalidInput("a backup has only shards".into()));
        };
        for file in &backup.shards[shard] {
            let path = &shard_dir(dir, shard).join_checked(&file.name)?;
            let write = |offset, data| async move {
                let request = Upload {
                    directory_id: new.directory_id,
                    backup_id: backup.id,
                    shard,
                    file: file.name.clone(),
                    offset,
                    data,
                };
                call(&self.directory.runtime, &new.machine, &request).await
            };
            copy(file, path, |offset| path.read_chunk(offset), write).await?;
        }
        Ok(backup.shards[shard].clone())
    }

    async fn fill(&self, placement: &Placement, new: &NewGroup) -> Result<Version> {
        self.placement_group
            .change(placement, Change::Fill(new.group, new.assignment.clone()))
            .await
    }
}

/// Fails unless `backup` belongs to `cluster`, and some shard still needs it.
fn check_target(cluster: &Placement, backup: &Manifest) -> Result<()> {
    ensure!(
        cluster.shards.iter().any(|shard| shard.is_missing() || is_loading(shard, backup)),
        InvalidInput,
        "the cluster exists, and all its shards have data. If you interrupted a restore, it has \
         completed. Any other restore goes into a new cluster"
    );
    ensure!(
        cluster.restoring.is_none_or(|id| id == backup.id),
        InvalidInput,
        "the cluster is restoring another backup"
    );
    ensure!(
        cluster.first_cluster_id == backup.first_cluster_id,
        OtherCluster,
        "the backup is of another cluster"
    );
    ensure!(
        backup.name == cluster.name && backup.shard_count == cluster.shards.len(),
        OtherCluster,
        "the backup has {} shards of {}, but the cluster has {} shards of {}",
        backup.shard_count,
        backup.name,
        cluster.shards.len(),
        cluster.name
    );
    ensure!(
        backup.app_version <= cluster.app_versions.allowed,
        InvalidInput,
        "the backup has version {} of the application, but a machine runs version {}: upgrade all \
         machines first",
        backup.app_version,
        cluster.app_versions.allowed
    );
    Ok(())
}

fn is_loading(shard: &Assignment, backup: &Manifest) -> bool {
    let Some(Origin::Bootstrap { source, .. }) = shard.origin else { return false };
    source == Source::Backup(backup.id)
}
