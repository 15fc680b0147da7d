//! A connection that ends when its certificate is not accepted any more.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use jraft_spi::identity::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::describe::describe_error;
use super::trust::Side;
use crate::io::Stream;

/// Who is at the other end, for later looks.
pub(super) struct Peer {
    /// Its own one, and those between it and the authority. None on a connection without TLS.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) side: Side,
    /// What a client may do.
    pub(super) identity: Option<Arc<Identity>>,
    /// When its certificate ends, in seconds since 1970.
    pub(super) expires: u64,
    close_state: Mutex<CloseState>,
}

#[derive(Default)]
struct CloseState {
    why: Option<String>,
    reader: Option<Waker>,
}

impl Peer {
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        side: Side,
        identity: Option<Arc<Identity>>,
        expires: u64,
    ) -> Self {
        Self { certificates, side, identity, expires, close_state: Mutex::default() }
    }

    /// Ends the connection.
    pub(super) fn revoke(&self, why: String) {
        let reader = {
            let mut close_state = self.close_state.lock();
            close_state.why = Some(why);
            close_state.reader.take()
        };
        reader.into_iter().for_each(Waker::wake);
    }

    /// Why the connection must end. If it need not, `reader` hears of it later.
    fn poll_revoked(&self, reader: &Waker) -> Option<String> {
        let mut close_state = self.close_state.lock();
        if !close_state.reader.as_ref().is_some_and(|known| known.will_wake(reader)) {
            close_state.reader = Some(reader.clone());
        }
        close_state.why.clone()
    }
}

/// See the [module](self).
pub(super) struct RevocableStream {
    stream: Box<dyn Stream>,
    peer: Arc<Peer>,
}

impl RevocableStream {
    pub(super) fn new(stream: Box<dyn Stream>, peer: Arc<Peer>) -> Self {
        Self { stream, peer }
    }
}

impl AsyncRead for RevocableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(why) = self.peer.poll_revoked(context.waker()) {
            return Poll::Ready(Err(io::Error::other(why)));
        }
        match ready!(Pin::new(&mut self.stream).poll_read(context, buffer)) {
            // Many processes end without the goodbye of TLS. Frames have lengths, so nothing can be cut off unseen.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(
                read.map_err(|error| io::Error::new(error.kind(), describe_error(&error))),
            ),
        }
    }
}

impl AsyncWrite for RevocableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Drop for RevocableStream {
    /// Says goodbye if the socket takes it at once: some clients log a connection without that as broken.
    fn drop(&mut self) {
        let _ = Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
    }
}
