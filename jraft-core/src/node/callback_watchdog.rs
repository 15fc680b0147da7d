//! Detects application callbacks that run too long, and reports which method is blocked.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::metrics::leader_change::LeaderChangeLogger;
use super::metrics::load_sampler::LoadSampler;
use super::node_impl::NodeImpl;
use crate::node_status::Role;
use crate::raft::state::event::Event;
use crate::raft::state::health::fsm_watchdog::LONG_CALL_THRESHOLD;
use crate::sync::atomic::Ordering;

/// Timeout for each step of a shutdown. Abandoning a step loses no acknowledged writes, because
/// such writes are already in the log.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl NodeImpl {
    /// Adds a check that runs once a second until shutdown. It checks for a slow state machine
    /// callback, logs leader changes, samples the node's load, and evicts stored replies and
    /// request IDs if the runtime is short of memory for them.
    pub(super) fn register_periodic_checks(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        let mut was_long = false;
        let mut last_shortages = self.event_loop.limits.reply_shortages.load(Ordering::Relaxed);
        let mut leader_change = LeaderChangeLogger::default();
        let mut load_sampler = LoadSampler::default();
        self.event_loop.check_every_second(Box::new(move || match Weak::upgrade(&node) {
            Some(node) if node.view.role() != Role::Shutdown => {
                was_long = node.check_current_call(was_long);
                leader_change.poll(&node);
                load_sampler.poll(&node);
                let shortages = node.event_loop.limits.reply_shortages.load(Ordering::Relaxed);
                if std::mem::replace(&mut last_shortages, shortages) != shortages
                    || node.event_loop.limits.request_keys.share().is_some()
                {
                    node.fsm.request_table_eviction();
                }
                true
            }
            _ => false,
        }));
    }

    /// Returns the name of the state machine method that is currently running, and how long that
    /// call has been running.
    pub(super) fn current_fsm_call(&self) -> Option<(&'static str, Duration)> {
        let now = self.env.clock.now();
        self.lifecycle
            .running_fsm_call
            .lock()
            .map(|(method, started_at)| (method, now.since(started_at)))
    }

    /// Sends [`Event::StuckCall`] to the node's driver task if the current call has run for at
    /// least [`LONG_CALL_THRESHOLD`], and returns whether the call has run that long. `was_long` is
    /// the result of the previous check. The end of a long call is reported by one more event, with
    /// an empty method name.
    fn check_current_call(&self, was_long: bool) -> bool {
        let long_call =
            self.current_fsm_call().filter(|(_, elapsed)| *elapsed >= LONG_CALL_THRESHOLD);
        if long_call.is_none() && !was_long {
            return false;
        }
        let (method, elapsed) = long_call.unwrap_or_default();
        self.inbox.send(Event::StuckCall(method, elapsed));
        long_call.is_some()
    }

    /// Waits for a shutdown step that the application or the disk may block indefinitely. Logs a
    /// warning and returns on timeout.
    pub(crate) async fn await_shutdown_step(
        &self,
        component: &str,
        step: impl Future<Output = ()>,
    ) {
        tokio::select! {
            biased;
            () = step => {}
            () = self.env.sleep(SHUTDOWN_STEP_TIMEOUT) => {
                let blocked_method = self.current_fsm_call().map_or("none", |(method, _)| method);
                slog::warn!(self.env.log, "shutdown timed out waiting for {}", component;
                    "blocked_in" => blocked_method);
            }
        }
    }
}
