//! Detects that a process has exited, by checking whether its host refuses new connections.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use tokio::io::AsyncReadExt;

use super::connection::Shared;

/// Connects to `to` until an attempt is refused, and returns the time at which that attempt
/// started. Returns `None` after [`PROBE_TIMEOUT`].
///
/// The probe opens its own connections, because the client's regular connection may be waiting to
/// reconnect.
///
/// An exiting process closes its connections before its listening socket. In between, the kernel
/// still accepts new connections. It then resets them, or occasionally drops them without a reset.
/// Any result other than a refusal is therefore inconclusive, and the probe retries.
pub(super) async fn detect_closed_port(shared: Arc<Shared>, to: Endpoint) -> Option<MonoTime> {
    let timeout = shared.env.sleep(PROBE_TIMEOUT);
    let probe = async {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            let attempted_at = shared.env.clock.now();
            match shared.net.connect(&to).await {
                Ok(mut stream) => tokio::select! {
                    biased;
                    _ = stream.read_u8() => {}
                    () = shared.env.sleep(RESET_TIMEOUT) => {}
                },
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => return attempted_at,
                Err(_) => {}
            }
            shared.env.sleep(delay).await;
            delay = (delay * 2).min(MAX_RETRY_DELAY);
        }
    };
    tokio::select! {
        biased;
        refused_at = probe => Some(refused_at),
        () = timeout => None,
    }
}

/// Timeout for the entire probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an attempt waits for the reset of a connection that was accepted.
const RESET_TIMEOUT: Duration = Duration::from_millis(50);
/// Initial delay between attempts. It doubles after each one.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(16);
