//! Calls of the application that do not return in time: the node says in which method it is.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::metrics::leader_change::LeaderChangeLogger;
use super::metrics::load_sampler::LoadSampler;
use super::node_impl::NodeImpl;
use crate::node_status::Role;
use crate::raft::state::event::Event;
use crate::raft::state::health::fsm_watchdog::LONG_CALL;

/// How often the node looks.
const LOOK: Duration = Duration::from_secs(1);

/// So long a shutdown waits for each thing. Nothing acknowledged is lost after that: it is in the log.
const LONGEST_END: Duration = Duration::from_secs(30);

impl NodeImpl {
    /// Looks until the node is gone.
    pub(super) fn watch_calls(self: &Arc<Self>) {
        let env = self.env.clone();
        let node = Arc::downgrade(self);
        let watch = async move {
            let mut was_long = false;
            let mut leader_change = LeaderChangeLogger::default();
            let mut load_sampler = LoadSampler::default();
            loop {
                env.sleep(LOOK).await;
                match Weak::upgrade(&node) {
                    Some(node) if node.view.role() != Role::Shutdown => {
                        was_long = node.look_at_call(was_long);
                        leader_change.poll(&node);
                        load_sampler.poll(&node);
                    }
                    _ => return,
                }
            }
        };
        self.env.spawn_on_loop("long calls", watch);
    }

    /// The method of the application in which the lane of the state machine is, and how long it has lasted.
    pub(super) fn current_call(&self) -> Option<(&'static str, Duration)> {
        let now = self.env.clock.now();
        self.life.call.lock().map(|(method, since)| (method, now.since(since)))
    }

    fn look_at_call(&self, was_long: bool) -> bool {
        let long = self.current_call().filter(|(_, lasting)| *lasting >= LONG_CALL);
        if long.is_none() && !was_long {
            return false;
        }
        let (method, lasting) = long.unwrap_or_default();
        self.inbox.offer(Event::LongCall(method, lasting));
        long.is_some()
    }

    /// Waits for something that the application or the disk may never end, and says so if it gives up.
    pub(crate) async fn wait_to_end(&self, what: &str, end: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = end => {}
            () = self.env.sleep(LONGEST_END) => {
                let stuck = self.current_call().map(|(method, _)| format!("; the application is in {method}"));
                let stuck = stuck.unwrap_or_default();
                slog::warn!(self.env.log, "shuts down, and waits no longer for {}{}", what, stuck);
            }
        }
    }
}
