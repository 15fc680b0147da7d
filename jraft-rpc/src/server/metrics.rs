//! The metrics of a port.

use std::io;

use jraft_spi::metrics::Counter;
use jraft_spi::stats::{BadRequests, Connections, PortStats};

use super::slots::ConnectionKind;
use crate::bolt::FrameError;

/// Counters of a port. They are updated per socket operation and per rejection, so a successful
/// request adds no overhead.
#[derive(Debug, Default)]
pub(crate) struct PortMetrics {
    pub(super) received_bytes: Counter,
    pub(super) sent_bytes: Counter,
    /// Indexed by [`BadRequest`].
    bad_requests: [Counter; 6],
}

/// The reason that the transport rejected a request or frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadRequest {
    Frame,
    Unknown,
    TooLarge,
    Stuck,
    Forbidden,
    Busy,
}

impl BadRequest {
    /// Classifies a codec error.
    pub(super) fn of(error: &io::Error) -> Self {
        let frame = error.get_ref().and_then(|error| error.downcast_ref());
        match frame {
            Some(FrameError::TooLong { .. }) => Self::TooLarge,
            _ => Self::Frame,
        }
    }
}

impl PortMetrics {
    pub(super) fn count(&self, kind: BadRequest) {
        self.bad_requests[kind as usize].add(1);
    }

    /// Returns a snapshot of the counters, together with the counts of `open` connections.
    pub(super) fn stats(&self, open: impl Iterator<Item = ConnectionKind>) -> PortStats {
        let mut stats = PortStats::default();
        stats.connections = by_kind(open);
        stats.received_bytes = self.received_bytes.get();
        stats.sent_bytes = self.sent_bytes.get();
        stats.bad_requests = self.bad_requests();
        stats
    }

    fn bad_requests(&self) -> BadRequests {
        let count = |kind: BadRequest| self.bad_requests[kind as usize].get();
        let mut bad = BadRequests::default();
        bad.frame = count(BadRequest::Frame);
        bad.unknown = count(BadRequest::Unknown);
        bad.too_large = count(BadRequest::TooLarge);
        bad.stalled = count(BadRequest::Stuck);
        bad.forbidden = count(BadRequest::Forbidden);
        bad.busy = count(BadRequest::Busy);
        bad
    }
}

fn by_kind(open: impl Iterator<Item = ConnectionKind>) -> Connections {
    let mut connections = Connections::default();
    for kind in open {
        *match kind {
            ConnectionKind::Member => &mut connections.members,
            ConnectionKind::Client => &mut connections.clients,
            ConnectionKind::Unidentified => &mut connections.unidentified,
        } += 1;
    }
    connections
}
