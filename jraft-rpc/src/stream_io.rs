//! The read and write loops shared by client and server.
//!
//! They use [`BoltCodec`](crate::bolt::BoltCodec) directly, because `tokio_util`'s `Framed` decides
//! by itself when to read, and copies what it writes. That would conflict with three requirements:
//! the server must pause reading to apply backpressure, both sides must notice every read (even of
//! a partial frame), and large payloads must be written without copying.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use crate::out_queue::{OutQueue, write_some};

/// The outgoing side of a connection, as used by [`write_loop`].
pub(crate) trait Outbound: Sync {
    /// Calls `f` with the locked queue.
    fn with_out_queue<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R;
    /// Returns the `Notify` that wakes [`write_loop`] when the queue is no longer empty.
    fn writer_wakeup(&self) -> &Notify;
    /// Records that `bytes` bytes were written.
    fn record_written(&self, bytes: usize);
}

/// Writes queued data until an error occurs. Frames that were queued together share one write.
pub(crate) async fn write_loop(
    outbound: &impl Outbound,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Error {
    loop {
        let mut chunks = outbound.with_out_queue(OutQueue::take);
        if chunks.is_empty() {
            outbound.writer_wakeup().notified().await;
            continue;
        }
        while !chunks.is_empty() {
            match write_some(&mut writer, &mut chunks).await {
                Ok(written) => {
                    outbound.with_out_queue(|out| out.mark_written(written));
                    outbound.record_written(written);
                }
                Err(error) => return error,
            }
        }
        if let Err(error) = writer.flush().await {
            return error;
        }
    }
}

/// Reads once and returns the number of bytes. End of stream is an error.
pub(crate) async fn read_some(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<usize> {
    match reader.read_buf(buffer).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed by peer")),
        bytes => Ok(bytes),
    }
}

/// Resolves the next time the task is woken, for example by incoming data.
pub(crate) async fn next_wakeup() {
    let mut is_first_poll = true;
    poll_fn(|_| {
        if is_first_poll {
            is_first_poll = false;
            return Poll::Pending;
        }
        Poll::Ready(())
    })
    .await;
}
