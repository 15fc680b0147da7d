//! A node's timers.
//!
//! - A follower runs the election timer.
//! - A candidate runs the vote timer, which limits how long it waits for votes.
//! - A leader runs the heartbeat, commit broadcast and step-down timers. The commit broadcast timer
//!   sends the commit index to idle followers. The step-down timer triggers a check that the leader
//!   is still in contact with a quorum.
//!
//! If several nodes share the event loop, their deadlines are rounded to a common grid. The loop
//! then wakes once for all of them, and their heartbeats to a peer share one socket write.

use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::diagnosis::trace::ElectionEvent;
use jraft_consensus::effect::{TimerAction, TimerKind};
use jraft_consensus::event::Event;
use jraft_consensus::setup::Timing;
use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;
use jraft_spi::{NodeId, NodeOptions};

use super::event_loop::{EventLoop, stable_hash};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::timer::{Adjust, LateWakeup, RepeatedTimer, Timer, random_in};
use crate::worker::Inbox;

/// The groups of an event loop send their heartbeats in this many bursts per interval.
const HEARTBEAT_PHASES: u32 = 4;
/// The heartbeat period grows by one interval per this number of nodes on the event loop.
const NODES_PER_INTERVAL: usize = 100;
/// The period does not grow beyond this fraction of the leader lease, so that a late heartbeat or
/// two cause no election.
const MIN_HEARTBEATS_PER_LEASE: u32 = 3;
/// The number of grid points within the random part of an election timeout.
const JITTER_STEPS: u32 = 8;

/// One repeated timer per [`TimerKind`].
pub(crate) struct NodeTimers {
    /// Indexed by `TimerKind`.
    timers: [RepeatedTimer; TimerKind::ALL.len()],
    /// The underlying scheduler, on which all the repeated timers run.
    timer: Timer,
    /// A copy of the value in the Raft state, which other threads read without the node's lock.
    election_timeout_ms: AtomicU64,
}

impl NodeTimers {
    pub(crate) fn new(
        inbox: &Arc<Inbox>,
        id: &NodeId,
        options: &NodeOptions,
        event_loop: &Arc<EventLoop>,
    ) -> Self {
        let timer = &event_loop.timer;
        let timing = Timing::new(options);
        let make_timer = |kind: TimerKind| {
            let period = period_of(kind, &timing);
            let inbox = Arc::clone(inbox);
            let name = format!("{} {id}", kind.name());
            let fire = Arc::new(move || inbox.send(Event::Timer(kind)));
            let adjust = delay_adjuster(kind, timing, id, options, Arc::clone(event_loop));
            RepeatedTimer::new(name, timer.clone(), period, adjust, fire)
        };
        let election_timeout_ms = AtomicU64::new(timing.election_timeout_ms());
        Self { timers: TimerKind::ALL.map(make_timer), timer: timer.clone(), election_timeout_ms }
    }

    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms.load(Ordering::Relaxed))
    }

    /// Takes the periods from `timing`, and restarts the timers that are running.
    pub(super) fn reset(
        &self,
        timing: Timing,
        id: &NodeId,
        options: &NodeOptions,
        event_loop: &Arc<EventLoop>,
    ) {
        self.election_timeout_ms.store(timing.election_timeout_ms(), Ordering::Relaxed);
        for kind in TimerKind::ALL {
            let adjust = delay_adjuster(kind, timing, id, options, Arc::clone(event_loop));
            self.timers[kind as usize].reset(period_of(kind, &timing), adjust);
        }
    }

    pub(crate) fn apply(&self, kind: TimerKind, action: TimerAction) {
        let timer = &self.timers[kind as usize];
        match action {
            TimerAction::Stop => timer.stop(),
            TimerAction::Restart => timer.restart(),
            // The first delay is shortened by `elapsed`.
            TimerAction::RestartWithElapsed(elapsed) => timer.restart_since(elapsed),
        }
    }

    /// Returns the event to log if `action` would start or stop one of the timers of the election.
    /// A follower restarts its running timer regularly, which is not an event.
    pub(super) fn election_event(
        &self,
        kind: TimerKind,
        action: TimerAction,
    ) -> Option<ElectionEvent> {
        if matches!(kind, TimerKind::Heartbeat | TimerKind::CommitBroadcast) {
            return None;
        }
        let is_running = self.timers[kind as usize].is_scheduled();
        if action == TimerAction::Stop {
            is_running.then_some(ElectionEvent::TimerStopped(kind))
        } else {
            (!is_running).then_some(ElectionEvent::TimerStarted(kind))
        }
    }

    /// Returns the recent occasions on which the event loop ran timers late.
    pub(super) fn late_wakeups(&self) -> Vec<LateWakeup> {
        self.timer.late_wakeups()
    }

    /// Returns by how much the event loop has recently run timers late, on average.
    pub(super) fn recent_lag(&self, now: MonoTime) -> Duration {
        self.timer.recent_lag(now)
    }

    pub(crate) fn destroy(&self) {
        for timer in &self.timers {
            timer.destroy();
        }
    }
}

fn period_of(kind: TimerKind, timing: &Timing) -> Duration {
    match kind {
        TimerKind::Election | TimerKind::Vote => timing.election_timeout,
        TimerKind::StepDown => timing.election_timeout / 2,
        TimerKind::Heartbeat => timing.heartbeat_interval,
        TimerKind::CommitBroadcast => timing.commit_broadcast_delay,
    }
}

/// Returns the function that computes each delay of a `kind` timer from the timer's period.
fn delay_adjuster(
    kind: TimerKind,
    timing: Timing,
    id: &NodeId,
    options: &NodeOptions,
    event_loop: Arc<EventLoop>,
) -> Adjust {
    let interval = timing.heartbeat_interval;
    let phase = u32::from(stable_hash(id.group.as_str()) as u8);
    let heartbeats = Grid { step: interval, offset: interval / HEARTBEAT_PHASES * phase };
    match kind {
        TimerKind::Election => jitter_adjuster("election timeout", id, options, event_loop),
        TimerKind::Vote => jitter_adjuster("vote timeout", id, options, event_loop),
        // Round down, so that a timer that has fired slightly late keeps its period.
        TimerKind::Heartbeat => Box::new(move |_| {
            let step = heartbeat_period(&timing, event_loop.node_count());
            let grid = Grid { step, ..heartbeats };
            if event_loop.is_shared() { grid.shorten(step, &event_loop) } else { step }
        }),
        TimerKind::StepDown => Box::new(move |period| {
            let grid = Grid { step: interval.min(period), ..heartbeats };
            if event_loop.is_shared() { grid.shorten(period, &event_loop) } else { period }
        }),
        // With many groups, most commits are followed by a pause, and a broadcast for each would
        // double the number of messages. The delay therefore grows with the number of groups, until
        // the heartbeats replace the broadcasts.
        TimerKind::CommitBroadcast => Box::new(move |delay: Duration| {
            let nodes = event_loop.node_count().max(1);
            let step = delay.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
            let grid = Grid { step: step.min(heartbeat_period(&timing, nodes)), ..heartbeats };
            if event_loop.is_shared() { grid.extend(Duration::ZERO, &event_loop) } else { delay }
        }),
    }
}

/// Returns a function that adds a new random jitter to each delay, to avoid repeated split votes.
/// `purpose` names its stream of random numbers.
fn jitter_adjuster(
    purpose: &str,
    id: &NodeId,
    options: &NodeOptions,
    event_loop: Arc<EventLoop>,
) -> Adjust {
    let max_jitter = Duration::from_millis(options.raft.max_election_delay_ms);
    let grid = Grid { step: max_jitter / JITTER_STEPS, offset: Duration::ZERO };
    let mut stream = event_loop.env.rng.stream(&format!("{purpose} of {id}"));
    Box::new(move |period| {
        if event_loop.is_shared() {
            grid.extend(random_in(period, max_jitter - grid.step, &mut stream), &event_loop)
        } else {
            random_in(period, max_jitter, &mut stream)
        }
    })
}

/// Returns the time between heartbeats on an event loop with `nodes` nodes.
///
/// A heartbeat touches the state of its group in both processes, which with hundreds of groups is
/// no longer in the CPU cache. The period therefore grows with their number, as far as that is
/// safe.
fn heartbeat_period(timing: &Timing, nodes: usize) -> Duration {
    let interval = timing.heartbeat_interval;
    let longest = timing.leader_lease / MIN_HEARTBEATS_PER_LEASE;
    let max_multiple = (longest.as_nanos() / interval.as_nanos()) as usize;
    let multiple = nodes / threshold("nodes_per_heartbeat_interval", NODES_PER_INTERVAL);
    interval * multiple.min(max_multiple).max(1) as u32
}

/// The points in time `n * step - offset` on the event loop's clock.
#[derive(Clone, Copy)]
struct Grid {
    step: Duration,
    offset: Duration,
}

impl Grid {
    /// Returns the longest delay of at most `delay` that ends on the grid.
    fn shorten(self, delay: Duration, event_loop: &EventLoop) -> Duration {
        let end = event_loop.env.clock.now() + delay + self.offset;
        delay.saturating_sub(Duration::from_nanos(end.as_nanos() % self.step.as_nanos() as u64))
    }

    /// Returns the shortest delay of more than `delay` that ends on the grid.
    fn extend(self, delay: Duration, event_loop: &EventLoop) -> Duration {
        self.shorten(delay + self.step, event_loop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_period_grows_with_nodes_up_to_third_of_lease() {
        let period_ms = |factor, nodes| {
            let mut options = NodeOptions::default();
            options.raft.election_heartbeat_factor = factor;
            heartbeat_period(&Timing::new(&options), nodes).as_millis()
        };
        assert_eq!([1, 199, 200, 300, 10_000].map(|n| period_ms(10, n)), [100, 100, 200, 300, 300]);
        assert_eq!([period_ms(5, 10_000), period_ms(2, 10_000)], [200, 500]);
    }
}
