//! Copies a backup between a local directory and a folder of objects.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use jraft_cluster::admin::MANIFEST;
use jraft_core::Runtime;
use jraft_core::internal::RuntimeExt;
use jraft_core::internal::archive::{ARCHIVE_FILE, IS_ARCHIVE};
use jraft_core::snapshot::TABLE_NAME;
use jraft_core::storage::{Disk, DiskFile};

use super::{OnProgress, StorePath, Upload};
use crate::error::{Error, Result};

const CHUNK_BYTES: usize = 1 << 20;

/// Returns whether the backup of a group or a cluster is complete once it has the file `name`.
pub(crate) fn is_last_file(name: &str) -> bool {
    [TABLE_NAME, MANIFEST].contains(&name)
}

/// The files that a backup in a local directory had when it was complete.
#[derive(Debug)]
pub struct LocalBackup {
    dir: PathBuf,
    /// The name and the size of each, in the order of their upload.
    files: Vec<(String, u64)>,
}

impl LocalBackup {
    /// Lists the backup in `dir`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn list(runtime: &Runtime, dir: &Path) -> Result<Self> {
        let mut files = on_disk(runtime, dir, |disk, dir| list_files(disk, dir, "")).await?;
        // The tables of shards come first, and that of a `StateMachine` after its own manifest.
        files.sort_by_key(|(name, _)| (name == TABLE_NAME, is_last_file(name)));
        Ok(Self { dir: dir.to_owned(), files })
    }
}

impl StorePath {
    /// Checks that this folder can be listed, and has no objects.
    ///
    /// # Errors
    /// Fails otherwise.
    pub async fn check_is_empty(&self) -> Result<()> {
        if self.children().await?.is_empty() {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "{self} is not empty: choose a new name, or delete its objects"
        )))
    }

    /// Checks that this folder has the file that completes a backup.
    ///
    /// # Errors
    /// Fails otherwise.
    pub async fn check_is_backup(&self) -> Result<()> {
        match &self.children().await?[..] {
            [] => Err(self.damage("is empty")),
            names if names.iter().any(|name| is_last_file(name)) => Ok(()),
            names if names.iter().any(|name| name == ARCHIVE_FILE) => {
                Err(Error::Invalid(format!("{self} {IS_ARCHIVE}")))
            }
            _ => Err(self.damage("is not a complete backup")),
        }
    }

    /// Copies `backup` to this folder.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or has another size by now. The folder then lacks
    /// the file that completes a backup, and the others are deleted if that is still possible.
    pub async fn upload_backup(
        &self,
        runtime: &Runtime,
        backup: &LocalBackup,
        on_progress: OnProgress<'_>,
    ) -> Result<()> {
        let LocalBackup { dir, files } = backup;
        let total = files.iter().map(|(_, size)| size).sum();
        let mut done = 0;
        for (position, (name, size)) in files.iter().enumerate() {
            let mut upload = Upload::new(self.join(name), *size);
            let on_file_progress = |bytes| on_progress(done + bytes, total);
            let sent =
                send_file(runtime, &dir.join(name), *size, &mut upload, on_file_progress).await;
            if let Err(error) = upload.end(sent).await {
                let names = files[..=position].iter().rev().map(|(name, _)| name.clone());
                drop(self.delete(names.collect()).await);
                return Err(error);
            }
            done += size;
        }
        Ok(())
    }

    /// Copies the backup in this folder into the empty directory `dir`, without verifying it.
    ///
    /// # Errors
    /// Fails if the folder has no complete backup, and if a file cannot be read or written.
    pub async fn download_backup(
        &self,
        runtime: &Runtime,
        dir: &Path,
        on_progress: OnProgress<'_>,
    ) -> Result<()> {
        self.check_is_backup().await?;
        let objects = self.list().await?;
        let total = objects.iter().map(|(_, size)| size).sum();
        let mut done = 0;
        for (name, size) in &objects {
            if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(self.damage(format!("has the invalid file name {name:?}")));
            }
            let on_file_progress = |bytes| on_progress(done + bytes, total);
            self.join(name).download_file(runtime, &dir.join(name), on_file_progress).await?;
            done += size;
        }
        Ok(())
    }

    /// Makes `message`, which is about the copy of this folder in `dir`, name the original.
    pub fn name_original(&self, message: &str, dir: &Path) -> String {
        message.replace(&dir.display().to_string(), &self.label)
    }

    async fn download_file(
        &self,
        runtime: &Runtime,
        path: &Path,
        on_progress: impl Fn(u64),
    ) -> Result<()> {
        let (_, mut contents) = self.open().await?;
        let file = on_disk(runtime, path, create_file).await?;
        let mut offset = 0;
        let mut buffer = Vec::new();
        loop {
            let chunk = contents.try_next().await?;
            buffer.extend_from_slice(chunk.as_deref().unwrap_or_default());
            if buffer.len() >= CHUNK_BYTES || chunk.is_none() {
                let file = Arc::clone(&file);
                let bytes = std::mem::take(&mut buffer);
                let len = bytes.len() as u64;
                on_disk(runtime, path, move |_, _| file.write_at(offset, &bytes)).await?;
                offset += len;
                on_progress(offset);
            }
            if chunk.is_none() {
                return on_disk(runtime, path, move |_, _| file.sync_data()).await;
            }
        }
    }
}

async fn send_file(
    runtime: &Runtime,
    path: &Path,
    size: u64,
    upload: &mut Upload,
    on_progress: impl Fn(u64),
) -> Result<()> {
    let file = on_disk(runtime, path, |disk, path| disk.open_read_only(path)).await?;
    let mut offset = 0;
    loop {
        let file = Arc::clone(&file);
        let read = move |_: &dyn Disk, _: &Path| {
            let mut buffer = vec![0; CHUNK_BYTES];
            let len = file.read_at(offset, &mut buffer)?;
            Ok(Bytes::from(buffer).slice(..len))
        };
        let chunk = on_disk(runtime, path, read).await?;
        if chunk.is_empty() {
            let has_changed = || io::Error::other(format!("{} has changed", path.display()));
            return if offset == size { Ok(()) } else { Err(has_changed().into()) };
        }
        offset += chunk.len() as u64;
        upload.write(chunk).await?;
        on_progress(offset);
    }
}

/// Runs `work` on a worker thread, and makes its error name `path`.
async fn on_disk<T: Send + 'static>(
    runtime: &Runtime,
    path: &Path,
    work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let owned = PathBuf::from(path);
    let result = runtime.with_disk(move |disk| work(disk, &owned)).await?;
    Ok(result
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?)
}

fn create_file(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let parent = path.parent().expect("the path ends with a name");
    disk.create_dir_durable(parent).map_err(io::Error::other)?;
    let file = disk.create(path)?;
    disk.sync_dir(parent)?;
    Ok(file)
}

/// Returns the name and the size of each file in `dir`, at any depth. Each name gets `prefix`.
fn list_files(disk: &dyn Disk, dir: &Path, prefix: &str) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    for name in disk.list(dir)? {
        let path = dir.join(&name);
        let name = format!("{prefix}{}", name.display());
        if disk.is_dir(&path)? {
            files.extend(list_files(disk, &path, &format!("{name}/"))?);
        } else {
            files.push((name, disk.open_read_only(&path)?.size()?));
        }
    }
    Ok(files)
}
