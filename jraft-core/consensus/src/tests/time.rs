//! The simulated clock and timers, which advance only when the test advances them.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use super::support::{Group, Member};
use crate::effect::TimerKind;

/// Wall-clock time at the start of each test, in milliseconds since the Unix epoch.
pub(super) const START_MS: u64 = 1_800_000_000_000;

impl Member {
    /// Returns the node's wall-clock time.
    pub(super) fn wall_ms(&self, now: MonoTime) -> u64 {
        (START_MS + now.as_nanos() / 1_000_000).saturating_add_signed(self.clock_offset_ms)
    }
}

impl Group {
    /// Starts or restarts a timer of node `i`, as if it had been started `elapsed` ago.
    pub(super) fn start_timer(&mut self, i: usize, kind: TimerKind, elapsed: Duration) {
        let timing = *self.state(i).timing();
        let has_jitter = matches!(kind, TimerKind::Election | TimerKind::Vote);
        self.jitter_seed =
            self.jitter_seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(i as u64 + 1);
        let jitter_ms = if has_jitter { (self.jitter_seed >> 33) % 1000 } else { 0 };
        let period = match kind {
            TimerKind::Election | TimerKind::Vote => timing.election_timeout,
            TimerKind::StepDown => timing.election_timeout / 2,
            TimerKind::Heartbeat => timing.heartbeat_interval,
            TimerKind::CommitBroadcast => timing.commit_broadcast_delay,
        };
        let delay = period + Duration::from_millis(jitter_ms);
        let deadline = self.now + delay.saturating_sub(elapsed);
        self.members[i].timers.insert(kind, deadline);
    }

    /// Fires a timer regardless of its deadline. Timers are periodic: one that was running is
    /// restarted first, and the node's handler may then stop it.
    pub(super) fn fire(&mut self, i: usize, kind: TimerKind) {
        if self.members[i].timers.contains_key(&kind) {
            self.start_timer(i, kind, Duration::ZERO);
        }
        self.act(i, |state, step| match kind {
            TimerKind::Election => state.on_election_timeout(step),
            TimerKind::Vote => state.on_vote_timeout(step),
            TimerKind::StepDown => state.on_step_down_tick(step),
            TimerKind::Heartbeat => state.on_heartbeat_tick(step),
            TimerKind::CommitBroadcast => state.on_commit_broadcast_tick(step),
        });
    }

    /// Fires the step-down timer twice, because a leader without a quorum steps down only at the
    /// second check.
    pub(super) fn check_quorum_twice(&mut self, i: usize) {
        self.fire(i, TimerKind::StepDown);
        self.fire(i, TimerKind::StepDown);
    }

    pub(super) fn advance_ms(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }

    /// Advances the clock to the earliest deadline and fires that timer.
    pub(super) fn fire_next_timer(&mut self) {
        let members = self.members.iter().enumerate();
        let deadlines = members.flat_map(|(i, member)| {
            member.timers.iter().map(move |(kind, deadline)| (*deadline, i, *kind))
        });
        let Some((deadline, i, kind)) = deadlines.min() else { return };
        self.now = self.now.max(deadline);
        self.fire(i, kind);
    }
}
