//! Requests that wait for their answers. They expire, since they may never be answered.

use std::collections::BTreeMap;

use jraft_spi::env::MonoTime;

use super::order::Position;
use super::response::ReplyTo;

/// Those of one connection, by number.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    next: u64,
    requests: BTreeMap<u64, Request>,
    /// Their bytes.
    pub(super) bytes: usize,
    /// How many of them the application answers.
    pub(super) for_application: usize,
}

/// How a request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handler {
    Application,
    /// By a node, after the earlier requests of the same pair of peers.
    NodeInOrder,
    /// By a node, at any time.
    Node,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) to: ReplyTo,
    /// The place of its answer, if that must leave after those to earlier requests.
    pub(super) position: Option<Position>,
    pub(super) bytes: usize,
    pub(super) for_application: bool,
    /// When the sender gives up.
    pub(super) deadline: MonoTime,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Keeps a request; its number.
    pub(super) fn add(&mut self, request: Request) -> u64 {
        self.next += 1;
        self.bytes += request.bytes;
        self.for_application += usize::from(request.for_application);
        self.requests.insert(self.next, request);
        self.next
    }

    /// Takes a request out, unless it has expired.
    pub(super) fn remove(&mut self, number: u64) -> Option<Request> {
        let request = self.requests.remove(&number)?;
        self.bytes -= request.bytes;
        self.for_application -= usize::from(request.for_application);
        Some(request)
    }

    /// Those whose time is over.
    pub(super) fn expired(&self, now: MonoTime) -> Vec<u64> {
        let expired = self.requests.iter().filter(|(_, request)| request.deadline <= now);
        expired.map(|(number, _)| *number).collect()
    }
}
