//! The snapshot worker, which owns a node's snapshot storage.
//!
//! The worker writes a draft (an unpublished snapshot), either from the state that the state
//! machine captured or by downloading the leader's snapshot. The node then requests that the draft
//! be published or discarded. Saving or installing one snapshot is a *job*. The node runs one job
//! at a time, and requests each step only after the worker has reported the result of the previous
//! step (`jraft_consensus::snapshot::job`).
//!
//! A backup, and the repair of a `StoredApp`, use a stream instead of the sender's files.
//! [`export`] sends it, and [`import`] receives it on a peer.
//!
//! Snapshot writes are throttled while the log is busy, so that a large snapshot does not delay log
//! fsyncs.

use std::io::{self, Read};
use std::sync::{Arc, OnceLock};

use jraft_consensus::effect::{SnapshotEvent, SnapshotWork};
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_spi::env::{Clock, Env, SpawnTarget};
use jraft_spi::rpc::RaftClientService;
use jraft_spi::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
    SnapshotUri, sha256,
};
use jraft_spi::storage::StorageError;
use jraft_spi::{ConfigurationEntry, GroupId, LogIndex, RaftError, Status, sim_point};
use tokio::sync::oneshot;

use self::activity::Saves;
use self::diverged::DivergedState;
use self::import::PendingImport;
use self::spill::DatabaseDisk;
use super::log::LogThread;
use super::snapshot::throttle::{RateLimit, Throttle};
use super::thread::{Work, Worker, WorkerThread};
use super::{Inbox, storage_error_status};
use crate::state_machine::{SaveSnapshot, SnapshotWriter};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, Notify};

/// A command for the snapshot worker.
pub(crate) enum SnapshotCommand {
    Open(oneshot::Sender<Result<OpenedSnapshot, StorageError>>),
    /// Writes and publishes the initial state of an `App`, before the node exists.
    SaveInitialState(SaveSnapshot, oneshot::Sender<Result<(), Status>>),
    /// Sets the node inbox to which the worker reports results, and the fetcher with which it
    /// downloads snapshots.
    Attach(Arc<Inbox>, Fetcher),
    /// Writes the captured state into a draft. The `ConfigurationEntry` holds the ID of the last
    /// included entry and the configuration at that entry.
    Save(JobId, ConfigurationEntry, SaveSnapshot),
    /// Keeps a copy of a state that has diverged.
    SetAside(JobId, Box<DivergedState>),
    /// Runs any other step of a job, such as downloading or publishing the draft.
    Work(JobId, SnapshotWork),
    /// Removes obsolete snapshots. Sent when a peer has finished downloading a snapshot from this
    /// node, because a snapshot cannot be removed while a peer is reading it.
    Prune,
    GetBackup(oneshot::Sender<Option<Arc<dyn SnapshotFiles>>>),
    /// Writes the node's flight recorder to a file.
    SaveRecords(RenderRecords),
}

/// A function that formats the flight recorder.
pub(crate) type RenderRecords = Box<dyn FnOnce() -> RecordsFile + Send>;

/// A dump of the flight recorder.
pub(crate) struct RecordsFile {
    pub(crate) name: String,
    pub(crate) contents: String,
}

/// A command that is never executed needs no cleanup, because the storage recovers from unfinished
/// work when it is next opened.
impl Work for SnapshotCommand {}

/// A handle to the snapshot worker and its progress.
pub(crate) struct SnapshotThread {
    clock: Arc<dyn Clock>,
    pub(crate) thread: WorkerThread<SnapshotCommand>,
    newest: Mutex<Option<Arc<dyn SnapshotFiles>>>,
    /// The job of the most recently cancelled download.
    cancelled_download: Mutex<Option<JobId>>,
    /// Notified when a download is cancelled or the worker is closed.
    pub(super) stop_download: Notify,
    /// Bytes written for the current or most recent snapshot.
    pub(crate) written_bytes: Arc<AtomicU64>,
    /// Bytes written or read for all jobs so far. A job keeps its slot while this grows.
    processed_bytes: AtomicU64,
    /// Shared by the tasks of the exports, so that a shutdown can wait for them.
    running_exports: Arc<tokio::sync::RwLock<()>>,
    pub(crate) saves: Saves,
    /// Set if the state is in a database on a disk.
    pub(crate) database_disk: OnceLock<Arc<dyn DatabaseDisk>>,
    /// The size of that database, once it has been measured.
    pub(crate) database_bytes: Mutex<Option<u64>>,
    /// How many downloads in a row have run out of space beside the old database.
    overflowed_copies: AtomicU64,
    /// Dropping it unblocks the download.
    pending_import: Mutex<Option<Box<PendingImport>>>,
    /// Slows snapshot I/O while the log is busy.
    throttle: Mutex<Option<Throttle>>,
}

impl SnapshotThread {
    /// Starts the snapshot worker in the worker pool.
    pub(crate) fn start(env: &Env, storage: Box<dyn SnapshotStorage>) -> Arc<Self> {
        let handle = Arc::new(Self {
            clock: Arc::clone(&env.clock),
            thread: WorkerThread::default(),
            newest: Mutex::default(),
            cancelled_download: Mutex::default(),
            stop_download: Notify::default(),
            written_bytes: Arc::default(),
            processed_bytes: AtomicU64::default(),
            running_exports: Arc::default(),
            saves: Saves::new(Arc::clone(&env.clock)),
            database_disk: OnceLock::new(),
            database_bytes: Mutex::default(),
            overflowed_copies: AtomicU64::new(0),
            pending_import: Mutex::default(),
            throttle: Mutex::default(),
        });
        let worker = SnapshotWorker {
            handle: Arc::clone(&handle),
            storage,
            draft: None,
            backup: None,
            attached: None,
        };
        handle.thread.start(env, "snapshots", &SpawnTarget::Pool, worker);
        handle
    }

    /// Opens the storage.
    pub(crate) async fn open(&self) -> Result<OpenedSnapshot, StorageError> {
        let (sender, receiver) = oneshot::channel();
        self.thread.push(SnapshotCommand::Open(sender));
        let stopped_error = || StorageError::Other("the snapshot worker has stopped".into());
        receiver.await.unwrap_or_else(|_| Err(stopped_error()))
    }

    /// Stores the initial state of an `App` as a snapshot that ends at index 0.
    pub(crate) async fn save_initial_state(&self, save: SaveSnapshot) -> Result<(), String> {
        let (sender, receiver) = oneshot::channel();
        self.thread.push(SnapshotCommand::SaveInitialState(save, sender));
        let result = receiver.await.map_err(|_| "the snapshot worker has stopped")?;
        result.map_err(|status| status.message().to_owned())
    }

    pub(crate) async fn backup(&self) -> Option<Arc<dyn SnapshotFiles>> {
        let (sender, receiver) = oneshot::channel();
        self.thread.push(SnapshotCommand::GetBackup(sender));
        receiver.await.ok()?
    }

    /// Cancels a download.
    pub(crate) fn cancel_download(&self, job_id: JobId) {
        *self.cancelled_download.lock() = Some(job_id);
        self.stop_download.notify_one();
        drop(self.take_import(job_id));
    }

    /// Keeps a database for the FSM worker. Fails if its download was cancelled.
    fn offer_import(&self, import: PendingImport) -> io::Result<()> {
        let mut pending = self.pending_import.lock();
        if self.should_stop_download(import.job_id) {
            return Err(io::Error::other("the download was cancelled"));
        }
        *pending = Some(Box::new(import));
        Ok(())
    }

    pub(crate) fn take_import(&self, job_id: JobId) -> Option<Box<PendingImport>> {
        self.pending_import.lock().take_if(|import| import.job_id == job_id)
    }

    /// Records a published snapshot. The one that it replaces is pruned unless it has readers.
    fn set_newest(&self, files: Arc<dyn SnapshotFiles>) {
        // Dropped outside the lock, because this may be the last reference to the snapshot.
        let _replaced = self.newest.lock().replace(files);
    }

    /// Returns the latest snapshot or checkpoint, unless it has only the initial state. It stays on
    /// disk while the caller holds it.
    pub(crate) fn newest(&self) -> Option<Arc<dyn SnapshotFiles>> {
        self.newest.lock().clone()
    }

    /// Estimates the size of the state: that of its database, or else of its latest snapshot.
    /// Returns `None` until a database has been measured.
    pub(crate) fn state_bytes(&self) -> Option<u64> {
        if self.database_disk.get().is_some() {
            return self.database_bytes();
        }
        Some(self.newest().map_or(0, |snapshot| snapshot.table().bytes()))
    }

    /// Returns the size of the database, if there is one and it has been measured.
    pub(crate) fn database_bytes(&self) -> Option<u64> {
        *self.database_bytes.lock()
    }

    /// Returns whether this download was cancelled or the worker is closed.
    pub(super) fn should_stop_download(&self, job_id: JobId) -> bool {
        self.is_closed() || *self.cancelled_download.lock() == Some(job_id)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.thread.queue.is_closed()
    }

    pub(crate) fn processed_bytes(&self) -> u64 {
        self.processed_bytes.load(Ordering::Relaxed)
    }

    fn record_progress(&self, bytes: usize) {
        self.processed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts `bytes` as written, and pauses if the throttle requires it. Returns an error during
    /// shutdown, so that the code that is writing the snapshot stops early.
    pub(super) fn record_write(&self, bytes: usize) -> io::Result<()> {
        self.count_written(bytes);
        self.pause_after(bytes)
    }

    fn count_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.record_progress(bytes);
    }

    /// Throttles after `bytes` of disk I/O. Fails during shutdown.
    pub(super) fn pause_after(&self, bytes: usize) -> io::Result<()> {
        if let Some(throttle) = &mut *self.throttle.lock() {
            throttle.record_io(bytes);
        }
        if self.is_closed() { Err(io::Error::other("the node is shutting down")) } else { Ok(()) }
    }

    /// Writes the captured state into `draft` and seals it.
    fn write_draft(
        &self,
        mut draft: Box<dyn SnapshotDraft>,
        last: ConfigurationEntry,
        save: SaveSnapshot,
        with_hashes: bool,
    ) -> Result<Draft, Status> {
        let progress = self.saves.begin(/* export */ None);
        progress.record_write();
        let on_write = |bytes| {
            progress.record_write();
            self.record_write(bytes)
        };
        let mut files = run_save(save, SnapshotWriter::new(&mut *draft, &on_write))?;
        drop(progress);

        // The hashes let a peer that downloads this snapshot recognize the files that it already
        // has.
        if with_hashes {
            for file in &mut files {
                let hash = sha256(|hasher| self.copy_from_draft(&*draft, &file.name, hasher));
                file.sha256 = Some(hash.map_err(save_error)?);
            }
        }
        sim_point!("snapshot files written");

        let table = SnapshotTable { last, files, group: None };
        draft.seal(&table).map_err(|error| storage_error_status(&error))?;
        Ok(Draft { table, files: draft })
    }

    fn copy_from_draft(
        &self,
        draft: &dyn SnapshotDraft,
        name: &str,
        writer: &mut dyn io::Write,
    ) -> io::Result<()> {
        let mut file = draft.read(name)?;
        loop {
            let len = io::copy(&mut file.by_ref().take(1 << 20), writer)?;
            if len == 0 {
                return Ok(());
            }
            self.record_progress(len as usize);
        }
    }

    /// Aborts the current job, and waits until the worker has stopped.
    pub(crate) async fn stop(&self) {
        self.thread.close();
        self.stop_download.notify_one();
        *self.pending_import.lock() = None;
        self.saves.close_exports("the node is shutting down");
        self.thread.wait_stopped().await;
        drop(self.running_exports.write().await);
    }
}

/// Lets the state machine write its files, and returns their list.
fn run_save(
    save: SaveSnapshot,
    mut writer: SnapshotWriter<'_>,
) -> Result<Vec<SnapshotFile>, Status> {
    save.run_catching_panic(&mut writer).map_err(save_error)?;
    writer.finish().map_err(save_error)
}

fn save_error(reason: impl std::fmt::Display) -> Status {
    let text = format!("the state machine failed to write a snapshot: {reason}");
    Status::new(RaftError::ESTATEMACHINE, text)
}

/// Downloads snapshots for one node.
pub(crate) struct Fetcher {
    pub(crate) env: Env,
    pub(crate) group: GroupId,
    /// Whether snapshots arrive as a stream, and not as files.
    pub(crate) is_streamed: bool,
    /// The log worker, whose I/O has priority.
    pub(crate) log: Arc<LogThread>,
    pub(crate) client: Arc<dyn RaftClientService>,
    /// Bytes per GetFile request.
    pub(crate) chunk_bytes: u64,
    /// Rate limit in bytes per second; 0 is unlimited.
    pub(crate) bytes_per_sec: u64,
    /// The rate limit for the downloads of all nodes of the runtime.
    pub(crate) process_rate: Arc<RateLimit>,
    /// Whether to copy unchanged files from the latest local snapshot instead of downloading them.
    pub(crate) reuse_files: bool,
}

/// A draft that is sealed (complete, but not published), and its table of files.
pub(crate) struct Draft {
    table: SnapshotTable,
    files: Box<dyn SnapshotDraft>,
}

/// What the worker knows about its node.
struct AttachedNode {
    inbox: Arc<Inbox>,
    fetcher: Fetcher,
}

struct SnapshotWorker {
    handle: Arc<SnapshotThread>,
    storage: Box<dyn SnapshotStorage>,
    /// The draft of the current job, from when it is sealed until it is published or discarded.
    draft: Option<Draft>,
    /// Holding the backup keeps it on disk.
    backup: Option<Arc<dyn SnapshotFiles>>,
    /// Set by [`SnapshotCommand::Attach`].
    attached: Option<AttachedNode>,
}

impl Worker for SnapshotWorker {
    type Work = SnapshotCommand;

    async fn execute(&mut self, command: SnapshotCommand) {
        match command {
            SnapshotCommand::Open(reply) => drop(reply.send(self.open())),
            SnapshotCommand::Attach(inbox, fetcher) => {
                self.attached = Some(AttachedNode { inbox, fetcher });
            }
            SnapshotCommand::SaveRecords(render) => self.save_records(render),
            // Skip the remaining work during shutdown.
            _ if self.handle.is_closed() => {}
            SnapshotCommand::SaveInitialState(save, reply) => {
                drop(reply.send(self.save_initial_state(save)));
            }
            SnapshotCommand::Save(job_id, last, save) => {
                let draft = self.save(last, save);
                self.store_draft(job_id, draft);
            }
            SnapshotCommand::SetAside(job_id, state) => {
                let result = self.set_aside(*state);
                self.notify(job_id, SnapshotEvent::SetAside(result));
            }
            // Boxed, because the future would be a part of every idle worker.
            SnapshotCommand::Work(job_id, work) => Box::pin(self.run_step(job_id, work)).await,
            SnapshotCommand::Prune => self.prune(),
            SnapshotCommand::GetBackup(reply) => drop(reply.send(self.backup.clone())),
        }
    }

    /// Reports to the node that this worker panicked or never started.
    fn fail(&mut self) {
        if let Some(AttachedNode { inbox, .. }) = &self.attached {
            let text = "the snapshot worker has stopped";
            inbox.send(Event::Failed(Status::new(RaftError::EINTERNAL, text)));
        }
    }
}

impl SnapshotWorker {
    fn save_records(&mut self, render: RenderRecords) {
        let RecordsFile { name, contents } = render();
        if let Err(error) = self.storage.save_records(&name, &contents)
            && let Some(AttachedNode { fetcher, .. }) = &self.attached
        {
            slog::warn!(fetcher.env.log, "failed to save the flight recorder"; "error" => %error);
        }
    }

    async fn run_step(&mut self, job_id: JobId, work: SnapshotWork) {
        match work {
            SnapshotWork::Fetch { last, uri, has_own_database } => {
                // Boxed, because the future is large and would be a part of every idle worker.
                let draft = Box::pin(self.fetch(job_id, *last, uri, has_own_database)).await;
                self.store_draft(job_id, draft);
            }
            SnapshotWork::Publish { is_from_leader } => self.publish(job_id, is_from_leader),
            SnapshotWork::Discard => {
                self.draft = None;
                let text = "the snapshot was discarded before it was published";
                self.notify(job_id, SnapshotEvent::Failed(Status::new(RaftError::ECANCELED, text)));
            }
            SnapshotWork::ClearInstallMarker => {
                self.warn_on_error(|storage| storage.finish_install())
            }
            SnapshotWork::KeepBackup => {
                self.backup = self.handle.newest();
                self.prune();
            }
            SnapshotWork::ReleaseBackup => {
                self.backup = None;
                self.prune();
            }
        }
    }

    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        let opened = self.storage.open()?;
        if let Some(files) = &opened.newest
            && files.table().last.id.index > LogIndex::ZERO
        {
            self.handle.set_newest(Arc::clone(files));
        }
        Ok(opened)
    }

    fn save_initial_state(&mut self, save: SaveSnapshot) -> Result<(), Status> {
        let draft = self.save(ConfigurationEntry::default(), save)?;
        let result = self.storage.publish(draft.files, /* is_from_leader */ false);
        result.map(drop).map_err(|error| storage_error_status(&error))
    }

    fn notify(&self, job_id: JobId, event: SnapshotEvent) {
        if let Some(AttachedNode { inbox, .. }) = &self.attached {
            inbox.send(Event::Snapshot(job_id, event));
        }
    }

    /// Runs a cleanup step, and only logs a failure, because the step is retried on the next start.
    fn warn_on_error(
        &mut self,
        cleanup: impl FnOnce(&mut dyn SnapshotStorage) -> Result<(), StorageError>,
    ) {
        if let Err(error) = cleanup(&mut *self.storage)
            && let Some(AttachedNode { fetcher, .. }) = &self.attached
        {
            slog::warn!(fetcher.env.log, "failed to clean up old snapshots"; "error" => %error);
        }
    }

    fn store_draft(&mut self, job_id: JobId, draft: Result<Draft, Status>) {
        let event = match draft {
            Ok(draft) => {
                let last_index = draft.table.last.id.index;
                self.draft = Some(draft);
                SnapshotEvent::Written(last_index)
            }
            Err(status) => SnapshotEvent::Failed(status),
        };
        sim_point!("snapshot written");
        self.notify(job_id, event);
    }

    fn begin_job(&mut self) {
        self.draft = None;
        self.handle.written_bytes.store(0, Ordering::Relaxed);
        if let Some(AttachedNode { fetcher, .. }) = &self.attached {
            let clock = Arc::clone(&fetcher.env.clock);
            *self.handle.throttle.lock() =
                Some(Throttle::for_writes(clock, Arc::clone(&fetcher.log)));
        }
    }

    /// Writes the captured state into a new draft.
    fn save(&mut self, last: ConfigurationEntry, save: SaveSnapshot) -> Result<Draft, Status> {
        self.begin_job();
        let draft = self.storage.create().map_err(|error| storage_error_status(&error))?;
        let with_hashes = self.attached.as_ref().is_some_and(|node| node.fetcher.reuse_files);
        self.handle.write_draft(draft, last, save, with_hashes)
    }

    async fn fetch(
        &mut self,
        job_id: JobId,
        last: ConfigurationEntry,
        uri: SnapshotUri,
        has_own_database: bool,
    ) -> Result<Draft, Status> {
        self.begin_job();
        let node =
            self.attached.as_ref().expect("the node must be attached before the first download");
        let storage = &mut *self.storage;
        let result = node.fetch(&self.handle, job_id, last, uri, has_own_database, storage).await;
        let is_useless = |status: &Status| status.is(RaftError::EIO) || node.fetcher.is_streamed;
        if result.as_ref().is_err_and(is_useless) {
            // The disk is full or faulty, or the next stream has other contents. So free the space
            // of the partial download. Creating a new draft deletes it.
            drop(self.storage.create());
        }
        result
    }

    fn publish(&mut self, job_id: JobId, is_from_leader: bool) {
        let Some(Draft { table, files }) = self.draft.take() else { return };
        sim_point!("before snapshot publish");
        let event = match self.storage.publish(files, is_from_leader) {
            Ok(published) => {
                self.handle.set_newest(published);
                SnapshotEvent::Published { bytes: table.bytes(), last: table.last }
            }
            Err(error) => SnapshotEvent::Failed(storage_error_status(&error)),
        };
        sim_point!("after snapshot publish");
        self.notify(job_id, event);
        self.prune();
    }

    fn prune(&mut self) {
        let handle = Arc::clone(&self.handle);
        self.warn_on_error(|storage| storage.prune(&|bytes| handle.pause_after(bytes)));
    }
}

mod activity;
mod buffer;
pub(crate) mod diverged;
pub(crate) mod export;
pub(crate) mod fetch;
pub(crate) mod frames;
pub(crate) mod import;
pub(crate) mod load;
pub(crate) mod pipe;
pub(crate) mod spill;
pub(crate) mod throttle;
