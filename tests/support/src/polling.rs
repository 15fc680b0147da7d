//! Waits in real time, for tests of processes and sockets.

use std::time::Duration;

/// Waits until `condition` returns true. Panics with `description` after a minute.
pub fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    until(description, Duration::from_secs(60), condition);
}

/// Sleeps in real time. Tests of in-process nodes use the clock of their `World` instead.
pub fn wait(time: Duration) {
    std::thread::sleep(time);
}

/// Waits until `condition` returns true. Panics with `description` after `timeout`.
pub fn until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    until_some(description, timeout, || condition().then_some(()));
}

/// Waits until `find` returns a value, and returns that value. Panics with `description` after
/// `timeout`, which excludes the time spent in `find`.
///
/// Prefer this to [`until`] followed by a lookup. That lookup could fail, for example because the
/// leader that was just found has stepped down.
pub fn until_some<T>(description: &str, timeout: Duration, find: impl FnMut() -> Option<T>) -> T {
    poll_every(Duration::from_millis(20), description, timeout, find)
}

/// Like [`until_some`], but waits for `step` between the calls of `find`.
pub fn poll_every<T>(
    step: Duration,
    description: &str,
    timeout: Duration,
    mut find: impl FnMut() -> Option<T>,
) -> T {
    let mut waited = Duration::ZERO;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(waited < timeout, "timed out after {timeout:?} waiting until {description}");
        wait(step);
        waited += step;
    }
}
