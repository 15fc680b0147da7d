//! Fills the shards that are missing, from a backup or with empty state.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use jraft_core::backup::OnBytes;
use jraft_core::env::BoxFuture;

use super::backup::{BackupInfo, FileInfo, Manifest, shard_dir};
use super::create::{InitOptions, NewGroup};
use super::service::{Admin, POLL_INTERVAL};
use super::upload::ShardUpload;
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::placement::{Assignment, Change, Group, Origin, Placement, Settings, Source, Version};

/// The number of shards that are uploaded at a time.
const CONCURRENT_SHARDS: usize = 4;

/// How [`Admin::restore`] creates a cluster. By default, it has the shards and the settings of the
/// cluster that was backed up.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The number of shards: a multiple of that of the backup, and at most 1,024. For more shards
    /// than the backup has, the application must implement [`prune`](crate::Sharded::prune).
    pub shards: Option<usize>,
    /// Overrides [`Settings::replicas`].
    pub replicas: Option<usize>,
    /// Overrides [`Settings::replace_after`]. `Some(None)` disables automatic replacement.
    pub replace_after: Option<Option<Duration>>,
    /// The number of machines that must be up. Default: the number of replicas.
    pub min_machines: Option<usize>,
}

impl RestoreOptions {
    fn override_settings(&self, settings: Settings) -> Settings {
        Settings {
            replicas: self.replicas.unwrap_or(settings.replicas),
            replace_after: self.replace_after.unwrap_or(settings.replace_after),
        }
    }
}

impl Admin {
    /// Creates a cluster from the backup in `dir`, like [`init`](Self::init), and waits until it
    /// serves. It may have other machines, and [more shards](crate::Sharded::prune).
    ///
    /// If the cluster exists, this fills only the shards that have no data: after an interrupted
    /// restore, or after a recovery that found no copy of them. The backup may have fewer shards
    /// than the cluster.
    ///
    /// # Errors
    /// Fails without a change if the backup is incomplete or corrupt. Returns
    /// [`Error::InvalidInput`], also without a change, in these cases:
    ///
    /// - The backup has a newer application version or protocol version than a machine.
    /// - The number of shards is not a multiple of that of the backup, or it is greater and the
    ///   application does not implement [`prune`](crate::Sharded::prune).
    /// - The cluster exists, and all its shards have data, or `options` contradict it.
    pub async fn restore(
        &self,
        dir: impl Into<PathBuf>,
        options: RestoreOptions,
    ) -> Result<BackupInfo> {
        self.restore_boxed(dir.into(), options).await
    }

    #[inline(never)]
    fn restore_boxed(
        &self,
        path: PathBuf,
        options: RestoreOptions,
    ) -> BoxFuture<'_, Result<BackupInfo>> {
        Box::pin(async move {
            let dir = &self.local(path);
            let manifest = &self.verify(dir).await?;
            let mut placement = self.target_of(manifest, options).await?;

            let incomplete = |error: Error| {
                error.into_incomplete().map_message(|message| {
                    format!("{message}. Run the restore again to continue it")
                })
            };
            let mut files = Vec::new();
            loop {
                let loaded = self.restore_batch(dir, manifest, &placement).await;
                files.extend(loaded.map_err(incomplete)?);
                placement = self.directory.current()?;
                if placement.are_all_shards_created() {
                    return Ok(manifest.info(&files));
                }
            }
        })
    }

    /// Uploads the next missing shards, and waits until they serve. Returns the files of each.
    async fn restore_batch(
        &self,
        dir: &DiskPath,
        backup: &Manifest,
        placement: &Placement,
    ) -> Result<Vec<Vec<FileInfo>>> {
        let missing = placement.groups_where(Assignment::is_missing);
        let needs_pruning = placement.shards.len() > backup.shard_count;
        let source = Source::Backup(backup.id);
        let batch = if needs_pruning {
            self.place_one_per_machine(placement, &missing, source)?
        } else {
            self.place(&mut placement.clone(), &missing, source)?
        };

        let unit = match missing.len() - batch.len() {
            0 => "uploaded".to_owned(),
            later => format!("uploaded, {later} more shards to follow"),
        };

        let mut uploads = Vec::new();
        for new in self.interrupted_uploads(placement, source)?.into_iter().chain(batch) {
            let Group::Shard(shard) = new.group else { continue };
            let parent = placement.parent_of(shard, backup.shard_count);
            let dir = dir.join(shard_dir(parent));
            let files = &backup.shards[parent];
            uploads.push(ShardUpload { admin: self, new, shard, backup_id: backup.id, dir, files });
        }
        let files: Vec<_> = uploads.iter().map(|upload| upload.files.to_vec()).collect();
        let on_bytes = self.byte_counter(unit, backup.info(&files).bytes);
        let loads =
            uploads.iter().map(|upload| self.load(upload, placement, needs_pruning, &on_bytes));
        let running = stream::iter(loads.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_SHARDS);
        let versions: Vec<Version> = tokio::select! {
            biased;
            versions = running.try_collect() => versions?,
            never = self.directory.follow(POLL_INTERVAL) => never,
        };

        let latest = versions.into_iter().max_by_key(|version| version.changes);
        self.wait_until_created(latest.unwrap_or(placement.version)).await?;
        Ok(files)
    }

    /// Assigns one shard, unless that is done, and uploads it. Returns the version that has it.
    async fn load(
        &self,
        upload: &ShardUpload<'_>,
        placement: &Placement,
        needs_pruning: bool,
        on_bytes: &OnBytes,
    ) -> Result<Version> {
        let mut version = placement.version;
        if placement.shards[upload.shard].is_missing() {
            upload.store_files(on_bytes).await?;
            version = self.fill(placement, &upload.new, needs_pruning).await?;
        }
        upload.import_database(on_bytes).await?;
        Ok(version)
    }

    /// Returns the shards that an earlier restore has assigned. They may still wait for their
    /// databases, so this fails unless their machines are up.
    fn interrupted_uploads(&self, placement: &Placement, source: Source) -> Result<Vec<NewGroup>> {
        let mut groups = Vec::new();
        for (group, assignment) in placement.groups() {
            if let Some(Origin::Bootstrap { directory_id, source: own }) = assignment.origin
                && own == source
            {
                let mut reports = assignment.hosts().flat_map(|host| self.directory.report(host));
                let report = reports.find(|report| report.directory_id == directory_id);
                let is_gone = || {
                    format!(
                        "the machine that loads {group} is down or has lost its data: see `status`"
                    )
                };
                let machine =
                    report.ok_or_else(|| Error::Unavailable(is_gone().into()))?.address.clone();
                groups.push(NewGroup {
                    group,
                    assignment: assignment.clone(),
                    machine,
                    directory_id,
                });
            }
        }
        Ok(groups)
    }

    /// Places the first of the `missing` shards, so that no machine has more than one that is not
    /// pruned. Each of those is as large as its parent in the backup.
    fn place_one_per_machine(
        &self,
        placement: &Placement,
        missing: &[Group],
        source: Source,
    ) -> Result<Vec<NewGroup>> {
        // The batch of an interrupted restore must finish first.
        if placement.shards.iter().any(Assignment::is_being_pruned) {
            return Ok(Vec::new());
        }
        let first = &missing[..missing.len().min(placement.machines.len())];
        let placed = self.place(&mut placement.clone(), first, source)?;
        let mut machines = BTreeSet::new();
        Ok(placed.into_iter().take_while(|new| machines.insert(new.machine.clone())).collect())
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
                version = self.fill(placement, &new, /* needs_pruning */ false).await?;
            }
            self.wait_until_created(version).await?;
            Ok(missing)
        })
    }

    /// Returns the placement of the cluster that receives a backup, and creates it if necessary.
    async fn target_of(
        &self,
        backup: &Manifest,
        options: RestoreOptions,
    ) -> Result<Arc<Placement>> {
        let shards = options.shards.unwrap_or(backup.shard_count);
        check_shard_count(shards, backup)?;
        let settings = options.override_settings(backup.settings);
        let init_options = InitOptions { settings, min_machines: options.min_machines };
        match self.new_placement(shards, init_options).await {
            Ok(mut placement) => {
                placement.restoring = Some(backup.id);
                placement.first_cluster_id = backup.first_cluster_id;
                check_target(&placement, backup)?;
                self.check_machines(&placement, backup)?;
                placement.app_versions.active = backup.app_version();
                self.place(&mut placement, &[Group::Placement], Source::Empty)?;
                let version = placement.version;
                self.install(placement).await?;
                self.wait_until_created(version).await?;
            }
            Err(Error::Exists) => {
                let placement = self.directory.current()?;
                check_target(&placement, backup)?;
                check_options(&placement, options)?;
                self.check_machines(&placement, backup)?;
            }
            Err(error) => return Err(error),
        }
        self.directory.current()
    }

    /// Fails if a machine that is up cannot load `backup`, or cannot prune its shards as needed.
    fn check_machines(&self, cluster: &Placement, backup: &Manifest) -> Result<()> {
        let protocol_version = backup.description.protocol_version.unwrap_or_default();
        for report in cluster.machines.keys().flat_map(|machine| self.directory.report(machine)) {
            ensure!(
                protocol_version <= report.protocol_version,
                InvalidInput,
                "the backup uses protocol version {protocol_version} of jraft, but {} supports \
                 only version {}: upgrade all machines first, or restore an earlier backup",
                report.address,
                report.protocol_version
            );
            ensure!(
                report.can_prune || cluster.shards.len() == backup.shard_count,
                InvalidInput,
                "cannot raise the number of shards from {} to {}: the application on {} does not \
                 implement `Sharded::prune`",
                backup.shard_count,
                cluster.shards.len(),
                report.address
            );
        }
        Ok(())
    }

    async fn fill(
        &self,
        placement: &Placement,
        new: &NewGroup,
        needs_pruning: bool,
    ) -> Result<Version> {
        let assignment = Assignment { needs_pruning, ..new.assignment.clone() };
        self.placement_group.change(placement, Change::Fill(new.group, assignment)).await
    }
}

/// Fails unless each of `shards` shards has all its slots in one shard of `backup`.
fn check_shard_count(shards: usize, backup: &Manifest) -> Result<()> {
    ensure!(
        shards > 0 && shards.is_multiple_of(backup.shard_count),
        InvalidInput,
        "the number of shards must be a multiple of the {} in the backup, but it is {shards}",
        backup.shard_count
    );
    Ok(())
}

/// Fails if `options` ask for another cluster than the one that exists.
fn check_options(cluster: &Placement, options: RestoreOptions) -> Result<()> {
    let existing = cluster.shards.len();
    let requested = options.shards.unwrap_or(existing);
    ensure!(
        requested == existing,
        InvalidInput,
        "the cluster exists with {existing} shards, not {requested}: continue with {existing}, or \
         start its machines with empty data directories"
    );
    ensure!(
        options.override_settings(cluster.settings) == cluster.settings,
        InvalidInput,
        "the cluster exists with other settings, which `status` shows: omit `--replicas` \
         and `--replace-after`"
    );
    Ok(())
}

/// Fails unless `backup` belongs to `cluster`, and some shard still needs it.
fn check_target(cluster: &Placement, backup: &Manifest) -> Result<()> {
    ensure!(
        cluster.shards.iter().any(|shard| shard.is_missing() || is_loading(shard, backup)),
        InvalidInput,
        "nothing was restored, because the cluster exists, and all its shards have data. Unless \
         they are from an earlier run with this backup, start the machines with empty data \
         directories, and try again"
    );
    ensure!(
        cluster.restoring.is_none_or(|id| id == backup.id),
        InvalidInput,
        "the cluster is restoring another backup: complete that, or start over with empty data \
         directories"
    );
    ensure!(
        cluster.first_cluster_id == backup.first_cluster_id,
        OtherCluster,
        "the backup is of another cluster"
    );
    ensure!(
        backup.name == cluster.name,
        OtherCluster,
        "the backup is of {}, but the cluster runs {}",
        backup.name,
        cluster.name
    );
    check_shard_count(cluster.shards.len(), backup)?;
    ensure!(
        backup.app_version() <= cluster.app_versions.allowed,
        InvalidInput,
        "the backup has version {} of the application, but a machine runs version {}: upgrade all \
         machines first",
        backup.app_version(),
        cluster.app_versions.allowed
    );
    Ok(())
}

fn is_loading(shard: &Assignment, backup: &Manifest) -> bool {
    match shard.origin {
        Some(Origin::Bootstrap { source, .. }) => source == Source::Backup(backup.id),
        _ => shard.is_being_pruned(),
    }
}
