//! Requests that await a response. Each has a deadline, because its handler might never respond.

use std::collections::BTreeMap;

use jraft_spi::env::MonoTime;

use super::order::Position;
use super::response::ReplyTo;

/// The requests in flight on one connection, by sequence number.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    last_sequence: u64,
    requests: BTreeMap<u64, Request>,
    /// The total size of the requests in bytes.
    pub(super) bytes: usize,
    /// The number of application requests.
    pub(super) application_requests: usize,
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
    pub(super) is_for_application: bool,
    /// When the sender's timeout expires.
    pub(super) deadline: MonoTime,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Adds a request and returns its sequence number.
    pub(super) fn add(&mut self, request: Request) -> u64 {
        self.last_sequence += 1;
        self.bytes += request.bytes;
        self.application_requests += usize::from(request.is_for_application);
        self.requests.insert(self.last_sequence, request);
        self.last_sequence
    }

    /// Removes a request. Returns `None` if it has already expired.
    pub(super) fn remove(&mut self, sequence: u64) -> Option<Request> {
        let request = self.requests.remove(&sequence)?;
        self.bytes -= request.bytes;
        self.application_requests -= usize::from(request.is_for_application);
        Some(request)
    }

    /// Returns the sequence numbers of the requests whose deadline has passed.
    pub(super) fn expired(&self, now: MonoTime) -> Vec<u64> {
        let expired = self.requests.iter().filter(|(_, request)| request.deadline <= now);
        expired.map(|(sequence, _)| *sequence).collect()
    }
}
