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
//!
//! The simulator checks that the group time never decreases (the invariant `monotonic_time`).

use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::Outcome;

use super::envelope;
use crate::node::Node;
use crate::state_machine::GroupTime;
use crate::sync::Notify;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The minimum interval between ticks, unless a tick has left deadlines that were already due.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time for which the alarm task sleeps, because the group time can be corrected.
const MAX_SLEEP: Duration = Duration::from_secs(5);
/// The interval between ticks if the alarm is *stuck*: still set to the same past time after a tick
/// without writes. It is longer than [`TICK_INTERVAL`], because each tick adds a log entry.
const STUCK_ALARM_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's timestamp and alarm state.
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// The group time at which the state machine wants to be woken.
    alarm: AtomicDeadline,
    /// The time at which the oldest request ID expires.
    id_expiry: AtomicDeadline,
    /// Notified when `alarm` moves earlier.
    alarm_moved: Notify,
    /// Whether a task is waiting for the alarm.
    has_alarm_task: AtomicBool,
    /// Whether the last tick that was applied has changed the database.
    has_tick_written: AtomicBool,
    /// Whether the warning about a stuck alarm has been logged.
    has_warned_of_stuck_alarm: AtomicBool,
}

impl LeaderClock {
    pub(super) fn new() -> Self {
        Self {
            alarm: AtomicDeadline::unset(),
            id_expiry: AtomicDeadline::unset(),
            alarm_moved: Notify::new(),
            has_alarm_task: AtomicBool::new(false),
            has_tick_written: AtomicBool::new(false),
            has_warned_of_stuck_alarm: AtomicBool::new(false),
        }
    }

    /// Records that a `StoredApp` has applied a tick, before its outcome is reported.
    pub(super) fn record_tick(&self, has_writes: bool) {
        self.has_tick_written.store(has_writes, Ordering::Release);
    }

    /// Sets or clears the alarm and the next expiry of a request ID. Returns `true` if the caller
    /// should call [`Self::spawn_alarm_task`], because one is set and no task is waiting for it.
    pub(super) fn set_alarm(
        &self,
        wake_at: Option<GroupTime>,
        id_expiry: Option<GroupTime>,
    ) -> bool {
        self.id_expiry.store(id_expiry);
        let has_moved_earlier = self.alarm.update(wake_at);
        if has_moved_earlier {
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
        if self.needs_alarm_task(node) {
            return true;
        }
        self.has_alarm_task.store(false, Ordering::Release);
        // If an alarm was set just before the flag was cleared, no task was spawned for it, so
        // check again.
        self.needs_alarm_task(node) && !self.has_alarm_task.swap(true, Ordering::AcqRel)
    }

    fn needs_alarm_task(&self, node: &Node) -> bool {
        (self.alarm.load().is_some() || self.id_expiry.load().is_some()) && node.is_leader()
    }

    /// Appends an entry that evicts request IDs, if any have expired by both the group time and the
    /// wall clock.
    ///
    /// Wrong clocks can leave the group time far ahead for months. Evicting by the group time alone
    /// would then reject every ID that a client derives from a correct clock.
    async fn evict_expired_ids(&self, node: &Node) {
        let Some(now) = node.inner().group_time() else { return };
        let expired_by = now.min(GroupTime(node.inner().env.wall_ms()));
        if self.id_expiry.load().is_some_and(|expiry| expiry <= expired_by) {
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
        let Some(now) = node.inner().group_time() else {
            env.sleep(TICK_INTERVAL).await;
            return;
        };
        let alarm = self.alarm.load();
        let until_alarm = alarm.map_or(Duration::MAX, |alarm| alarm - now);
        if !until_alarm.is_zero() {
            let expired_by = now.min(GroupTime(env.wall_ms()));
            let until_expiry =
                self.id_expiry.load().map_or(MAX_SLEEP, |expiry| expiry - expired_by);
            let duration = until_alarm.min(until_expiry.clamp(TICK_INTERVAL, MAX_SLEEP));
            self.sleep(node, duration).await;
            return;
        }

        // If the tick is rejected or lost, the alarm stays set and the next call retries.
        let pause = match node.submit(envelope::tick(now).into()).await {
            Outcome::Committed(_) => self.pause_after_tick(alarm, now, node),
            _ => TICK_INTERVAL,
        };
        env.sleep(pause).await;
    }

    /// Returns the time until the next tick, after one that was sent at `time` for `alarm`.
    fn pause_after_tick(&self, alarm: Option<GroupTime>, time: GroupTime, node: &Node) -> Duration {
        let next_alarm = self.alarm.load();
        if next_alarm != alarm || self.has_tick_written.load(Ordering::Acquire) {
            let has_backlog = next_alarm.is_some_and(|next| next < time);
            return if has_backlog { Duration::ZERO } else { TICK_INTERVAL };
        }
        if !self.has_warned_of_stuck_alarm.swap(true, Ordering::Relaxed) {
            slog::warn!(
                node.inner().env.log,
                "`wake_at` is still in the past after a wake-up, so wake-ups will repeat: \
                 remove expired items in `on_time`"
            );
        }
        STUCK_ALARM_INTERVAL
    }
}

/// An `Option<GroupTime>` that the FSM worker sets after each batch, without taking a lock.
#[derive(Debug)]
struct AtomicDeadline(AtomicU64);

impl AtomicDeadline {
    /// The encoding of `None`. It is later than any deadline.
    const UNSET: u64 = u64::MAX;

    fn unset() -> Self {
        Self(AtomicU64::new(Self::UNSET))
    }

    fn load(&self) -> Option<GroupTime> {
        let millis = self.0.load(Ordering::Acquire);
        (millis != Self::UNSET).then_some(GroupTime(millis))
    }

    fn store(&self, deadline: Option<GroupTime>) {
        self.0.store(Self::encode(deadline), Ordering::Release);
    }

    /// Stores `deadline`, and returns whether it is earlier than the previous one.
    fn update(&self, deadline: Option<GroupTime>) -> bool {
        let millis = Self::encode(deadline);
        millis < self.0.swap(millis, Ordering::AcqRel)
    }

    fn encode(deadline: Option<GroupTime>) -> u64 {
        deadline.map_or(Self::UNSET, |GroupTime(millis)| millis)
    }
}
