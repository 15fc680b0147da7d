//! Connects `h2` to a socket through two buffers.
//!
//! `h2` never sees the socket, and never wakes a task. The connection's task reads some bytes,
//! polls `h2` with [`poll_now`], and writes the result. It thereby decides how much input is
//! processed at once, which bounds the streams that a flood can open. It can also serialize
//! messages strictly one after the other, and still write many of them with one system call.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::io::Stream;
use crate::stream_io::read_some;

/// A byte stream, and the buffers through which `h2` uses it.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    buffers: Buffers,
}

/// The I/O object of `h2`. A write always succeeds, so the caller must bound what `h2` produces.
#[derive(Clone, Default)]
pub(crate) struct Buffers {
    input: Arc<Mutex<BytesMut>>,
    output: Arc<Mutex<BytesMut>>,
}

/// The numbers of bytes that one [`Socket::transfer`] has moved.
#[derive(Clone, Copy, Default)]
pub(crate) struct Transfer {
    pub(crate) read: usize,
    pub(crate) written: usize,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, buffers: Buffers::default() }
    }

    pub(crate) fn buffers(&self) -> Buffers {
        self.buffers.clone()
    }

    /// Returns the number of bytes that `h2` has produced, and that are not written yet.
    pub(crate) fn output_len(&self) -> usize {
        self.buffers.output.lock().len()
    }

    /// Calls `f` with the bytes that `h2` has not consumed yet.
    pub(crate) fn with_input<T>(&self, f: impl FnOnce(&mut BytesMut) -> T) -> T {
        f(&mut self.buffers.input.lock())
    }

    /// Waits until it has written some output or read some input.
    ///
    /// `max_read` gets the length of the unwritten output just before each read, and returns the
    /// limit for that read in bytes.
    ///
    /// The end of the stream is an error. This method is cancel safe.
    pub(crate) async fn transfer(
        &mut self,
        mut max_read: impl FnMut(usize) -> usize,
    ) -> io::Result<Transfer> {
        poll_fn(|context| {
            let written = self.poll_write(context)?;
            let read = self.poll_read(context, max_read(self.output_len()))?;
            if written.is_pending() && read.is_pending() {
                return Poll::Pending;
            }
            let count = |poll| if let Poll::Ready(bytes) = poll { bytes } else { 0 };
            Poll::Ready(Ok(Transfer { read: count(read), written: count(written) }))
        })
        .await
    }

    /// Writes the last output of a connection, such as a GOAWAY frame, if that does not block.
    pub(crate) fn try_close(mut self) {
        // Unread input would make TCP reset the connection, and the peer could miss that output.
        drop(poll_now(|context| self.poll_read(context, super::MAX_READ_BYTES)));
        drop(poll_now(|context| self.poll_write(context)));
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut output = self.buffers.output.lock();
        if output.is_empty() {
            ready!(pin!(self.stream.flush()).poll(context))?;
            return Poll::Pending;
        }
        let written = ready!(pin!(self.stream.write_buf(&mut *output)).poll(context))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        if output.is_empty() {
            // An idle connection must not keep the memory of its largest message.
            *output = BytesMut::new();
        }
        Poll::Ready(Ok(written))
    }

    fn poll_read(&mut self, context: &mut Context<'_>, max_read: usize) -> Poll<io::Result<usize>> {
        if max_read == 0 {
            return Poll::Pending;
        }
        let mut input = self.buffers.input.lock();
        input.reserve(max_read);
        let mut reader = (&mut self.stream).take(max_read as u64);
        pin!(read_some(&mut reader, &mut input)).poll(context)
    }
}

/// Polls an object of `h2` once, and returns its value if it is ready.
pub(crate) fn poll_now<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

impl AsyncRead for Buffers {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        destination: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut input = self.input.lock();
        if input.is_empty() {
            return Poll::Pending;
        }
        let len = input.len().min(destination.remaining());
        destination.put_slice(&input[..len]);
        input.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Buffers {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.output.lock().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
