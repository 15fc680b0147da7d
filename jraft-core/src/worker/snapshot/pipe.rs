//! A bounded buffer between blocking code, such as an import, and the network.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use bytes::{Buf, Bytes};
use jraft_spi::env::Env;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};

/// The number of chunks in a pipe at which its sender waits.
pub(super) const MAX_CHUNKS: usize = 16;

pub(super) fn interrupted() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the transfer was interrupted")
}

/// Creates a pipe from an async task to a blocking reader, with room for 16 chunks.
///
/// The future resolves to the reader. That happens at once, unless `env` has no
/// [worker threads](jraft_spi::env::Spawner::has_worker_threads), in which case it waits for all
/// chunks.
pub fn pipe(env: &Env) -> (PipeWriter, impl Future<Output = PipeReader> + Send + use<>) {
    // Without worker threads, a blocked sender would stop its receiver too.
    let can_block = env.spawn.has_worker_threads();
    let capacity = if can_block { MAX_CHUNKS } else { Semaphore::MAX_PERMITS };
    let (sender, mut receiver) = mpsc::channel::<Bytes>(capacity);
    let reader = async move {
        if can_block {
            return PipeReader {
                chunks: VecDeque::new(),
                receiver: Some(receiver),
                is_broken: false,
            };
        }
        let mut chunks = VecDeque::new();
        while !chunks.back().is_some_and(Bytes::is_empty)
            && let Some(chunk) = receiver.recv().await
        {
            chunks.push_back(chunk);
        }
        PipeReader { chunks, receiver: None, is_broken: false }
    };
    (PipeWriter(sender), reader)
}

/// The sending end of a [`pipe`]. If it is dropped before the end of the data, reads fail.
#[derive(Debug)]
pub struct PipeWriter(mpsc::Sender<Bytes>);

impl PipeWriter {
    /// Sends a chunk, and waits while the pipe is full. An empty chunk ends the data.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::BrokenPipe`] if the reader was dropped.
    ///
    /// # Cancel safety
    /// If the future is dropped, the chunk was not sent.
    pub async fn send(&self, chunk: Bytes) -> io::Result<()> {
        self.0.send(chunk).await.map_err(|_| interrupted())
    }

    /// Sends a chunk, and blocks the thread while the pipe is full.
    pub(super) fn send_blocking(&self, chunk: Bytes) -> io::Result<()> {
        match self.0.try_send(chunk) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(chunk)) => pollster::block_on(self.send(chunk)),
            Err(TrySendError::Closed(_)) => Err(interrupted()),
        }
    }
}

/// The receiving end of a [`pipe`]. Its reads block.
#[derive(Debug)]
pub struct PipeReader {
    /// The chunks that are not consumed yet. The empty one at the end is never removed.
    chunks: VecDeque<Bytes>,
    receiver: Option<mpsc::Receiver<Bytes>>,
    is_broken: bool,
}

impl PipeReader {
    /// Returns whether a read has failed because the writer was dropped.
    pub(crate) const fn is_broken(&self) -> bool {
        self.is_broken
    }
}

impl BufRead for PipeReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.chunks.is_empty()
            && let Some(receiver) = &mut self.receiver
        {
            self.chunks.extend(pollster::block_on(receiver.recv()));
        }
        self.is_broken = self.chunks.is_empty();
        self.chunks.front().map(|chunk| &chunk[..]).ok_or_else(interrupted)
    }

    fn consume(&mut self, amount: usize) {
        let Some(chunk) = self.chunks.front_mut() else { return };
        chunk.advance(amount);
        if amount > 0 && chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}

impl Read for PipeReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buf)?;
        self.consume(len);
        Ok(len)
    }
}
