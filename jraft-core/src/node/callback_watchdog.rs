//! Detects application callbacks that run too long, and reports which method is blocked.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_consensus::Role;
use jraft_consensus::event::Event;
use jraft_consensus::health::{Blocker, FsmMethod, SLOW_CALL_THRESHOLD, SlowCall};
use jraft_consensus::node_state::NodeState;
use jraft_spi::sim::threshold;
use jraft_spi::{RaftError, Status};
use tokio::sync::oneshot;

use super::metrics::leader_change::LeaderChangeLogger;
use super::metrics::load_sampler::LoadSampler;
use super::metrics::node_metrics::FsmCall;
use super::node_impl::NodeImpl;
use super::pings::PingSampler;
use crate::sync::atomic::Ordering;
use crate::worker::fsm::{LOAD_METHOD, SAVE_METHOD};

/// How long a shutdown waits for the application and the disk, beyond `shutdown_timeout_ms`.
const STALL_TIMEOUT_MS: u64 = 30_000;

/// A write to the log that takes this long shows that the disk is slow, not merely in use.
const SLOW_DISK_TIME: Duration = Duration::from_secs(2);

/// What the periodic checks of a node keep from one second to the next.
struct PeriodicChecks {
    was_call_long: bool,
    was_disk_slow: bool,
    /// The last value seen of `ProcessLimits::reply_shortages`.
    reply_shortages: usize,
    leader_change: LeaderChangeLogger,
    load_sampler: LoadSampler,
    ping_sampler: PingSampler,
}

impl PeriodicChecks {
    fn run(&mut self, node: &NodeImpl) {
        self.was_call_long = node.check_current_call(self.was_call_long);
        self.leader_change.poll(node);
        self.load_sampler.poll(node);
        self.ping_sampler.poll(node);
        node.sample_activity();
        self.log_slow_disk(node);
        if let Some(snapshots) = &node.storage.snapshots {
            snapshots.saves.report(&node.inbox);
        }

        let limits = &node.event_loop.limits;
        let reply_shortages = limits.reply_shortages.load(Ordering::Relaxed);
        if reply_shortages != self.reply_shortages || limits.request_keys.share().is_some() {
            node.fsm.request_table_shrink();
        }
        self.reply_shortages = reply_shortages;
    }

    fn log_slow_disk(&mut self, node: &NodeImpl) {
        let fsync_time = node.storage.log.metrics.slow_sync_time(node.env.clock.now());
        if let Some(time) = fsync_time.filter(|_| !self.was_disk_slow) {
            slog::warn!(node.env.log, "the disk of the log is slow"; "fsync_ms" => time.as_millis());
        }
        self.was_disk_slow = fsync_time.is_some();
    }
}

impl NodeImpl {
    /// Adds a check that runs once a second until shutdown. It checks for a slow state machine
    /// callback or save, logs leader changes, samples the node's load and links, and evicts stored
    /// replies and request IDs if the runtime is short of memory for them.
    pub(super) fn register_periodic_checks(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        let mut checks = PeriodicChecks {
            was_call_long: false,
            was_disk_slow: false,
            reply_shortages: self.event_loop.limits.reply_shortages.load(Ordering::Relaxed),
            leader_change: LeaderChangeLogger::default(),
            load_sampler: LoadSampler::default(),
            ping_sampler: PingSampler::default(),
        };
        self.event_loop.check_every_second(Box::new(move || match Weak::upgrade(&node) {
            Some(node) if node.view.role() != Role::Shutdown => {
                checks.run(&node);
                true
            }
            _ => false,
        }));
    }

    /// Returns the state machine method that is running, and for how long it has run.
    pub(super) fn current_fsm_call(&self) -> Option<(FsmMethod, Duration)> {
        let now = self.env.clock.now();
        let call = *self.lifecycle.running_fsm_call.lock();
        call.map(|call| (call.method, now.since(call.started_at)))
    }

    /// Returns why the running call of `method` has not returned.
    pub(super) fn blocker(&self, method: FsmMethod) -> Blocker {
        if self.extract_command.is_none() {
            return Blocker::Callback(method.name());
        }
        let database_wait = || self.lifecycle.database_wait.lock().clone();
        if let Some(blocker) = self.calls().running().or_else(database_wait) {
            return blocker;
        }
        let stall_time = self.storage.log.metrics.stall_time(self.env.clock.now());
        match method {
            FsmMethod::Other(SAVE_METHOD | LOAD_METHOD) => Blocker::Snapshot,
            _ if !self.with_state(NodeState::has_database) => {
                Blocker::Method(self.method_name(method))
            }
            _ if stall_time >= SLOW_DISK_TIME => Blocker::SlowDisk,
            _ => Blocker::Writes,
        }
    }

    /// Returns the name of `method` in the terms of the application, which may have no `on_apply`.
    pub(super) fn method_name(&self, method: FsmMethod) -> &'static str {
        match method {
            FsmMethod::Apply if self.with_state(NodeState::has_database) => "storing writes",
            FsmMethod::Apply if self.extract_command.is_some() => "apply",
            _ => method.name(),
        }
    }

    /// Reports what a write to the database waits for, or with `None` that it no longer waits.
    #[cfg(feature = "wal")]
    pub(crate) fn set_database_wait(&self, blocker: Option<Blocker>) {
        *self.lifecycle.database_wait.lock() = blocker;
    }

    /// Reports that the current state machine call has advanced to `method`.
    pub(crate) fn mark_call_as(&self, method: FsmMethod) {
        let mut running_call = self.lifecycle.running_fsm_call.lock();
        if let Some(call) = &mut *running_call {
            call.method = method;
        }
    }

    /// Lets the current state machine call take `time` from now, before it counts as stuck.
    pub(crate) fn allow_call(&self, time: Duration) {
        let now = self.env.clock.now();
        let mut running_call = self.lifecycle.running_fsm_call.lock();
        if let Some(call) = &mut *running_call {
            call.budget = call.budget.max(now.since(call.started_at) + time);
        }
    }

    /// Sends [`Event::StuckCall`] to the node's driver task if the current call has run for at
    /// least [`SLOW_CALL_THRESHOLD`], and returns whether the call has run that long. `was_long` is
    /// the result of the previous check. The end of a long call is reported with
    /// [`Event::CallReturned`].
    fn check_current_call(&self, was_long: bool) -> bool {
        let now = self.env.clock.now();
        let call = *self.lifecycle.running_fsm_call.lock();
        let slow_call = |FsmCall { method, started_at, budget }| SlowCall {
            method,
            elapsed: now.since(started_at),
            budget,
        };
        let long_call = call.map(slow_call).filter(|call| call.elapsed >= SLOW_CALL_THRESHOLD);
        match long_call {
            Some(call) => self.inbox.send(Event::StuckCall(call, self.blocker(call.method))),
            None if was_long => self.inbox.send(Event::CallReturned),
            None => {}
        }
        long_call.is_some()
    }

    /// Waits for `stopped`, which the application or the disk may delay indefinitely. The timeout
    /// starts when the node stops serving, and ends only this wait, not the shutdown.
    pub(crate) async fn await_shutdown(
        self: &Arc<Self>,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Status> {
        let (sender, receiver) = oneshot::channel();
        let node = Arc::clone(self);
        // The caller's executor may lack timers.
        self.env.spawn_on_loop("shutdown timeout", async move {
            let result = tokio::select! {
                biased;
                () = stopped => Ok(()),
                error = node.shutdown_timeout() => Err(error),
            };
            drop(sender.send(result));
        });
        // An error means that the event loop, and therefore the node, has stopped.
        receiver.await.unwrap_or(Ok(()))
    }

    /// Waits until the shutdown has timed out, and returns an error that names what blocks it.
    async fn shutdown_timeout(&self) -> Status {
        self.watch_leader().until_or_shutdown(|status| status.role >= Role::ShuttingDown).await;
        let stall_ms = threshold("shutdown_stall_ms", STALL_TIMEOUT_MS);
        let timeout = Duration::from_millis(self.options.shutdown_timeout_ms + stall_ms);
        self.env.sleep(timeout).await;

        let snapshots = self.storage.snapshots.as_ref();
        let blocked_in = match self.current_fsm_call() {
            Some((method, _)) => self.blocker(method).activity(),
            None if snapshots.is_some_and(|worker| worker.thread.is_running()) => {
                Blocker::Snapshot.activity()
            }
            None if self.fsm.thread.is_running() => "its state machine".to_owned(),
            None => "its log storage".to_owned(),
        };
        let id = &self.id;
        let seconds = timeout.as_secs();
        let text = format!(
            "{id} has not stopped within {seconds} s, because it is blocked in {blocked_in}. It \
             may still write, and cannot be started or destroyed until that call returns"
        );
        Status::new(RaftError::ETIMEDOUT, text)
    }
}
