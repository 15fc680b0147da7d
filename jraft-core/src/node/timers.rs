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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{NodeId, NodeOptions};

use super::event_loop::EventLoop;
use crate::raft::state::effect::{TimerAction, TimerKind};
use crate::raft::state::event::Event;
use crate::raft::state::setup::Timing;
use crate::timer::{Adjust, LateWakeup, RepeatedTimer, Timer, random_in};
use crate::worker::Inbox;

/// The number of grid points per heartbeat interval.
const GRID_STEPS: u32 = 4;
/// The minimum number of grid points within the random part of an election timeout.
const MIN_JITTER_STEPS: u32 = 8;

/// One repeated timer per [`TimerKind`].
pub(crate) struct NodeTimers {
    timers: BTreeMap<TimerKind, RepeatedTimer>,
    /// The underlying scheduler, on which all the repeated timers run.
    timer: Timer,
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
        let make_timer = |kind| {
            let (name, period) = match kind {
                TimerKind::Election => ("election", timing.election_timeout),
                TimerKind::Vote => ("vote", timing.election_timeout),
                TimerKind::StepDown => ("step-down", timing.election_timeout / 2),
                TimerKind::Heartbeat => ("heartbeat", timing.heartbeat_interval),
                TimerKind::CommitBroadcast => ("commit broadcast", timing.commit_broadcast_delay),
            };
            let inbox = Arc::clone(inbox);
            let name = format!("{name} {id}");
            let fire = Arc::new(move || inbox.send(Event::Timer(kind)));
            let adjust = delay_adjuster(kind, id, options, Arc::clone(event_loop));
            (kind, RepeatedTimer::new(name, timer.clone(), period, adjust, fire))
        };
        Self { timers: TimerKind::ALL.into_iter().map(make_timer).collect(), timer: timer.clone() }
    }

    pub(crate) fn apply(&self, kind: TimerKind, action: TimerAction) {
        let timer = &self.timers[&kind];
        match action {
            TimerAction::Stop => timer.stop(),
            TimerAction::Restart => timer.restart(),
            // The first delay is shortened by `elapsed`.
            TimerAction::RestartWithElapsed(elapsed) => timer.restart_since(elapsed),
        }
    }

    /// Returns the recent occasions on which the event loop ran timers late.
    pub(super) fn late_wakeups(&self) -> Vec<LateWakeup> {
        self.timer.late_wakeups()
    }

    pub(crate) fn destroy(&self) {
        self.timers.values().for_each(RepeatedTimer::destroy);
    }
}

/// Returns the function that computes each delay of a `kind` timer from the timer's period. For the
/// election and vote timers, it adds a new random jitter each time, to avoid repeated split votes.
fn delay_adjuster(
    kind: TimerKind,
    id: &NodeId,
    options: &NodeOptions,
    event_loop: Arc<EventLoop>,
) -> Adjust {
    let grid = Timing::new(options).heartbeat_interval / GRID_STEPS;
    let purpose = match kind {
        TimerKind::Election => "election timeout",
        TimerKind::Vote => "vote timeout",
        // Round down: a timer that has fired slightly late must keep its period.
        TimerKind::StepDown | TimerKind::Heartbeat => {
            return Box::new(move |period| align(&event_loop, period, grid, round_down));
        }
        TimerKind::CommitBroadcast => {
            return Box::new(move |period| align(&event_loop, period, grid, round_up));
        }
    };
    let max_jitter = Duration::from_millis(options.raft.max_election_delay_ms);
    let grid = grid.min(max_jitter / MIN_JITTER_STEPS);
    let mut stream = event_loop.env.rng.stream(&format!("{purpose} of {id}"));
    Box::new(move |period| {
        align(&event_loop, random_in(period, max_jitter, &mut stream), grid, round_up)
    })
}

/// Adjusts `delay` to end at a multiple of `grid`, if the event loop is shared.
fn align(
    event_loop: &EventLoop,
    delay: Duration,
    grid: Duration,
    round: fn(MonoTime, Duration) -> MonoTime,
) -> Duration {
    if !event_loop.is_shared() {
        return delay;
    }
    let now = event_loop.env.clock.now();
    round(now + delay, grid.min(delay * 4)).since(now)
}

fn round_down(time: MonoTime, grid: Duration) -> MonoTime {
    time - Duration::from_nanos(time.as_nanos() % (grid.as_nanos() as u64).max(1))
}

fn round_up(time: MonoTime, grid: Duration) -> MonoTime {
    round_down(time + grid, grid)
}
