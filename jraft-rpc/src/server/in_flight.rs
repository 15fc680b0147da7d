//! Requests that await a response. Each has a deadline, because its handler might never respond.
//!
//! The server stops reading from a connection that reaches its limits, which blocks every group
//! that uses the connection. Application requests can wait for a group that cannot commit, so they
//! are rejected before that point. They are counted per request name, which includes the group for
//! forwarded commands and for remote clients.
//!
//! The tests `expired_raft_request_frees_capacity`, `stops_reading_at_in_flight_limit` and
//! `stalled_processors_do_not_block_other_requests_of_connection` check these rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::RuntimeOptions;
use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use super::order::Position;
use super::response::ReplyTo;

/// The requests in flight on one connection, by sequence number.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    last_sequence: u64,
    requests: BTreeMap<u64, Request>,
    /// The total size of the requests in bytes.
    pub(super) bytes: usize,
    /// The application requests, by name. A name without requests has no entry.
    by_name: BTreeMap<Arc<[u8]>, Usage>,
}

/// The number and the total size of some requests.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    requests: usize,
    bytes: usize,
}

/// The component that responds to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handler {
    Application,
    /// A Raft node. The response is sent after the responses to earlier requests between the same
    /// two peers.
    NodeInOrder,
    /// A Raft node. The response is sent as soon as it is ready.
    Node,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) reply_to: ReplyTo,
    /// The position of the response in its queue, if it must be sent in request order.
    pub(super) position: Option<Position>,
    pub(super) bytes: usize,
    /// The name of an application request. `None` for a Raft request.
    pub(super) name: Option<Arc<[u8]>>,
    /// When the sender's timeout expires.
    pub(super) deadline: MonoTime,
    /// Set if the handler watches for the end of the request, which drops this.
    pub(super) watcher: Option<oneshot::Sender<()>>,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn has_application_requests(&self) -> bool {
        !self.by_name.is_empty()
    }

    /// Returns whether an application request of `bytes` bytes may be added.
    ///
    /// Any name may use the first three quarters of the limits. Beyond that, a name may hold only
    /// an equal share of what is free, which leaves room for names that hold little.
    pub(super) fn has_room_for(&self, name: &[u8], bytes: usize, options: &RuntimeOptions) -> bool {
        let max_requests = options.max_open_requests_per_connection as usize;
        let max_bytes = options.frame_limit();
        // Reading stops at `max_requests`, so the last place is not free.
        let free_requests = (max_requests - 1).saturating_sub(self.len());
        let free_bytes = max_bytes.saturating_sub(self.bytes);
        let held = self.by_name.get(name).copied().unwrap_or_default();
        let names = self.by_name.len();
        // Without this, a request of the maximum size would never be accepted.
        if names == 0 {
            return true;
        }
        let is_count_allowed = self.len() < max_requests - max_requests / 4
            || held.requests < free_requests.div_ceil(names);
        let is_size_allowed = (self.bytes < max_bytes - max_bytes / 4 && bytes <= free_bytes)
            || held.bytes + bytes <= free_bytes / names;
        is_count_allowed && is_size_allowed
    }

    /// Adds a request and returns its sequence number.
    pub(super) fn add(&mut self, request: Request) -> u64 {
        self.last_sequence += 1;
        self.bytes += request.bytes;
        if let Some(name) = &request.name {
            let usage = self.by_name.entry(Arc::clone(name)).or_default();
            usage.requests += 1;
            usage.bytes += request.bytes;
        }
        self.requests.insert(self.last_sequence, request);
        self.last_sequence
    }

    /// Returns a channel that closes when the request is removed, or at once if it has been.
    pub(super) fn watch(&mut self, sequence: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if let Some(request) = self.requests.get_mut(&sequence) {
            request.watcher = Some(sender);
        }
        receiver
    }

    /// Removes a request. Returns `None` if it has already expired.
    pub(super) fn remove(&mut self, sequence: u64) -> Option<Request> {
        let request = self.requests.remove(&sequence)?;
        self.bytes -= request.bytes;
        if let Some(name) = &request.name
            && let Some(usage) = self.by_name.get_mut(name)
        {
            usage.requests -= 1;
            usage.bytes -= request.bytes;
            if usage.requests == 0 {
                self.by_name.remove(name);
            }
        }
        Some(request)
    }

    /// Returns the sequence numbers of the requests whose deadline has passed.
    pub(super) fn expired(&self, now: MonoTime) -> Vec<u64> {
        let expired = self.requests.iter().filter(|(_, request)| request.deadline <= now);
        expired.map(|(sequence, _)| *sequence).collect()
    }
}
