//! A node's timers.
//!
//! - A follower runs the election timer.
//! - A candidate runs the vote timer, which limits how long it waits for votes.
//! - A leader runs the heartbeat, commit broadcast and step-down timers. The commit broadcast timer
//!   sends the commit index to idle followers. The step-down timer triggers a check that the leader
//!   is still in contact with a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::{NodeId, NodeOptions};

use crate::raft::state::effect::{TimerAction, TimerKind};
use crate::raft::state::event::Event;
use crate::raft::state::setup::Timing;
use crate::timer::{Adjust, LateWakeup, RepeatedTimer, Timer, random_in};
use crate::worker::Inbox;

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
        env: &Env,
        timer: &Timer,
    ) -> Self {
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
            let adjust = delay_adjuster(kind, id, options, env);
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
fn delay_adjuster(kind: TimerKind, id: &NodeId, options: &NodeOptions, env: &Env) -> Adjust {
    let purpose = match kind {
        TimerKind::Election => "election timeout",
        TimerKind::Vote => "vote timeout",
        TimerKind::StepDown | TimerKind::Heartbeat | TimerKind::CommitBroadcast => {
            return Box::new(|period| period);
        }
    };
    let max_jitter = Duration::from_millis(options.raft.max_election_delay_ms);
    let mut stream = env.rng.stream(&format!("{purpose} of {id}"));
    Box::new(move |period| random_in(period, max_jitter, &mut stream))
}
