//! File I/O on worker threads, through the disk of a runtime.

use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use jraft_core::Runtime;
use jraft_core::internal::{Format, RuntimeExt, decode_json, encode_json};
use jraft_core::storage::{Disk, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result, ensure};
use crate::protocol::CHUNK_BYTES;

const MAX_JSON_BYTES: u64 = 64 << 20;

/// A file or a directory. Each change is durable when its method returns.
#[derive(Clone)]
pub(crate) struct DiskPath {
    pub(crate) runtime: Runtime,
    pub(crate) path: PathBuf,
}

impl DiskPath {
    pub(crate) fn join(&self, name: impl AsRef<Path>) -> Self {
        Self { runtime: self.runtime.clone(), path: self.path.join(name) }
    }

    /// Like `join`, for a name from the network or from a manifest.
    pub(crate) fn join_checked(&self, name: &str) -> Result<Self> {
        let is_inside =
            Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside && !name.is_empty(), InvalidInput, "{name:?} is not a valid file name");
        Ok(self.join(name))
    }

    /// Runs `work` on a worker thread, and makes its error name the path.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let path = self.path.clone();
        let result = self.runtime.with_disk(move |disk| work(disk, &path)).await?;
        result.map_err(|error| {
            // A `StorageError` has its own path.
            if error.source_as::<StorageError>().is_some() {
                return error;
            }
            error.map_message(|message| format!("{}: {message}", self.path.display()))
        })
    }

    pub(crate) async fn exists(&self) -> Result<bool> {
        self.run(|disk, path| disk.exists(path).map_err(Error::storage)).await
    }

    pub(crate) async fn remove(&self) -> Result<()> {
        self.run(|disk, path| Ok(disk.remove_tree(path)?)).await
    }

    /// Reads a JSON object that has a version of `format`.
    pub(crate) async fn read_json<T: DeserializeOwned + Send + 'static>(
        &self,
        format: Format,
    ) -> Result<T> {
        self.run(move |disk, path| {
            decode_json(&disk.read_file(path, MAX_JSON_BYTES)?, &format).map_err(Error::storage)
        })
        .await
    }

    /// Replaces the file atomically.
    pub(crate) async fn write_json(&self, value: impl Serialize + Send + 'static) -> Result<()> {
        self.run(move |disk, path| {
            Ok(disk.replace_file(path, &encode_json(&value).map_err(Error::failed)?)?)
        })
        .await
    }

    pub(crate) async fn read_chunk(&self, offset: u64) -> Result<Bytes> {
        self.run(move |disk, path| {
            let mut buffer = vec![0; CHUNK_BYTES];
            let file = disk.open_read_only(path).map_err(Error::storage)?;
            let len = file.read_at(offset, &mut buffer).map_err(Error::storage)?;
            Ok(Bytes::from(buffer).slice(..len))
        })
        .await
    }

    /// Writes `data` at `offset`. Offset 0 creates the file and its directory.
    pub(crate) async fn write_chunk(&self, offset: u64, data: Bytes) -> Result<()> {
        self.run(move |disk, path| {
            if offset == 0
                && let Some(dir) = path.parent()
            {
                disk.create_dir_durable(dir)?;
                disk.create(path).map_err(Error::storage)?;
                disk.sync_dir(dir).map_err(Error::storage)?;
            }
            let file = disk.open(path).map_err(Error::storage)?;
            let size = file.size().map_err(Error::storage)?;
            ensure!(offset <= size, Storage, "the data before offset {offset} is missing");
            file.write_at(offset, &data).map_err(Error::storage)?;
            file.sync_data().map_err(Error::storage)
        })
        .await
    }
}
