//! The queue of frames between the task of an export and its reader.
//!
//! It keeps a few frames in memory. Further ones go to the [spill file](super::spill) if there is
//! room, and otherwise the task waits.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::{RaftError, Status};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};

use super::pipe::{MAX_CHUNKS, interrupted};
use super::spill::{Extent, ROOM_CHECK_INTERVAL, Spill, SpillWriter};

/// The permits bound the frames in memory, and the disk those that are spilled.
enum Item {
    InMemory { frame: Bytes, has_permit: bool },
    Spilled(Extent),
    Failed(Status),
}

/// Where [`FrameSender::send`] has put a frame.
#[derive(PartialEq, Eq)]
pub(super) enum Place {
    Memory,
    SpillFile,
}

pub(super) struct FrameSender {
    items: mpsc::UnboundedSender<Item>,
    memory: Arc<Semaphore>,
    spill: Option<SpillWriter>,
    env: Env,
}

pub(super) struct FrameReceiver {
    items: mpsc::UnboundedReceiver<Item>,
    memory: Arc<Semaphore>,
    spill: Option<Arc<Spill>>,
    /// The read of the next frame from the spill file.
    loading: Option<BoxFuture<'static, io::Result<Bytes>>>,
    /// Taken by the first read.
    start: Option<oneshot::Sender<()>>,
}

/// Creates the queue for an export of about `expected_bytes`. The last result resolves at the first
/// read. Until then the queue takes no memory, because a backup opens all its exports at once.
pub(super) fn buffer(
    env: &Env,
    spill: Option<Arc<Spill>>,
    expected_bytes: u64,
) -> (FrameSender, FrameReceiver, oneshot::Receiver<()>) {
    let (item_sender, items) = mpsc::unbounded_channel();
    let (start, started) = oneshot::channel();
    let memory = Arc::new(Semaphore::new(0));
    let sender = FrameSender {
        items: item_sender,
        memory: Arc::clone(&memory),
        spill: spill.as_ref().map(|spill| spill.writer(expected_bytes)),
        env: env.clone(),
    };
    let receiver = FrameReceiver { items, memory, spill, loading: None, start: Some(start) };
    (sender, receiver, started)
}

impl FrameSender {
    /// Queues a frame, and blocks the thread while there is no room for it.
    pub(super) fn send(&mut self, frame: Bytes) -> io::Result<Place> {
        let len = frame.len() as u64;
        let item = self.find_room(frame);
        let place = if matches!(item, Item::Spilled(_)) { Place::SpillFile } else { Place::Memory };
        if let Some(spill) = &mut self.spill {
            spill.advance(len);
        }
        self.items.send(item).map_err(|_| interrupted())?;
        Ok(place)
    }

    fn find_room(&self, frame: Bytes) -> Item {
        if let Ok(permit) = self.memory.try_acquire() {
            permit.forget();
            return Item::InMemory { frame, has_permit: true };
        }
        loop {
            if let Some(extent) = self.spill.as_ref().and_then(|spill| spill.try_write(&frame)) {
                return Item::Spilled(extent);
            }
            // Without worker threads, a blocked sender would stop its receiver too.
            if !self.env.spawn.has_worker_threads() {
                return Item::InMemory { frame, has_permit: false };
            }
            let permit = self.env.timeout(ROOM_CHECK_INTERVAL, self.memory.acquire());
            if let Some(permit) = pollster::block_on(permit) {
                let has_permit = permit.map(SemaphorePermit::forget).is_ok();
                return Item::InMemory { frame, has_permit };
            }
        }
    }

    /// Ends the stream with an error. Returns `false` if the reader has left.
    pub(super) fn fail(&self, status: Status) -> bool {
        self.items.send(Item::Failed(status)).is_ok()
    }

    /// Resolves once the reader has left.
    pub(super) async fn closed(&self) {
        self.items.closed().await;
    }

    /// Resolves once the export should spill without waiting for its first read, if ever.
    pub(super) async fn wait_for_turn(&self) -> impl Send + use<> {
        match &self.spill {
            Some(spill) => spill.wait_for_turn().await,
            None => std::future::pending().await,
        }
    }
}

impl FrameReceiver {
    /// Returns the next frame, or `None` at the end of the stream.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(start) = self.start.take() {
            self.memory.add_permits(MAX_CHUNKS);
            // If the task has failed, its error is in the queue.
            let _ = start.send(());
        }
        let loading = match &mut self.loading {
            Some(loading) => loading,
            None => match ready!(self.items.poll_recv(context)) {
                None => return Poll::Ready(Ok(None)),
                Some(Item::InMemory { frame, has_permit }) => {
                    self.memory.add_permits(usize::from(has_permit));
                    return Poll::Ready(Ok(Some(frame)));
                }
                Some(Item::Failed(status)) => return Poll::Ready(Err(status)),
                Some(Item::Spilled(extent)) => {
                    let spill = self.spill.as_ref().expect("only a spill has extents");
                    self.loading.insert(spill.read(extent))
                }
            },
        };
        let result = ready!(loading.poll_unpin(context));
        self.loading = None;
        let describe = |error| format!("cannot read the spill file: {error}");
        Poll::Ready(result.map(Some).map_err(|error| Status::new(RaftError::EIO, describe(error))))
    }
}

impl Drop for FrameReceiver {
    fn drop(&mut self) {
        // In this order, a sender that stops waiting finds the queue closed.
        self.items.close();
        self.memory.close();
    }
}
