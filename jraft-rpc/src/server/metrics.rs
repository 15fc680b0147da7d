//! The metrics of a listening port.

use std::io;

use jraft_spi::metrics::Counter;
use jraft_spi::stats::{BadRequests, Connections, PortStats};

use super::slots::ConnectionKind;
use crate::bolt::FrameError;

/// Counters of a listening port. They are updated once per socket read or write and once per
/// rejected request. There is no per-request update for successful requests.
#[derive(Debug, Default)]
pub(crate) struct PortMetrics {
    pub(super) received_bytes: Counter,
    pub(super) sent_bytes: Counter,
    /// Indexed by [`BadRequest`].
    bad_requests: [Counter; 6],
}

/// The reason why the transport rejected a request or frame. [`BadRequests`] describes each case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadRequest {
    Malformed,
    NoProcessor,
    TooLarge,
    Stalled,
    Forbidden,
    Busy,
}

impl BadRequest {
    /// Classifies a codec error.
    pub(super) fn from_codec_error(error: &io::Error) -> Self {
        let frame = error.get_ref().and_then(|error| error.downcast_ref());
        match frame {
            Some(FrameError::TooLong { .. }) => Self::TooLarge,
            _ => Self::Malformed,
        }
    }
}

impl PortMetrics {
    pub(super) fn record_bad_request(&self, kind: BadRequest) {
        self.bad_requests[kind as usize].add(1);
    }

    /// Returns a snapshot of the counters, together with the number of open connections of each
    /// kind.
    pub(super) fn stats(
        &self,
        connection_kinds: impl Iterator<Item = ConnectionKind>,
    ) -> PortStats {
        let mut stats = PortStats::default();
        stats.connections = count_by_kind(connection_kinds);
        stats.received_bytes = self.received_bytes.get();
        stats.sent_bytes = self.sent_bytes.get();
        stats.bad_requests = self.bad_requests();
        stats
    }

    fn bad_requests(&self) -> BadRequests {
        let count = |kind: BadRequest| self.bad_requests[kind as usize].get();
        let mut bad_requests = BadRequests::default();
        bad_requests.frame = count(BadRequest::Malformed);
        bad_requests.unknown = count(BadRequest::NoProcessor);
        bad_requests.too_large = count(BadRequest::TooLarge);
        bad_requests.stalled = count(BadRequest::Stalled);
        bad_requests.forbidden = count(BadRequest::Forbidden);
        bad_requests.busy = count(BadRequest::Busy);
        bad_requests
    }
}

fn count_by_kind(connection_kinds: impl Iterator<Item = ConnectionKind>) -> Connections {
    let mut connections = Connections::default();
    for kind in connection_kinds {
        match kind {
            ConnectionKind::Member => connections.members += 1,
            ConnectionKind::Client => connections.clients += 1,
            ConnectionKind::Unidentified => connections.unidentified += 1,
        }
    }
    connections
}
