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
use super::table::Call;
use crate::bolt::{Accepts, BoltCodec, Frame, FrameError, Head, Kind};
use crate::io::Stream;
use crate::link::{Outlet, read_some, write_all};

/// How a life ended.
pub(super) struct Life {
    /// When the attempt to connect began.
    pub(super) began: MonoTime,
    /// Whether it carried a frame or lasted a while, so that the next attempt need not wait.
    pub(super) was_of_use: bool,
    pub(super) why: String,
}

/// Whether the port has read nothing but the first bytes, and refused them.
fn is_from_tls_port(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref());
    matches!(error, Some(FrameError::OnlyTls))
}

impl Connection {
    /// Connects, at `not_before` or later, and serves the connection to its end.
    pub(super) async fn live(&self, not_before: MonoTime) -> Life {
        tokio::select! {
            biased;
            // Runs all the time: calls expire also while the connection is being made.
            never = self.keep_time() => match never {},
            life = self.connect_and_serve(not_before) => life,
        }
    }

    async fn connect_and_serve(&self, not_before: MonoTime) -> Life {
        if self.now() < not_before {
            self.shared.env.clock.sleep_until(not_before).await;
        }
        let began = self.now();
        let (stream, addresses) = match self.connect().await {
            Ok(connected) => connected,
            Err(why) => return Life { began, was_of_use: false, why },
        };
        self.note_up();
        let up = self.now();
        let why = self.serve(stream, &addresses).await;
        // Bytes alone prove nothing: another service on the port may speak first, or answer with an error of its own.
        let answers = self.answers.load(Ordering::Relaxed);
        Life { began, was_of_use: answers || self.now().since(up) >= OF_USE, why }
    }

    /// Also returns where the endpoint was looked for.
    async fn connect(&self) -> Result<(Box<dyn Stream>, Vec<SocketAddr>), String> {
        let Shared { net, options, sightings, .. } = &*self.shared;
        let limit = Duration::from_millis(options.rpc_connect_timeout_ms);
        let (stream, addresses) = match sightings.of(&self.to, self.now()) {
            Some(seen) => self.within(limit, self.connect_to_seen(seen)).await?,
            None => self.within(limit, self.connect_by_name()).await?,
        };
        let stream = self.within(INTRODUCTION, net.introduce(stream, &self.to)).await?;
        Ok((stream, addresses))
    }

    async fn connect_by_name(&self) -> io::Result<(Box<dyn Stream>, Vec<SocketAddr>)> {
        let net = &self.shared.net;
        let addresses = net.addresses(&self.to).await;
        Ok((net.connect(&self.to).await?, addresses))
    }

    /// The member has called from this address a moment ago. Its name may still lead to an old one.
    async fn connect_to_seen(
        &self,
        seen: SocketAddr,
    ) -> io::Result<(Box<dyn Stream>, Vec<SocketAddr>)> {
        let at = seen.to_string().parse().map_err(io::Error::other)?;
        let by_name = async {
            self.shared.env.sleep(HEAD_START).await;
            self.connect_by_name().await
        };
        tokio::select! {
            biased;
            Ok(stream) = self.shared.net.connect(&at) => Ok((stream, vec![seen])),
            Ok(connected) = by_name => Ok(connected),
            else => Err(io::Error::other(format!("no answer at its name, nor at {seen}, from where it has called"))),
        }
    }

    async fn within<T>(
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
            why = self.settle_doubts() => why,
            why = self.share_fate() => why,
            why = self.notice_move(addresses) => why,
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
                        if !self.answers.swap(true, Ordering::Relaxed) {
                            self.other.reachable_again.store(true, Ordering::Relaxed);
                            self.other.answers.notify_one();
                            // If that one is older, it may lead to a machine that has vanished.
                            self.other.doubt.notify_one();
                        }
                        self.take(&frame);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        if is_from_tls_port(&error) {
                            self.note_unheard();
                        }
                        return error.to_string();
                    }
                }
            }
            self.state.lock().table.heard(self.now());
            match read_some(&mut from, &mut buffer).await {
                Ok(bytes) => self.received.add(bytes as u64),
                Err(error) => return error.to_string(),
            }
            self.note_read(self.now());
        }
    }

    fn take(&self, frame: &Frame) {
        // An ack needs no more than the note that something was read. A response without a call came too late.
        if let Frame::Response(response) = frame {
            let waiter = self.state.lock().table.remove(response.id);
            if waiter.is_some_and(|waiter| waiter.answer(&self.to, response)) {
                self.no_node.notify_one();
            }
        }
    }

    /// Ends calls whose time is over, and casts doubt on the endpoint when it is silent while it is asked.
    async fn keep_time(&self) -> std::convert::Infallible {
        let mut doubted = MonoTime::ZERO;
        loop {
            let now = self.now();
            self.expire_calls(now);
            let (deadline, asked) = self.state.lock().table.next_times();
            let mut doubt = asked.map(|asked| asked.max(doubted) + DOUBT_AFTER);
            if doubt.is_some_and(|at| at <= now) {
                self.cast_doubt();
                doubted = now;
                doubt = Some(now + DOUBT_AFTER);
            }
            let next = deadline.into_iter().chain(doubt).min().unwrap_or(now + LONG);
            tokio::select! {
                biased;
                () = self.wake_keeper.notified() => {}
                () = self.shared.env.clock.sleep_until(next) => {}
            }
        }
    }

    fn expire_calls(&self, now: MonoTime) {
        loop {
            let expired = self.state.lock().table.expire(now);
            let Some(Call { sent, timeout, waiter }) = expired else { return };
            self.fail(waiter, RpcError::TimedOut { to: self.to.clone(), after: timeout });
            // What was read in the very instant of the call counts as read before it.
            if self.last_read() <= sent && now.since(self.last_read()) >= DOUBT_AFTER {
                self.cast_doubt();
            }
        }
    }

    /// One of the two connections finds a partition first. The other one is asked, too, and need not wait for a timeout.
    fn cast_doubt(&self) {
        self.signals.doubt.notify_one();
        self.other.doubt.notify_one();
    }

    /// Asks a silent connection whether it is alive; ends if it is not.
    async fn send_heartbeats(&self) -> String {
        let env = &self.shared.env;
        let mut misses = 0;
        loop {
            let last_read = self.last_read();
            let silent = self.now().since(last_read);
            if silent < HEARTBEAT_AFTER {
                misses = 0;
                env.clock.sleep_until(last_read + HEARTBEAT_AFTER).await;
                continue;
            }
            if self.is_alive().await {
                continue;
            }
            misses += 1;
            if misses == MAX_MISSES {
                return format!("{MAX_MISSES} heartbeats without an answer");
            }
            env.sleep(HEARTBEAT_AFTER - ACK_WITHIN).await;
        }
    }

    /// Asks a connection that is in doubt whether it is alive; ends if it is not. After a partition the kernel
    /// retransmits at longer and longer intervals, and all queued data waits for it. A new connection does not wait.
    async fn settle_doubts(&self) -> String {
        loop {
            self.signals.doubt.notified().await;
            // The doubt may be older than what was read last.
            let is_fresh = self.now().since(self.last_read()) < ACK_WITHIN;
            // A peer that is only slow with a request answers a heartbeat at once.
            if !is_fresh && !self.is_alive().await {
                self.other.gone.notify_one();
                return "neither a call nor a heartbeat was answered".to_owned();
            }
        }
    }

    /// Ends if the other connection ended without answers and this one is silent as well. It may have megabytes in
    /// flight, and would wait for their acks much longer.
    async fn share_fate(&self) -> String {
        loop {
            self.signals.gone.notified().await;
            if self.now().since(self.last_read()) >= DOUBT_AFTER {
                return "nothing arrives on either connection".to_owned();
            }
        }
    }

    /// Ends if the process there has no such node, and the name of the endpoint leads elsewhere now. When containers start again, they may get
    /// each other's addresses, and a name may lead to an old one for a while.
    async fn notice_move(&self, addresses: &[SocketAddr]) -> String {
        loop {
            self.no_node.notified().await;
            let now = self.shared.net.addresses(&self.to).await;
            if !now.is_empty() && now.iter().all(|address| !addresses.contains(address)) {
                return "another process answers there: the name has another address now"
                    .to_owned();
            }
            self.shared.env.sleep(LOOK_AGAIN).await;
        }
    }

    /// Sends a heartbeat; whether anything arrives soon after.
    async fn is_alive(&self) -> bool {
        let last_read = self.last_read();
        let (mut waits, left) = self.with_out(|out| {
            let waits = out.unsent() > 0;
            Head::bare(Kind::Heartbeat, self.next_id()).put(out.tail());
            (waits, self.written() + out.unsent() as u64)
        });
        self.wake_writer().notify_one();
        loop {
            let written = self.written();
            self.shared.env.sleep(self.patience()).await;
            if self.last_read() != last_read {
                return true;
            }
            // While a large request is being sent before the heartbeat, a missing ack proves nothing.
            if !waits || self.written() == written {
                return false;
            }
            waits = self.written() < left;
        }
    }

    /// How long the ack of a heartbeat may take. On a slow line the heartbeat waits behind bytes that the operating
    /// system has taken and not sent yet. Their number is unknown.
    fn patience(&self) -> Duration {
        let ahead = self.unconfirmed().min(SYSTEM_HOLDS);
        ACK_WITHIN + Duration::from_millis(ahead / SLOWEST_BYTES_PER_MS)
    }
}

/// The pause between two looks at the address of a name.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// So much earlier the address from which a member has called is tried than those of its name.
const HEAD_START: Duration = Duration::from_millis(200);
/// How long the other side may take to greet us. It may have to greet hundreds of others, too.
const INTRODUCTION: Duration = Duration::from_secs(5);
/// A connection that lasted this long was of use.
const OF_USE: Duration = Duration::from_secs(1);
/// Silence after which a heartbeat is sent (Java: `bolt.tcp.heartbeat.interval`).
const HEARTBEAT_AFTER: Duration = Duration::from_secs(15);
/// Silence after which requests of the protocol without an answer cast doubt on their endpoint, and so does every call that
/// expires: longer than a pause of a busy process or a few lost packets take, and of the order of an election, which must
/// not wait for three heartbeats.
const DOUBT_AFTER: Duration = Duration::from_secs(3);
/// How soon the ack of a heartbeat must come, if nothing is sent before the heartbeat.
const ACK_WITHIN: Duration = Duration::from_secs(1);
/// So many missing acks end the connection (Java: `bolt.tcp.heartbeat.maxtimes`).
const MAX_MISSES: u32 = 3;
/// The most bytes that an operating system takes before it has sent them (Linux: `tcp_wmem`).
const SYSTEM_HOLDS: u64 = 4 << 20;
/// A line on which they take longer than this counts as broken: 8 Mbit/s.
const SLOWEST_BYTES_PER_MS: u64 = 1000;
/// How long to sleep without a deadline.
const LONG: Duration = Duration::from_secs(3600);
