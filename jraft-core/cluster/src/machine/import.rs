//! Imports the database of a restored shard while it is uploaded, so that the disk needs no room
//! for both.
//!
//! The small files of the backup are stored before the shard is assigned. The start of its first
//! replica then blocks until the admin has sent the database. If that is interrupted, the start
//! fails, and the next one asks for the file from its beginning.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::internal::{RaftGroupBuilderExt, pipe};
use jraft_core::{GroupId, RaftGroupBuilder};

use super::host::{Host, INTERVAL, Import, Upload};
use super::services::Service;
use crate::admin::has_data;
use crate::error::{Error, Result};
use crate::placement::Group;
use crate::protocol::{ImportChunk, ImportState};
use crate::sync::timeout;

/// How long a start waits for the next chunk.
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);
/// The timeout for buffering a chunk under backpressure. After it, the client retries the chunk.
const MAX_CHUNK_WAIT: Duration = Duration::from_secs(5);

/// Starts a replica of `shard`. It bootstraps the shard from the backup `backup_id`, if that is
/// set.
pub(super) async fn start_with_import(
    host: &Host,
    shard: usize,
    name: &GroupId,
    backup_id: Option<u64>,
    builder: RaftGroupBuilder,
    start: impl FnOnce(RaftGroupBuilder) -> BoxFuture<'static, Result<Service>>,
) -> Result<Service> {
    let (writer, reader) = pipe(&host.env);
    let upload = Upload { writer: Some(writer), offset: 0, received_at: host.env.clock.now() };
    let import = Arc::new(Import { backup_id, is_needed: Arc::default(), upload: upload.into() });
    host.imports.lock().insert(shard, Arc::downgrade(&import));

    let is_needed = Arc::clone(&import.is_needed);
    let mut started = start(builder.recover_database_from(async move {
        is_needed.store(true, Ordering::Relaxed);
        match backup_id {
            Some(_) => Ok(reader.await),
            None => Err(io::Error::other("a recovery has cancelled its restore")),
        }
    }));
    let result = tokio::select! {
        biased;
        result = &mut started => result,
        () = import.abort_when_idle(host) => started.await.map_err(|_| {
            Error::Unavailable("its restore was interrupted: run `cluster restore` again".into())
        }),
    };
    if backup_id.is_none() && import.is_needed() {
        // The remains of that restore would keep the shard's next replica from starting.
        host.runtime.destroy_stored_group(host.data.raft(), name).await?;
    }
    result
}

impl Import {
    fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    async fn abort_when_idle(&self, host: &Host) {
        loop {
            host.env.sleep(4 * INTERVAL).await;
            let mut upload = self.upload.lock().await;
            let is_idle = host.env.clock.now().since(upload.received_at) >= MAX_IDLE_TIME;
            if is_idle && self.is_needed() && upload.writer.take().is_some() {
                return;
            }
        }
    }
}

pub(super) async fn receive(host: &Host, chunk: ImportChunk) -> Result<ImportState> {
    let ImportChunk { backup_id, shard, offset, data } = chunk;
    let group = Group::Shard(shard);
    // A replica without data is left over from before a recovery, and is about to restart.
    let running = host.replicas.lock().get(&group).cloned().flatten();
    if running.is_some_and(|node| has_data(&node.report())) {
        return Ok(ImportState::Done);
    }
    let import = host.imports.lock().get(&shard).and_then(std::sync::Weak::upgrade);
    let Some(import) = import.filter(|import| import.backup_id == Some(backup_id)) else {
        let reason = host.last_error(group).unwrap_or_else(|| "it has not started".to_owned());
        return Err(Error::Unavailable(format!("{group}: {reason}").into()));
    };

    let mut upload = import.upload.lock().await;
    upload.received_at = host.env.clock.now();
    let Some(writer) = upload.writer.as_ref().filter(|_| import.is_needed()) else {
        return Ok(ImportState::Busy);
    };
    if offset == upload.offset {
        let len = data.len() as u64;
        match timeout(&host.env, MAX_CHUNK_WAIT, writer.send(data)).await {
            Some(Ok(())) if len > 0 => upload.offset += len,
            // The file has ended, or the import has failed.
            Some(_) => upload.writer = None,
            None => {}
        }
    }
    Ok(ImportState::Wants(upload.offset))
}
