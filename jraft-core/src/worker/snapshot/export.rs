//! Streams a snapshot to a peer or a backup. This needs no room for a copy on this node's disk.
//!
//! A task runs the state machine's `SaveSnapshot`, and sends what that writes as
//! [frames](super::frames) through a [buffer](super::buffer). The receiver reads the stream by
//! offset, like a file. The last few MiB are retained, so that it can pipeline and retry its
//! requests.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use jraft_consensus::TransferReport;
use jraft_consensus::event::Event;
use jraft_spi::env::{BoxFuture, Env, SpawnTarget};
use jraft_spi::message::GetFileResponse;
use jraft_spi::snapshot::{SnapshotDraft, SnapshotTable};
use jraft_spi::storage::StorageError;
use jraft_spi::{ConfigurationEntry, RaftError, Status};
use tokio::sync::oneshot;

use super::activity::RunningSave;
use super::buffer::{FrameReceiver, FrameSender, Place, buffer};
use super::fetch::MAX_WINDOW_BYTES;
use super::frames::{FrameEncoder, MAX_DATA_BYTES};
use super::spill::Spill;
use super::throttle::Throttle;
use super::{SnapshotThread, run_save};
use crate::state_machine::{SaveSnapshot, SnapshotWriter};
use crate::sync::Mutex;
use crate::worker::Inbox;
use crate::worker::log::LogThread;
use crate::worker::log::reader::MAX_CHUNK_BYTES;

/// How long a read waits for data. It must end before the request times out.
const MAX_READ_WAIT: Duration = Duration::from_secs(3);

/// The state of a state machine after the entry `last.id`, not yet written.
pub(crate) struct Capture {
    pub(crate) last: ConfigurationEntry,
    pub(crate) save: SaveSnapshot,
}

/// Who reads an export.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    Peer,
    Backup,
}

/// The reading end of a streamed snapshot. Dropping it releases the captured state.
pub(crate) struct Export {
    env: Env,
    pub(super) recipient: Recipient,
    /// The error is why the export has failed or was closed.
    window: Mutex<Result<Window, Status>>,
    /// The buffer wakes only one reader, so the others wait here.
    read_turn: tokio::sync::Mutex<()>,
    pub(super) progress: Arc<Mutex<Progress>>,
}

/// How far the task and the reader of an export are.
#[derive(Default)]
pub(super) struct Progress {
    /// An estimate until the task has ended.
    total_bytes: u64,
    pub(super) written_bytes: u64,
    pub(super) spilled_bytes: u64,
    sent_bytes: u64,
    holds_view: bool,
    /// The free space at which the export is aborted. Set once the disk is low on space.
    #[cfg(feature = "wal")]
    pub(super) abort_at_free_bytes: Option<u64>,
}

/// The part of the stream that can be read.
struct Window {
    frames: FrameReceiver,
    offset: u64,
    bytes: BytesMut,
    is_at_end: bool,
}

impl SnapshotThread {
    /// Starts the export of `capture`. `spill` is the file of its transfer, if the state is in a
    /// database. `log` is the worker whose I/O has priority.
    pub(crate) fn export(
        &self,
        capture: BoxFuture<'static, Result<Capture, Status>>,
        recipient: Recipient,
        spill: Option<Arc<Spill>>,
        env: &Env,
        log: &Arc<LogThread>,
        inbox: &Arc<Inbox>,
    ) -> Arc<Export> {
        let total_bytes = self.state_bytes().unwrap_or_default();
        let progress = Progress { total_bytes, holds_view: spill.is_some(), ..Progress::default() };
        let progress = Arc::new(Mutex::new(progress));
        let (sender, frames, started) = buffer(env, spill, total_bytes);
        let window = Window { frames, offset: 0, bytes: BytesMut::new(), is_at_end: false };
        let export = Arc::new(Export {
            env: env.clone(),
            recipient,
            window: Mutex::new(Ok(window)),
            read_turn: tokio::sync::Mutex::default(),
            progress: Arc::clone(&progress),
        });

        let save = self.saves.begin(Some(&export));
        let running = Arc::clone(&self.running_exports).try_read_owned();
        if self.is_closed() {
            export.close("the node is shutting down");
        }
        self.saves.report(inbox);
        let throttle = Throttle::for_reads(Arc::clone(&env.clock), Arc::clone(log));
        let sink = Sink { sender, save, progress, encoder: FrameEncoder::default(), throttle };
        let inbox = Arc::clone(inbox);
        let task = async move {
            sink.run(capture, started, &inbox).await;
            drop(running);
        };
        env.spawn.spawn("snapshots", &SpawnTarget::Pool, Box::pin(task));
        export
    }
}

impl Export {
    /// Returns `count` bytes at `offset`, or fewer at the end of the stream.
    ///
    /// Fails with `EAGAIN` if they are not written yet. After any other error, they never will be.
    pub(crate) async fn read(&self, offset: u64, count: u64) -> Result<GetFileResponse, Status> {
        let count = count.min(MAX_CHUNK_BYTES as u64);
        let read = async {
            let _turn = self.read_turn.lock().await;
            poll_fn(|context| self.poll_read(offset, count, context)).await
        };
        let no_data = || Status::new(RaftError::EAGAIN, "the state machine has written no data");
        self.env.timeout(MAX_READ_WAIT, read).await.ok_or_else(no_data)?
    }

    fn poll_read(
        &self,
        offset: u64,
        count: u64,
        context: &mut Context<'_>,
    ) -> Poll<Result<GetFileResponse, Status>> {
        let mut guard = self.window.lock();
        let window = guard.as_mut().map_err(|status| status.clone())?;
        if offset < window.offset || offset > window.end() + MAX_WINDOW_BYTES {
            return Poll::Ready(Err(ended(&format!(
                "the stream cannot continue at offset {offset}"
            ))));
        }
        if let Err(status) = ready!(window.poll_fill(offset + count, context)) {
            *guard = Err(ended(status.message()));
            return Poll::Ready(Err(ended(status.message())));
        }
        let chunk = window.chunk(offset, count);
        let sent_bytes = window.end().min(offset + count);
        drop(guard);
        let mut progress = self.progress.lock();
        progress.sent_bytes = progress.sent_bytes.max(sent_bytes);
        Poll::Ready(Ok(chunk))
    }

    /// Returns whether the export can still be read.
    pub(crate) fn is_open(&self) -> bool {
        self.window.lock().is_ok()
    }

    pub(crate) fn add_to_report(&self, report: &mut TransferReport) {
        let progress = self.progress.lock();
        report.sent_bytes = progress.sent_bytes;
        report.total_bytes = match progress.total_bytes {
            0 => 0,
            estimate => estimate.max(progress.written_bytes),
        };
        report.spilled_bytes = progress.spilled_bytes;
        report.holds_view = progress.holds_view;
    }

    /// Releases the captured state, and fails all further reads with `reason`.
    pub(crate) fn close(&self, reason: &str) {
        self.fail(ended(reason));
    }

    pub(super) fn fail(&self, status: Status) {
        let mut window = self.window.lock();
        if window.is_ok() {
            *window = Err(status);
        }
    }
}

/// Returns the error of a stream that cannot continue, although a new one may succeed.
fn ended(reason: &str) -> Status {
    Status::new(RaftError::ENOENT, reason.to_owned())
}

impl Window {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    /// Receives frames until the window reaches beyond `end`, or the stream ends.
    fn poll_fill(&mut self, end: u64, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let obsolete_bytes = end.saturating_sub(self.offset + MAX_WINDOW_BYTES);
        let obsolete_bytes = obsolete_bytes.min(self.bytes.len() as u64);
        self.bytes.advance(obsolete_bytes as usize);
        self.offset += obsolete_bytes;

        while self.end() <= end && !self.is_at_end {
            match ready!(self.frames.poll_next(context))? {
                Some(frame) => self.bytes.extend_from_slice(&frame),
                None => self.is_at_end = true,
            }
        }
        Poll::Ready(Ok(()))
    }

    fn chunk(&self, offset: u64, count: u64) -> GetFileResponse {
        let rest = self.bytes.get((offset - self.offset) as usize..).unwrap_or_default();
        let len = rest.len().min(count as usize);
        GetFileResponse { data: Bytes::copy_from_slice(&rest[..len]), eof: len == rest.len() }
    }
}

/// The writing end of a streamed snapshot.
struct Sink {
    sender: FrameSender,
    save: Arc<RunningSave>,
    progress: Arc<Mutex<Progress>>,
    encoder: FrameEncoder,
    throttle: Throttle,
}

impl Sink {
    async fn run(
        self,
        capture: BoxFuture<'static, Result<Capture, Status>>,
        started: oneshot::Receiver<()>,
        inbox: &Inbox,
    ) {
        let capture = tokio::select! {
            biased;
            () = self.sender.closed() => return,
            capture = capture => capture,
        };
        // An export that waits takes no thread.
        let _turn = tokio::select! {
            biased;
            result = started => match result {
                Ok(()) => None,
                Err(_) => return,
            },
            turn = self.sender.wait_for_turn() => Some(turn),
        };

        let mut draft = StreamDraft(Arc::new(Mutex::new(self)));
        let result = capture.and_then(|capture| draft.write_all_files(capture));
        let sink = draft.0.lock();
        let mut progress = sink.progress.lock();
        progress.total_bytes = progress.written_bytes;
        progress.holds_view = false;
        drop(progress);
        // A reader that has left is no failure of the state machine.
        if let Err(status) = result
            && sink.sender.fail(status.clone())
        {
            inbox.send(Event::ExportFailed(status));
        }
    }

    fn send(&mut self, encode: impl FnOnce(&mut FrameEncoder) -> Bytes) -> io::Result<()> {
        let frame = encode(&mut self.encoder);
        let len = frame.len();
        self.save.record_wait();
        // The reader may take the frame at once, and must not get ahead of the total.
        self.progress.lock().written_bytes += len as u64;
        if self.sender.send(frame)? == Place::SpillFile {
            self.progress.lock().spilled_bytes += len as u64;
        }
        self.throttle.record_io(len);
        self.save.record_write();
        Ok(())
    }
}

/// A draft whose files go into the stream, and the writer of its current file. Only the task of the
/// export takes the lock.
#[derive(Clone)]
struct StreamDraft(Arc<Mutex<Sink>>);

impl StreamDraft {
    fn write_all_files(&mut self, Capture { last, save }: Capture) -> Result<(), Status> {
        self.0.lock().save.record_write();
        let files = run_save(save, SnapshotWriter::new(self, &|_| Ok(())))?;
        let result = self.0.lock().send(|encoder| encoder.end(last, files));
        result.map_err(|error| Status::new(RaftError::ECANCELED, error.to_string()))
    }
}

impl SnapshotDraft for StreamDraft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn Write + Send>> {
        self.0.lock().send(|encoder| encoder.file(name))?;
        Ok(Box::new(self.clone()))
    }

    fn read(&self, _name: &str) -> io::Result<Box<dyn Read + Send>> {
        Err(io::Error::new(io::ErrorKind::NotFound, "a streamed snapshot has no directory"))
    }

    fn dir(&self) -> Option<&Path> {
        None
    }

    fn seal(&mut self, _table: &SnapshotTable) -> Result<(), StorageError> {
        unreachable!("a streamed snapshot is never published")
    }
}

impl Write for StreamDraft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for data in bytes.chunks(MAX_DATA_BYTES) {
            self.0.lock().send(|encoder| encoder.data(data))?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
