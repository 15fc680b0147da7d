//! Detects a stalled event loop. Application code that blocks the loop also blocks every node on
//! it, so the stall can only be reported from a separate thread.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use jraft_spi::env::Env;

use super::os_env::start_thread;

/// Starts a thread that pings the event loop until `stop_signal` is closed. Warns when a ping takes
/// longer than `timeout`, and again each time the stall doubles in length.
pub(super) fn start_loop_watchdog(
    env: Env,
    timeout: Duration,
    stop_signal: Receiver<()>,
) -> io::Result<()> {
    start_thread("jraft-watch", async move {
        while stop_signal.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            let (sender, pong) = channel();
            // Ignore a send error, which means that the watchdog has stopped.
            env.spawn_on_loop("watchdog ping", async move { sender.send(()).unwrap_or_default() });
            let mut next_wait = timeout;
            let mut stall_time = timeout;
            while pong.recv_timeout(next_wait) == Err(RecvTimeoutError::Timeout) {
                slog::warn!(
                    env.log,
                    "the event loop and all its nodes have been stalled for {:?}, possibly \
                     by an `on_request` handler or a `UserProcessor`",
                    stall_time
                );
                next_wait = stall_time;
                stall_time *= 2;
            }
        }
    })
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
        let (_stop_sender, stop_signal) = channel();
        let (unblock, unblock_signal) = channel::<()>();
        // Block the loop before the watchdog starts. Otherwise, a loop that is merely slow could
        // cause an additional warning before the expected ones.
        thread.env.spawn_on_loop("blocking task", async move {
            unblock_signal.recv().unwrap_or_default()
        });
        start_loop_watchdog(thread.env.clone(), Duration::from_millis(50), stop_signal).unwrap();
        for part in ["for 50ms,", "for 100ms,", "for 200ms,"] {
            let line = lines.recv().unwrap();
            assert!(line.contains(part), "{line}");
        }
        drop(unblock);
    }
}
