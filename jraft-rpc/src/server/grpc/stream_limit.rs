//! Bounds the memory that the HTTP/2 streams of all clients of a port take.
//!
//! 13 bytes open a stream that takes up to 2 KiB, and `h2` keeps most of that until the connection
//! closes. A client is therefore charged for the most streams that it has had at once. When its
//! share of the budget is used up, it cannot exceed that number. Members have no budget.
//!
//! The test `floods_take_bounded_memory` checks this.

use std::sync::Arc;

use crate::grpc::MAX_READ_BYTES;
use crate::server::memory::{MemoryBudget, MemoryShare};

/// An estimate of the memory of one stream without its body.
const STREAM_BYTES: usize = 2 << 10;
/// The streams that each connection may open even if the budget is used up.
const RESERVED_STREAMS: usize = 4;
/// The limit for one read from a client, which keeps it from delaying the other connections.
const CLIENT_READ_BYTES: usize = 2 << 10;
/// The limit for one read from a client that has used up its share. `h2` allocates all streams of
/// a read before any can be refused.
const THROTTLED_READ_BYTES: usize = 96;

/// The streams that one connection may have.
pub(super) struct StreamLimit {
    share: MemoryShare,
    /// The number of streams for which the share is charged.
    peak: usize,
    /// Whether the current read may raise `peak`.
    may_grow: bool,
    is_member: bool,
}

impl StreamLimit {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { share: MemoryShare::new(budget), peak: 0, may_grow: false, is_member: false }
    }

    /// Returns the most bytes that the next read may take.
    pub(super) fn start_read(&mut self, is_member: bool) -> usize {
        self.is_member = is_member;
        if is_member {
            self.set_peak(0);
            return MAX_READ_BYTES;
        }
        self.may_grow = self.share.has_room();
        if self.may_grow { CLIENT_READ_BYTES } else { THROTTLED_READ_BYTES }
    }

    /// Returns whether the connection may have `count` streams, and charges it for them.
    pub(super) fn allows(&mut self, count: usize) -> bool {
        if self.is_member || count <= self.peak.max(RESERVED_STREAMS) {
            return true;
        }
        if self.may_grow {
            self.set_peak(count);
        }
        self.may_grow
    }

    fn set_peak(&mut self, peak: usize) {
        if peak != self.peak {
            self.share.update(self.peak * STREAM_BYTES, peak * STREAM_BYTES);
            self.peak = peak;
        }
    }
}

impl Drop for StreamLimit {
    fn drop(&mut self) {
        self.set_peak(0);
    }
}
