//! Detects a state machine that is stuck in a call, and moves the leadership away from it.

use std::time::Duration;

use jraft_spi::Cause;

use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;

/// How long a call may run before the first warning. A further warning is due each time the elapsed
/// time doubles.
pub const LONG_CALL_THRESHOLD: Duration = Duration::from_secs(5);

/// The application method that the state machine worker is calling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsmMethod {
    /// The worker applies committed entries.
    Apply,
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
            Self::Evaluate => "apply",
            Self::Migrate => "migrate",
            Self::Other(name) => name,
        }
    }
}

/// Counts the warnings about the current state machine call.
///
/// Committing entries does not depend on the state machine. Without this watchdog, a leader whose
/// state machine is stuck would stay leader, although its proposals never complete.
#[derive(Debug, Default)]
pub(crate) struct FsmWatchdog {
    warnings: u32,
}

impl FsmWatchdog {
    pub(crate) const fn is_stuck(&self) -> bool {
        self.warnings > 0
    }

    /// Records that the current call has run for `elapsed`. If a warning about it is now due,
    /// returns the number of that warning, starting at 1.
    pub(crate) fn observe(&mut self, elapsed: Duration) -> Option<u32> {
        if elapsed < LONG_CALL_THRESHOLD * 2_u32.saturating_pow(self.warnings) {
            return None;
        }
        self.warnings += 1;
        Some(self.warnings)
    }

    pub(crate) const fn on_call_returned(&mut self) {
        self.warnings = 0;
    }
}

impl NodeState {
    pub(crate) fn on_stuck_call(&mut self, method: FsmMethod, elapsed: Duration, step: &mut Step) {
        if self.on_long_state_machine_call(method, elapsed, step) {
            step.record(LogEvent::StuckCall(method.name(), elapsed));
        }
    }

    /// Handles a state machine call that has run for `elapsed`. Returns whether to log a warning. A
    /// warning is due when the call exceeds a threshold, and again whenever its duration doubles.
    ///
    /// A leader starts a leadership transfer at the second warning about the same call. If the
    /// target's state machine is stuck on the same entry, the target has detected its own stall by
    /// then, and rejects the transfer. In that case this node remains the leader, and retries at
    /// the next warning.
    ///
    /// A migration causes no transfer. The next leader would start it again, so a long one would
    /// never commit.
    pub(crate) fn on_long_state_machine_call(
        &mut self,
        method: FsmMethod,
        elapsed: Duration,
        step: &mut Step,
    ) -> bool {
        let Some(warning_number) = self.health.fsm.observe(elapsed) else { return false };
        if warning_number > 1 && method != FsmMethod::Migrate {
            self.transfer_to_best_successor(Cause::StateMachineFailed, step);
        }
        true
    }
}
