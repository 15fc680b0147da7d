//! Time, tasks and random numbers of a real process, for the rest of this package. The library itself uses its `Env`.
#![expect(
    clippy::disallowed_methods,
    reason = "programs use the real clock; the ban is for the code of nodes"
)]

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use tokio::task::JoinHandle;
pub use tokio::time::Instant;

/// Now.
pub fn now() -> Instant {
    Instant::now()
}

/// Waits.
pub async fn sleep(wait: Duration) {
    tokio::time::sleep(wait).await;
}

/// Waits for `future`, but no longer than `limit`; then it is dropped.
pub async fn within<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(timeout, future).await.ok()
}

/// Starts a task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Starts a thread, which ends with the process.
pub fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(|_| ())
}

/// An unpredictable number, different in each process: the standard library's own source of seeds.
pub fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Resolves when the process is told to end: by Ctrl-C, SIGTERM, or the end of its terminal.
///
/// Listens from the call on, not from the first poll: until then such a signal ends the process as it stands.
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = &'static str>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => "Ctrl-C",
            _ = terminate.recv() => "SIGTERM",
            _ = hang_up.recv() => "SIGHUP",
        }
    })
}
