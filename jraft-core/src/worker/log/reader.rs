//! The read worker, which reads from disk for lagging peers and for the application.
//!
//! Peers need snapshot files, as well as log entries that are no longer in memory. The application
//! reads single log entries.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_consensus::effect::ReplyTo;
use jraft_consensus::event::Event;
use jraft_consensus::ids::Version;
use jraft_spi::env::{Env, SpawnTarget};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftResponse};
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::storage::{LogReader, ReadLimit, StorageError};
use jraft_spi::{LogEntry, LogIndex, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::LogThread;
use crate::sync::panic_text;
use crate::worker::snapshot::throttle::Throttle;
use crate::worker::thread::{Work, Worker, WorkerThread};
use crate::worker::{Inbox, READ_RETRY_DELAY, read_error_status};

/// A read of entries for replication.
pub(crate) struct ReplicationReadJob {
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) peer: PeerId,
    /// The version of the peer's replicator. It is returned with the entries, so that the
    /// replicator can ignore the result of an outdated read.
    pub(crate) version: Version,
    pub(crate) from: LogIndex,
    pub(crate) limit: ReadLimit,
}

/// One entry to be read for the application.
pub(crate) struct AppReadJob {
    pub(crate) reader: Arc<dyn LogReader>,
    pub(crate) from: LogIndex,
    pub(crate) limit: ReadLimit,
    pub(crate) reply: oneshot::Sender<Result<Vec<LogEntry>, StorageError>>,
    /// A semaphore permit that limits the number of queued reads. The job owns the permit, so
    /// cancelling the read does not release it early.
    ///
    /// The permit's type is erased because Clippy treats any type that can contain a permit as a
    /// lock guard. That would include `Node`, which holds the queue of these jobs.
    pub(crate) _permit: Box<dyn Send>,
}

/// A read of one chunk of a snapshot file.
pub(crate) struct FileJob {
    pub(crate) files: Arc<dyn SnapshotFiles>,
    pub(crate) request: GetFileRequest,
    pub(crate) reply: ReplyTo,
}

/// A job for the read worker.
pub(crate) enum Job {
    Replication(ReplicationReadJob),
    App(AppReadJob),
    File(FileJob),
}

/// A handle to a read worker. Each log engine has one for entries and one for snapshot files.
pub(crate) type ReadThread = WorkerThread<Job>;

/// Starts the read worker. If `log_worker` is given, the read worker runs on a thread and is
/// throttled while the log worker is busy. Otherwise it runs on the event loop, and reads must not
/// block.
pub(crate) fn start(env: &Env, name: &str, log_worker: Option<Arc<LogThread>>) -> Arc<ReadThread> {
    let spawn_target = if log_worker.is_some() {
        SpawnTarget::Thread(format!("read {name}"))
    } else {
        SpawnTarget::Loop
    };
    let throttle = log_worker.map(|worker| Throttle::for_reads(Arc::clone(&env.clock), worker));
    let handle = Arc::<ReadThread>::default();
    handle.start(env, "log reader", &spawn_target, Reader { env: env.clone(), throttle });
    handle
}

struct Reader {
    env: Env,
    throttle: Option<Throttle>,
}

impl Worker for Reader {
    type Work = Job;

    async fn execute(&mut self, job: Job) {
        let bytes = match job {
            Job::Replication(job) => job.run(&self.env),
            Job::App(job) => job.run(),
            Job::File(job) => job.run(),
        };
        if let Some(throttle) = &mut self.throttle {
            throttle.record_io(bytes);
        }
    }

    // The worker has no state to clean up after a panic.
    fn fail(&mut self) {}
}

impl Work for Job {
    fn abandon(self) {
        match self {
            Self::Replication(job) => {
                let text = "the read worker has stopped or failed to start";
                job.notify(Err(StorageError::Other(text.into())));
            }
            // Dropping the job closes its reply channel, which the caller interprets as a shutdown.
            Self::App(_) => {}
            Self::File(job) => {
                let status = Status::new(RaftError::EHOSTDOWN, "the node is shutting down");
                job.reply.send(Err(status));
            }
        }
    }
}

impl FileJob {
    /// Executes the job and returns the number of bytes read.
    fn run(self) -> usize {
        // A custom snapshot storage may panic.
        let read = catch_unwind(AssertUnwindSafe(|| self.read()));
        let read = read.unwrap_or_else(|panic| Err(format!("panicked: {}", panic_text(&*panic))));
        let response = read.map_err(|reason| {
            let name: String = self.request.name.chars().take(80).collect();
            let text = format!("Fail to read from snapshot filename={name:?}: {reason}");
            Status::new(RaftError::EIO, text)
        });
        let bytes = response.as_ref().map_or(0, |chunk| chunk.data.len());
        self.reply.send(response.map(RaftResponse::GetFile));
        bytes
    }

    fn read(&self) -> Result<GetFileResponse, String> {
        let GetFileRequest { name, offset, count, .. } = &self.request;
        if self.files.table().find(name).is_none() {
            return Err("the snapshot has no such file".to_owned());
        }
        // Read one extra byte to detect the end of the file.
        let max_len =
            usize::try_from(*count).map_or(MAX_CHUNK_BYTES, |count| count.min(MAX_CHUNK_BYTES));
        let mut bytes = vec![0; max_len + 1];
        let len =
            self.files.read_at(name, *offset, &mut bytes).map_err(|error| error.to_string())?;
        bytes.truncate(len.min(max_len));
        Ok(GetFileResponse { data: bytes.into(), eof: len <= max_len })
    }
}

/// Estimated size of an entry without its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Maximum size of a file chunk in one response.
pub(crate) const MAX_CHUNK_BYTES: usize = 1 << 20;

impl ReplicationReadJob {
    /// Executes the job and returns the number of bytes read.
    fn run(self, env: &Env) -> usize {
        let (result, bytes) = read_log(&*self.reader, self.from, self.limit);
        match result {
            Err(error) if error.is_full() => self.retry_later(env, &error),
            result => self.notify(result),
        }
        bytes
    }

    fn retry_later(self, env: &Env, error: &StorageError) {
        let Self { inbox, peer, version, .. } = self;
        slog::warn!(env.log, "cannot read entries for a peer, retrying"; "error" => %error);
        let delay = env.sleep(READ_RETRY_DELAY);
        env.spawn_on_loop("log read retry", async move {
            delay.await;
            inbox.send(Event::RetryLogRead { peer, version });
        });
    }

    fn notify(self, entries: Result<Vec<LogEntry>, StorageError>) {
        let entries = entries.map_err(|error| read_error_status(&error));
        self.inbox.send(Event::LogRead { peer: self.peer, version: self.version, entries });
    }
}

impl AppReadJob {
    /// Executes the job and returns the number of bytes read.
    fn run(self) -> usize {
        let (result, bytes) = read_log(&*self.reader, self.from, self.limit);
        // The caller may have cancelled the read.
        drop(self.reply.send(result));
        bytes
    }
}

/// Returns the entries and their approximate size in bytes.
fn read_log(
    reader: &dyn LogReader,
    from: LogIndex,
    limit: ReadLimit,
) -> (Result<Vec<LogEntry>, StorageError>, usize) {
    // A custom log reader may panic.
    let read = catch_unwind(AssertUnwindSafe(|| {
        let mut entries = Vec::new();
        reader.read(from, limit, &mut entries).map(|()| entries)
    }));
    let read = read.unwrap_or_else(|panic| {
        let text = panic_text(&*panic);
        Err(StorageError::Other(format!("reading the log panicked: {text}")))
    });
    let size = |entry: &LogEntry| ENTRY_OVERHEAD_BYTES + entry.data.len();
    let bytes = read.iter().flatten().map(size).sum();
    (read, bytes)
}
