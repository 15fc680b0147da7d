//! The directory into which a backup is written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use jraft_spi::GroupId;

use super::{BackupError, Description, OnBytes};
use crate::service::Runtime;
use crate::service::backup_dir::{BackupWriter, Disk, DiskLock, MACHINE_FILE, with_path};
use crate::state_machine::is_corruption;

/// The subdirectory that has all files until the backup is complete. Nothing else is ever deleted.
const STAGING_DIR: &str = "BACKUP-INCOMPLETE";
const LOCK_FILE: &str = "jraft.lock";
/// How long one write or fsync may take. The leaders hold space for the backup meanwhile.
const MAX_STEP_TIME: Duration = Duration::from_secs(60);

/// The directory of a backup that is being taken. It counts as incomplete until
/// [`complete`](Self::complete) is called.
pub struct Target {
    pub(super) runtime: Runtime,
    staging_dir: PathBuf,
    pub(super) on_bytes: OnBytes,
    pub(super) needs_quorum: bool,
    /// `None` only in [`Self::complete`].
    lock: Option<Box<dyn DiskLock>>,
}

/// One group of a backup.
#[derive(Clone, Debug)]
pub struct Part {
    /// The name of the group.
    pub group: GroupId,
    /// The subdirectory for its files, from which a group of any name can be restored. With `None`,
    /// they go into the [`Target`] itself, and only a group of the same name can.
    pub subdir: Option<String>,
}

impl Part {
    /// Returns how an operator finds this part: by its subdirectory, or else by its group.
    pub(super) fn label(&self) -> String {
        self.subdir.clone().unwrap_or_else(|| self.group.to_string())
    }

    /// Returns the name that the table of this part records.
    pub(super) fn recorded_name(&self) -> Option<GroupId> {
        self.subdir.is_none().then(|| self.group.clone())
    }
}

impl Target {
    /// Creates and locks `dir`. If it holds an interrupted backup, deletes that.
    ///
    /// # Errors
    /// Fails if `dir` holds anything else, is being written by another backup, is within a data
    /// directory, or is not writable.
    pub async fn create(runtime: &Runtime, dir: impl Into<PathBuf>) -> Result<Self, BackupError> {
        let dir = dir.into();
        let staging_dir = dir.join(STAGING_DIR);
        let lock = runtime.with_disk(move |disk| lock(disk, &dir)).await??;
        let target = Self {
            runtime: runtime.clone(),
            staging_dir,
            on_bytes: Arc::new(|_| {}),
            needs_quorum: true,
            lock: Some(lock),
        };
        target.clear().await?;
        Ok(target)
    }

    /// Sets a callback for the progress. It also counts the bytes of attempts that fail.
    #[must_use = "this returns the modified target"]
    pub fn on_bytes(self, on_bytes: OnBytes) -> Self {
        Self { on_bytes, ..self }
    }

    /// Lets a group without a quorum be downloaded from the running member with the newest log.
    ///
    /// Such a backup **may lack acknowledged writes**, and may have some that were never
    /// acknowledged. Its [`Description`](super::Description) records that.
    #[must_use = "this returns the modified target"]
    pub fn allow_without_quorum(self) -> Self {
        Self { needs_quorum: false, ..self }
    }

    /// Returns the subdirectory that has the files so far. Add any files of your own there.
    pub(crate) fn staging_dir(&self) -> &Path {
        &self.staging_dir
    }

    /// Durably moves the files into place, which completes the backup.
    ///
    /// # Errors
    /// Fails on an I/O error, or if other files have appeared in the directory.
    pub async fn complete(mut self) -> Result<(), BackupError> {
        let lock = self.lock.take();
        self.run_step(|disk, staging_dir| {
            let dir = &staging_dir.with_file_name("");
            check_is_empty(disk, dir)?;
            for name in disk.list(staging_dir)?.iter().filter(|name| *name != LOCK_FILE) {
                disk.rename(&staging_dir.join(name), &dir.join(name))?;
            }
            disk.sync_dir(dir)?;
            // Not every file system removes a directory in which a file is open.
            drop(lock);
            disk.remove_tree(staging_dir).map_err(io::Error::other)
        })
        .await
    }

    /// Stores the description of the backup of one group, which must already have its table.
    pub(crate) async fn store_description(
        &self,
        description: Description,
    ) -> Result<(), BackupError> {
        self.run_step(|disk, dir| description.store(disk, dir)).await
    }

    /// Deletes what an earlier attempt has written.
    pub(crate) async fn clear(&self) -> Result<(), BackupError> {
        self.run(|disk, dir| {
            for name in disk.list(dir)?.into_iter().filter(|name| name != LOCK_FILE) {
                disk.remove_tree(&dir.join(name)).map_err(io::Error::other)?;
            }
            Ok(())
        })
        .await
    }

    pub(super) fn writer(&self, part: &Part) -> BackupWriter {
        BackupWriter::new(self.runtime.disk(), self.dir_of(part))
    }

    pub(super) fn dir_of(&self, part: &Part) -> PathBuf {
        let subdir = part.subdir.as_ref();
        subdir.map_or_else(|| self.staging_dir.clone(), |name| self.staging_dir.join(name))
    }

    /// Like [`Self::run`], for work that takes moments. Fails with `TimedOut` if the volume hangs.
    pub(super) async fn run_step<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let env = self.runtime.env();
        env.timeout(MAX_STEP_TIME, self.run(work)).await.unwrap_or_else(|| {
            let message = format!(
                "a write to {} has not returned for {} s: check that volume",
                self.staging_dir.display(),
                MAX_STEP_TIME.as_secs()
            );
            Err(io::Error::new(io::ErrorKind::TimedOut, message).into())
        })
    }

    /// Runs `work` on a worker thread, and makes its error name the directory. Corruption is that
    /// of a source, and names its own file.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let dir = self.staging_dir.clone();
        let result = self.runtime.with_disk(move |disk| work(disk, &dir)).await?;
        Ok(result.map_err(|error| match is_corruption(&error) {
            true => error,
            false => with_path(&error, &self.staging_dir),
        })?)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({})", self.staging_dir.display())
    }
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, BackupError> {
    let is_data_dir = |path: &Path| {
        let has = |name| disk.exists(&path.join(name)).unwrap_or(false);
        has(MACHINE_FILE) || (has("FORMAT") && has("log"))
    };
    let is_in_data_dir =
        dir.ancestors().skip(1).take_while(|path| path.file_name().is_some()).any(is_data_dir);
    if is_in_data_dir {
        let message = format!("{} is within a data directory: choose another place", dir.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message).into());
    }
    disk.create_dir_durable(dir)?;
    check_is_empty(disk, dir)?;
    let staging_dir = dir.join(STAGING_DIR);
    disk.create_dir_durable(&staging_dir)?;
    Ok(disk.lock(&staging_dir.join(LOCK_FILE))?)
}

fn check_is_empty(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let names = disk.list(dir).map_err(|error| with_path(&error, dir))?;
    if names.iter().any(|name| name != STAGING_DIR) {
        let message = format!("{} is not empty: choose a new directory", dir.display());
        return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, message));
    }
    Ok(())
}

pub(super) fn check_not_interrupted(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(&dir.join(STAGING_DIR)).unwrap_or(false) {
        let dir = dir.display();
        let message = format!("{dir} is not a complete backup: it has failed, or is still running");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(())
}
