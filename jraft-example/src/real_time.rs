//! The real clock, tasks, signals and randomness for this crate. Code in `jraft-core` gets these
//! from its `Env` instead, so that it can be simulated.
#![expect(
    clippy::disallowed_methods,
    reason = "the lint is for node code; binaries use the real clock"
)]

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use tokio::task::JoinHandle;
pub use tokio::time::Instant;

/// Returns the current time.
pub fn now() -> Instant {
    Instant::now()
}

/// Sleeps for `duration`.
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Awaits `future`. If it does not complete within `duration`, drops it and returns `None`.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(duration, future).await.ok()
}

/// Spawns a task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// Spawns a detached thread.
///
/// # Errors
/// Returns an error if the operating system cannot create the thread.
pub fn spawn_thread(name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(|_| ())
}

/// Returns a random number derived from the standard library's hash seeds.
pub fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// The exit code after an interrupt. By shell convention, it is 128 plus the number of SIGINT.
pub const INTERRUPTED: u8 = 130;

/// Like [`jraft_core::shutdown_signal`], but SIGHUP always counts, so that a demo cleans up.
///
/// The handlers are installed by this call, not on the first poll, so an early signal does not kill
/// the process.
///
/// # Errors
/// Returns an error if a handler cannot be installed.
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = &'static str>> {
    let shutdown = jraft_core::shutdown_signal()?;
    let hang_up = crate::platform::hang_up()?;
    Ok(async move {
        tokio::select! {
            name = shutdown => name,
            _ = hang_up => "SIGHUP",
        }
    })
}
