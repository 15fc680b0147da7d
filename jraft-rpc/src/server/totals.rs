//! What all connections of a port have in common: their places and their memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_spi::RpcOptions;

use crate::io::PendingConnections;

/// Limits, and how much of them is used.
#[derive(Debug)]
pub(crate) struct Totals {
    /// How many connections there may be besides those of members.
    pub(super) places: usize,
    /// Maximum number of admitted connections, including those of members.
    pub(super) allowed: usize,
    /// Maximum number of connections that are not admitted yet.
    pub(super) pending: usize,
    /// How many of them may wait for the application at a time. The others soon rest and can be closed, so that a new
    /// connection, perhaps that of a member, finds a place.
    busy_places: usize,
    busy: AtomicUsize,
    max_held: usize,
    held: AtomicUsize,
}

impl Totals {
    /// The limits of a port, on a system that allows so many connections.
    pub(crate) fn new(options: &RpcOptions, allowed: usize) -> Self {
        let pending = PendingConnections::capacity_for(allowed);
        let allowed = allowed.saturating_sub(pending);
        let places = allowed.min(options.max_connections as usize).max(1);
        Self {
            places,
            allowed: allowed.max(1),
            pending,
            busy_places: (places - places.div_ceil(8)).max(1),
            busy: AtomicUsize::new(0),
            max_held: FRAMES * options.max_frame_bytes as usize,
            held: AtomicUsize::new(0),
        }
    }

    /// One more connection waits for the application, if it may.
    pub(super) fn begin_busy(&self) -> bool {
        let more = |busy| (busy < self.busy_places).then_some(busy + 1);
        self.busy.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    /// A connection waits for nothing any more.
    pub(super) fn end_busy(&self) {
        self.busy.fetch_sub(1, Ordering::Relaxed);
    }

    /// A connection holds `after` bytes instead of `before`.
    pub(super) fn count(&self, before: usize, after: usize) {
        if after >= before {
            self.held.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.held.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    /// Whether a connection that holds so much must not read more. Each may have its share, whatever the others do.
    pub(super) fn is_over(&self, held: usize) -> bool {
        let share = self.max_held / (self.places + self.pending);
        held > share && self.held.load(Ordering::Relaxed) > self.max_held
    }
}

/// So many of the largest frames may be held by all connections together.
const FRAMES: usize = 8;
