//! Backups in buckets. Each passes through a local directory, on which the usual code works.

mod bucket;
mod signing;
mod work_dir;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use indicatif::ProgressBar;
use jraft_archive::{LocalBackup, StorePath};
use jraft_core::backup::Target;
use jraft_core::internal::TargetExt;
use object_store::local::LocalFileSystem;

pub(crate) use self::bucket::Bucket;
pub(crate) use self::work_dir::WorkDir;
use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::paths::absolute;
use crate::place::{Place, place};
use crate::progress;

pub(crate) const COPY_HELP: &str = "\
Copy a backup to or from a bucket, and verify the copy. Needs no PEERS

The members of a group restore from a directory. Run this on each of them first:

  jraft-admin copy-backup s3://bucket/monday ./monday

The keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Set AWS_REGION too, or AWS_ENDPOINT_URL
for another server than Amazon's.";

#[derive(clap::Args, Debug)]
pub(crate) struct CopyArgs {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    from: Place,
    /// A new directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    to: Place,
}

impl From<jraft_archive::Error> for Failure {
    fn from(error: jraft_archive::Error) -> Self {
        Self::rejected(error.to_status())
    }
}

impl Place {
    /// Opens the bucket, or the directory, which must exist.
    pub(crate) fn open(&self) -> jraft_archive::Result<StorePath> {
        let dir = match self {
            Self::Local(dir) => dir,
            Self::Bucket(bucket) => return bucket.open(),
        };
        fs::read_dir(dir).map_err(|error| with_path(&error, dir))?;
        let store = LocalFileSystem::new_with_prefix(dir).map_err(io::Error::from)?;
        let store = store.with_fsync(true).with_automatic_cleanup(true);
        StorePath::new(Arc::new(store), /* prefix */ "", &absolute(dir))
    }
}

pub(crate) fn with_path(error: &io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

impl Admin {
    pub(crate) async fn read_remote(
        &self,
        bucket: &Bucket,
        bar: &ProgressBar,
        read: impl AsyncFnOnce(&Path) -> Result<Output, Failure>,
    ) -> Result<Output, Failure> {
        let (folder, _work_dir, dir) = open_with_copy(bucket)?;
        folder.download_backup(&self.runtime, &dir, &progress::of_copy(bar, "downloaded")).await?;
        read(&dir)
            .await
            .map_err(|failure| failure.map_message(|text| folder.name_original(text, &dir)))
    }

    pub(crate) async fn write_remote(
        &self,
        bucket: &Bucket,
        bar: &ProgressBar,
        write: impl AsyncFnOnce(&Path) -> Result<Output, Failure>,
    ) -> Result<Output, Failure> {
        let (folder, _work_dir, dir) = open_with_copy(bucket)?;
        folder.check_is_empty().await?;
        let output = write(&dir).await?;
        let backup = LocalBackup::list(&self.runtime, &dir).await?;
        // A bucket has no lock, and that may have taken hours.
        folder.check_is_empty().await?;
        folder.upload_backup(&self.runtime, &backup, &progress::of_copy(bar, "uploaded")).await?;
        Ok(output)
    }

    pub(crate) async fn copy_backup(
        &self,
        args: &CopyArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let original = args.from.open()?;
        original.check_is_backup().await?;
        let copy = async |dir: &Path| {
            let target = Target::create(&self.runtime, dir).await?;
            let copy = target.staging_dir();
            let download = async {
                let on_progress = progress::of_copy(bar, "copied");
                original.download_backup(&self.runtime, copy, &on_progress).await?;
                self.verify_backup("copied", copy, bar).await
            };
            match download.await {
                Ok(output) => Ok(target.complete().await.map(|()| output)?),
                Err(failure) => {
                    target.clear().await?;
                    Err(failure.map_message(|text| original.name_original(text, copy)))
                }
            }
        };
        self.write_backup(&args.to, bar, copy).await
    }
}

/// Returns the folder of `bucket`, and a path for its local copy with the directory that has that.
fn open_with_copy(bucket: &Bucket) -> jraft_archive::Result<(StorePath, WorkDir, PathBuf)> {
    let folder = bucket.open()?;
    let work_dir = WorkDir::create()?;
    let dir = work_dir.path().join("backup");
    Ok((folder, work_dir, dir))
}
