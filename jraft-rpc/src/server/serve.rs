//! The task of an accepted connection: handshake, I/O, backpressure and timeouts.

use std::future::{Future, poll_fn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use jraft_spi::RpcProtocol;
use tokio::io::{AsyncRead, AsyncReadExt, split};

use super::connection::{Connection, MAX_UNSENT_BYTES};
use super::dispatch::dispatch;
use super::metrics::BadRequest;
use super::progress::{FrameProgress, PROGRESS_WINDOW};
use super::reader::{FrameReader, Input};
use crate::bolt::is_tls_handshake;
use crate::bolt::{FixedHeader, FrameKind};
use crate::io::{Authenticated, Stream};
use crate::stream_io::{read_some, write_loop};

impl Connection {
    /// Serves the connection until it ends.
    ///
    /// `admission` completes when the listener allows this connection to be served. It is awaited
    /// before the first request is handled: after the TLS handshake or, without TLS, after the
    /// first complete frame or the HTTP/2 handshake.
    pub(super) async fn serve(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        admission: impl Future<Output = ()>,
    ) {
        let result = tokio::select! {
            biased;
            () = self.stop_signal.notified() => Err(io::Error::other(self.stop_reason())),
            result = self.handshake(stream) => result,
        };
        match result {
            Ok(stream) => self.take_turns(self.serve_frames(stream, admission)).await,
            Err(error) => self.log_close(&error.to_string()),
        }
    }

    /// Performs the TLS handshake and authenticates the client, if the port uses TLS.
    async fn handshake(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let Some(tls_acceptor) = &self.context.acceptor else { return Ok(stream) };
        let result = tls_acceptor.handshake(stream, &self.client_addr).await;
        let Authenticated { stream, peer: identity } = result.inspect_err(|error| {
            if error.kind() != io::ErrorKind::UnexpectedEof {
                self.warn("rejected a connection", &error.to_string());
            }
        })?;
        if let Some(client) = identity {
            if !client.identity.is_member {
                self.guest.get_or_init(|| self.context.limits.guests.get(&client.identity.names));
            }
            drop(self.client_identity.set(client));
        }
        Ok(stream)
    }

    async fn serve_frames(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        admission: impl Future<Output = ()>,
    ) {
        let reason = match self.context.options.rpc_protocol {
            RpcProtocol::Bolt => self.serve_bolt(stream, admission).await,
            #[cfg(feature = "grpc")]
            RpcProtocol::Grpc => Box::pin(super::grpc::serve(self, stream, admission)).await,
            #[cfg(not(feature = "grpc"))]
            RpcProtocol::Grpc => "the feature `grpc` is not enabled".to_owned(),
        };
        self.log_close(&reason);
    }

    /// Serves requests until the connection ends, and returns the reason.
    async fn serve_bolt(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        admission: impl Future<Output = ()>,
    ) -> String {
        let (read_half, write_half) = split(stream);
        let mut writer = std::pin::pin!(write_loop(&**self, write_half));
        let reason = tokio::select! {
            biased;
            () = self.stop_signal.notified() => self.stop_reason().to_owned(),
            error = self.read_requests(read_half, admission) => error,
            error = &mut writer => return error.to_string(),
            reason = self.enforce_timeouts() => reason,
        };
        // Flush the queued responses if that does not block.
        poll_fn(|context| {
            let _ = writer.as_mut().poll(context);
            Poll::Ready(())
        })
        .await;
        reason
    }

    fn log_close(&self, reason: &str) {
        slog::debug!(self.context.env.log, "connection closed";
            "from" => &self.client_addr, "reason" => reason);
    }

    pub(super) fn stop_reason(&self) -> &'static str {
        let state = self.state.lock();
        if state.is_evicted {
            "evicted for a new connection"
        } else if state.out_queue.unsent_bytes() > MAX_UNSENT_BYTES {
            "client is not reading its responses"
        } else {
            "the port is closed"
        }
    }

    /// Reads and handles frames until an error occurs. Returns the reason to close the connection.
    async fn read_requests(
        self: &Arc<Self>,
        mut reader: impl AsyncRead + Unpin,
        admission: impl Future<Output = ()>,
    ) -> String {
        let mut admission = Some(admission);
        // Only a TLS connection has a client identity. Other connections wait for admission below.
        if self.client_identity.get().is_some()
            && let Some(admission) = admission.take()
        {
            admission.await;
        }

        let mut frames = FrameReader::default();
        let mut read_bytes = 0;
        loop {
            let mut has_completed_frame = false;
            loop {
                self.wait_for_capacity().await;
                match frames.next(self) {
                    Ok(Some(input)) => {
                        if let Some(admission) = admission.take() {
                            admission.await;
                        }
                        has_completed_frame = true;
                        self.handle_input(input);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        let reason = error.to_string();
                        self.report_bad_request(
                            BadRequest::from_codec_error(&error),
                            "closed a connection",
                            &reason,
                        );
                        if is_tls_handshake(&frames.buffer) {
                            // Any bolt frame shows the client that the port has no TLS. A silent
                            // close would look like a process that has crashed.
                            self.handle_input(Input::Heartbeat { id: 0 });
                        }
                        return reason;
                    }
                }
            }
            self.record_buffered(&frames, has_completed_frame);
            self.charge_turn(read_bytes).await;
            let mut limited_reader = (&mut reader).take(frames.max_read_bytes());
            match read_some(&mut limited_reader, &mut frames.buffer).await {
                Ok(bytes) => {
                    self.context.metrics.received_bytes.add(bytes as u64);
                    read_bytes = bytes;
                }
                Err(error)
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && !frames.buffer.is_empty() =>
                {
                    return "connection closed by peer in the middle of a frame".to_owned();
                }
                Err(error) => return error.to_string(),
            }
            self.record_traffic();
        }
    }

    fn handle_input(self: &Arc<Self>, input: Input) {
        match input {
            Input::Heartbeat { id } => self.with_state(|state| {
                FixedHeader::without_body(FrameKind::HeartbeatAck, id).put(state.out_queue.tail())
            }),
            Input::Request(route, request) => dispatch(self, route, request),
            Input::Rejected => {}
        }
    }

    /// Pauses reading while too many requests are in flight or too many response bytes are unsent.
    /// TCP passes the backpressure on to the client.
    async fn wait_for_capacity(&self) {
        while !self.has_capacity.load(Ordering::Acquire) {
            // Reset the stall detection, because this delay is caused by the server, not the
            // client.
            self.state.lock().progress = FrameProgress::default();
            self.capacity_available.notified().await;
        }
    }

    /// Records the incomplete frame, for the memory budget and for detecting a stalled sender.
    fn record_buffered(&self, frames: &FrameReader, has_completed_frame: bool) {
        let bytes = frames.buffer.len();
        self.with_state(|state| {
            state.accepted_bytes = frames.accepted_bytes();
            if has_completed_frame {
                state.progress = FrameProgress::default();
            }
            if bytes > 0 {
                state.progress.record(self.context.env.clock.now(), bytes);
            }
        });
    }

    /// Periodically expires requests that have timed out. Returns when the connection is idle or a
    /// frame has stalled, with the reason for closing the connection.
    pub(super) async fn enforce_timeouts(&self) -> String {
        let env = &self.context.env;
        loop {
            env.sleep(TIMEOUT_CHECK_INTERVAL).await;
            let now = env.clock.now();
            if now.since(self.last_traffic_at()) >= IDLE_TIMEOUT && !self.is_blocked_on_responses()
            {
                return "idle for 90 s".to_owned();
            }
            if self.state.lock().progress.is_stalled(now) {
                let reason = format!("a frame made no progress for {PROGRESS_WINDOW:?}");
                self.report_bad_request(BadRequest::Stalled, "closed a connection", &reason);
                return reason;
            }
            self.expire_requests(now);
        }
    }

    /// Returns whether reading is paused until requests in flight complete. In that state the
    /// client's heartbeats are not read either, so the connection looks idle although it is not.
    fn is_blocked_on_responses(&self) -> bool {
        let state = self.state.lock();
        !self.has_capacity.load(Ordering::Relaxed)
            && state.in_flight.len() > 0
            && state.out_queue.unsent_bytes() == 0
    }
}

/// Time without traffic after which a connection is closed (Java: `bolt.tcp.server.idle.interval`).
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a connection is checked for traffic and progress.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
