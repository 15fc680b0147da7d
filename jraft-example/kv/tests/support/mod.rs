//! Starts, inspects and disturbs clusters of real processes. Every helper panics on failure.

pub(crate) mod client;
mod cluster;
mod load;
mod machine;
mod status;

use std::fmt::Display;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(crate) use self::cluster::{Cluster, EXCLUSIVE};
pub(crate) use self::load::Load;
pub(crate) use self::machine::Machine;

/// How long a test waits for a condition. Only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `serve` with which logs are compacted so often that new and lagging replicas need
/// snapshots.
pub(crate) const SMALL_LOG: &[&str] =
    &["--set", "snapshot_log_bytes=4096", "--set", "log_retention_bytes=0"];

/// Returns a command that runs `jraft-kv`.
pub(crate) fn program() -> Command {
    let path = std::env::var_os("JRAFT_KV_BIN");
    let mut command = Command::new(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_jraft-kv").into()));
    command.env_remove("JRAFT_KV_PASSWORD_FILE");
    command
}

/// Returns whether [`program`] is optimized. `JRAFT_KV_BIN` must name a release build.
pub(crate) fn is_release_build() -> bool {
    !cfg!(debug_assertions) || std::env::var_os("JRAFT_KV_BIN").is_some()
}

/// Polls until `poll` succeeds. After [`TIMEOUT`], panics with its last error.
#[track_caller]
pub(crate) fn wait_for<T, E: Display>(what: &str, mut poll: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match poll() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "timeout waiting for {what}: {error}"),
        }
        sleep(Duration::from_millis(50));
    }
}

/// Polls until `condition` holds. Panics after [`TIMEOUT`].
#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()).ok_or("the condition is false"));
}

/// Opens a plain connection, on which a command fails after `timeout`.
pub(crate) fn connect(address: &str, timeout: Duration) -> redis::RedisResult<redis::Connection> {
    let client = redis::Client::open(format!("redis://{address}"))?;
    let connection = client.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout))?;
    Ok(connection)
}
