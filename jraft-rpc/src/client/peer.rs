//! An endpoint that was called, and the two connections to it.
//!
//! A heartbeat or a vote must not wait behind megabytes of entries: on a slow line it would expire, and a leader that
//! is only busy would lose its leadership. So these have a connection of their own. All entries and probes of a node
//! share one, since a SOFAJRaft follower keeps their order for each connection, and forgets its answers when one of
//! them closes.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::stats::PeerStats;

use super::connection::{Connection, Shared, Signals};
use super::pending_calls::Waiter;
use crate::convert::EncodedRequest;

/// See the [module](self).
pub(super) struct Peer {
    /// Entries, probes, and requests of the application.
    bulk: Arc<Connection>,
    /// Short requests: heartbeats, votes, pings, TimeoutNow, and those of tools.
    urgent: Arc<Connection>,
}

/// Which of the two carries a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrafficClass {
    Bulk,
    Urgent,
}

impl TrafficClass {
    pub(super) const fn of(request: &RaftRequest) -> Self {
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
            RaftRequest::InstallSnapshot(_) | RaftRequest::GetFile(_) => Self::Bulk,
        }
    }
}

impl Peer {
    pub(super) fn new(shared: &Arc<Shared>, to: &Endpoint) -> Self {
        let signals = [Arc::<Signals>::default(), Arc::default()];
        let connection = |traffic_class, signals| {
            Connection::new(Arc::clone(shared), to.clone(), traffic_class, signals)
        };
        Self {
            bulk: connection("entries", [&signals[0], &signals[1]]),
            urgent: connection("heartbeats", [&signals[1], &signals[0]]),
        }
    }

    /// Queues a call, or ends it at once. A connection is made by its first call.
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
        };
        connection.send(request, waiter, timeout);
    }

    /// Whether neither connection is needed.
    pub(super) fn is_idle(&self) -> bool {
        self.both().all(|connection| connection.is_idle())
    }

    /// Closes both connections for good.
    pub(super) fn close(&self) {
        self.both().for_each(|connection| connection.close());
    }

    /// What both have counted.
    pub(super) fn traffic(&self) -> PeerStats {
        let mut traffic = PeerStats::new(self.bulk.to.clone());
        for connection in self.both() {
            traffic.received_bytes += connection.received.get();
            traffic.sent_bytes += connection.written();
            traffic.not_connected += connection.failed.refused.get();
            traffic.timed_out += connection.failed.timed_out.get();
            traffic.lost += connection.failed.lost.get();
        }
        traffic
    }

    fn both(&self) -> impl Iterator<Item = &Arc<Connection>> {
        [&self.bulk, &self.urgent].into_iter()
    }
}
