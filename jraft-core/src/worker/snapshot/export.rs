//! Streams a snapshot to a peer or a backup, without a copy on this node's disk.
//!
//! A task runs the state machine's `SaveSnapshot`, and sends what that writes as
//! [frames](super::frames) through a bounded channel. The receiver reads the stream by offset, like
//! a file. The last few MiB are retained, so that it can pipeline and retry its requests.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use jraft_consensus::event::Event;
use jraft_spi::env::{BoxFuture, Env, SpawnTarget};
use jraft_spi::message::GetFileResponse;
use jraft_spi::snapshot::{SnapshotDraft, SnapshotTable};
use jraft_spi::storage::StorageError;
use jraft_spi::{ConfigurationEntry, RaftError, Status};
use tokio::sync::{mpsc, oneshot};

use super::activity::RunningSave;
use super::fetch::MAX_WINDOW_BYTES;
use super::frames::{FrameEncoder, MAX_DATA_BYTES};
use super::pipe::{channel, send_blocking};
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

/// The reading end of a streamed snapshot. Dropping it releases the captured state.
pub(crate) struct Export {
    env: Env,
    /// The error is why the export has failed or was closed.
    window: Mutex<Result<Window, Status>>,
    /// The channel wakes only one reader, so the others wait here.
    read_turn: tokio::sync::Mutex<()>,
}

/// The part of the stream that can be read.
struct Window {
    /// The first read starts the task, so that an export which waits takes no thread or buffer.
    start: Option<oneshot::Sender<()>>,
    frames: mpsc::Receiver<Result<Bytes, Status>>,
    offset: u64,
    bytes: BytesMut,
    is_at_end: bool,
}

impl SnapshotThread {
    /// Starts the export of `capture`. `log` is the worker whose I/O has priority.
    pub(crate) fn export(
        &self,
        capture: BoxFuture<'static, Result<Capture, Status>>,
        env: &Env,
        log: &Arc<LogThread>,
        inbox: &Arc<Inbox>,
    ) -> Arc<Export> {
        let (sender, frames) = channel(env);
        let (start, started) = oneshot::channel();
        let window = Window {
            start: Some(start),
            frames,
            offset: 0,
            bytes: BytesMut::new(),
            is_at_end: false,
        };
        let export = Arc::new(Export {
            env: env.clone(),
            window: Mutex::new(Ok(window)),
            read_turn: tokio::sync::Mutex::default(),
        });

        let progress = self.saves.begin(Some(&export));
        let running = Arc::clone(&self.running_exports).try_read_owned();
        if self.is_closed() {
            export.close("the node is shutting down");
        }
        self.saves.report(inbox);
        let throttle = Throttle::for_reads(Arc::clone(&env.clock), Arc::clone(log));
        let sink =
            Sink { sender, progress, encoder: Mutex::default(), throttle: Mutex::new(throttle) };
        let inbox = Arc::clone(inbox);
        let task = async move {
            StreamDraft(Arc::new(sink)).run(capture, started, &inbox).await;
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
        Poll::Ready(Ok(window.chunk(offset, count)))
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
        if let Some(start) = self.start.take() {
            // If the task has failed, its error is in the channel.
            let _ = start.send(());
        }
        let obsolete_bytes = end.saturating_sub(self.offset + MAX_WINDOW_BYTES);
        let obsolete_bytes = obsolete_bytes.min(self.bytes.len() as u64);
        self.bytes.advance(obsolete_bytes as usize);
        self.offset += obsolete_bytes;

        while self.end() <= end && !self.is_at_end {
            match ready!(self.frames.poll_recv(context)) {
                Some(frame) => self.bytes.extend_from_slice(&frame?),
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

/// The writing end of a streamed snapshot. Only its task takes these locks.
struct Sink {
    sender: mpsc::Sender<Result<Bytes, Status>>,
    progress: Arc<RunningSave>,
    encoder: Mutex<FrameEncoder>,
    throttle: Mutex<Throttle>,
}

impl Sink {
    fn send(&self, encode: impl FnOnce(&mut FrameEncoder) -> Bytes) -> io::Result<()> {
        let frame = encode(&mut self.encoder.lock());
        let len = frame.len();
        self.progress.record_wait();
        send_blocking(&self.sender, Ok(frame))?;
        self.throttle.lock().record_io(len);
        self.progress.record_write(len);
        Ok(())
    }
}

/// A draft whose files go into the stream, and the writer of its current file.
#[derive(Clone)]
struct StreamDraft(Arc<Sink>);

impl StreamDraft {
    async fn run(
        mut self,
        capture: BoxFuture<'static, Result<Capture, Status>>,
        started: oneshot::Receiver<()>,
        inbox: &Inbox,
    ) {
        let capture = tokio::select! {
            biased;
            () = self.0.sender.closed() => return,
            capture = capture => capture,
        };
        if started.await.is_err() {
            return;
        }
        let result = capture.and_then(|capture| self.write_all_files(capture));
        self.0.progress.record_wait();
        // A reader that has left is no failure of the state machine.
        if let Err(status) = result
            && self.0.sender.send(Err(status.clone())).await.is_ok()
        {
            inbox.send(Event::ExportFailed(status));
        }
    }

    fn write_all_files(&mut self, Capture { last, save }: Capture) -> Result<(), Status> {
        self.0.progress.record_write(0);
        let files = run_save(save, SnapshotWriter::new(self, &|_| Ok(())))?;
        let result = self.0.send(|encoder| encoder.end(last, files));
        result.map_err(|error| Status::new(RaftError::ECANCELED, error.to_string()))
    }
}

impl SnapshotDraft for StreamDraft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn Write + Send>> {
        self.0.send(|encoder| encoder.file(name))?;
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
            self.0.send(|encoder| encoder.data(data))?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
