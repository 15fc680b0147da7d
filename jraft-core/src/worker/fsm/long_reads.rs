//! Shares the FSM worker between the commands and the long reads of an `App`.
//!
//! Such a read blocks all commands. If reads ran whenever they were due, a few callers that scan
//! the state would leave time for one batch of commands per scan. Long reads therefore run in
//! *turns*. If commands follow a turn, they get as much time before the next one.

use std::time::Duration;

use jraft_consensus::health::FsmMethod;
use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use super::FsmWorker;

/// After this time, a turn starts no further read.
const TURN_TIME: Duration = Duration::from_millis(1);
/// A turn may only seem long, because its process was paused.
const MAX_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct LastTurn {
    /// The applied index during the turn.
    applied: LogIndex,
    /// When the next turn may start, if commands have been applied since.
    pause_end: MonoTime,
    has_timer: bool,
}

impl FsmWorker {
    /// Runs a turn of the long reads that wait, or arranges for a later one.
    pub(super) fn run_long_reads(&mut self) {
        if self.stop_reason().is_some() || !self.handle.waiters.has_long_reads() {
            return;
        }
        let started_at = self.host.now();
        let last = &mut self.last_long_read_turn;
        if self.applied > last.applied && started_at < last.pause_end {
            if !std::mem::replace(&mut last.has_timer, true) {
                self.host.run_waiters_at(last.pause_end);
            }
            return;
        }

        self.host.set_running_fsm_call(Some(FsmMethod::Other("reads")));
        let mut now = started_at;
        while now.since(started_at) < TURN_TIME
            && let Some(read) = self.handle.waiters.take_long_read()
        {
            self.catch_panic(|| read(Ok(())));
            now = self.host.now();
        }
        self.host.set_running_fsm_call(None);

        let pause_end = now + now.since(started_at).min(MAX_PAUSE);
        self.last_long_read_turn = LastTurn { applied: self.applied, pause_end, has_timer: false };
        if self.handle.waiters.has_long_reads() {
            self.handle.request_waiters();
        }
    }
}
