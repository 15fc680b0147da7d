//! Serves snapshot files to peers. Corresponds to SOFAJRaft's `FileService`.
//!
//! A *reader* gives one peer access to one snapshot. The peer identifies the reader in GetFile
//! requests by a random ID that no other peer knows. A snapshot is not deleted while it has an open
//! reader.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_consensus::effect::ReplyTo;
use jraft_spi::env::{Env, MonoTime};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftResponse};
use jraft_spi::snapshot::{SnapshotFiles, SnapshotTable, TABLE_NAME};
use jraft_spi::{RaftError, Status};

use crate::sync::Mutex;
use crate::worker::log::reader::{FileJob, Job, ReadThread};
use crate::worker::snapshot::export::Export;

/// A registry of the snapshots that peers may currently read.
#[derive(Default)]
pub(crate) struct FileService(Mutex<Readers>);

#[derive(Default)]
struct Readers {
    open: BTreeMap<i64, Reader>,
    /// Generates reader IDs. They are random so that a peer cannot guess another peer's ID.
    generate_id: Option<Box<dyn FnMut() -> u64 + Send>>,
}

/// A snapshot that a peer can read.
#[derive(Clone)]
pub(crate) enum Source {
    /// Files on disk, and the worker that reads them.
    Files(Arc<dyn SnapshotFiles>, Arc<ReadThread>),
    /// A stream, and the table that lists it as the only file.
    Stream(Arc<Export>, Arc<SnapshotTable>),
}

impl Source {
    pub(crate) fn table(&self) -> &SnapshotTable {
        match self {
            Self::Files(files, _) => files.table(),
            Self::Stream(_, table) => table,
        }
    }
}

#[derive(Clone)]
struct Reader {
    source: Source,
    env: Env,
    last_read_at: MonoTime,
}

/// Keeps a snapshot readable by a peer until dropped.
pub(crate) struct OpenReader {
    service: Arc<FileService>,
    pub(crate) id: i64,
}

impl FileService {
    /// Makes a snapshot readable by a peer.
    pub(crate) fn open(self: &Arc<Self>, source: Source, env: &Env) -> OpenReader {
        let mut readers = self.0.lock();
        let id = loop {
            let generate_id =
                readers.generate_id.get_or_insert_with(|| env.rng.stream("snapshot readers"));
            let id = (generate_id() >> 1).cast_signed();
            if !readers.open.contains_key(&id) {
                break id;
            }
        };
        let last_read_at = env.clock.now();
        readers.open.insert(id, Reader { source, env: env.clone(), last_read_at });
        drop(readers);
        OpenReader { service: Arc::clone(self), id }
    }

    /// Handles a request for a chunk of a snapshot file.
    pub(crate) fn get_file(&self, request: GetFileRequest, reply: ReplyTo) {
        let Some(Reader { source, env, .. }) = self.record_read(request.reader_id) else {
            let text = format!("Fail to find reader={}", request.reader_id);
            reply.send(Err(Status::new(RaftError::ENOENT, text)));
            return;
        };
        // The snapshot's table (its metadata and the list of its files) is served from memory.
        if request.name == TABLE_NAME {
            let data = source.table().encode().into();
            let table = GetFileResponse { data, eof: true };
            reply.send(Ok(RaftResponse::GetFile(table)));
            return;
        }
        match source {
            Source::Files(files, worker) => {
                worker.push(Job::File(FileJob { files, request, reply }))
            }
            Source::Stream(export, _) => env.spawn_on_loop("snapshot stream", async move {
                let chunk = export.read(request.offset, request.count).await;
                reply.send(chunk.map(RaftResponse::GetFile));
            }),
        }
    }

    /// Records that the peer of a reader has requested a chunk. Returns the reader if it is open.
    fn record_read(&self, reader_id: i64) -> Option<Reader> {
        let mut readers = self.0.lock();
        let reader = readers.open.get_mut(&reader_id)?;
        reader.last_read_at = reader.env.clock.now();
        Some(reader.clone())
    }
}

impl OpenReader {
    /// Returns the time of the peer's last request for a chunk. Before the first request, returns
    /// the time at which the reader was opened.
    pub(crate) fn last_read_at(&self) -> MonoTime {
        let readers = self.service.0.lock();
        readers
            .open
            .get(&self.id)
            .expect("a reader must stay registered until it is dropped")
            .last_read_at
    }
}

impl Drop for OpenReader {
    fn drop(&mut self) {
        let reader = self.service.0.lock().open.remove(&self.id);
        // Drop outside the lock: this may be the last reference to the snapshot.
        drop(reader);
    }
}

impl std::fmt::Debug for FileService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileService of {} snapshots", self.0.lock().open.len())
    }
}
