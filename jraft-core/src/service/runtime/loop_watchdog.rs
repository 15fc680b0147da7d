//! Detects a stalled event loop. Application code that blocks the loop also blocks every node on
//! it, so the stall can only be reported from a separate thread.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::{RaftError, Status};
use tokio::sync::watch;

use super::os_env::start_thread;

/// A loop counts as blocked after this many times the threshold of the first warning.
const BLOCKED_FACTOR: u32 = 4;
const LIKELY_CAUSE: &str = "possibly by an `on_request` handler or a `UserProcessor`";

/// A thread that pings an event loop, until this is dropped.
pub(super) struct LoopWatchdog {
    _stop: Sender<()>,
    threshold: Duration,
    /// How long the current ping had waited at the last warning.
    stall_time: watch::Receiver<Duration>,
}

impl LoopWatchdog {
    /// Warns when a ping takes longer than `threshold`, and again each time the stall doubles.
    pub(super) fn start(env: Env, threshold: Duration) -> io::Result<Self> {
        let (stop, stop_signal) = channel();
        let (report, stall_time) = watch::channel(Duration::ZERO);
        start_thread("jraft-watch", async move {
            while stop_signal.recv_timeout(threshold) == Err(RecvTimeoutError::Timeout) {
                await_ping(&env, threshold, &report);
            }
        })?;
        Ok(Self { _stop: stop, threshold, stall_time })
    }

    /// Waits until the loop is blocked, and returns the error for a call that depends on it.
    pub(super) async fn blocked(&self) -> Status {
        let limit = self.threshold * BLOCKED_FACTOR;
        let mut stall_time = self.stall_time.clone();
        drop(stall_time.wait_for(|time| *time >= limit).await);
        let message = format!(
            "the event loop has been blocked for {limit:?}, {LIKELY_CAUSE}. Exiting the process \
             is safe"
        );
        Status::new(RaftError::ETIMEDOUT, message)
    }
}

fn await_ping(env: &Env, threshold: Duration, report: &watch::Sender<Duration>) {
    let (sender, pong) = channel();
    // Ignore a send error, which means that the watchdog has stopped.
    env.spawn_on_loop("watchdog ping", async move { sender.send(()).unwrap_or_default() });
    let mut next_wait = threshold;
    let mut stall_time = threshold;
    while pong.recv_timeout(next_wait) == Err(RecvTimeoutError::Timeout) {
        slog::warn!(
            env.log,
            "the event loop and all its nodes have been stalled for {stall_time:?}, {LIKELY_CAUSE}"
        );
        report.send_replace(stall_time);
        next_wait = stall_time;
        stall_time *= 2;
    }
    report.send_replace(Duration::ZERO);
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;
    use crate::service::logging::logger::tests::callback_logger;
    use crate::service::runtime::os_env::LoopThread;
    use crate::sync::Mutex;

    #[test]
    fn warns_about_stalled_loop_with_backoff() {
        let (sender, lines) = channel();
        let sender = Mutex::new(sender);
        // Ignore a send error, which means that the test has ended.
        let log = callback_logger(move |line| sender.lock().send(line).unwrap_or_default());
        let thread = LoopThread::start(0, &log).unwrap();
        let (unblock, unblock_signal) = channel::<()>();
        // Block the loop before the watchdog starts. Otherwise, a loop that is merely slow could
        // cause an additional warning before the expected ones.
        thread.env.spawn_on_loop("blocking task", async move {
            unblock_signal.recv().unwrap_or_default()
        });
        let watchdog = LoopWatchdog::start(thread.env.clone(), Duration::from_millis(50)).unwrap();
        for part in ["for 50ms,", "for 100ms,", "for 200ms,"] {
            let line = lines.recv().unwrap();
            assert!(line.contains(part), "{line}");
        }
        assert!(crate::block_on(watchdog.blocked()).message().contains("blocked for 200ms"));
        drop(unblock);
    }
}
