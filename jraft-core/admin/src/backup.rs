//! The commands `backup` and `verify-backup`, for a group or a sharded cluster.

use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use jraft_cluster::admin::{BackupInfo, MANIFEST, shard_dir};
use jraft_core::backup::{self, BackupError, BackupKind, Description, Target};
use jraft_core::internal::health::{Inventory, NodeReportExt, format_bytes};
use jraft_core::internal::{MACHINE_FILE, Part, StoppedDirectory, TargetExt};
use jraft_core::snapshot::SnapshotTable;
use jraft_core::{GroupId, RaftError, Status};
use jraft_db::open_stopped;
use serde_json::{Value, json};

use crate::admin::{Admin, named_group};
use crate::output::{Failure, Output, count_of, list_names};
use crate::paths::local_path;
use crate::place::{Place, place};
use crate::progress;

pub(crate) const HELP: &str = "\
Save a group or a sharded cluster to a directory or a bucket

With PEERS, the leaders stream their state over the network, while they keep serving. The backup \
has every write that was acknowledged before the command, and all shards of a cluster as of one \
instant. Commands wait for a few milliseconds at the start. The backup fails if its volume hangs \
for a minute, or if the clients need the disk space that it holds on a leader.

With --from, the command reads the data directories of STOPPED processes instead, and takes each \
group from the one with the newest log. Run it as the user that owns them. The processes can start \
again afterwards.

If the command fails or is interrupted, run it again with the same directory. To restore a cluster, \
run `cluster restore`. To restore a group, start its members with `recover_from`.

For a bucket, the keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Set AWS_REGION too, or \
AWS_ENDPOINT_URL for another server than Amazon's. The backup passes through TMPDIR (default: \
/var/tmp), which needs room for it.

Examples:
  jraft-admin 10.0.0.1:8081 backup ./monday
  jraft-admin 10.0.0.1:8081 backup s3://bucket/monday
  jraft-admin 10.0.0.1:8081 backup ./monday --group counter
  jraft-admin 10.0.0.1:8081 backup ./rescue --without-quorum
  jraft-admin backup ./monday --from /mnt/old1/data --from /mnt/old2/data
  jraft-admin verify-backup ./monday";

pub(crate) const WITHOUT_QUORUM: &str = "Take each group that has no quorum from the running member \
    with the newest log. It may lack acknowledged writes";

const WITHOUT_QUORUM_HINT: &str = "What was saved without a quorum may lack acknowledged writes.";
const STOPPED_HINT: &str = "The backup may lack acknowledged writes, unless these directories \
                            include an intact quorum of each group, and it has not run since.";

#[derive(clap::Args, Debug)]
pub(crate) struct BackupArgs {
    /// A directory that is empty, does not exist, or holds an interrupted backup; or
    /// s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    dir: Place,
    /// Read this data directory of a stopped process, in place of PEERS. Can be repeated
    #[arg(long, value_name = "DATA_DIR")]
    #[arg(value_parser = local_path())]
    pub(crate) from: Vec<PathBuf>,
    /// The `database_dir` of each --from, if the application of a single group sets one
    #[arg(long, value_name = "DIR", requires = "from")]
    #[arg(value_parser = local_path())]
    database_dir: Vec<PathBuf>,
    #[arg(long, help = WITHOUT_QUORUM, conflicts_with = "from")]
    without_quorum: bool,
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Remote(status) => Self::rejected(status),
            error => Self::rejected(Status::new(RaftError::EIO, error.to_string())),
        }
    }
}

impl Admin {
    pub(crate) async fn backup(
        &self,
        args: &BackupArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        self.write_backup(&args.dir, bar, async |dir| self.back_up_to(dir, args, bar).await).await
    }

    async fn back_up_to(
        &self,
        dir: &Path,
        args: &BackupArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let cluster = self.cluster()?.on_progress(progress::of_cluster(bar));
        let Some(data_dir) = args.from.first() else {
            return match self.group_to_save().await? {
                Some((name, inventory)) => {
                    self.download_group(&name, &inventory, dir, args, bar).await
                }
                None => back_up_cluster(&cluster, dir, args.without_quorum).await,
            };
        };
        if self.group.is_none() && data_dir.join(MACHINE_FILE).exists() {
            let info = cluster.backup_stopped(&args.from, dir, open_stopped).await?;
            return Ok(cluster_output("saved", &info));
        }
        self.copy_stopped_group(dir, args, bar).await
    }

    /// Returns the running group that the arguments select, or `None` for a cluster.
    pub(crate) async fn group_to_save(&self) -> Result<Option<(GroupId, Inventory)>, Failure> {
        if self.selects_shards().await? {
            let message =
                "one shard cannot be restored alone: omit `--group` to save the whole cluster";
            return if self.group.is_some() { Err(Failure::invalid(message)) } else { Ok(None) };
        }
        let inventory = self.inventory(&[]).await?;
        let name = self.choose_group(&inventory.groups.keys().collect::<Vec<_>>())?;
        if named_group(&inventory, &name)?.view().is_sofajraft() {
            return Err(Failure::invalid(
                "SOFAJRaft cannot stream a backup: run `snapshot`, and copy its directory",
            ));
        }
        Ok(Some((name, inventory)))
    }

    /// The output starts with `action`.
    pub(crate) async fn verify_backup(
        &self,
        action: &str,
        dir: &Path,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        if [MANIFEST, &shard_dir(0)].iter().any(|name| dir.join(name).exists()) {
            let cluster = self.cluster()?.on_progress(progress::of_cluster(bar));
            return Ok(cluster_output(action, &cluster.verify_backup(dir).await?));
        }
        let bytes = backup::read_table(&self.runtime, dir).await?.bytes();
        let on_bytes = progress::of_bytes(bar, "verified", bytes);
        let table = backup::verify(&self.runtime, dir, on_bytes).await?;
        self.group_output(action, &table, dir).await
    }

    async fn download_group(
        &self,
        name: &GroupId,
        inventory: &Inventory,
        dir: &Path,
        args: &BackupArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let group = named_group(inventory, name)?;
        let view = group.view();
        // PEERS may name only the member that is about to fail.
        let members = if view.status.conf.is_empty() { &self.peers } else { &view.status.conf };
        let mut target = self.create_target(dir, bar).await?;
        if args.without_quorum {
            target = target.allow_without_quorum();
        }
        let table = target.download_group(name, members).await?;
        target.complete().await?;
        let output = self.group_output("saved", &table, dir).await?;
        // The backup is complete, and could not be repeated, so no missing process fails it.
        let processes: Vec<_> = inventory.processes.keys().cloned().collect();
        Ok(self.add_coverage(output, inventory, &processes))
    }

    async fn copy_stopped_group(
        &self,
        dir: &Path,
        args: &BackupArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let mut directories = Vec::new();
        for (position, path) in args.from.iter().enumerate() {
            let directory = StoppedDirectory::open(path, open_stopped)?;
            directories.push(match args.database_dir.get(position) {
                Some(database_dir) => directory.database_dir(database_dir),
                None => directory,
            });
        }
        let mut stored: Vec<_> = directories.iter().flat_map(StoppedDirectory::groups).collect();
        stored.sort();
        stored.dedup();
        let group = self.choose_group(&stored)?;

        let replica = StoppedDirectory::newest_replica(&mut directories, &group)?;
        let target = self.create_target(dir, bar).await?;
        let table = target.copy(replica, &Part { group, subdir: None }).await?;
        target.complete().await?;
        self.group_output("saved", &table, dir).await
    }

    /// Reports on the backup of one group in `dir`.
    async fn group_output(
        &self,
        action: &str,
        table: &SnapshotTable,
        dir: &Path,
    ) -> Result<Output, Failure> {
        let name = table
            .group
            .as_ref()
            .map_or_else(|| "a group".to_owned(), |name| format!("group {name}"));
        let index = table.last.id.index;
        let bytes = table.bytes();
        let text = format!("{action} {name} up to entry {index} ({})", format_bytes(bytes));
        let output =
            Output::new(text, json!({ "group": table.group, "index": index, "bytes": bytes }));
        Ok(match backup::describe(&self.runtime, dir).await? {
            Some(description) => with_description(output, &description),
            None => output,
        })
    }

    async fn create_target(&self, dir: &Path, bar: &ProgressBar) -> Result<Target, Failure> {
        let target = Target::create(&self.runtime, dir).await?;
        Ok(target.on_bytes(progress::of_bytes(bar, "saved", /* total */ 0)))
    }

    /// Returns the group of `--group`, or else the only one.
    fn choose_group(&self, groups: &[&GroupId]) -> Result<GroupId, Failure> {
        match (&self.group, groups) {
            (Some(group), _) if groups.contains(&group) => Ok(group.clone()),
            (Some(group), _) => Err(Failure::invalid(format!("there is no group {group}"))),
            (None, [group]) => Ok((*group).clone()),
            (None, []) => Err(Failure::invalid("there is no group")),
            (None, _) => Err(Failure::invalid(format!(
                "choose one group with `--group`: {}",
                list_names(groups)
            ))),
        }
    }
}

pub(crate) async fn back_up_cluster(
    cluster: &jraft_cluster::admin::Admin,
    dir: &Path,
    without_quorum: bool,
) -> Result<Output, Failure> {
    let info = if without_quorum {
        cluster.backup_without_quorum(dir).await?
    } else {
        cluster.backup(dir).await?
    };
    Ok(cluster_output("saved", &info))
}

/// Reports on the backup of a cluster.
pub(crate) fn cluster_output(action: &str, info: &BackupInfo) -> Output {
    let text =
        format!("{action} {} ({})", count_of(info.shards, "shard"), format_bytes(info.bytes));
    with_description(Output::new(text, json!(info)), &info.description)
}

/// Adds when and how a backup was taken, and what it may therefore lack.
fn with_description(mut output: Output, description: &Description) -> Output {
    output.text += &format!("\n{description}");
    if let (Some(json), Value::Object(fields)) = (output.json.as_object_mut(), json!(description)) {
        json.extend(fields);
    }
    output.hint = match description.kind {
        BackupKind::WithoutQuorum => Some(WITHOUT_QUORUM_HINT.to_owned()),
        BackupKind::Stopped => Some(STOPPED_HINT.to_owned()),
        _ => None,
    };
    output
}
