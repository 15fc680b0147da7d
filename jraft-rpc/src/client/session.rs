//! One life of a connection: connect, write, read answers, expire calls, send heartbeats (`HeartbeatHandler`).

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;
use tokio::io::{AsyncRead, split};
use tokio_util::codec::Decoder;

use super::connection::{Connection, Shared};
use super::pending_calls::Call;
use crate::bolt::{Accepts, BoltCodec, FixedHeader, Frame, FrameError, FrameKind};
use crate::io::Stream;
use crate::stream_io::{Outbound, read_some, write_all};

/// How a life ended.
pub(super) struct Session {
    /// When the attempt to connect began.
    pub(super) started: MonoTime,
    /// Whether it carried a frame or lasted a while, so that the next attempt need not wait.
    pub(super) was_healthy: bool,
    pub(super) why: String,
}

/// Whether the port has read nothing but the first bytes, and refused them.
fn is_tls_required(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    matches!(error, Some(FrameError::TlsRequired))
}

impl Connection {
    /// Connects, at `not_before` or later, and serves the connection to its end.
    pub(super) async fn run_session(&self, not_before: MonoTime) -> Session {
        tokio::select! {
            biased;
            // Runs all the time: calls expire also while the connection is being made.
            never = self.run_timers() => match never {},
            session = self.connect_and_serve(not_before) => session,
        }
    }

    async fn connect_and_serve(&self, not_before: MonoTime) -> Session {
        if self.now() < not_before {
            self.shared.env.clock.sleep_until(not_before).await;
        }
        let started = self.now();
        let (stream, addresses) = match self.connect().await {
            Ok(connected) => connected,
            Err(why) => return Session { started, was_healthy: false, why },
        };
        self.mark_up();
        let up = self.now();
        let why = self.serve(stream, &addresses).await;
        // Bytes alone prove nothing: another service on the port may speak first, or answer with an error of its own.
        let has_response = self.has_response.load(Ordering::Relaxed);
        Session {
            started,
            was_healthy: has_response || self.now().since(up) >= MIN_HEALTHY_DURATION,
            why,
        }
    }

    /// Also returns where the endpoint was looked for.
    async fn connect(&self) -> Result<(Box<dyn Stream>, Vec<SocketAddr>), String> {
        let Shared { net, options, observed_addrs, .. } = &*self.shared;
        let limit = Duration::from_millis(options.rpc_connect_timeout_ms);
        let (stream, addresses) = match observed_addrs.candidate(&self.to, self.now()) {
            Some(observed) => self.with_timeout(limit, self.connect_to_observed(observed)).await?,
            None => self.with_timeout(limit, self.connect_by_name()).await?,
        };
        let stream =
            self.with_timeout(HANDSHAKE_TIMEOUT, net.client_handshake(stream, &self.to)).await?;
        Ok((stream, addresses))
    }

    async fn connect_by_name(&self) -> io::Result<(Box<dyn Stream>, Vec<SocketAddr>)> {
        let net = &self.shared.net;
        let addresses = net.addresses(&self.to).await;
        Ok((net.connect(&self.to).await?, addresses))
    }

    /// The member has called from this address a moment ago. Its name may still lead to an old one.
    async fn connect_to_observed(
        &self,
        observed: SocketAddr,
    ) -> io::Result<(Box<dyn Stream>, Vec<SocketAddr>)> {
        let at = observed.to_string().parse().map_err(io::Error::other)?;
        let by_name = async {
            self.shared.env.sleep(OBSERVED_ADDR_HEAD_START).await;
            self.connect_by_name().await
        };
        tokio::select! {
            biased;
            Ok(stream) = self.shared.net.connect(&at) => Ok((stream, vec![observed])),
            Ok(connected) = by_name => Ok(connected),
            else => Err(io::Error::other(format!("no answer at its name, nor at {observed}, from where it has called"))),
        }
    }

    async fn with_timeout<T>(
        &self,
        limit: Duration,
        connected: impl Future<Output = io::Result<T>>,
    ) -> Result<T, String> {
        tokio::select! {
            biased;
            connected = connected => connected.map_err(|error| error.to_string()),
            () = self.shared.env.sleep(limit) => Err(format!("no connection within {limit:?}")),
        }
    }

    async fn serve(&self, stream: Box<dyn Stream>, addresses: &[SocketAddr]) -> String {
        let (read_half, write_half) = split(stream);
        tokio::select! {
            biased;
            why = self.read(read_half) => why,
            error = write_all(self, write_half) => error.to_string(),
            why = self.send_heartbeats() => why,
            why = self.check_when_suspected() => why,
            why = self.close_with_sibling() => why,
            why = self.detect_address_change(addresses) => why,
        }
    }

    fn last_read(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_read.load(Ordering::Relaxed))
    }

    async fn read(&self, mut from: impl AsyncRead + Unpin) -> String {
        let limit = self.shared.options.max_frame_bytes as usize;
        let mut codec = BoltCodec::new(Accepts::Responses, limit);
        let mut buffer = BytesMut::new();
        loop {
            loop {
                match codec.decode(&mut buffer) {
                    Ok(Some(frame)) => {
                        // Before the caller gets the response: it may use the other one next.
                        if !self.reachable.swap(true, Ordering::Relaxed) {
                            self.sibling.reachable_again.store(true, Ordering::Relaxed);
                            self.sibling.reachable.notify_one();
                            // If that one is older, it may lead to a machine that has vanished.
                            self.sibling.suspect.notify_one();
                        }
                        self.handle_frame(&frame);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        if is_tls_required(&error) {
                            self.mark_nothing_delivered();
                        }
                        return error.to_string();
                    }
                }
            }
            self.state.lock().calls.record_read(self.now());
            match read_some(&mut from, &mut buffer).await {
                Ok(bytes) => self.received.add(bytes as u64),
                Err(error) => return error.to_string(),
            }
            self.record_read(self.now());
        }
    }

    fn handle_frame(&self, frame: &Frame) {
        // An ack needs no more than the note that something was read. A response without a call came too late.
        if let Frame::Response(response) = frame {
            let waiter = self.state.lock().calls.remove(response.id);
            if waiter.is_some_and(|waiter| waiter.complete(&self.to, response)) {
                self.node_not_found.notify_one();
            }
        }
    }

    /// Ends calls whose time is over, and casts doubt on the endpoint when it is silent while it is asked.
    async fn run_timers(&self) -> std::convert::Infallible {
        let mut last_suspected = MonoTime::ZERO;
        loop {
            let now = self.now();
            self.expire_calls(now);
            let (deadline, awaiting_since) = self.state.lock().calls.next_times();
            let mut suspect_at = awaiting_since
                .map(|awaiting_since| awaiting_since.max(last_suspected) + SUSPECT_TIMEOUT);
            if suspect_at.is_some_and(|at| at <= now) {
                self.mark_suspect();
                last_suspected = now;
                suspect_at = Some(now + SUSPECT_TIMEOUT);
            }
            let next = deadline.into_iter().chain(suspect_at).min().unwrap_or(now + IDLE_SLEEP);
            tokio::select! {
                biased;
                () = self.wake_timer.notified() => {}
                () = self.shared.env.clock.sleep_until(next) => {}
            }
        }
    }

    fn expire_calls(&self, now: MonoTime) {
        loop {
            let expired = self.state.lock().calls.expire(now);
            let Some(Call { sent, timeout, waiter }) = expired else { return };
            self.fail(waiter, RpcError::TimedOut { to: self.to.clone(), after: timeout });
            // What was read in the very instant of the call counts as read before it.
            if self.last_read() <= sent && now.since(self.last_read()) >= SUSPECT_TIMEOUT {
                self.mark_suspect();
            }
        }
    }

    /// One of the two connections finds a partition first. The other one is asked, too, and need not wait for a timeout.
    fn mark_suspect(&self) {
        self.signals.suspect_at.notify_one();
        self.sibling.suspect_at.notify_one();
    }

    /// Asks a silent connection whether it is alive; ends if it is not.
    async fn send_heartbeats(&self) -> String {
        let env = &self.shared.env;
        let mut misses = 0;
        loop {
            let last_read = self.last_read();
            let silent = self.now().since(last_read);
            if silent < HEARTBEAT_INTERVAL {
                misses = 0;
                env.clock.sleep_until(last_read + HEARTBEAT_INTERVAL).await;
                continue;
            }
            if self.is_alive().await {
                continue;
            }
            misses += 1;
            if misses == MAX_MISSED_ACKS {
                return format!("{MAX_MISSED_ACKS} heartbeats without an answer");
            }
            env.sleep(HEARTBEAT_INTERVAL - ACK_TIMEOUT).await;
        }
    }

    /// Asks a connection that is in doubt whether it is alive; ends if it is not. After a partition the kernel
    /// retransmits at longer and longer intervals, and all queued data waits for it. A new connection does not wait.
    async fn check_when_suspected(&self) -> String {
        loop {
            self.signals.suspect_at.notified().await;
            // The doubt may be older than what was read last.
            let is_fresh = self.now().since(self.last_read()) < ACK_TIMEOUT;
            // A peer that is only slow with a request answers a heartbeat at once.
            if !is_fresh && !self.is_alive().await {
                self.other.sibling_dead.notify_one();
                return "neither a call nor a heartbeat was answered".to_owned();
            }
        }
    }

    /// Ends if the other connection ended without answers and this one is silent as well. It may have megabytes in
    /// flight, and would wait for their acks much longer.
    async fn close_with_sibling(&self) -> String {
        loop {
            self.signals.sibling_dead.notified().await;
            if self.now().since(self.last_read()) >= SUSPECT_TIMEOUT {
                return "nothing arrives on either connection".to_owned();
            }
        }
    }

    /// Ends if the process there has no such node, and the name of the endpoint leads elsewhere now. When containers start again, they may get
    /// each other's addresses, and a name may lead to an old one for a while.
    async fn detect_address_change(&self, addresses: &[SocketAddr]) -> String {
        loop {
            self.node_not_found.notified().await;
            let resolved = self.shared.net.addresses(&self.to).await;
            if !resolved.is_empty() && resolved.iter().all(|address| !addresses.contains(address)) {
                return "another process answers there: the name has another address now"
                    .to_owned();
            }
            self.shared.env.sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// Sends a heartbeat; whether anything arrives soon after.
    async fn is_alive(&self) -> bool {
        let last_read = self.last_read();
        let (mut is_queued, heartbeat_end) = self.with_out(|out| {
            let is_queued = out.unsent() > 0;
            FixedHeader::without_body(FrameKind::Heartbeat, self.next_id()).put(out.tail());
            (is_queued, self.written() + out.unsent() as u64)
        });
        self.wake_writer().notify_one();
        loop {
            let written = self.written();
            self.shared.env.sleep(self.ack_timeout()).await;
            if self.last_read() != last_read {
                return true;
            }
            // While a large request is being sent before the heartbeat, a missing ack proves nothing.
            if !is_queued || self.written() == written {
                return false;
            }
            is_queued = self.written() < heartbeat_end;
        }
    }

    /// How long the ack of a heartbeat may take. On a slow line the heartbeat waits behind bytes that the operating
    /// system has taken and not sent yet. Their number is unknown.
    fn ack_timeout(&self) -> Duration {
        let ahead = self.written_since_last_read().min(MAX_SOCKET_BUFFER);
        ACK_TIMEOUT + Duration::from_millis(ahead / MIN_BYTES_PER_MS)
    }
}

/// The pause between two looks at the address of a name.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
/// So much earlier the address from which a member has called is tried than those of its name.
const OBSERVED_ADDR_HEAD_START: Duration = Duration::from_millis(200);
/// How long the other side may take to greet us. It may have to greet hundreds of others, too.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection that lasted this long was of use.
const MIN_HEALTHY_DURATION: Duration = Duration::from_secs(1);
/// Silence after which a heartbeat is sent (Java: `bolt.tcp.heartbeat.interval`).
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Silence after which requests of the protocol without an answer cast doubt on their endpoint, and so does every call that
/// expires: longer than a pause of a busy process or a few lost packets take, and of the order of an election, which must
/// not wait for three heartbeats.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How soon the ack of a heartbeat must come, if nothing is sent before the heartbeat.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// So many missing acks end the connection (Java: `bolt.tcp.heartbeat.maxtimes`).
const MAX_MISSED_ACKS: u32 = 3;
/// The most bytes that an operating system takes before it has sent them (Linux: `tcp_wmem`).
const MAX_SOCKET_BUFFER: u64 = 4 << 20;
/// A line on which they take longer than this counts as broken: 8 Mbit/s.
const MIN_BYTES_PER_MS: u64 = 1000;
/// How long to sleep without a deadline.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);
