//! The commands under `archive`.

mod extract;
mod log;
mod run;
mod status;
mod when;

use indicatif::ProgressBar;
use jraft_archive::{Archive, Catalog};

use crate::admin::{Admin, GroupChoice};
use crate::output::{Failure, Output};
use crate::place::Place;
use crate::progress;

pub(crate) const HELP: &str = "\
Keep every write of a group or a cluster, and restore any second

An archive is a directory or a prefix in an S3 bucket, with daily backups and the log between them.
It undoes a wrong command, and after the loss of all machines it lacks at most 15 s of writes.

  jraft-admin $PEERS archive run s3://bucket/notes --keep 14d       runs until it is stopped
  jraft-admin archive status s3://bucket/notes
  jraft-admin archive log s3://bucket/notes --around '10m ago' --contains delete
  jraft-admin archive extract s3://bucket/notes ./before --before 4711

The keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Set AWS_REGION too, or AWS_ENDPOINT_URL
for another server than Amazon's. docs/tasks/archive.md has the procedures.";

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ArchiveCommand {
    /// Copy backups and the log to an archive, until SIGTERM or Ctrl-C
    #[command(long_about = run::HELP)]
    Run(run::RunArgs),
    /// Show which times can be restored. Exits with 1 if the newest is too old. Needs no PEERS
    #[command(long_about = status::HELP)]
    Status(status::StatusArgs),
    /// List the commands around a time, with their indexes. Needs no PEERS
    #[command(long_about = log::HELP)]
    Log(log::LogArgs),
    /// Write a backup of the state at some time, or just before a command. Needs no PEERS
    #[command(long_about = extract::HELP)]
    Extract(extract::ExtractArgs),
}

impl ArchiveCommand {
    /// Returns whether the command contacts no process.
    pub(crate) const fn is_local(&self) -> bool {
        !matches!(self, Self::Run(_))
    }
}

impl Admin {
    /// `group` is the value of `--group`, which a command without PEERS cannot look up.
    pub(crate) async fn archive(
        &self,
        command: &ArchiveCommand,
        group: Option<&GroupChoice>,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        match command {
            ArchiveCommand::Run(args) => self.run_archiver(args).await,
            ArchiveCommand::Status(args) => self.archive_status(args, group, bar).await,
            ArchiveCommand::Log(args) => self.archive_log(args, group, bar).await,
            ArchiveCommand::Extract(args) => self.extract(args, group, bar).await,
        }
    }

    /// Opens the archive at `place`. Also returns the shard that `group` selects in it.
    async fn open_archive(
        &self,
        place: &Place,
        group: Option<&GroupChoice>,
        bar: &ProgressBar,
    ) -> Result<(Archive, Catalog, Option<usize>), Failure> {
        progress::animate(bar, "{spinner} listing the archive for {elapsed}");
        let archive = Archive::open(&self.runtime, place.open()?).await?;
        let shard = match (group, archive.group()) {
            (None, _) => None,
            (Some(GroupChoice::Shard(shard)), None) => Some(*shard),
            (Some(GroupChoice::Name(name)), Some(own)) if name == own => None,
            (Some(_), _) => {
                let message =
                    format!("`--group` does not fit the archive of {}", archive.subject());
                return Err(
                    Failure::invalid(message).hint("In a cluster, it is the number of a shard.")
                );
            }
        };
        let catalog = archive.catalog().await?;
        Ok((archive, catalog, shard))
    }
}
