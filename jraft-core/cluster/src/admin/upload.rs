//! Sends the backup of one shard to the machine that bootstraps it.

use jraft_core::backup::OnBytes;
use jraft_core::internal::DATABASE_FILE;

use super::backup::FileInfo;
use super::create::NewGroup;
use super::service::{Admin, POLL_INTERVAL};
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::protocol::{ImportChunk, ImportState, Upload, call};

/// How often the import of a database may start again, as after a restart of its machine.
const MAX_RESTARTS: u32 = 2;

/// The upload for one shard.
pub(super) struct ShardUpload<'a> {
    pub(super) admin: &'a Admin,
    pub(super) new: NewGroup,
    pub(super) shard: usize,
    pub(super) backup_id: u64,
    /// The directory of the shard or its parent in the backup, and the files in it.
    pub(super) dir: DiskPath,
    pub(super) files: &'a [FileInfo],
}

impl ShardUpload<'_> {
    /// Stores all files but the database on the machine, which verifies them when it starts.
    pub(super) async fn store_files(&self, on_bytes: &OnBytes) -> Result<()> {
        for file in self.files.iter().filter(|file| file.name != DATABASE_FILE) {
            self.admin.retry(|| self.store_file(file, on_bytes)).await?;
        }
        Ok(())
    }

    async fn store_file(&self, file: &FileInfo, on_bytes: &OnBytes) -> Result<()> {
        let path = self.dir.join_checked(&file.name)?;
        let mut hasher = crc32fast::Hasher::new();
        let mut offset = 0;
        loop {
            let data = path.read_chunk(offset).await?;
            let len = data.len() as u64;
            hasher.update(&data);
            let request = Upload {
                directory_id: self.new.directory_id,
                backup_id: self.backup_id,
                shard: self.shard,
                file: file.name.clone(),
                offset,
                data,
            };
            call(&self.dir.runtime, &self.new.machine, &request).await?;
            on_bytes(len);
            offset += len;
            if len == 0 || offset >= file.bytes {
                let is_intact = offset == file.bytes && hasher.finalize() == file.crc32;
                ensure!(
                    is_intact,
                    Storage,
                    "{} has changed since it was verified",
                    path.path.display()
                );
                return Ok(());
            }
        }
    }

    /// Sends the database, if there is one, until the shard's first replica runs.
    pub(super) async fn import_database(&self, on_bytes: &OnBytes) -> Result<()> {
        if self.files.iter().all(|file| file.name != DATABASE_FILE) {
            return Ok(());
        }
        let path = self.dir.join(DATABASE_FILE);
        let last_error = parking_lot::Mutex::new(Error::Unavailable("its machine restarts".into()));
        let mut offset = 0;
        let mut reported = 0;
        let mut restarts = 0;
        while restarts <= MAX_RESTARTS {
            let data = path.read_chunk(offset).await?;
            let chunk = ImportChunk { backup_id: self.backup_id, shard: self.shard, offset, data };
            let send = || async {
                let result = call(&self.dir.runtime, &self.new.machine, &chunk).await;
                result.inspect_err(|error| *last_error.lock() = error.clone())
            };
            match self.admin.retry(send).await? {
                ImportState::Done => return Ok(()),
                ImportState::Busy => self.admin.directory.env.sleep(POLL_INTERVAL / 5).await,
                ImportState::Wants(next) => {
                    restarts += u32::from(next < offset);
                    on_bytes(next.saturating_sub(reported));
                    reported = reported.max(next);
                    offset = next;
                }
            }
        }
        Err(last_error.into_inner())
    }
}
