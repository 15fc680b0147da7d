//! The command `archive run`.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use jraft_archive::{Archive, Archiver, Source, Subject};
use jraft_core::internal::RuntimeExt;
use jraft_core::{default_logger, shutdown_signal};
use serde_json::json;

use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::place::{Place, place};
use crate::remote::{WorkDir, with_path};

/// A shorter time is a mistake, such as `6m` for six months.
const MIN_KEEP: Duration = Duration::from_secs(3600);

pub(super) const HELP: &str = "\
Copy backups and the log to an archive, until SIGTERM or Ctrl-C

  jraft-admin $PEERS archive run s3://bucket/notes --keep 14d
  jraft-admin $PEERS archive run /mnt/archive/notes --keep 14d --group notes

Run it as a service, on a machine that does not fail together with the members. It needs the role of
a backup job, and room for one backup in TMPDIR (default: /var/tmp). Two may share an archive.

It exits with 1 if it cannot start. After that it retries for ever, and logs to standard error. The
members keep nothing for it: if it falls behind their logs, it leaves a gap and takes a new backup.

No command of a group waits for it, except during the milliseconds in which a backup begins. Those of
a cluster also wait for each mark, for at most 100 ms. That is every 10 s, or up to five times as often
while marks fail.";

#[derive(clap::Args, Debug)]
pub(crate) struct RunArgs {
    /// A directory, or s3://BUCKET/PREFIX. It must be empty, or the archive of this group
    #[arg(value_parser = place())]
    archive: Place,
    /// For how long each second stays restorable, such as 14d. Older data is deleted
    #[arg(long, value_name = "DURATION", value_parser = parse_keep)]
    keep: Duration,
}

fn parse_keep(text: &str) -> Result<Duration, &'static str> {
    let keep = humantime::parse_duration(text.trim()).ok().filter(|keep| *keep >= MIN_KEEP);
    keep.ok_or("expected an hour or more, with a unit, such as 12h, 14d or 6months")
}

impl Admin {
    pub(super) async fn run_archiver(&self, args: &RunArgs) -> Result<Output, Failure> {
        let subject = match self.group_to_save().await? {
            Some((name, _)) => Subject::Group(name),
            None => Subject::Cluster(self.cluster()?.status().await?.name),
        };
        let work_dir = WorkDir::create().map_err(jraft_archive::Error::Local)?;
        let archiver = Archiver {
            archive: self.open_or_create(&args.archive, &subject).await?,
            source: Source::new(&self.runtime, self.peers.clone(), subject.group().cloned()),
            keep: args.keep,
            work_dir: work_dir.path().to_owned(),
            log: default_logger(slog::Level::Info),
        };
        let signal = shutdown_signal().map_err(jraft_archive::Error::Local)?;
        archiver.run(async { _ = signal.await }).await?;
        Ok(Output::new("stopped".to_owned(), json!({ "stopped": true })))
    }

    async fn open_or_create(
        &self,
        place: &Place,
        subject: &Subject,
    ) -> jraft_archive::Result<Archive> {
        let Place::Local(dir) = place else {
            return Archive::open_or_create(&self.runtime, place.open()?, subject).await;
        };
        let new_dir = dir.clone();
        self.runtime.with_disk(move |disk| disk.create_dir_durable(&new_dir)).await??;
        let archive = Archive::open_or_create(&self.runtime, place.open()?, subject).await?;
        remove_unfinished(dir).map_err(|error| with_path(&error, dir))?;
        Ok(archive)
    }
}

/// Deletes the files that a killed archiver was writing. `object_store` ends their names with `#`
/// and a number, and lists none of them. Another archiver that loses one writes it again.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // This is only to save space, and another archiver may be changing the directories.
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            drop(remove_unfinished(&entry.path()));
        } else if name.rsplit_once('#').is_some_and(|(_, suffix)| suffix.parse::<u32>().is_ok()) {
            drop(fs::remove_file(entry.path()));
        }
    }
    Ok(())
}
