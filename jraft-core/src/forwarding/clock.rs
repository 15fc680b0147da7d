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
const PAUSE: Duration = Duration::from_millis(100);
/// A state machine that does not react is told the time as rarely as this. Each time is an entry of the log.
const PAUSE_OF_DEAF: Duration = Duration::from_secs(1);
/// No alarm is set.
const NEVER: u64 = u64::MAX;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct LeaderClock {
    /// When this leader told the time last, in nanoseconds of its own clock.
    told: AtomicU64,
    /// When the state machine wants to hear the time.
    alarm: AtomicU64,
    /// Whether a task waits for the alarm.
    is_watched: AtomicBool,
    /// Whether the log holds what only members of [`envelope::LEVEL`] can read.
    is_proven: AtomicBool,
    /// Whether the log has a line about an alarm that stays.
    has_warned: AtomicBool,
}

impl LeaderClock {
    pub(super) fn new() -> Self {
        Self {
            told: AtomicU64::new(0),
            alarm: AtomicU64::new(NEVER),
            is_watched: AtomicBool::new(false),
            is_proven: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
    }

    /// The log holds what older members cannot read. So nobody needs to ask again whether there are some.
    pub(super) fn prove_level(&self) {
        self.is_proven.store(true, Ordering::Relaxed);
    }

    /// Whether the applied log records that the group has reached [`envelope::LEVEL`].
    pub(super) fn is_level_proven(&self) -> bool {
        self.is_proven.load(Ordering::Relaxed)
    }

    /// Whether all members read everything in an envelope.
    pub(super) fn can_write_all(&self, node: &Node) -> bool {
        self.is_level_proven() || node.inner().common_level() >= envelope::LEVEL
    }

    /// The time, if this node leads, has heard the clocks of a majority, and all members can read it.
    pub(super) fn time(&self, node: &Node) -> Option<GroupTime> {
        let time = GroupTime(node.inner().group_clock());
        (time != GroupTime(0) && self.can_write_all(node)).then_some(time)
    }

    /// The command, with the time from time to time. For a leader.
    pub(super) fn tell(&self, node: &Node, command: Bytes) -> Bytes {
        let now = node.inner().env.clock.now();
        if self.was_told(now) {
            return command;
        }
        let Some(time) = self.time(node) else { return command };
        self.told.store(now.as_nanos(), Ordering::Relaxed);
        envelope::with_time(&command, time).into()
    }

    fn was_told(&self, now: MonoTime) -> bool {
        let told = MonoTime::from_nanos(self.told.load(Ordering::Relaxed));
        told != MonoTime::ZERO && now.since(told) < PAUSE
    }

    /// Whether a command would be applied at an old time. Asked for each command, so it looks first whether the time was told just now.
    pub(super) fn is_lost(&self, node: &Node) -> bool {
        !self.was_told(node.inner().env.clock.now())
            && self.can_write_all(node)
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
        let Some(now) = self.time(node) else { return env.sleep(PAUSE).await };
        let alarm = self.alarm.load(Ordering::Acquire);
        let left = GroupTime(alarm) - now;
        if !left.is_zero() {
            return env.sleep(left.min(PAUSE)).await;
        }
        // Refused or lost, it is told again: the alarm is still set then.
        let told = node.submit(envelope::nothing(now).into()).await;
        let is_deaf =
            matches!(told, Outcome::Committed(_)) && self.alarm.load(Ordering::Acquire) == alarm;
        if is_deaf && !self.has_warned.swap(true, Ordering::Relaxed) {
            slog::warn!(
                env.log,
                "`wake_at` is still in the past after the state machine was woken, so it is woken again and again: let `on_time` remove what has ended"
            );
        }
        env.sleep(if is_deaf { PAUSE_OF_DEAF } else { PAUSE }).await;
    }
}
