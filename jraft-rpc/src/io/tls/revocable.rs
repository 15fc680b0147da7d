//! Streams that can be closed when their peer is no longer authorized.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use jraft_spi::identity::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::describe::{certificate_error, translate_error};
use super::trust::Side;
use crate::io::Stream;

/// The credentials of a connection's peer, kept so that they can be verified again.
pub(super) struct PeerCredentials {
    /// The peer's certificate chain, leaf first. Empty for a plaintext connection.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// Whether the peer is the TLS client or the TLS server.
    pub(super) side: Side,
    /// The names and roles of a client, as determined during the handshake.
    pub(super) identity: Option<Arc<Identity>>,
    /// The expiry of the peer's certificate, in seconds since the Unix epoch.
    pub(super) expiry_secs: u64,
    close_state: Mutex<CloseState>,
}

#[derive(Default)]
struct CloseState {
    reason: Option<String>,
    /// Wakes the task that reads from the stream.
    reader: Option<Waker>,
}

impl PeerCredentials {
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        side: Side,
        identity: Option<Arc<Identity>>,
        expiry_secs: u64,
    ) -> Self {
        Self { certificates, side, identity, expiry_secs, close_state: Mutex::default() }
    }

    /// Returns the credentials of a peer without TLS, which has no certificates and no identity,
    /// and never expires.
    pub(super) fn plaintext(side: Side) -> Self {
        Self::new(Vec::new(), side, /* identity */ None, /* expiry_secs */ u64::MAX)
    }

    /// Makes all further reads fail, which closes the connection.
    pub(super) fn revoke(&self, reason: String) {
        let reader = {
            let mut close_state = self.close_state.lock();
            close_state.reason = Some(reason);
            close_state.reader.take()
        };
        if let Some(waker) = reader {
            waker.wake();
        }
    }

    /// Returns the reason if the connection is revoked. Registers `reader` to be woken by a later
    /// revocation.
    fn poll_revoked(&self, reader: &Waker) -> Option<String> {
        let mut close_state = self.close_state.lock();
        if !close_state.reader.as_ref().is_some_and(|waker| waker.will_wake(reader)) {
            close_state.reader = Some(reader.clone());
        }
        close_state.reason.clone()
    }
}

/// A stream whose reads fail once [`PeerCredentials::revoke`] has been called.
pub(super) struct RevocableStream {
    stream: Box<dyn Stream>,
    peer: Arc<PeerCredentials>,
}

impl RevocableStream {
    pub(super) fn new(stream: Box<dyn Stream>, peer: Arc<PeerCredentials>) -> Self {
        Self { stream, peer }
    }
}

impl AsyncRead for RevocableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(reason) = self.peer.poll_revoked(context.waker()) {
            return Poll::Ready(Err(certificate_error(reason)));
        }
        match ready!(Pin::new(&mut self.stream).poll_read(context, buffer)) {
            // Many peers exit without sending the TLS `close_notify` alert, so treat that as a
            // normal end of stream. Frames are length-prefixed, so a truncated frame is still
            // detected.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            result => Poll::Ready(result.map_err(|error| translate_error(error.kind(), &error))),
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
    /// Sends the TLS `close_notify` alert if that does not block. Some clients log an error if a
    /// connection closes without the alert.
    fn drop(&mut self) {
        let _ = Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
    }
}
