//! A clock for tests that use real sockets and must not fail on an overloaded machine.

use std::time::Duration;

/// How far the clock advances at a time.
const STEP: Duration = Duration::from_millis(1);

/// Makes the paused clock of the current tokio runtime follow real time, except while the runtime's
/// thread is stalled.
///
/// The clock advances by at most one `STEP` per `STEP` of real time, and only after every runnable
/// task has been polled. If the runtime's thread is descheduled or blocked in an fsync, the clock
/// stops, so no timeout expires. Unlike a purely virtual clock, it does not jump to the next timer
/// while the runtime waits for a socket.
pub fn pace_clock() {
    let (tick, mut ticks) = tokio::sync::mpsc::channel(1);
    // This blocking task also keeps the clock from jumping to the next timer, because tokio does
    // not advance a paused clock automatically while a blocking task runs.
    tokio::task::spawn_blocking(move || {
        while tick.blocking_send(()).is_ok() {
            std::thread::sleep(STEP);
        }
    });
    tokio::spawn(async move {
        while ticks.recv().await.is_some() {
            tokio::time::advance(STEP).await;
        }
    });
}
