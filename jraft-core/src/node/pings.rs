//! Pings the voters of the local groups, to measure the links that Raft's own requests do not use.
//!
//! Only a leader sends requests regularly, so it cannot know whether another member has better
//! links. All nodes of an event loop share one ping per second to each process.
//! `jraft_consensus::handover` uses the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_consensus::handover::fitness::RoundTrips;
use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftRequest;
use jraft_spi::rpc::RpcError;
use jraft_spi::{Endpoint, PeerId};

use super::node_impl::NodeImpl;
use crate::sync::Mutex;

/// The nodes of an event loop take their samples at about the same time, once a second. Only the
/// first of them sends a ping.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// A link that no node has sampled for this long is forgotten.
const MAX_IDLE_TIME: Duration = Duration::from_secs(10);
/// Round trips are rounded down to a multiple of this, so that their jitter wakes no node.
const RESOLUTION_MS: u64 = 10;

/// The endpoint of a local node, and that of a voter.
type LinkId = (Endpoint, Endpoint);

/// The links of the nodes on one event loop.
#[derive(Debug, Default)]
pub(super) struct Pings(Mutex<BTreeMap<LinkId, Link>>);

#[derive(Debug, Default)]
struct Link {
    last_sent_at: Option<MonoTime>,
    is_in_flight: bool,
    last_result: Option<PingResult>,
}

#[derive(Clone, Copy, Debug)]
enum PingResult {
    Response(Duration),
    Failure,
}

impl Pings {
    /// Returns the result of the last ping from `node` to `voter`, and sends the next if it is due.
    fn sample(self: &Arc<Self>, node: &NodeImpl, voter: &PeerId) -> Option<PingResult> {
        let id = (node.id.peer.endpoint().clone(), voter.endpoint().clone());
        let now = node.env.clock.now();
        let mut links = self.0.lock();
        let link = links.entry(id.clone()).or_default();
        let result = link.last_result;
        if link.is_in_flight || link.was_sent_within(MIN_INTERVAL, now) {
            return result;
        }

        link.is_in_flight = true;
        link.last_sent_at = Some(now);
        links.retain(|_, link| link.is_in_flight || link.was_sent_within(MAX_IDLE_TIME, now));
        drop(links);
        self.send(node, id, now);
        result
    }

    fn send(self: &Arc<Self>, node: &NodeImpl, id: LinkId, sent_at: MonoTime) {
        let pings = Arc::clone(self);
        let clock = Arc::clone(&node.env.clock);
        let (_, to) = id.clone();
        let on_response = Box::new(move |response| {
            let result = match response {
                // An error response shows that the link works, too.
                Ok(_) | Err(RpcError::Remote(_)) => {
                    PingResult::Response(clock.now().since(sent_at))
                }
                Err(_) => PingResult::Failure,
            };
            if let Some(link) = pings.0.lock().get_mut(&id) {
                link.is_in_flight = false;
                link.last_result = Some(result);
            }
        });
        let timeout = 2 * node.election_timeout();
        node.client.call_then(&to, RaftRequest::Ping, timeout, &node.env, on_response);
    }
}

impl Link {
    fn was_sent_within(&self, limit: Duration, now: MonoTime) -> bool {
        self.last_sent_at.is_some_and(|at| now.since(at) < limit)
    }
}

/// Passes the results of the pings to one node.
#[derive(Default)]
pub(super) struct PingSampler {
    reported: RoundTrips,
}

impl PingSampler {
    /// Takes a sample, and sends it to the node unless it shows nothing new. Called once a second.
    pub(super) fn poll(&mut self, node: &NodeImpl) {
        let voters = node.view.with_status(|status| {
            if status.role.is_active() { status.conf.peers().to_vec() } else { Vec::new() }
        });
        // A throttled process sends a ping only while it runs, so the ping misses the pauses that
        // delay each call.
        let lag = node.timers.recent_lag(node.env.clock.now());
        let mut round_trips = RoundTrips::new();
        let mut is_complete = true;
        for voter in voters.into_iter().filter(|voter| *voter != node.id.peer) {
            match node.event_loop.pings.sample(node, &voter) {
                Some(PingResult::Response(time)) => {
                    round_trips.push((voter, Some(rounded(time.max(lag)))))
                }
                Some(PingResult::Failure) => round_trips.push((voter, None)),
                None => is_complete = false,
            }
        }

        let has_failure = round_trips.iter().any(|(_, time)| time.is_none());
        if is_complete && (has_failure || round_trips != self.reported) {
            self.reported.clone_from(&round_trips);
            node.inbox.send(Event::Pings(round_trips));
        }
    }
}

fn rounded(round_trip: Duration) -> Duration {
    let millis = round_trip.as_millis() as u64;
    Duration::from_millis(millis - millis % RESOLUTION_MS)
}
