//! A leader whose process has ended is replaced at once (ARCHITECTURE.md, "Who is alive").

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;

use super::api::handle::Node;
use super::node_impl::NodeImpl;
use crate::raft::state::event::Event;
use crate::sync::Mutex;
use crate::timer::random_in;

/// The random part of the pause before a node stands. It doubles with each attempt.
const PAUSE: Duration = Duration::from_millis(10);
/// How much longer a node waits for each turn of members with a higher priority.
const TURN: Duration = Duration::from_millis(50);
/// After so many attempts, the election timeout takes over.
const ATTEMPTS: u32 = 7;

/// Asks machines whether the processes of leaders have ended: once for all nodes that follow the same one. The value says whether a connection
/// of the leader has ended since the last question.
#[derive(Debug, Default)]
pub(super) struct Inquiries(Mutex<BTreeMap<Endpoint, bool>>);

impl Inquiries {
    /// A connection of this leader has ended.
    pub(super) fn begin(self: &Arc<Self>, leader: &Endpoint, followers: Vec<Node>) {
        let Some(first) = followers.first().map(Node::inner) else { return };
        if self.0.lock().insert(leader.clone(), true).is_some() {
            return;
        }
        let inquiries = Arc::clone(self);
        let leader = leader.clone();
        let env = first.env.clone();
        let client = Arc::clone(&first.client);
        env.spawn_on_loop("inquiry about a leader", async move {
            while inquiries.is_due(&leader) {
                if let Some(tried) = client.probe_port_closed(&leader).await {
                    for node in &followers {
                        node.inner().inbox.offer(Event::LeaderExited(leader.clone(), tried));
                    }
                }
            }
        });
    }

    fn is_due(&self, leader: &Endpoint) -> bool {
        let mut open = self.0.lock();
        let due = open.get_mut(leader).is_some_and(mem::take);
        if !due {
            open.remove(leader);
        }
        due
    }
}

impl NodeImpl {
    /// There is no leader: stands for election after so many turns of others, unless one of them is quicker.
    pub(super) fn stand_early(&self, turns: u32) {
        let env = self.env.clone();
        let view = Arc::clone(&self.view);
        let inbox = Arc::clone(&self.inbox);
        let since = env.clock.now();
        let purpose = format!("early election of {} at {}", self.id, since.as_nanos());
        let mut chance = env.rng.stream(&purpose);
        self.env.spawn_on_loop("early election", async move {
            let mut pause = random_in(TURN * turns, PAUSE, &mut chance);
            for attempt in 1..=ATTEMPTS {
                env.sleep(pause).await;
                if view.leader().is_some() || !view.role().is_active() {
                    return;
                }
                inbox.offer(Event::EarlyCampaign(since));
                pause = random_in(PAUSE, PAUSE * (1 << attempt), &mut chance);
            }
        });
    }
}
