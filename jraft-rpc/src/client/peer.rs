//! The three connections to one endpoint. All groups that use the client share them.
//!
//! Heartbeats and votes must not queue behind megabytes of entries: on a slow link they would time
//! out, and a healthy leader would step down. They therefore use the *urgent* connection.
//!
//! All entries and probes (empty AppendEntries requests that find the match index) share the *bulk*
//! connection. They cannot be spread over several connections, because a SOFAJRaft follower
//! preserves the order of these requests only within a connection, and discards its pending
//! responses when a connection closes.
//!
//! Application requests use the *requests* connection. A forwarded command is answered only after
//! it commits, and a server limits the requests in flight on a connection. If such commands shared
//! the bulk connection, two processes that each lead some groups could block the entries that the
//! other one waits for. Snapshot files use it too, so that they do not delay the entries of other
//! groups.
//!
//! The tests `heartbeats_votes_and_user_requests_bypass_entries` and
//! `preserves_call_order_from_any_thread` check the separation and the order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::stats::PeerStats;

use super::connection::{Connection, LivenessSignals, Shared};
use super::pending_calls::Waiter;
use super::resolver::Resolver;
use crate::convert::EncodedRequest;

/// How long [`Peer::addresses`] reuses a result, so that the groups of a process share a lookup.
const LOOKUP_REUSE_TIME: Duration = Duration::from_millis(250);

/// A remote endpoint and the connections to it.
pub(super) struct Peer {
    /// Carries entries, probes and InstallSnapshot.
    bulk: Arc<Connection>,
    /// Carries short requests: heartbeats, votes, pings, TimeoutNow, ReadIndex and CLI requests.
    urgent: Arc<Connection>,
    /// Carries application requests and snapshot files.
    requests: Arc<Connection>,
    /// The resolver of [`Self::addresses`], and until when its result is reused.
    lookup: tokio::sync::Mutex<(Resolver, MonoTime)>,
}

/// Selects the connection that carries a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrafficClass {
    Bulk,
    Urgent,
    Requests,
}

impl TrafficClass {
    /// Returns the name that logs use.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Bulk => "entries",
            Self::Urgent => "heartbeats",
            Self::Requests => "requests",
        }
    }

    pub(super) const fn for_request(request: &RaftRequest) -> Self {
        match request {
            RaftRequest::AppendEntries(append) => match append.kind {
                AppendKind::Heartbeat => Self::Urgent,
                AppendKind::Probe | AppendKind::Entries => Self::Bulk,
            },
            RaftRequest::Ping
            | RaftRequest::RequestVote(_)
            | RaftRequest::TimeoutNow(_)
            | RaftRequest::GetLeader(_)
            | RaftRequest::ReadIndex(_)
            | RaftRequest::Cli(_) => Self::Urgent,
            RaftRequest::InstallSnapshot(_) => Self::Bulk,
            RaftRequest::GetFile(_) => Self::Requests,
        }
    }
}

impl Peer {
    pub(super) fn new(shared: &Arc<Shared>, to: &Endpoint) -> Self {
        // The connections notify each other when the endpoint seems to fail or recover.
        let bulk = Arc::new(LivenessSignals::default());
        let urgent = Arc::new(LivenessSignals::default());
        let requests = Arc::new(LivenessSignals::default());
        let resolver = Resolver::default();
        let connection = |class, signals, sibling_signals| {
            let shared = Arc::clone(shared);
            Connection::new(shared, to.clone(), class, signals, sibling_signals, resolver.sibling())
        };
        Self {
            bulk: connection(TrafficClass::Bulk, &bulk, [&urgent, &requests]),
            urgent: connection(TrafficClass::Urgent, &urgent, [&bulk, &requests]),
            requests: connection(TrafficClass::Requests, &requests, [&bulk, &urgent]),
            lookup: (resolver.sibling(), MonoTime::ZERO).into(),
        }
    }

    /// Looks up the endpoint's host name. If that fails, returns the last addresses that it had.
    pub(super) async fn addresses(&self) -> Vec<SocketAddr> {
        let Shared { env, net, options, .. } = &*self.bulk.shared;
        let (resolver, reused_until) = &mut *self.lookup.lock().await;
        if env.clock.now() >= *reused_until {
            let timeout = Duration::from_millis(options.rpc_connect_timeout_ms);
            // A call to the name reports the error.
            drop(resolver.refresh(env, &**net, &self.bulk.to, timeout).await);
            *reused_until = env.clock.now() + LOOKUP_REUSE_TIME;
        }
        resolver.addresses()
    }

    /// Queues a call, or fails it immediately. Each connection opens on its first call.
    pub(super) fn send(
        &self,
        class: TrafficClass,
        request: EncodedRequest,
        waiter: Waiter,
        timeout: Duration,
    ) {
        let connection = match class {
            TrafficClass::Bulk => &self.bulk,
            TrafficClass::Urgent => &self.urgent,
            TrafficClass::Requests => &self.requests,
        };
        connection.send(request, waiter, timeout);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.connections().all(|connection| connection.is_idle())
    }

    /// Closes all connections permanently.
    pub(super) fn close(&self) {
        for connection in self.connections() {
            connection.close();
        }
    }

    /// Returns the combined statistics of all connections.
    pub(super) fn stats(&self) -> PeerStats {
        let mut stats = PeerStats::new(self.bulk.to.clone());
        for connection in self.connections() {
            stats.received_bytes += connection.received_bytes.get();
            stats.sent_bytes += connection.written_bytes();
            stats.not_connected += connection.failures.not_connected.get();
            stats.timed_out += connection.failures.timed_out.get();
            stats.lost += connection.failures.lost.get();
        }
        stats
    }

    fn connections(&self) -> impl Iterator<Item = &Arc<Connection>> {
        [&self.bulk, &self.urgent, &self.requests].into_iter()
    }
}
