//! The group time: a clock that all members of a forwarding group share, and that the leader writes
//! into each command. It is measured with monotonic clocks, so wrong wall clocks cannot expire a
//! lock early or make it last forever.
//!
//! **Tracking.** The leader advances the group time with its monotonic clock, and sends it in
//! heartbeats and probes. Each follower and learner continues it with its own monotonic clock.
//!
//! **Leader changes.** Voters send their estimates with their votes. Each estimate is a lower
//! bound, because it ignores message delays and is reduced according to its age. The new leader
//! continues from the highest estimate of the latest term. A leader change can therefore lose a
//! little time, but does not gain any. If the log contains a higher time, the leader continues from
//! that time once it has applied the log.
//!
//! **Initialization.** If no voter has an estimate, no monotonic clock has measured the time since
//! the last entry. This happens at bootstrap, and after a quorum has restarted at once. The leader
//! then takes the time that a quorum of wall clocks has reached, or the time in the log if that is
//! higher. A rolling restart that waits for readiness never causes an initialization, because a
//! member is not ready until it has an estimate. A single voter keeps its own estimate across a
//! restart, as `group_boot.rs` describes.
//!
//! **Correction.** While a quorum of wall clocks is ahead of the group time, the group time
//! advances 0.5% faster. While a quorum is behind, it advances 0.5% slower.

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendEntriesRequest, AppendKind, TimeEstimate};

use super::group_clock::{GroupClock, WallClocks, time_at, wall_clock_offset};
use crate::effect::Step;
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;

impl NodeState {
    /// Records the offset of the local wall clock at the start of a step.
    #[inline]
    pub fn record_wall_clock(&mut self, step: &Step) {
        if self.setup.has_group_time() {
            self.shared.time.wall_offset = wall_clock_offset(step.wall_ms, step.now);
        }
    }

    /// Returns this member's clock for the group time, if it has one.
    pub const fn group_clock(&self) -> Option<&GroupClock> {
        self.shared.time.clock.as_ref()
    }

    /// Returns the estimate that this member sends with its votes and heartbeat responses.
    pub(crate) fn group_time_estimate(&self, now: MonoTime) -> Option<TimeEstimate> {
        self.group_clock().map(|clock| clock.lower_bound(now))
    }

    /// Takes the group time from a request of the current leader.
    pub(crate) fn follow_group_time(&mut self, request: &AppendEntriesRequest, now: MonoTime) {
        if request.kind == AppendKind::Entries || !self.setup.has_group_time() {
            return;
        }
        assert!(self.leadership.is_none(), "a leader must not follow the time of another node");
        let state = &mut self.shared.time;
        match (request.group_time_us, &mut state.clock) {
            // The leader has not initialized the group time yet.
            (None | Some(0), _) => {}
            (Some(time), Some(clock)) => clock.follow(request.term, time, now),
            (Some(time), None) => state.clock = Some(GroupClock::new(request.term, time, now)),
        }
    }

    /// Continues the group time on a new leader, if it or one of its voters has an estimate.
    pub(crate) fn take_over_group_time(&mut self, now: MonoTime) {
        self.shared.time.elected_at = now;
        self.shared.time.log_time = None;
        self.set_leader_clock(self.clock_from_estimates(now));
    }

    /// Handles the notice that the state machine has applied all entries before `term`. `time_ms`
    /// is the highest time in them.
    pub(crate) fn on_log_time_known(&mut self, term: Term, time_ms: u64, step: &mut Step) {
        let time = time_ms.saturating_mul(1000);
        let previous_clock = self.shared.time.clock;
        if let Some(clock) = &mut self.shared.time.clock {
            clock.raise_to(time, step.now);
        }
        if term == self.term {
            self.shared.time.log_time = Some(time);
        }
        if previous_clock.is_none() || self.shared.time.clock != previous_clock {
            // Initialize the clock if necessary, and send the new time to the followers at once.
            self.on_heartbeat_tick(step);
        }
    }

    /// On a leader, corrects the group time or tries to initialize it. Called once per heartbeat
    /// interval.
    pub(crate) fn maintain_group_time(&mut self, now: MonoTime) {
        if !self.setup.has_group_time() {
            return;
        }
        let Some(wall_clocks) = self.wall_clocks() else { return };
        let mut clock = self.shared.time.clock;
        match &mut clock {
            Some(clock) => clock.slew(&wall_clocks, now),
            None => clock = self.initial_clock(&wall_clocks, now),
        }
        self.set_leader_clock(clock);
        self.persist_time_at_boot();
    }

    /// Returns the clock for a leader whose voters had no estimate, or `None` if it must wait.
    fn initial_clock(&self, wall_clocks: &WallClocks, now: MonoTime) -> Option<GroupClock> {
        let state = &self.shared.time;
        let log_time = state.log_time?;
        // Wait briefly for the remaining voters. One of them may have an estimate, and without
        // their reports a single wall clock that is behind could decide the result.
        let has_waited = now.since(state.elected_at) >= self.timing().election_timeout / 2;
        let mut clock = match self.clock_from_estimates(now).or_else(|| self.clock_from_boot(now)) {
            Some(clock) => clock,
            None if wall_clocks.is_complete() || has_waited => {
                let offset = wall_clocks.reached_by_quorum().unwrap_or(state.wall_offset);
                GroupClock::new(self.term, time_at(offset, now), now)
            }
            None => return None,
        };
        clock.raise_to(log_time, now);
        Some(clock)
    }

    /// Returns a clock that continues from the best estimate that this leader knows.
    fn clock_from_estimates(&self, now: MonoTime) -> Option<GroupClock> {
        let reported = self.leadership.as_ref()?.reports.time_estimates(now);
        let estimates = reported.chain(self.group_time_estimate(now));
        let best = estimates.max_by_key(|estimate| (estimate.term, estimate.micros))?;
        Some(GroupClock::new(self.term, best.micros, now))
    }

    /// Returns the voters' wall clocks, or `None` if this node is not the leader.
    fn wall_clocks(&self) -> Option<WallClocks> {
        let reports = &self.leadership.as_ref()?.reports;
        let own_offset = Some(self.shared.time.wall_offset);
        let offset = |peer| if peer == self.me() { own_offset } else { reports.wall_offset(peer) };
        Some(WallClocks::new(self.conf.conf.peers().iter().map(offset)))
    }

    fn set_leader_clock(&mut self, clock: Option<GroupClock>) {
        // The next leader prefers the estimates of the latest term.
        let is_own = clock.is_none_or(|clock| clock.term() == self.term);
        debug_assert!(is_own, "the clock of a leader must have its term");
        self.shared.time.clock = clock;
        self.leadership.required_mut().outbound.group_clock = clock;
    }

    /// Returns a readiness problem if this member is still waiting for the group time.
    pub(crate) fn group_time_problem(&self) -> Option<String> {
        let is_waiting = self.setup.has_group_time() && self.group_clock().is_none();
        is_waiting.then(|| "node has not received the group time yet".to_owned())
    }
}
