//! `ReadThread`: reads for peers that are far behind: entries that are no longer in memory, and files of snapshots.
//!
//! It also reads single entries for the application.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::env::{Env, Place};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftResponse};
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};
use jraft_spi::{LogEntry, LogIndex, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::LogThread;
use crate::raft::state::effect::ReplyTo;
use crate::raft::state::event::Event;
use crate::raft::state::ids::Version;
use crate::sync::panic_text;
use crate::worker::snapshot::throttle::Throttle;
use crate::worker::thread::{Work, Worker, WorkerThread};
use crate::worker::{Inbox, disk_status};

/// Entries to be read.
pub(crate) struct ReadJob {
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) node: Arc<Inbox>,
    pub(crate) peer: PeerId,
    /// Of the peer's replicator, handed back with the entries.
    pub(crate) version: Version,
    pub(crate) from: LogIndex,
    pub(crate) limit: ReadLimit,
}

/// One entry to be read for the application.
pub(crate) struct EntryJob {
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) index: LogIndex,
    pub(crate) reply: oneshot::Sender<Result<Vec<LogEntry>, StorageError>>,
    /// Held by the job and not by its caller, so that cancelled reads cannot pile up in the queue.
    /// The type is erased, or clippy would treat every `Node` as a lock guard.
    pub(crate) _permit: Box<dyn Send>,
}

/// A part of a file of a snapshot to be read.
pub(crate) struct FileJob {
    pub(crate) files: Arc<dyn SnapshotFiles>,
    pub(crate) request: GetFileRequest,
    pub(crate) reply: ReplyTo,
}

/// Something to be read.
pub(crate) enum Job {
    Entries(ReadJob),
    Entry(EntryJob),
    File(FileJob),
}

/// One per engine.
pub(crate) type ReadThread = WorkerThread<Job>;

/// Starts the lane: a thread that leaves time to the log, or a task of the loop where reading never blocks.
pub(crate) fn start(env: &Env, name: &str, log: Option<Arc<LogThread>>) -> Arc<ReadThread> {
    let place = if log.is_some() { Place::Thread(format!("read {name}")) } else { Place::Loop };
    let throttle = log.map(|log| Throttle::of_reads(Arc::clone(&env.clock), log));
    let lane = Arc::<ReadThread>::default();
    lane.start(env, "log reader", &place, Reader(throttle));
    lane
}

struct Reader(Option<Throttle>);

impl Worker for Reader {
    type Work = Job;

    async fn carry_out(&mut self, job: Job) {
        let bytes = match job {
            Job::Entries(job) => job.run(),
            Job::Entry(job) => job.run(),
            Job::File(job) => job.run(),
        };
        if let Some(throttle) = &mut self.0 {
            throttle.moved(bytes);
        }
    }

    fn fail(&mut self) {}
}

impl Work for Job {
    fn give_up(self) {
        match self {
            Self::Entries(job) => {
                let text = "the thread that reads the log has ended, or never began";
                job.tell(Err(StorageError::Other(text.into())));
            }
            // The closed channel reports the shutdown.
            Self::Entry(_) => {}
            Self::File(job) => {
                let gone = Status::new(RaftError::EHOSTDOWN, "the node shuts down");
                job.reply.send(Err(gone));
            }
        }
    }
}

impl FileJob {
    /// Returns how many bytes were read.
    fn run(self) -> usize {
        // The snapshot may be code of the application.
        let read = catch_unwind(AssertUnwindSafe(|| self.read()));
        let read =
            read.unwrap_or_else(|panic| Err(format!("it panicked: {}", panic_text(&*panic))));
        let answer = read.map_err(|why| {
            let name: String = self.request.name.chars().take(80).collect();
            let text = format!("Fail to read from snapshot filename={name:?}: {why}");
            Status::new(RaftError::EIO, text)
        });
        let bytes = answer.as_ref().map_or(0, |part| part.data.len());
        self.reply.send(answer.map(RaftResponse::GetFile));
        bytes
    }

    fn read(&self) -> Result<GetFileResponse, String> {
        let GetFileRequest { name, offset, count, .. } = &self.request;
        if self.files.table().find(name).is_none() {
            return Err("the snapshot has no such file".to_owned());
        }
        // One byte more than is wanted tells whether the file ends here.
        let wanted = usize::try_from(*count).map_or(LARGEST_PART, |count| count.min(LARGEST_PART));
        let mut bytes = vec![0; wanted + 1];
        let read = self.files.read_at(name, *offset, &mut bytes);
        let read = read.map_err(|error| error.to_string())?;
        bytes.truncate(read.min(wanted));
        Ok(GetFileResponse { data: bytes.into(), eof: read <= wanted })
    }
}

/// What an entry costs besides its data, in bytes.
const ENTRY: usize = 64;
/// The most bytes of a file in one answer.
const LARGEST_PART: usize = 1 << 20;

impl ReadJob {
    /// Returns how many bytes were read.
    fn run(self) -> usize {
        let (read, bytes) = read_log(&*self.reader, self.from, self.limit);
        self.tell(read);
        bytes
    }

    fn tell(self, entries: Result<Vec<LogEntry>, StorageError>) {
        let entries = entries.map_err(|error| disk_status(&error));
        self.node.offer(Event::LogRead { peer: self.peer, version: self.version, entries });
    }
}

impl EntryJob {
    /// Returns how many bytes were read.
    fn run(self) -> usize {
        let (read, bytes) = read_log(&*self.reader, self.index, ReadLimit { entries: 1, bytes: 0 });
        // The caller may have cancelled the read.
        drop(self.reply.send(read));
        bytes
    }
}

/// Returns the entries and their approximate size in bytes.
fn read_log(
    reader: &dyn LogReader,
    from: LogIndex,
    limit: ReadLimit,
) -> (Result<Vec<LogEntry>, StorageError>, usize) {
    // The reader may be code of the application.
    let read = catch_unwind(AssertUnwindSafe(|| {
        let mut entries = Vec::new();
        reader.read(from, limit, &mut entries).map(|()| entries)
    }));
    let read = read.unwrap_or_else(|panic| {
        let text = panic_text(&*panic);
        Err(StorageError::Other(format!("reading the log panicked: {text}")))
    });
    let size = |entry: &LogEntry| ENTRY + entry.data.len();
    let bytes = read.iter().flatten().map(size).sum();
    (read, bytes)
}
