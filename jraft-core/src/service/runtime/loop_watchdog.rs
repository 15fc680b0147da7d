//! Detects a stalled event loop from a separate thread. Blocking application code stops every node
//! on the loop, so none of them can report it.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use jraft_spi::env::Env;

use super::os_env::start_thread;

/// Starts a thread that pings the event loop until `ended` is closed. Warns when a ping takes
/// longer than `timeout`, and again each time the stall doubles in length.
pub(super) fn start_loop_watchdog(
    env: Env,
    timeout: Duration,
    ended: Receiver<()>,
) -> io::Result<()> {
    start_thread("jraft-watch", async move {
        while ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            let (sender, pong) = channel();
            // The watchdog may have stopped.
            env.spawn_on_loop("watch", async move { sender.send(()).unwrap_or_default() });
            let mut wait = timeout;
            let mut waited = timeout;
            while pong.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                slog::warn!(
                    env.log,
                    "the event loop and all its nodes have been stalled for {:?}, possibly \
                     by an `on_request` handler, a `UserProcessor`, or a state machine with \
                     `apply_mode = inline`",
                    waited
                );
                (wait, waited) = (waited, waited * 2);
            }
        }
    })
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;
    use crate::service::logging::logger::tests::calling;
    use crate::service::runtime::os_env::LoopThread;
    use crate::sync::Mutex;

    #[test]
    fn warns_about_stalled_loop_with_backoff() {
        let (sender, lines) = channel();
        let sender = Mutex::new(sender);
        // The test may have ended.
        let log = calling(move |line| sender.lock().send(line).unwrap_or_default());
        let thread = LoopThread::start(0, &log).unwrap();
        let (_running, ended) = channel();
        let (go, waits) = channel::<()>();
        // Block before the watchdog starts: a loop that is merely slow would cause an extra warning
        // first.
        thread.env.spawn_on_loop("blocks", async move { waits.recv().unwrap_or_default() });
        start_loop_watchdog(thread.env.clone(), Duration::from_millis(50), ended).unwrap();
        for part in ["for 50ms,", "for 100ms,", "for 200ms,"] {
            let line = lines.recv().unwrap();
            assert!(line.contains(part), "{line}");
        }
        drop(go);
    }
}
