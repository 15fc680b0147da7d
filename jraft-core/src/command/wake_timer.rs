//! The timer of a task that recomputes its next deadline in every step.

use std::task::Context;

use futures_util::FutureExt;
use jraft_spi::env::{BoxFuture, Clock, MonoTime};

/// Wakes a task no later than the earliest requested time.
///
/// A later time does not replace an armed timer, so a busy task does not register a timer for every
/// batch. It is woken early instead, and requests its next deadline again.
#[derive(Default)]
pub(crate) struct WakeTimer {
    armed: Option<Armed>,
}

struct Armed {
    deadline: MonoTime,
    sleep: BoxFuture<'static, ()>,
}

impl WakeTimer {
    /// Requests a wake-up at `deadline` or earlier. It takes effect when the timer is polled.
    pub(crate) fn wake_by(&mut self, deadline: MonoTime, clock: &dyn Clock) {
        if self.armed.as_ref().is_none_or(|armed| deadline < armed.deadline) {
            self.armed = Some(Armed { deadline, sleep: clock.sleep_until(deadline) });
        }
    }

    /// Returns whether the timer has fired, and disarms it if so.
    pub(crate) fn poll_fired(&mut self, context: &mut Context<'_>) -> bool {
        let Some(armed) = &mut self.armed else { return false };
        let has_fired = armed.sleep.poll_unpin(context).is_ready();
        if has_fired {
            self.armed = None;
        }
        has_fired
    }
}
