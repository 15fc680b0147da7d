//! `SnapshotThread`: the owner of the snapshots of a node. It writes what the state machine gives, and fetches what a leader has.
//!
//! One thing at a time, in order: the node asks for the next one when it has heard of the last (`raft/handler/snapshot/job.rs`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_spi::env::{Env, Place};
use jraft_spi::rpc::RaftClientService;
use jraft_spi::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage, SnapshotTable, SnapshotUri,
    sha256,
};
use jraft_spi::storage::StorageError;
use jraft_spi::{ConfigurationEntry, RaftError, Status, sim_point};
use tokio::sync::oneshot;

use super::log::LogThread;
use super::snapshot::throttle::Throttle;
use super::thread::{Work, Worker, WorkerThread};
use super::{Inbox, disk_status};
use crate::fsm::{SaveSnapshot, SnapshotWriter};
use crate::raft::state::effect::{SnapshotEvent, SnapshotWork};
use crate::raft::state::event::Event;
use crate::raft::state::ids::JobId;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, Notify, panic_text};

/// What the lane can do.
pub(crate) enum SnapshotCommand {
    Open(oneshot::Sender<Result<OpenedSnapshot, StorageError>>),
    /// From here on this node hears what comes of the work. `fetcher` fetches files of other nodes.
    Attach(Arc<Inbox>, Fetcher),
    Save(JobId, ConfigurationEntry, SaveSnapshot),
    Work(JobId, SnapshotWork),
    /// A peer has read a snapshot to its end, which may be an old one.
    Tidy,
    /// Keep what the node remembers.
    Remember(MakeFile),
}

/// Makes a file: its name, and its lines.
pub(crate) type MakeFile = Box<dyn FnOnce() -> (String, String) + Send>;

/// What a lane that has ended leaves undone is left to the next life of the node.
impl Work for SnapshotCommand {}

/// The lane, and what others may see of its work.
#[derive(Default)]
pub(crate) struct SnapshotThread {
    pub(crate) lane: WorkerThread<SnapshotCommand>,
    newest: Mutex<Option<Arc<dyn SnapshotFiles>>>,
    /// The fetch that must stop.
    interrupted: Mutex<Option<JobId>>,
    /// Notified when a fetch must stop.
    pub(super) stop: Notify,
    /// Bytes written for the snapshot that is under way, or for the last one.
    pub(crate) written: Arc<AtomicU64>,
    /// Slows the lane down while entries come in.
    throttle: Mutex<Option<Throttle>>,
}

impl SnapshotThread {
    /// Starts the thread.
    pub(crate) fn start(env: &Env, name: &str, storage: Box<dyn SnapshotStorage>) -> Arc<Self> {
        let lane = Arc::<Self>::default();
        let worker =
            SnapshotWorker { lane: Arc::clone(&lane), storage, draft: None, attached: None };
        lane.lane.start(env, "snapshots", &Place::Thread(format!("snap {name}")), worker);
        lane
    }

    /// Opens the storage.
    pub(crate) async fn open(&self) -> Result<OpenedSnapshot, StorageError> {
        let (sender, opened) = oneshot::channel();
        self.lane.push(SnapshotCommand::Open(sender));
        let gone = || StorageError::Other("the thread of the snapshots has ended".into());
        opened.await.unwrap_or_else(|_| Err(gone()))
    }

    /// Stops a fetch.
    pub(crate) fn interrupt(&self, number: JobId) {
        *self.interrupted.lock() = Some(number);
        self.stop.notify_one();
    }

    /// The newest snapshot. It stays on the disk as long as the caller has it.
    pub(crate) fn newest(&self) -> Option<Arc<dyn SnapshotFiles>> {
        self.newest.lock().clone()
    }

    /// Whether this fetch must stop.
    pub(super) fn is_interrupted(&self, number: JobId) -> bool {
        self.is_closed() || *self.interrupted.lock() == Some(number)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lane.queue.is_closed()
    }

    /// Takes note of bytes that are written. Fails when the node ends, which ends the writer.
    pub(super) fn account(&self, bytes: usize) -> io::Result<()> {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
        self.pause_after(bytes)
    }

    /// The disk has dealt with so many bytes: leaves it to the log for a while. Fails when the node ends.
    pub(super) fn pause_after(&self, bytes: usize) -> io::Result<()> {
        if let Some(throttle) = &mut *self.throttle.lock() {
            throttle.moved(bytes);
        }
        if self.is_closed() { Err(io::Error::other("the node shuts down")) } else { Ok(()) }
    }

    /// Ends the work that is under way, and the lane.
    pub(crate) fn close(&self) {
        self.lane.close();
        self.stop.notify_one();
    }
}

/// Fetches snapshots for one node.
pub(crate) struct Fetcher {
    pub(crate) env: Env,
    /// The log, which goes first.
    pub(crate) log: Arc<LogThread>,
    pub(crate) client: Arc<dyn RaftClientService>,
    /// The bytes that one request asks for.
    pub(crate) part: u64,
    /// The most bytes in a second; 0 is without limit.
    pub(crate) rate: u64,
    /// Whether files that the newest snapshot of this node has, too, are copied from there.
    pub(crate) reuses: bool,
}

/// A complete draft.
pub(super) type Draft = (SnapshotTable, Box<dyn SnapshotDraft>);

struct SnapshotWorker {
    lane: Arc<SnapshotThread>,
    storage: Box<dyn SnapshotStorage>,
    draft: Option<(JobId, Draft)>,
    attached: Option<(Arc<Inbox>, Fetcher)>,
}

impl Worker for SnapshotWorker {
    type Work = SnapshotCommand;

    async fn carry_out(&mut self, command: SnapshotCommand) {
        match command {
            SnapshotCommand::Open(answer) => drop(answer.send(self.open())),
            SnapshotCommand::Attach(node, fetcher) => {
                self.attached = Some((node, fetcher));
            }
            SnapshotCommand::Remember(make) => self.remember(make),
            // What is left to do when the node goes down is left to its next life.
            _ if self.lane.is_closed() => {}
            SnapshotCommand::Save(number, last, save) => {
                let draft = self.save(last, save);
                self.keep(number, draft);
            }
            SnapshotCommand::Work(number, work) => self.work(number, work).await,
            SnapshotCommand::Tidy => self.tidy(),
        }
    }

    fn fail(&mut self) {
        if let Some((node, _)) = &self.attached {
            let text = "the thread of the snapshots has ended";
            node.offer(Event::Failed(Status::new(RaftError::EINTERNAL, text)));
        }
    }
}

impl SnapshotWorker {
    fn remember(&mut self, make: MakeFile) {
        let (name, lines) = make();
        if let Err(error) = self.storage.save_records(&name, &lines)
            && let Some((_, fetcher)) = &self.attached
        {
            slog::warn!(fetcher.env.log, "the records of this node are not kept"; "error" => %error);
        }
    }

    async fn work(&mut self, number: JobId, work: SnapshotWork) {
        match work {
            SnapshotWork::Fetch { last, uri } => {
                let draft = self.fetch(number, last, uri).await;
                self.keep(number, draft);
            }
            SnapshotWork::Publish { installed } => self.publish(number, installed),
            SnapshotWork::Discard => {
                self.draft = None;
                let text = "the node gave up the snapshot before it was complete";
                self.tell(number, SnapshotEvent::Failed(Status::new(RaftError::ECANCELED, text)));
            }
            SnapshotWork::ClearMarker => self.note_failure(|storage| storage.finish_install()),
        }
    }

    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        let opened = self.storage.open()?;
        self.lane.newest.lock().clone_from(&opened.newest);
        Ok(opened)
    }

    fn tell(&self, number: JobId, news: SnapshotEvent) {
        if let Some((node, _)) = &self.attached {
            node.offer(Event::Snapshot(number, news));
        }
    }

    /// What failed here is tried again at the next start, and does no harm meanwhile.
    fn note_failure(
        &mut self,
        call: impl FnOnce(&mut dyn SnapshotStorage) -> Result<(), StorageError>,
    ) {
        if let (Err(error), Some((_, fetcher))) = (call(&mut *self.storage), &self.attached) {
            slog::warn!(fetcher.env.log, "old snapshots are still there"; "error" => %error);
        }
    }

    fn keep(&mut self, number: JobId, draft: Result<Draft, Status>) {
        let news = match draft {
            Ok(draft) => {
                let end = draft.0.last.id.index;
                self.draft = Some((number, draft));
                SnapshotEvent::Written(end)
            }
            Err(status) => SnapshotEvent::Failed(status),
        };
        sim_point!("snapshot written");
        self.tell(number, news);
    }

    fn begin(&mut self) {
        self.draft = None;
        self.lane.written.store(0, Ordering::Relaxed);
        if let Some((_, fetcher)) = &self.attached {
            let clock = Arc::clone(&fetcher.env.clock);
            *self.lane.throttle.lock() = Some(Throttle::of_writes(clock, Arc::clone(&fetcher.log)));
        }
    }

    /// Lets the state machine write its state down.
    fn save(&mut self, last: ConfigurationEntry, save: SaveSnapshot) -> Result<Draft, Status> {
        self.begin();
        let mut draft = self.storage.create().map_err(|error| disk_status(&error))?;
        let failed = |text: String| {
            let text = format!("the state machine wrote no snapshot: {text}");
            Status::new(RaftError::ESTATEMACHINE, text)
        };
        let lane = Arc::clone(&self.lane);
        let account = |bytes| lane.account(bytes);
        let mut writer = SnapshotWriter::new(&mut *draft, &account);
        let saved = catch_unwind(AssertUnwindSafe(|| save.run(&mut writer)));
        saved
            .map_err(|panic| failed(panic_text(&*panic)))?
            .map_err(|error| failed(error.to_string()))?;
        let mut files = writer.finish().map_err(|error| failed(error.to_string()))?;
        if self.attached.as_ref().is_some_and(|(_, fetcher)| fetcher.reuses) {
            for file in &mut files {
                let sum = sha256(|to| io::copy(&mut draft.read(&file.name)?, to).map(drop));
                file.sha256 = Some(sum.map_err(|error| failed(error.to_string()))?);
            }
        }
        sim_point!("snapshot files written");
        let table = SnapshotTable { last, files };
        draft.seal(&table).map_err(|error| disk_status(&error))?;
        Ok((table, draft))
    }

    async fn fetch(
        &mut self,
        number: JobId,
        last: ConfigurationEntry,
        uri: SnapshotUri,
    ) -> Result<Draft, Status> {
        self.begin();
        let (_, fetcher) = self.attached.as_ref().expect("a node asks for files after its start");
        let fetched = fetcher.fetch(&self.lane, number, (last, uri), &mut *self.storage).await;
        if fetched.as_ref().is_err_and(|status| status.is(RaftError::EIO)) {
            // The disk is full, or it failed: what is left for the next fetch must go.
            drop(self.storage.create());
        }
        fetched
    }

    fn publish(&mut self, number: JobId, installed: bool) {
        let Some((_, (table, draft))) = self.draft.take_if(|(of, _)| *of == number) else { return };
        sim_point!("before snapshot publish");
        let news = match self.storage.publish(draft, installed) {
            Ok(files) => {
                // The one before is not needed any more, unless a peer reads it.
                let old = self.lane.newest.lock().replace(files);
                drop(old);
                SnapshotEvent::Published { bytes: table.bytes(), last: table.last }
            }
            Err(error) => SnapshotEvent::Failed(disk_status(&error)),
        };
        sim_point!("after snapshot publish");
        self.tell(number, news);
        self.tidy();
    }

    fn tidy(&mut self) {
        let lane = Arc::clone(&self.lane);
        self.note_failure(|storage| storage.prune(&|bytes| lane.pause_after(bytes)));
    }
}
pub(crate) mod fetch;
pub(crate) mod throttle;
