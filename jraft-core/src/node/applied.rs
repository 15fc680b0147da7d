//! Waits for this node to apply an index. The waiters are stored in `worker::fsm::waiters`.
//!
//! Deadlines are enforced by one task on the event loop, so a caller needs no timer of its own.

use std::sync::Arc;
use std::time::Duration;

use super::node_impl::NodeImpl;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::fsm::waiters::{Awaited, Limit, WaiterId, WhenApplied};

/// The maximum interval between two checks of the deadlines.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

impl NodeImpl {
    /// Runs `callback` on the FSM worker once it is due. If the wait fails, the callback
    /// runs with an error, on any thread.
    pub(crate) fn when_applied(
        self: &Arc<Self>,
        awaited: impl Into<Awaited>,
        limit: Limit,
        callback: WhenApplied,
    ) -> WaiterId {
        let inserted = self.fsm.waiters.insert(awaited, limit, callback);
        if inserted.needs_wakeup {
            self.fsm.push(FsmCommand::RunWaiters);
        }
        if inserted.needs_monitor {
            self.spawn_deadline_monitor();
        }
        inserted.id
    }

    fn spawn_deadline_monitor(self: &Arc<Self>) {
        let interval = (self.request_timeout() / 4).min(MAX_EXPIRY_INTERVAL);
        let node = Arc::downgrade(self);
        let env = self.env.clone();
        self.env.spawn_on_loop("read timeouts", async move {
            loop {
                env.sleep(interval).await;
                let Some(node) = node.upgrade() else { return };
                node.fsm.waiters.expire(env.clock.now(), node.view.applied());
                if node.fsm.waiters.stop_monitor_if_idle() {
                    return;
                }
            }
        });
    }
}
