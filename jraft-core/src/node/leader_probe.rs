//! Fast failover after the leader's process exits.
//!
//! When a process exits, its host closes its connections and refuses new ones. Therefore, when a
//! connection from the leader closes, a follower tries to connect to the leader. If the connection
//! is refused and no request from the leader has arrived since, the follower campaigns within
//! milliseconds.
//!
//! A false positive cannot depose the leader or break its lease, because the other members still
//! receive heartbeats and reject the vote request. Failures that do not cause refused connections,
//! such as a power loss, are detected by the election timeout.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_spi::sim::threshold;
use jraft_spi::{Endpoint, LogId, PeerId};

use super::api::handle::Node;
use super::event_loop::stable_hash;
use super::node_impl::NodeImpl;
use crate::sync::Mutex;
use crate::timer::random_in;

/// Random part of the delay before a campaign. Doubles with each attempt.
const JITTER: Duration = Duration::from_millis(10);
/// Additional delay per rank. Members with a higher election priority campaign first, and a node's
/// rank is the number of priority levels that it must wait for.
const RANK_DELAY: Duration = Duration::from_millis(50);
/// Number of early campaigns before the node falls back to the election timeout.
const MAX_ATTEMPTS: u32 = 7;

/// The running probe tasks, by leader endpoint. All local nodes that follow the same leader share
/// one task. The value holds the nodes that wait for the task's next probe.
#[derive(Debug, Default)]
pub(super) struct LeaderProbes(Mutex<BTreeMap<Endpoint, Vec<Node>>>);

impl LeaderProbes {
    /// Probes `leader` after one of its connections closed, and notifies `followers` if the
    /// leader's process has exited.
    pub(super) fn start_probe(self: &Arc<Self>, leader: &Endpoint, followers: Vec<Node>) {
        let Some(first_follower) = followers.first().map(Node::inner) else { return };
        let env = first_follower.env.clone();
        let client = Arc::clone(&first_follower.client);
        // A task that is already running probes again, for the nodes that follow the leader now.
        let previous = self.0.lock().insert(leader.clone(), followers);
        if previous.is_some() {
            return;
        }
        let probes = Arc::clone(self);
        let leader = leader.clone();
        env.spawn_on_loop("leader probe", async move {
            while let Some(followers) = probes.take_followers(&leader) {
                if let Some(refused_at) = client.probe_port_closed(&leader).await {
                    for node in &followers {
                        node.inner().inbox.send(Event::LeaderExited(leader.clone(), refused_at));
                    }
                }
            }
        });
    }

    /// Returns the nodes that wait for a probe of `leader`. Unregisters the task if there are none.
    fn take_followers(&self, leader: &Endpoint) -> Option<Vec<Node>> {
        let mut probes = self.0.lock();
        let followers = mem::take(probes.get_mut(leader)?);
        if followers.is_empty() {
            probes.remove(leader);
            return None;
        }
        Some(followers)
    }
}

/// With fewer nodes, an even spread of their leaders is not worth a slower failover.
const MIN_NODES_TO_SPREAD: usize = 17;

impl NodeImpl {
    /// Returns the number of voters that should campaign before this node, so that the leaders of
    /// many groups are spread evenly. Otherwise the fastest process would win nearly all elections.
    ///
    /// The order is a rendezvous hash of the group and the voter. Election priorities override it.
    fn spread_rank(&self) -> u32 {
        let nodes = self.event_loop.node_count();
        if nodes < threshold("nodes_to_spread", MIN_NODES_TO_SPREAD)
            || self.options.election_priority >= 0
        {
            return 0;
        }
        let conf = self.view.status().conf;
        if conf.peers().iter().any(|peer| peer.priority() >= 0) {
            return 0;
        }
        let score = |peer: &PeerId| stable_hash(&format!("{} {peer}", self.id.group));
        let own_score = score(&self.id.peer);
        conf.peers().iter().filter(|peer| score(peer) > own_score).count() as u32
    }

    /// Waits for `after` and a delay that grows with `rank` (see [`RANK_DELAY`]). Then campaigns
    /// until a leader is known, at most [`MAX_ATTEMPTS`] times in total.
    pub(super) fn campaign_early(&self, rank: u32, after: Duration) {
        let spread_rank = self.spread_rank();
        // A new group needs the votes of all members, so it can wait for the preferred one.
        if spread_rank > 0 && self.view.status().last_log == LogId::NONE {
            return;
        }
        let rank = rank + spread_rank;
        let env = self.env.clone();
        let view = Arc::clone(&self.view);
        let inbox = Arc::clone(&self.inbox);
        let started_at = env.clock.now();
        let purpose = format!("early election of {} at {}", self.id, started_at.as_nanos());
        let mut rng = env.rng.stream(&purpose);
        self.env.spawn_on_loop("early election", async move {
            // `random_in(base, extra, ..)` returns a delay between `base` and `base + extra`.
            let mut delay = random_in(after + RANK_DELAY * rank, JITTER, &mut rng);
            for attempt in 1..=MAX_ATTEMPTS {
                env.sleep(delay).await;
                if view.leader().is_some() || !view.role().is_active() {
                    return;
                }
                // The node ignores this event if it has received a request from a leader since
                // `started_at`.
                inbox.send(Event::EarlyCampaign(started_at));
                delay = random_in(JITTER, JITTER * (1 << attempt), &mut rng);
            }
        });
    }
}
