//! Writes the *group time* to the log, and wakes the state machine at its `wake_at` time. The Raft
//! core maintains that time; see `jraft_consensus::peer_reports::group_time`.
//!
//! State machines must be deterministic and cannot read a clock. Instead, the leader adds a
//! timestamp to every command. Concurrent commands can reach the log out of timestamp order, so the
//! state machine takes the maximum.
//!
//! The *alarm* is the time returned by `wake_at`. If the alarm is due and no command has delivered
//! a timestamp to trigger it, the leader appends a *tick*: an entry that contains only a timestamp.
//! The task that waits for the alarm also appends the entries that evict expired request IDs.

use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::Outcome;

use super::envelope;
use crate::node::Node;
use crate::state_machine::GroupTime;
use crate::sync::Notify;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The minimum interval between ticks.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time for which the alarm task sleeps, because the group time can be corrected.
const MAX_SLEEP: Duration = Duration::from_secs(5);
/// The interval between ticks if the alarm is *stuck*: still set to the same past time after a tick
/// was applied. It is longer than [`TICK_INTERVAL`], because each tick adds a log entry.
const STUCK_ALARM_INTERVAL: Duration = Duration::from_secs(1);
/// The value of `alarm` when no alarm is set.
const NO_ALARM: u64 = u64::MAX;

/// The leader's timestamp and alarm state.
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// The group time at which the state machine wants to be woken.
    alarm: AtomicU64,
    /// The time at which the oldest request ID expires, or [`NO_ALARM`].
    id_expiry: AtomicU64,
    /// Notified when `alarm` moves earlier.
    alarm_moved: Notify,
    /// Whether a task is waiting for the alarm.
    has_alarm_task: AtomicBool,
    /// Whether the warning about a stuck alarm has been logged.
    has_warned_of_stuck_alarm: AtomicBool,
}

impl LeaderClock {
    pub(super) fn new() -> Self {
        Self {
            alarm: AtomicU64::new(NO_ALARM),
            id_expiry: AtomicU64::new(NO_ALARM),
            alarm_moved: Notify::new(),
            has_alarm_task: AtomicBool::new(false),
            has_warned_of_stuck_alarm: AtomicBool::new(false),
        }
    }

    /// Sets or clears the alarm and the next expiry of a request ID. Returns `true` if the caller
    /// should call [`Self::spawn_alarm_task`], because one is set and no task is waiting for it.
    pub(super) fn set_alarm(
        &self,
        wake_at: Option<GroupTime>,
        id_expiry: Option<GroupTime>,
    ) -> bool {
        self.id_expiry.store(id_expiry.map_or(NO_ALARM, |expiry| expiry.0), Ordering::Release);
        let alarm = wake_at.map_or(NO_ALARM, |wake_at| wake_at.0);
        if alarm < self.alarm.swap(alarm, Ordering::AcqRel) {
            self.alarm_moved.notify_one();
        }
        wake_at.or(id_expiry).is_some() && !self.has_alarm_task.load(Ordering::Acquire)
    }

    /// Spawns a task that appends a tick when the alarm is due. Does nothing unless this node is
    /// leader and no such task is running.
    pub(super) fn spawn_alarm_task(self: &Arc<Self>, node: &Node) {
        if !node.is_leader() || self.has_alarm_task.swap(true, Ordering::AcqRel) {
            return;
        }
        let clock = Arc::clone(self);
        let node = node.clone();
        let env = node.inner().env.clone();
        env.spawn_on_loop("alarm", async move {
            while clock.should_keep_waiting(&node) {
                clock.evict_expired_ids(&node).await;
                clock.wait_or_tick(&node).await;
            }
        });
    }

    /// Returns whether the alarm task should continue. If not, this clears `has_alarm_task`, so
    /// that a new task is spawned for the next alarm.
    fn should_keep_waiting(&self, node: &Node) -> bool {
        let is_set = |time: &AtomicU64| time.load(Ordering::Acquire) != NO_ALARM;
        let is_needed = || (is_set(&self.alarm) || is_set(&self.id_expiry)) && node.is_leader();
        if is_needed() {
            return true;
        }
        self.has_alarm_task.store(false, Ordering::Release);
        // If an alarm was set just before the flag was cleared, no task was spawned for it, so
        // check again.
        is_needed() && !self.has_alarm_task.swap(true, Ordering::AcqRel)
    }

    /// Appends an entry that evicts request IDs, if any have expired by both the group time and the
    /// wall clock.
    ///
    /// Wrong clocks can leave the group time far ahead for months. Evicting by the group time alone
    /// would then reject every ID that a client derives from a correct clock.
    async fn evict_expired_ids(&self, node: &Node) {
        let Some(now) = node.inner().group_time() else { return };
        let expired_by = now.min(GroupTime(node.inner().env.wall_ms()));
        if self.id_expiry.load(Ordering::Acquire) <= expired_by.0 {
            // If the entry is rejected or lost, the next call retries.
            drop(node.submit(envelope::evict_ids(expired_by, now).into()).await);
        }
    }

    /// Sleeps for `duration`, or until the alarm moves earlier or the leadership changes.
    async fn sleep(&self, node: &Node, duration: Duration) {
        let mut leadership = node.watch_leader();
        tokio::select! {
            biased;
            _ = leadership.until_or_shutdown(|status| !status.role.is_leader_like()) => {}
            () = self.alarm_moved.notified() => {}
            () = node.inner().env.sleep(duration) => {}
        }
    }

    /// Appends a tick if the alarm is due. Otherwise sleeps until it is due or a request ID
    /// expires.
    async fn wait_or_tick(&self, node: &Node) {
        let env = &node.inner().env;
        let Some(now) = node.inner().group_time() else { return env.sleep(TICK_INTERVAL).await };
        let alarm = self.alarm.load(Ordering::Acquire);
        let remaining = GroupTime(alarm) - now;
        if !remaining.is_zero() {
            let wall_clock = now.min(GroupTime(env.wall_ms()));
            let until_expiry = GroupTime(self.id_expiry.load(Ordering::Acquire)) - wall_clock;
            let duration = remaining.min(until_expiry.clamp(TICK_INTERVAL, MAX_SLEEP));
            return self.sleep(node, duration).await;
        }
        // If the tick is rejected or lost, the alarm stays set and the next call retries.
        let outcome = node.submit(envelope::tick(now).into()).await;
        let is_stuck =
            matches!(outcome, Outcome::Committed(_)) && self.alarm.load(Ordering::Acquire) == alarm;
        if is_stuck && !self.has_warned_of_stuck_alarm.swap(true, Ordering::Relaxed) {
            slog::warn!(
                env.log,
                "`wake_at` is still in the past after a wake-up, so wake-ups will repeat: \
                 remove expired items in `on_time`"
            );
        }
        env.sleep(if is_stuck { STUCK_ALARM_INTERVAL } else { TICK_INTERVAL }).await;
    }
}
