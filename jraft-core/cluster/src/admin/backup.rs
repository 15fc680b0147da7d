//! Saves all shards to a local directory, and verifies such a backup.
//!
//! `shard-N` in it is the [backup of one group](jraft_core::backup). `manifest.json` is written
//! last. It has the size and the CRC-32 of each file, so that shards cannot be swapped, or taken
//! from another backup.

use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::GroupId;
use jraft_core::backup::{self, Description, Target};
use jraft_core::env::BoxFuture;
use jraft_core::internal::archive::{ARCHIVE_FILE, IS_ARCHIVE};
use jraft_core::internal::{
    Downloaded, Format, OpenDatabase, Part, Replica, RuntimeExt, Sources, StoppedDirectory,
    TargetExt, newest_copy,
};
use jraft_core::members::Endpoint;
use jraft_core::snapshot::{SnapshotTable, TABLE_NAME, encode_table};
use jraft_core::storage::Disk;
use serde::{Deserialize, Serialize};

use super::service::Admin;
use super::survey::Survey;
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::machine::open_stopped;
use crate::placement::{Assignment, Group, Placement, Settings};
use crate::sync::random_id;

/// The file that completes the backup of a cluster.
pub const MANIFEST: &str = "manifest.json";
const FORMAT: Format = Format::new("manifest of a cluster's backup", 1..=1);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct FileInfo {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) crc32: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u8,
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) first_cluster_id: u32,
    /// Has the cluster's active application version at the end of the backup.
    #[serde(flatten)]
    pub(super) description: Description,
    pub(super) settings: Settings,
    pub(super) shard_count: usize,
    pub(super) shards: Vec<Vec<FileInfo>>,
}

/// What a backup has saved, or a restore has loaded.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The number of shards.
    pub shards: usize,
    /// The size of their files.
    pub bytes: u64,
    /// When and how the backup was taken.
    #[serde(flatten)]
    pub description: Description,
}

impl Manifest {
    /// Describes the part of the backup that consists of `shards`.
    pub(super) fn info(&self, shards: &[Vec<FileInfo>]) -> BackupInfo {
        let bytes = shards.iter().flatten().map(|file| file.bytes).sum();
        BackupInfo { shards: shards.len(), bytes, description: self.description.clone() }
    }

    pub(super) fn app_version(&self) -> u32 {
        self.description.app_version.unwrap_or_default()
    }
}

/// Returns the name of the directory that has the backup of `shard`.
pub fn shard_dir(shard: usize) -> String {
    format!("shard-{shard}")
}

impl Admin {
    /// Saves all shards **as of one instant** to `dir` in this process's file system.
    ///
    /// The backup has every write that was acknowledged before the call. Commands wait while the
    /// leaders capture their shards, normally for milliseconds. The machines need no room for a
    /// copy, but they use it if they have it, so that a slow download holds no further space.
    ///
    /// # Errors
    /// Fails if `dir` is not writable or hangs for a minute, if it holds anything but an
    /// interrupted backup, if a shard has no quorum for 20 s (or 20 election timeouts, if that is
    /// longer), or if the clients need the disk space that the backup holds. The directory then
    /// cannot be restored, and the call can be repeated.
    pub async fn backup(&self, dir: impl Into<PathBuf>) -> Result<BackupInfo> {
        self.backup_boxed(dir.into(), /* needs_quorum */ true).await
    }

    /// Like [`backup`](Self::backup), but takes each shard that has no quorum from the running
    /// replica with the newest log.
    ///
    /// **Those shards may lack acknowledged writes,** and may contradict the others. The result
    /// names them.
    ///
    /// # Errors
    /// Fails like `backup`, and if no replica of some shard is running with its data.
    pub async fn backup_without_quorum(&self, dir: impl Into<PathBuf>) -> Result<BackupInfo> {
        self.backup_boxed(dir.into(), /* needs_quorum */ false).await
    }

    #[inline(never)]
    fn backup_boxed(&self, path: PathBuf, needs_quorum: bool) -> BoxFuture<'_, Result<BackupInfo>> {
        Box::pin(async move {
            let parts = parts_of(&*self.directory.fetch().await?)?;
            let dir = self.local(path);
            let target = self.create_target(&dir).await?;
            let find_sources = || async {
                let sources =
                    if needs_quorum { self.leaders().await } else { self.newest_copies().await };
                sources.map_err(|error| error.to_status())
            };
            let Downloaded { tables, description } =
                target.download(&parts, self.directory.election_timeout_ms(), find_sources).await?;
            // A migration may have been captured that the earlier placement did not record.
            self.directory.refresh().await;
            self.complete(target, &*self.directory.current()?, &tables, description).await
        })
    }

    /// Saves the shards in the data directories of stopped machines to `dir`. This contacts no
    /// machine, so the handle needs no seeds. `open_database` is for a `StoredApp`.
    ///
    /// Each shard is taken from the directory with its newest log. If `data_dirs` has a quorum of
    /// each shard, and the cluster has not run since, the backup has every acknowledged write.
    /// Otherwise **each shard may lack its latest writes**, so the shards can contradict each
    /// other.
    ///
    /// # Errors
    /// Fails if a machine is running, if the directories belong to different clusters, or if none
    /// has a usable copy of some shard. `dir` must be as for [`backup`](Self::backup).
    #[doc(hidden)]
    pub async fn backup_stopped(
        &self,
        data_dirs: &[PathBuf],
        dir: impl Into<PathBuf>,
        open_database: OpenDatabase,
    ) -> Result<BackupInfo> {
        let (placement, mut directories) = self.open_all_stopped(data_dirs, open_database).await?;
        let parts = parts_of(&placement)?;
        let is_stored =
            |part: &Part| directories.iter().any(|dir| dir.groups().contains(&part.group));
        let absent = (0..parts.len()).filter(|shard| !is_stored(&parts[*shard]));
        let absent: Vec<_> = absent.map(Group::Shard).collect();
        ensure!(
            absent.is_empty(),
            InvalidInput,
            "there is no copy of {}: add the data directories of other machines",
            Group::describe(&absent)
        );

        let dir = self.local(dir.into());
        let target = self.create_target(&dir).await?;
        let description = target.describe_stopped();
        let mut tables = Vec::new();
        for part in &parts {
            let group = part.group.clone();
            let open = move |_: &dyn Disk| {
                (StoppedDirectory::newest_replica(&mut directories, &group), directories)
            };
            let (replica, returned) = dir.runtime.with_disk(open).await?;
            directories = returned;
            tables.push(target.copy(replica?, part).await?);
        }
        self.complete(target, &placement, &tables, description).await
    }

    /// Reads the whole backup in `dir`, and checks that it is complete and intact. This contacts no
    /// machine, so the handle needs no seeds.
    ///
    /// # Errors
    /// Returns [`Error::Storage`], which names the first file that is missing or corrupt.
    pub async fn verify_backup(&self, dir: impl Into<PathBuf>) -> Result<BackupInfo> {
        let manifest = self.verify(&self.local(dir.into())).await?;
        Ok(manifest.info(&manifest.shards))
    }

    /// Returns the manifest of a backup, after checking the size and the checksum of each file.
    pub(super) async fn verify(&self, dir: &DiskPath) -> Result<Manifest> {
        let path = dir.path.display();
        let incomplete = |error: Error| {
            error.map_message_unless_unsupported(|message| {
                format!("{path} is not a complete backup: {message}")
            })
        };
        let unreadable = |error: Error| {
            error.map_message(|message| format!("cannot read the backup {path}: {message}"))
        };
        ensure!(
            !dir.join(TABLE_NAME).exists().await.map_err(unreadable)?,
            InvalidInput,
            "{path} is the backup of one group, not of a cluster"
        );
        let is_archive = dir.join(ARCHIVE_FILE).exists().await.map_err(unreadable)?;
        ensure!(!is_archive, InvalidInput, "{path} {IS_ARCHIVE}");
        let manifest: Manifest = dir.join(MANIFEST).read_json(FORMAT).await.map_err(incomplete)?;
        ensure!(
            manifest.shard_count == manifest.shards.len() && manifest.shard_count > 0,
            Storage,
            "the manifest of {path} lacks shards"
        );

        let on_bytes = self.byte_counter("verified", manifest.info(&manifest.shards).bytes);
        for (shard, files) in manifest.shards.iter().enumerate() {
            let path = dir.path.join(shard_dir(shard));
            let table = backup::verify(&dir.runtime, &path, Arc::clone(&on_bytes)).await?;
            ensure!(
                list_files(&table)? == *files,
                Storage,
                "{} does not match {MANIFEST}: it is another shard, or from another backup",
                path.display()
            );
        }
        Ok(manifest)
    }

    pub(super) fn local(&self, path: PathBuf) -> DiskPath {
        DiskPath { runtime: self.directory.runtime.clone(), path }
    }

    async fn create_target(&self, dir: &DiskPath) -> Result<Target> {
        let target = Target::create(&dir.runtime, &dir.path).await?;
        Ok(target.on_bytes(self.byte_counter("saved", /* total */ 0)))
    }

    /// Returns the name and the leader of each shard, in the order of their numbers.
    ///
    /// # Errors
    /// Fails if one has no leader or no data, so that no other is held in vain.
    #[doc(hidden)]
    pub async fn shard_leaders(&self) -> Result<Vec<(GroupId, Endpoint)>> {
        let parts = parts_of(&*self.directory.fetch().await?)?;
        let mut leaders = self.directory.leaders();
        let shards = (0..parts.len()).map(Group::Shard);
        let leaderless: Vec<_> =
            shards.clone().filter(|shard| !leaders.contains_key(shard)).collect();
        ensure!(
            leaderless.is_empty(),
            Unavailable,
            "cannot back up {}: no quorum",
            Group::describe(&leaderless)
        );
        let names = parts.into_iter().map(|part| part.group);
        Ok(names.zip(shards.filter_map(|shard| leaders.remove(&shard))).collect())
    }

    async fn leaders(&self) -> Result<Sources> {
        let leaders = self.shard_leaders().await.map_err(|error| match error {
            Error::Unavailable(_) => error.map_message(|message| {
                format!("{message}. `--without-quorum` takes the newest running copies instead")
            }),
            error => error,
        })?;
        Ok(leaders.into_iter().map(|(group, leader)| (group, (leader, Replica::Leader))).collect())
    }

    /// Rewrites the manifest of the backup in `dir`, whose shards now have `tables`.
    ///
    /// # Errors
    /// Fails if the manifest cannot be read or written, or has another number of shards.
    #[doc(hidden)]
    pub async fn amend_manifest(
        &self,
        dir: PathBuf,
        tables: &[SnapshotTable],
        amend: impl FnOnce(&mut Description),
    ) -> Result<BackupInfo> {
        let file = self.local(dir.join(MANIFEST));
        let mut manifest: Manifest = file.read_json(FORMAT).await?;
        ensure!(tables.len() == manifest.shard_count, Storage, "the backup has other shards");
        // An interrupted restore must not continue with another state of the cluster.
        manifest.id = random_id(&self.directory.env, "backup");
        manifest.shards = tables.iter().map(list_files).collect::<Result<_>>()?;
        amend(&mut manifest.description);
        let info = manifest.info(&manifest.shards);
        file.write_json(manifest).await?;
        Ok(info)
    }

    /// Returns the leader of each shard that can commit, and the newest replica of each other one.
    async fn newest_copies(&self) -> Result<Sources> {
        let survey = Survey::take(&self.directory).await?;
        let leaders = self.directory.committing_leaders();
        let mut sources = Sources::new();
        let mut absent = Vec::new();
        for group in (0..survey.placement.shards.len()).map(Group::Shard) {
            let leader = leaders.get(&group).map(|leader| (leader.clone(), Replica::Leader));
            let copy =
                || Some((newest_copy(survey.replicas(group))?.clone(), Replica::WithoutQuorum));
            match leader.or_else(copy) {
                Some(source) => drop(sources.insert(survey.placement.group_name(group), source)),
                None => absent.push(group),
            }
        }
        ensure!(
            absent.is_empty(),
            Unavailable,
            "cannot back up {}: no replica is running with its data",
            Group::describe(&absent)
        );
        Ok(sources)
    }

    /// Opens the directories of stopped machines, and returns their newest placement.
    async fn open_all_stopped(
        &self,
        data_dirs: &[PathBuf],
        open_database: OpenDatabase,
    ) -> Result<(Arc<Placement>, Vec<StoppedDirectory>)> {
        let mut newest = None;
        let mut directories = Vec::new();
        for path in data_dirs {
            let (placement, directory) =
                open_stopped(self.local(path.clone()), open_database).await?;
            directories.push(directory);
            let newest = newest.get_or_insert_with(|| Arc::clone(&placement));
            ensure!(
                placement.version.cluster_id == newest.version.cluster_id,
                OtherCluster,
                "{} and {} belong to different clusters",
                data_dirs[0].display(),
                path.display()
            );
            if placement.version.supersedes(Some(newest.version)) {
                *newest = placement;
            }
        }
        let newest =
            newest.ok_or_else(|| Error::InvalidInput("no data directory is given".into()))?;
        Ok((newest, directories))
    }

    /// Writes the manifest, once all shards are saved.
    async fn complete(
        &self,
        target: Target,
        placement: &Placement,
        tables: &[SnapshotTable],
        mut description: Description,
    ) -> Result<BackupInfo> {
        assert_eq!(tables.len(), placement.shards.len(), "a backup must have all shards");
        let shards: Vec<_> = tables.iter().map(list_files).collect::<Result<_>>()?;
        description.app_version = Some(placement.app_versions.active);
        let manifest = Manifest {
            format: FORMAT.newest(),
            id: random_id(&self.directory.env, "backup"),
            name: placement.name.clone(),
            first_cluster_id: placement.first_cluster_id,
            description,
            settings: placement.settings,
            shard_count: shards.len(),
            shards,
        };
        let info = manifest.info(&manifest.shards);
        self.local(target.staging_dir().join(MANIFEST)).write_json(manifest).await?;
        target.complete().await?;
        Ok(info)
    }
}

/// Returns the parts of a backup. Fails unless each shard has exactly its own data.
fn parts_of(placement: &Placement) -> Result<Vec<Part>> {
    let unpruned = placement.groups_where(Assignment::is_being_pruned);
    ensure!(
        unpruned.is_empty(),
        Unavailable,
        "a restore is still pruning {}",
        Group::describe(&unpruned)
    );
    let mut missing = placement.groups_where(Assignment::is_missing);
    // That group has no replicas during an address change, and is no part of a backup.
    missing.retain(|group| *group != Group::Placement);
    ensure!(missing.is_empty(), Unavailable, "there is no data of {}", Group::describe(&missing));

    let part = |shard| Part {
        group: placement.group_name(Group::Shard(shard)),
        subdir: Some(shard_dir(shard)),
    };
    Ok((0..placement.shards.len()).map(part).collect())
}

/// Lists the files of a shard's backup, including the table itself.
fn list_files(table: &SnapshotTable) -> Result<Vec<FileInfo>> {
    let mut files = Vec::new();
    for file in &table.files {
        let (bytes, crc32) = file.size_and_crc.expect("a saved or verified file has a checksum");
        files.push(FileInfo { name: file.name.clone(), bytes, crc32 });
    }
    let table = encode_table(table).map_err(|reason| Error::Failed(reason.into()))?;
    let crc32 = crc32fast::hash(&table);
    files.push(FileInfo { name: TABLE_NAME.into(), bytes: table.len() as u64, crc32 });
    Ok(files)
}
