//! One session of a client connection, from the connection attempt until the socket closes. Handles
//! I/O, call timeouts and liveness checks (`HeartbeatHandler` in bolt, SOFAJRaft's RPC library).
//!
//! A session ends on an I/O error, after [`MAX_MISSED_ACKS`] missed heartbeats on an idle
//! connection, or after a single missed heartbeat once the endpoint is *suspected* of being
//! unreachable, unless it is a SOFAJRaft follower whose host accepts connections. An endpoint is
//! suspected when calls get no response for [`SUSPECT_TIMEOUT`]. In this module, heartbeats are
//! bolt heartbeats, not Raft heartbeats.
//!
//! The tests `closes_idle_connection_after_missed_heartbeats`, `replaces_unresponsive_connection`
//! and `slow_peer_keeps_its_connection` check when a session ends.
//!
//! The other connections of the client to the same endpoint are a connection's *siblings*.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftResponse, SupportedVersions};
use jraft_spi::rpc::RpcError;

use super::channel::Channel;
use super::connection::{Connection, Shared};
use super::failure::Failure;
use super::peer::TrafficClass;
use super::pending_calls::Call;
use crate::bolt::{FixedHeader, Frame, FrameKind};
use crate::io::{Stream, connect_any};
use crate::stream_io::Outbound;

/// The outcome of a session.
pub(super) struct SessionOutcome {
    /// When the connection attempt started.
    pub(super) started_at: MonoTime,
    /// Whether the session received a frame or lasted for [`MIN_HEALTHY_DURATION`]. If so, the next
    /// attempt skips the backoff.
    pub(super) was_healthy: bool,
    pub(super) reason: Failure,
}

impl Connection {
    /// Connects no earlier than `not_before`, and serves the connection until it ends.
    pub(super) async fn run_session(&self, not_before: MonoTime) -> SessionOutcome {
        tokio::select! {
            biased;
            // Calls must also time out while connecting.
            never = self.run_timers() => match never {},
            session = self.connect_and_serve(not_before) => session,
        }
    }

    async fn connect_and_serve(&self, not_before: MonoTime) -> SessionOutcome {
        if self.now() < not_before {
            self.shared.env.clock.sleep_until(not_before).await;
        }
        let started_at = self.now();
        let (channel, addresses) = match self.connect().await {
            Ok(connection) => connection,
            Err(reason) => return SessionOutcome { started_at, was_healthy: false, reason },
        };
        self.mark_connected();
        let connected_at = self.now();
        let reason = self.serve(channel, &addresses).await;
        // Receiving bytes is not enough to make the session healthy, because an unrelated service
        // on the port may send a banner or an error. `has_received_frame` requires a valid frame.
        let has_received_frame = self.has_received_frame.load(Ordering::Relaxed);
        SessionOutcome {
            started_at,
            was_healthy: has_received_frame
                || self.now().since(connected_at) >= MIN_HEALTHY_DURATION,
            reason,
        }
    }

    /// Opens a connection and performs the handshake. Returns the channel and the socket addresses
    /// that were tried.
    async fn connect(&self) -> Result<(Channel, Vec<SocketAddr>), Failure> {
        let Shared { observed_addrs, member_names, calls_only_members, .. } = &*self.shared;
        let (stream, addresses) = match observed_addrs.address_to_try(&self.to, self.now()) {
            Some(observed_addr) => self.connect_to_observed(observed_addr).await?,
            None => self.connect_by_name().await?,
        };
        let mut channel = self.with_timeout(HANDSHAKE_TIMEOUT, Channel::open(stream, self)).await?;
        let has_host_name = !addresses.is_empty();
        if has_host_name && (*calls_only_members || member_names.is_remote(&self.to)) {
            let verification = channel.verify_member(&self.to, self.next_id());
            self.with_timeout(HANDSHAKE_TIMEOUT, verification).await?;
        }
        Ok((channel, addresses))
    }

    /// Resolves the host name and connects. The connect timeout applies to each of the two steps.
    async fn connect_by_name(&self) -> Result<(Box<dyn Stream>, Vec<SocketAddr>), Failure> {
        if let Some((_, address)) = self.to.unpinned() {
            return Ok((self.connect_to_addresses(&[address]).await?, Vec::new()));
        }
        let Shared { env, net, .. } = &*self.shared;
        let timeout = self.connect_timeout();
        let lookup = self.resolver.refresh(env, &**net, &self.to, timeout).await;
        let addresses = self.resolver.addresses();
        if addresses.is_empty() {
            lookup?;
            return Ok((self.connect_to_addresses(&addresses).await?, addresses));
        }
        match (self.connect_to_addresses(&addresses).await, lookup) {
            (Ok(stream), _) => Ok((stream, addresses)),
            (Err(reason), Ok(())) => Err(reason),
            (Err(reason), Err(problem)) => {
                Err(format!("{problem}, and its last known address failed: {reason}").into())
            }
        }
    }

    /// Connects to one of `addresses`, or by name if the network has no addresses.
    async fn connect_to_addresses(
        &self,
        addresses: &[SocketAddr],
    ) -> Result<Box<dyn Stream>, Failure> {
        if addresses.is_empty() {
            let connect = self.shared.net.connect(&self.to);
            return self.with_timeout(self.connect_timeout(), connect).await;
        }
        let connect = |address: SocketAddr| async move {
            let endpoint = address.to_string().parse().map_err(io::Error::other)?;
            self.shared.net.connect(&endpoint).await
        };
        self.with_timeout(self.connect_timeout(), connect_any(addresses, connect)).await
    }

    /// Connects to `observed_addr`, the address from which the member recently sent a vote request.
    /// Shortly afterwards, also tries the member's host name, which may still resolve to an old
    /// address.
    async fn connect_to_observed(
        &self,
        observed_addr: SocketAddr,
    ) -> Result<(Box<dyn Stream>, Vec<SocketAddr>), Failure> {
        let addresses = [observed_addr];
        let mut error_by_name = String::new();
        let attempt_by_name = async {
            self.shared.env.sleep(OBSERVED_ADDR_HEAD_START).await;
            let result = self.connect_by_name().await;
            if let Err(reason) = &result {
                error_by_name = reason.to_string();
            }
            result
        };
        tokio::select! {
            biased;
            Ok(stream) = self.connect_to_addresses(&addresses) => {
                return Ok((stream, addresses.into()));
            }
            Ok(connection) = attempt_by_name => return Ok(connection),
            else => {}
        }
        Err(format!(
            "unreachable at its observed address {observed_addr} and by host name: {error_by_name}"
        )
        .into())
    }

    fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.options.rpc_connect_timeout_ms)
    }

    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        attempt: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            result = attempt => result.map_err(Failure::from),
            () = self.shared.env.sleep(timeout) => {
                Err(format!("connect timed out after {timeout:?}").into())
            }
        }
    }

    async fn serve(&self, channel: Channel, addresses: &[SocketAddr]) -> Failure {
        tokio::select! {
            biased;
            error = channel.serve(self) => error.into(),
            reason = self.send_heartbeats() => reason.into(),
            reason = self.check_liveness_on_suspicion(addresses) => reason.into(),
            reason = self.close_with_sibling() => reason.into(),
            reason = self.close_if_name_moves(addresses), if !addresses.is_empty() => reason.into(),
        }
    }

    fn last_read_at(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_read_at.load(Ordering::Relaxed))
    }

    /// Records that `bytes` bytes have arrived, which may be only a part of a response.
    pub(super) fn record_read(&self, bytes: usize) {
        self.received_bytes.add(bytes as u64);
        self.record_data_received(self.now());
    }

    /// Restarts the [`SUSPECT_TIMEOUT`] of the Raft calls that are still pending, after the
    /// responses of one read have been handled.
    pub(super) fn restart_suspect_timeout(&self) {
        self.state.lock().calls.record_data_received(self.now());
    }

    fn report_reachable(&self) {
        for sibling in &self.sibling_signals {
            sibling.reachable_again.store(true, Ordering::Relaxed);
            sibling.reachable.notify_one();
            // The member may have moved to a new host while the sibling is still connected to the
            // old one, so make the sibling check its connection.
            sibling.suspect.notify_one();
        }
    }

    pub(super) fn handle_frame(&self, frame: &Frame) {
        // The first response shows that the endpoint is reachable. Signal that to the sibling
        // before delivering the response, because the caller may send a request on the sibling
        // right afterwards.
        if !self.has_received_frame.swap(true, Ordering::Relaxed) {
            self.report_reachable();
        }
        // A heartbeat ack needs no handling, because the liveness checks only look at the time of
        // the last read. A response to a call that has timed out is dropped.
        let Frame::Response(response) = frame else { return };
        let waiter = self.state.lock().calls.remove(response.id);
        let Some(waiter) = waiter else { return };

        let inspect = |response: &RaftResponse| self.detect_sofajraft_follower(response);
        waiter.complete(&self.to, response, inspect);
    }

    /// Recognizes SOFAJRaft by its responses to Raft heartbeats, which report no versions.
    fn detect_sofajraft_follower(&self, response: &RaftResponse) {
        if let (TrafficClass::Urgent, RaftResponse::AppendEntries(response)) =
            (self.traffic_class, response)
        {
            let is_sofajraft = response.report.versions == SupportedVersions::MIN;
            self.signals.is_sofajraft_follower.store(is_sofajraft, Ordering::Relaxed);
        }
    }

    /// Expires calls, and suspects the endpoint if calls are pending and nothing is received.
    async fn run_timers(&self) -> std::convert::Infallible {
        let mut last_suspected_at = MonoTime::ZERO;
        loop {
            let now = self.now();
            self.expire_calls(now);
            let (deadline, awaiting_response_since) =
                self.state.lock().calls.next_deadline_and_awaiting_since();
            let mut suspect_at =
                awaiting_response_since.map(|since| since.max(last_suspected_at) + SUSPECT_TIMEOUT);
            if suspect_at.is_some_and(|time| time <= now) {
                self.mark_suspect();
                last_suspected_at = now;
                suspect_at = Some(now + SUSPECT_TIMEOUT);
            }
            let wake_at = deadline.into_iter().chain(suspect_at).min().unwrap_or(now + IDLE_SLEEP);
            tokio::select! {
                biased;
                () = self.timer_wakeup.notified() => {}
                () = self.shared.env.clock.sleep_until(wake_at) => {}
            }
        }
    }

    fn expire_calls(&self, now: MonoTime) {
        loop {
            let expired_call = self.state.lock().calls.pop_expired(now);
            let Some(Call { sent_at, timeout, waiter }) = expired_call else { return };
            self.fail(waiter, RpcError::TimedOut { to: self.to.clone(), after: timeout });
            // Suspect the endpoint if the last read was before the call was sent, and is also at
            // least `SUSPECT_TIMEOUT` old. A read with the same timestamp as the call counts as
            // earlier than the call.
            if self.last_read_at() <= sent_at && now.since(self.last_read_at()) >= SUSPECT_TIMEOUT {
                self.mark_suspect();
            }
        }
    }

    /// Triggers a liveness check on all connections, so that a sibling detects a partition
    /// without waiting for its own timeout.
    fn mark_suspect(&self) {
        self.signals.suspect.notify_one();
        for sibling in &self.sibling_signals {
            sibling.suspect.notify_one();
        }
    }

    /// Sends heartbeats while nothing is received. Returns the reason for closing the connection
    /// once too many are missed.
    async fn send_heartbeats(&self) -> String {
        let env = &self.shared.env;
        let mut misses = 0;
        loop {
            let last_read_at = self.last_read_at();
            let idle_time = self.now().since(last_read_at);
            if idle_time < HEARTBEAT_INTERVAL {
                misses = 0;
                env.clock.sleep_until(last_read_at + HEARTBEAT_INTERVAL).await;
                continue;
            }
            if self.check_liveness().await {
                continue;
            }
            misses += 1;
            if misses == MAX_MISSED_ACKS {
                return format!("{MAX_MISSED_ACKS} heartbeats were not acknowledged");
            }
            env.sleep(HEARTBEAT_INTERVAL - ACK_TIMEOUT).await;
        }
    }

    /// Sends a heartbeat whenever the endpoint is suspected. Returns the reason for closing the
    /// connection once a heartbeat is not acknowledged.
    ///
    /// Closing the connection speeds up recovery from a partition: on the old connection, TCP would
    /// retransmit with exponential backoff, which delays all queued data.
    async fn check_liveness_on_suspicion(&self, addresses: &[SocketAddr]) -> String {
        loop {
            self.signals.suspect.notified().await;
            // Data may have been received since the signal was sent.
            let has_recent_read = self.now().since(self.last_read_at()) < ACK_TIMEOUT;
            if has_recent_read {
                continue;
            }
            if self.is_reachable_sofajraft_follower(addresses).await {
                // Each call that times out signals again, and must not open another connection.
                self.shared.env.sleep(SUSPECT_TIMEOUT).await;
                continue;
            }
            // A peer that is merely slow to handle a request still acknowledges heartbeats, so its
            // connection stays open.
            if !self.check_liveness().await {
                for sibling in &self.sibling_signals {
                    sibling.sibling_dead.notify_one();
                }
                return "no response to calls or heartbeats".to_owned();
            }
        }
    }

    /// Returns whether the endpoint is a SOFAJRaft follower that accepts a new connection.
    ///
    /// Such a follower can hang for 15 s whenever a connection from its leader closes. Closing the
    /// connections because of one hang would cause the next, for as long as the load lasts.
    async fn is_reachable_sofajraft_follower(&self, addresses: &[SocketAddr]) -> bool {
        let mut signals = self.sibling_signals.iter().chain([&self.signals]);
        signals.any(|signals| signals.is_sofajraft_follower.load(Ordering::Relaxed))
            && self.connect_to_addresses(addresses).await.is_ok()
    }

    /// Completes once the sibling was closed as unresponsive and this connection has received
    /// nothing either. This avoids waiting for this connection's own heartbeat, whose timeout is
    /// much longer if megabytes are in flight.
    async fn close_with_sibling(&self) -> String {
        loop {
            self.signals.sibling_dead.notified().await;
            if self.now().since(self.last_read_at()) >= SUSPECT_TIMEOUT {
                return "no response on either connection".to_owned();
            }
        }
    }

    /// Completes once the DNS record has changed, and has none of `addresses`.
    ///
    /// A connection to an alias or to SOFAJRaft cannot be verified, and may be based on a stale
    /// record. Such a record expires soon, so the delay between the lookups doubles.
    async fn close_if_name_moves(&self, addresses: &[SocketAddr]) -> String {
        // These differ if the connection uses an observed address.
        let known = [addresses, &self.resolver.addresses()].concat();
        let mut delay = FIRST_LOOKUP_DELAY;
        loop {
            self.shared.env.sleep(delay).await;
            let resolved = self.shared.net.addresses(&self.to).await.unwrap_or_default();
            if !resolved.is_empty() && resolved.iter().all(|address| !known.contains(address)) {
                return "the host name resolves to a new address".to_owned();
            }
            delay *= 2;
        }
    }

    /// Sends a heartbeat, and returns whether anything is received before it times out.
    async fn check_liveness(&self) -> bool {
        let last_read_at = self.last_read_at();
        let (mut has_data_ahead, heartbeat_end) = self.with_out_queue(|out| {
            let has_data_ahead = out.unsent_bytes() > 0;
            // `out.tail()` is the buffer at the end of the send queue.
            FixedHeader::without_body(FrameKind::Heartbeat, self.next_id()).put(out.tail());
            (has_data_ahead, self.written_bytes() + out.unsent_bytes() as u64)
        });
        self.writer_wakeup().notify_one();
        loop {
            let written_bytes = self.written_bytes();
            self.shared.env.sleep(self.ack_timeout()).await;
            if self.last_read_at() != last_read_at {
                return true;
            }
            // Keep waiting while a large request ahead of the heartbeat is making progress.
            let min_bytes =
                if self.written_bytes() < heartbeat_end { MIN_PROGRESS_BYTES } else { 1 };
            if !has_data_ahead || self.written_bytes() < written_bytes + min_bytes {
                return false;
            }
            has_data_ahead = self.written_bytes() < heartbeat_end;
        }
    }

    /// Returns the timeout for a heartbeat ack. It includes the time to transmit the bytes that may
    /// be ahead of the heartbeat in the socket buffer, whose exact number is unknown.
    fn ack_timeout(&self) -> Duration {
        let bytes_ahead = self.written_since_last_read().min(MAX_SOCKET_BUFFER);
        ACK_TIMEOUT + Duration::from_millis(bytes_ahead / MIN_BYTES_PER_MS)
    }
}

/// The time from the start of a session until its host name is resolved again.
const FIRST_LOOKUP_DELAY: Duration = Duration::from_secs(1);
/// How long the client tries only the source address of a member's vote request, before it also
/// tries the member's host name.
const OBSERVED_ADDR_HEAD_START: Duration = Duration::from_millis(200);
/// Timeout for a handshake. It is long because the server may have hundreds of handshakes
/// queued.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A session that lasts this long counts as healthy even without a response.
const MIN_HEALTHY_DURATION: Duration = Duration::from_secs(1);
/// Idle time after which a heartbeat is sent (Java: `bolt.tcp.heartbeat.interval`).
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// The endpoint is suspected if nothing has been read for this long, and either a Raft call is
/// pending or a call of any kind has just timed out. The value is longer than a scheduling pause or
/// the retransmission of a few lost packets, but short enough that an election need not wait for
/// [`MAX_MISSED_ACKS`] missed heartbeats.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a heartbeat ack, if no data is ahead of the heartbeat.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Writing less than this within an [`ACK_TIMEOUT`] is no progress of a request, because HTTP/2
/// also writes acknowledgements.
const MIN_PROGRESS_BYTES: u64 = 1024;
/// Missed acks after which the connection is closed (Java: `bolt.tcp.heartbeat.maxtimes`).
const MAX_MISSED_ACKS: u32 = 3;
/// Maximum size of the kernel's send buffer (Linux: `tcp_wmem`).
const MAX_SOCKET_BUFFER: u64 = 4 << 20;
/// Minimum throughput of a working link: 8 Mbit/s.
const MIN_BYTES_PER_MS: u64 = 1000;
/// How long the timer sleeps if there is no deadline.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);
