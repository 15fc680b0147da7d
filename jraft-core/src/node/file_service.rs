//! `FileService`: the snapshots that other nodes may read, by a number that only they know (`FileService`).

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::env::{Clock, Env, MonoTime};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftResponse};
use jraft_spi::snapshot::{SnapshotFiles, TABLE_NAME};
use jraft_spi::{RaftError, Status};

use crate::raft::state::effect::ReplyTo;
use crate::sync::Mutex;
use crate::worker::log::reader::{FileJob, Job, ReadThread};

/// The open snapshots of the nodes of a runtime.
#[derive(Default)]
pub(crate) struct FileService(Mutex<Readers>);

#[derive(Default)]
struct Readers {
    open: BTreeMap<i64, Reader>,
    /// Draws the numbers of the readers. They are random, so that a peer cannot guess the number of another one.
    draw: Option<Box<dyn FnMut() -> u64 + Send>>,
}

#[derive(Clone)]
struct Reader {
    files: Arc<dyn SnapshotFiles>,
    lane: Arc<ReadThread>,
    clock: Arc<dyn Clock>,
    last_read: MonoTime,
}

/// A snapshot is open to a peer as long as this lives.
pub(crate) struct OpenReader {
    service: Arc<FileService>,
    pub(crate) id: i64,
}

impl FileService {
    /// Opens a snapshot to a peer. `lane` reads its files.
    pub(crate) fn open(
        self: &Arc<Self>,
        files: Arc<dyn SnapshotFiles>,
        lane: Arc<ReadThread>,
        env: &Env,
    ) -> OpenReader {
        let mut readers = self.0.lock();
        let id = loop {
            let draw = readers.draw.get_or_insert_with(|| env.rng.stream("snapshot readers"));
            let id = (draw() >> 1).cast_signed();
            if !readers.open.contains_key(&id) {
                break id;
            }
        };
        let clock = Arc::clone(&env.clock);
        let last_read = clock.now();
        readers.open.insert(id, Reader { files, lane, clock, last_read });
        drop(readers);
        OpenReader { service: Arc::clone(self), id }
    }

    /// Reads a part of a file.
    pub(crate) fn get_file(&self, request: GetFileRequest, reply: ReplyTo) {
        let reader = self.0.lock().open.get_mut(&request.reader_id).map(|reader| {
            reader.last_read = reader.clock.now();
            reader.clone()
        });
        let Some(Reader { files, lane, .. }) = reader else {
            let text = format!("Fail to find reader={}", request.reader_id);
            return reply.send(Err(Status::new(RaftError::ENOENT, text)));
        };
        if request.name == TABLE_NAME {
            let data = files.table().encode().into();
            let table = GetFileResponse { data, eof: true };
            return reply.send(Ok(RaftResponse::GetFile(table)));
        }
        lane.push(Job::File(FileJob { files, request, reply }));
    }
}

impl OpenReader {
    /// When the peer last asked for a part of a file, or the snapshot was opened.
    pub(crate) fn last_read(&self) -> MonoTime {
        let readers = self.service.0.lock();
        readers.open.get(&self.id).expect("it is open as long as this lives").last_read
    }
}

impl Drop for OpenReader {
    fn drop(&mut self) {
        let reader = self.service.0.lock().open.remove(&self.id);
        // Without the lock: this may be the last one that has the snapshot.
        drop(reader);
    }
}

impl std::fmt::Debug for FileService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileService of {} snapshots", self.0.lock().open.len())
    }
}
