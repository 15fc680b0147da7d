//! `LeaderClock`: how the time gets into the log, and who is woken by it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::MonoTime;

use super::envelope;
use crate::closure::Outcome;
use crate::fsm::GroupTime;
use crate::node::Node;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A leader adds the time to a command if the last time is as old as this. An alarm that is set to an earlier time is noticed as late as this.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// A state machine that does not react is told the time as rarely as this. Each time is an entry of the log.
const STUCK_ALARM_INTERVAL: Duration = Duration::from_secs(1);
/// No alarm is set.
const NEVER: u64 = u64::MAX;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// When this leader told the time last, in nanoseconds of its own clock.
    last_timestamp: AtomicU64,
    /// When the state machine wants to hear the time.
    alarm: AtomicU64,
    /// Whether a task waits for the alarm.
    is_watched: AtomicBool,
    /// Whether the log holds what only members of [`envelope::PROTOCOL_VERSION`] can read.
    is_protocol_recorded: AtomicBool,
    /// Whether the log has a line about an alarm that stays.
    has_warned: AtomicBool,
}

impl LeaderClock {
    pub(super) fn new() -> Self {
        Self {
            last_timestamp: AtomicU64::new(0),
            alarm: AtomicU64::new(NEVER),
            is_watched: AtomicBool::new(false),
            is_protocol_recorded: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
    }

    /// The log holds what older members cannot read. So nobody needs to ask again whether there are some.
    pub(super) fn mark_protocol_recorded(&self) {
        self.is_protocol_recorded.store(true, Ordering::Relaxed);
    }

    /// Whether the applied log records that the group has reached [`envelope::PROTOCOL_VERSION`].
    pub(super) fn is_protocol_recorded(&self) -> bool {
        self.is_protocol_recorded.load(Ordering::Relaxed)
    }

    /// Whether all members read everything in an envelope.
    pub(super) fn has_full_protocol(&self, node: &Node) -> bool {
        self.is_protocol_recorded() || node.inner().common_level() >= envelope::PROTOCOL_VERSION
    }

    /// The time, if this node leads, has heard the clocks of a majority, and all members can read it.
    pub(super) fn time(&self, node: &Node) -> Option<GroupTime> {
        let time = GroupTime(node.inner().group_clock());
        (time != GroupTime(0) && self.has_full_protocol(node)).then_some(time)
    }

    /// The command, with the time from time to time. For a leader.
    pub(super) fn add_time(&self, node: &Node, command: Bytes) -> Bytes {
        let now = node.inner().env.clock.now();
        if self.is_fresh(now) {
            return command;
        }
        let Some(time) = self.time(node) else { return command };
        self.last_timestamp.store(now.as_nanos(), Ordering::Relaxed);
        envelope::with_time(&command, time).into()
    }

    fn is_fresh(&self, now: MonoTime) -> bool {
        let last_timestamp = MonoTime::from_nanos(self.last_timestamp.load(Ordering::Relaxed));
        last_timestamp != MonoTime::ZERO && now.since(last_timestamp) < TICK_INTERVAL
    }

    /// Whether a command would be applied at an old time. Asked for each command, so it looks first whether the time was told just now.
    pub(super) fn is_time_unknown(&self, node: &Node) -> bool {
        !self.is_fresh(node.inner().env.clock.now())
            && self.has_full_protocol(node)
            && self.time(node).is_none()
    }

    /// Sets or ends the alarm. Returns whether there is one that nobody watches yet.
    pub(super) fn set_alarm(&self, at: Option<GroupTime>) -> bool {
        self.alarm.store(at.map_or(NEVER, |at| at.0), Ordering::Release);
        at.is_some() && !self.is_watched.load(Ordering::Acquire)
    }

    /// If this node leads, it sees to it that the state machine hears the time when the alarm is due.
    pub(super) fn watch(self: &Arc<Self>, node: &Node) {
        if !node.is_leader() || self.is_watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let clock = Arc::clone(self);
        let node = node.clone();
        let env = node.inner().env.clone();
        env.spawn_on_loop("alarm", async move {
            while clock.is_set(&node) {
                clock.wait(&node).await;
            }
        });
    }

    /// Whether there is an alarm for this node to watch. If not, the next one needs another task.
    fn is_set(&self, node: &Node) -> bool {
        let is_set = || self.alarm.load(Ordering::Acquire) != NEVER && node.is_leader();
        if is_set() {
            return true;
        }
        self.is_watched.store(false, Ordering::Release);
        // It may have been set just before.
        is_set() && !self.is_watched.swap(true, Ordering::AcqRel)
    }

    /// Waits for the alarm, and tells the time if no command did.
    async fn wait(&self, node: &Node) {
        let env = &node.inner().env;
        let Some(now) = self.time(node) else { return env.sleep(TICK_INTERVAL).await };
        let alarm = self.alarm.load(Ordering::Acquire);
        let left = GroupTime(alarm) - now;
        if !left.is_zero() {
            return env.sleep(left.min(TICK_INTERVAL)).await;
        }
        // Refused or lost, it is told again: the alarm is still set then.
        let outcome = node.submit(envelope::tick(now).into()).await;
        let is_stuck =
            matches!(outcome, Outcome::Committed(_)) && self.alarm.load(Ordering::Acquire) == alarm;
        if is_stuck && !self.has_warned.swap(true, Ordering::Relaxed) {
            slog::warn!(
                env.log,
                "`wake_at` is still in the past after the state machine was woken, so it is woken again and again: let `on_time` remove what has ended"
            );
        }
        env.sleep(if is_stuck { STUCK_ALARM_INTERVAL } else { TICK_INTERVAL }).await;
    }
}
