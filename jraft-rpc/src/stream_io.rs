//! What both ends of a connection do: write what is queued, read into a buffer.
//!
//! They use [`BoltCodec`](crate::bolt::BoltCodec) without `Framed`, which decides by itself when it reads and copies what it
//! writes. A server must stop reading while a connection holds too much, both ends look at every read, also in the middle
//! of a frame, and large contents leave without a copy.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use crate::out_queue::{OutQueue, write_some};

/// The writing side of a connection, as its writer sees it.
pub(crate) trait Outbound: Sync {
    /// Lends the queue.
    fn with_out<R>(&self, f: impl FnOnce(&mut OutQueue) -> R) -> R;
    /// Notified when the queue is no longer empty.
    fn wake_writer(&self) -> &Notify;
    /// So many bytes left.
    fn record_written(&self, bytes: usize);
}

/// Writes until the connection breaks. What was queued while another task ran leaves in one write.
pub(crate) async fn write_all(
    outbound: &impl Outbound,
    mut to: impl AsyncWrite + Unpin,
) -> io::Error {
    loop {
        let mut chunks = outbound.with_out(OutQueue::take);
        if chunks.is_empty() {
            outbound.wake_writer().notified().await;
            continue;
        }
        while !chunks.is_empty() {
            match write_some(&mut to, &mut chunks).await {
                Ok(written) => {
                    outbound.with_out(|out| out.mark_written(written));
                    outbound.record_written(written);
                }
                Err(error) => return error,
            }
        }
        if let Err(error) = to.flush().await {
            return error;
        }
    }
}

/// Reads once, and tells how much; an end of the stream is an error.
pub(crate) async fn read_some(
    from: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<usize> {
    match from.read_buf(buffer).await? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the other side")),
        bytes => Ok(bytes),
    }
}
