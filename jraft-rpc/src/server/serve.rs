//! The life of a connection: reads frames, writes answers, ends when it must.

use std::future::{Future, poll_fn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, split};
use tokio_util::codec::Decoder;

use super::connection::{Connection, MAX_UNSENT};
use super::dispatch::dispatch;
use super::meters::Fault;
use super::places::ConnectionKind;
use super::progress::{PATIENCE, Progress};
use crate::bolt::{Accepts, BoltCodec, Frame, Head, Kind};
use crate::io::{Guest, Stream};
use crate::link::{read_some, write_all};

impl Connection {
    /// Serves the connection until it ends.
    ///
    /// `admission` is awaited before the first request is handled: after the TLS handshake or,
    /// without TLS, after the first complete frame.
    pub(super) async fn serve(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        admission: impl Future<Output = ()>,
    ) {
        let greeted = tokio::select! {
            biased;
            () = self.stop.notified() => Err(io::Error::other(self.why_stopped())),
            greeted = self.greet(stream) => greeted,
        };
        match greeted {
            Ok(stream) => self.serve_guest(stream, admission).await,
            Err(error) => self.log_end(&error.to_string()),
        }
    }

    /// Finds out who is there, if the port has a door.
    async fn greet(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let Some(door) = &self.context.door else { return Ok(stream) };
        let greeted = door.greet(stream, &self.from).await;
        let Guest { stream, badge } = greeted.inspect_err(|error| {
            if error.kind() != io::ErrorKind::UnexpectedEof {
                self.warn("refused a connection", &error.to_string());
            }
        })?;
        if let Some(badge) = badge {
            drop(self.badge.set(badge));
        }
        Ok(stream)
    }

    async fn serve_guest(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        admission: impl Future<Output = ()>,
    ) {
        let (read_half, write_half) = split(stream);
        let mut writer = std::pin::pin!(write_all(&**self, write_half));
        let why = tokio::select! {
            biased;
            () = self.stop.notified() => self.why_stopped().to_owned(),
            error = self.read(read_half, admission) => error,
            error = &mut writer => return self.log_end(&error.to_string()),
            why = self.watch() => why,
        };
        // Answers that are ready are still sent if the socket takes them at once.
        poll_fn(|context| {
            let _ = writer.as_mut().poll(context);
            Poll::Ready(())
        })
        .await;
        self.log_end(&why);
    }

    fn log_end(&self, why: &str) {
        slog::debug!(self.context.env.log, "connection closed"; "from" => &self.from, "why" => why);
    }

    fn why_stopped(&self) -> &'static str {
        let state = self.state.lock();
        match (state.leaves, state.out.unsent() > MAX_UNSENT) {
            (true, _) => "it made room for another one",
            (false, true) => "the other side does not read its answers",
            (false, false) => "the port is closed",
        }
    }

    async fn read(
        self: &Arc<Self>,
        mut from: impl AsyncRead + Unpin,
        admission: impl Future<Output = ()>,
    ) -> String {
        let mut admission = Some(admission);
        if let Some(admission) = admission.take_if(|_| self.badge.get().is_some()) {
            admission.await;
        }
        let limit = self.context.options.max_frame_bytes as usize;
        let mut codec = BoltCodec::new(Accepts::Requests, limit);
        let mut buffer = BytesMut::new();
        loop {
            let mut is_new = false;
            loop {
                self.wait_for_room().await;
                match codec.decode(&mut buffer) {
                    Ok(Some(frame)) => {
                        if let Some(admission) = admission.take() {
                            admission.await;
                        }
                        is_new = true;
                        self.take(frame);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        let text = error.to_string();
                        self.blame(Fault::of(&error), "closed a connection", &text);
                        return text;
                    }
                }
            }
            self.note_buffered(buffer.len(), is_new);
            self.wait_for_memory().await;
            match read_some(&mut from, &mut buffer).await {
                Ok(bytes) => self.context.meters.received_bytes.add(bytes as u64),
                Err(error)
                    if error.kind() == io::ErrorKind::UnexpectedEof && !buffer.is_empty() =>
                {
                    return "closed by the other side in the middle of a frame".to_owned();
                }
                Err(error) => return error.to_string(),
            }
            self.note_traffic();
        }
    }

    fn take(self: &Arc<Self>, frame: Frame) {
        match frame {
            Frame::Heartbeat { id } => {
                self.with_state(|state| Head::bare(Kind::HeartbeatAck, id).put(state.out.tail()))
            }
            Frame::Request(request) => dispatch(self, request),
            // The codec of this side lets no other frame through.
            Frame::Response(_) | Frame::HeartbeatAck { .. } => {}
        }
    }

    /// The reader stops while too much is open or unsent; the sender notices by its own queue.
    async fn wait_for_room(&self) {
        while !self.has_room.load(Ordering::Acquire) {
            // The next frame may be complete already: its sender is not late.
            self.state.lock().progress = Progress::default();
            self.room.notified().await;
        }
    }

    /// While all connections together hold too much, incomplete frames are not read any further. Complete frames are
    /// still handled, since only their answers free memory. A frame without progress ends its connection.
    async fn wait_for_memory(&self) {
        let totals = &self.context.totals;
        let must_wait = || {
            let state = self.state.lock();
            state.kind != ConnectionKind::Member && totals.is_over(state.held)
        };
        while must_wait() {
            self.context.env.sleep(LOOK_AGAIN).await;
        }
    }

    fn note_buffered(&self, bytes: usize, is_new: bool) {
        self.with_state(|state| {
            state.buffered = bytes;
            if is_new {
                state.progress = Progress::default();
            }
            if bytes > 0 {
                state.progress.note(self.context.env.clock.now(), bytes);
            }
        });
    }

    /// Ends when nothing has moved for too long, or a frame takes too long to arrive. Expires requests meanwhile.
    async fn watch(&self) -> String {
        let env = &self.context.env;
        loop {
            env.sleep(LOOK_EVERY).await;
            let now = env.clock.now();
            if now.since(self.last_traffic()) >= IDLE && !self.is_waited_for() {
                return "nothing was read or written for 90 s".to_owned();
            }
            if self.state.lock().progress.is_stuck(now) {
                let why = format!("a frame made no progress for {PATIENCE:?}");
                self.blame(Fault::Stuck, "closed a connection", &why);
                return why;
            }
            self.forget(now);
        }
    }

    /// Whether the other side waits for our answers: then not even its heartbeats are read.
    fn is_waited_for(&self) -> bool {
        let state = self.state.lock();
        !self.has_room.load(Ordering::Relaxed) && state.waiting.len() > 0 && state.out.unsent() == 0
    }
}

/// A connection without traffic is closed after this (Java: `bolt.tcp.server.idle.interval`).
const IDLE: Duration = Duration::from_secs(90);
/// How often a connection is checked for traffic and progress.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often a reader checks whether there is memory again.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
