//! Backups in buckets. Each passes through a local directory, on which the usual code works.

mod bucket;
mod signing;
mod work_dir;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use indicatif::ProgressBar;
use jraft_archive::{LocalBackup, StorePath};
use object_store::chunked::ChunkedStore;
use object_store::local::LocalFileSystem;

pub(crate) use self::bucket::Bucket;
pub(crate) use self::work_dir::WorkDir;
use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::paths::absolute;
use crate::progress;

/// Each read of a file is handed to another thread, and by default has only 8 KiB.
const READ_BYTES: usize = 1 << 20;

impl From<jraft_archive::Error> for Failure {
    fn from(error: jraft_archive::Error) -> Self {
        Self::rejected(error.to_status())
    }
}

/// Opens the directory `dir` like a bucket. It must exist.
pub(crate) fn open_dir(dir: &Path) -> jraft_archive::Result<StorePath> {
    fs::read_dir(dir).map_err(|error| with_path(&error, dir))?;
    let store = LocalFileSystem::new_with_prefix(dir).map_err(io::Error::from)?;
    let store = store.with_fsync(true).with_automatic_cleanup(true);
    let store = ChunkedStore::new(Arc::new(store), READ_BYTES);
    StorePath::new(Arc::new(store), /* prefix */ "", &absolute(dir))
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
}

/// Returns the folder of `bucket`, and a path for its local copy with the directory that has that.
fn open_with_copy(bucket: &Bucket) -> jraft_archive::Result<(StorePath, WorkDir, PathBuf)> {
    let folder = bucket.open()?;
    let work_dir = WorkDir::create()?;
    let dir = work_dir.path().join("backup");
    Ok((folder, work_dir, dir))
}
