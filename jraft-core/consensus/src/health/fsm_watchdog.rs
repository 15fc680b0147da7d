//! Tracks a state machine that has halted, or is stuck in a call.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use super::Blocker;
use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Halted;

/// How long a call may run before the Raft state is told about it.
pub const SLOW_CALL_THRESHOLD: Duration = Duration::from_millis(500);
/// How long a call may run before the first warning. A further warning is due each time the elapsed
/// time doubles.
pub const LONG_CALL_THRESHOLD: Duration = Duration::from_secs(5);

/// The application method that the state machine worker is calling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsmMethod {
    /// The worker applies committed entries.
    Apply,
    /// The worker prepares the database of a `StoredApp` for [`Self::Evaluate`].
    BeginRound,
    /// The worker evaluates commands of a `StoredApp`.
    Evaluate,
    /// The worker runs a migration, which may take any time.
    Migrate,
    /// Any other call. Its name is only displayed.
    Other(&'static str),
}

impl FsmMethod {
    /// Returns the name under which the application knows the method.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Apply => "on_apply",
            Self::BeginRound => "begin",
            Self::Evaluate => "apply",
            Self::Migrate => "migrate",
            Self::Other(name) => name,
        }
    }
}

/// A call of the state machine that has run for at least [`SLOW_CALL_THRESHOLD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowCall {
    /// What the state machine is doing.
    pub method: FsmMethod,
    /// For how long the call has run.
    pub elapsed: Duration,
    /// The part of that time which the call is allowed to take.
    pub budget: Duration,
}

impl SlowCall {
    const fn overrun(self) -> Duration {
        self.elapsed.saturating_sub(self.budget)
    }
}

/// Tracks the current state machine call, once that is slow.
///
/// Committing entries does not depend on the state machine. Without this watchdog, a leader whose
/// state machine is stuck would stay leader, although its proposals never complete.
#[derive(Debug, Default)]
pub(crate) struct FsmWatchdog {
    /// The call as it was last reported.
    call: Option<SlowCall>,
    /// When that was. The call may have returned since.
    pub(crate) reported_at: MonoTime,
    /// How many of the times for a warning the call has passed.
    passed_thresholds: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.passed_thresholds > 0
    }

    /// Returns whether the call is so long that a leader should hand over. A successor that is
    /// stuck on the same entry has had its first warning by then, and rejects the transfer.
    ///
    /// A migration never is. The next leader would start it again, so it would never commit.
    /// For the same reason, any other call must have exceeded its budget.
    pub(crate) fn requires_handover(&self) -> bool {
        let is_overdue = |call: SlowCall| {
            call.method != FsmMethod::Migrate && call.overrun() >= LONG_CALL_THRESHOLD
        };
        self.passed_thresholds > 1 && self.call.is_some_and(is_overdue)
    }

    /// Returns by how much the call has exceeded its budget, unless it runs a command or a
    /// migration of a `StoredApp`. Those would take as long on any other leader.
    pub(crate) const fn time_in_store(&self) -> Duration {
        match self.call {
            None | Some(SlowCall { method: FsmMethod::Evaluate | FsmMethod::Migrate, .. }) => {
                Duration::ZERO
            }
            Some(call) => call.overrun(),
        }
    }

    /// Records `call`. Returns whether a warning is due, which it is at [`LONG_CALL_THRESHOLD`],
    /// and again whenever the duration doubles, but not within the budget of the call.
    fn observe(&mut self, call: SlowCall) -> bool {
        let is_new_call = self.call.is_some_and(|earlier| call.elapsed < earlier.elapsed);
        if is_new_call {
            self.on_call_returned();
        }
        self.call = Some(call);

        let earlier = self.passed_thresholds;
        while call.elapsed > call.budget
            && call.elapsed >= LONG_CALL_THRESHOLD * 2_u32.saturating_pow(self.passed_thresholds)
        {
            self.passed_thresholds += 1;
        }
        self.passed_thresholds > earlier
    }

    pub(crate) fn on_call_returned(&mut self) {
        *self = Self::default();
    }
}

impl NodeState {
    /// Records that the state machine has halted. Only a restart clears this, or a
    /// [repair](crate::recovery::repair).
    pub(crate) fn on_halted(&mut self, halted: Halted, step: &mut Step) {
        step.record(if self.data.corruption.is_some() || self.has_diverged_state() {
            LogEvent::HaltedUntilRepair(halted.clone())
        } else {
            LogEvent::Halted(halted.clone())
        });
        self.health.halt = Some(halted);
        self.hand_over_if_due(step);
    }

    pub(crate) fn on_stuck_call(&mut self, call: SlowCall, blocker: Blocker, step: &mut Step) {
        if self.on_long_state_machine_call(call, step) {
            step.record(LogEvent::StuckCall(blocker, call.elapsed));
        }
    }

    /// Handles a state machine call that is still running. Returns whether to log a warning.
    pub(crate) fn on_long_state_machine_call(&mut self, call: SlowCall, step: &mut Step) -> bool {
        let is_warning_due = self.health.fsm.observe(call);
        self.health.fsm.reported_at = step.now;
        self.hand_over_if_due(step);
        is_warning_due
    }
}
