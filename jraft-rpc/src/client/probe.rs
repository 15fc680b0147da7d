//! Detects that a process has exited, by checking whether its host refuses new connections.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use tokio::io::{copy, sink};

use super::connection::Shared;

/// Connects to `to` until an attempt is refused, and returns the time at which that attempt
/// started. Returns `None` after [`PROBE_TIMEOUT`].
///
/// The probe opens its own connections, because the client's regular connection may be waiting to
/// reconnect.
///
/// An exiting process closes its connections before its listening socket. In between, the kernel
/// still accepts new connections and then resets them. Any result other than a refusal is therefore
/// inconclusive, and the probe retries. If a connection stays open, the process is alive, and the
/// probe times out.
///
/// If the listening socket closes during a handshake, the kernel may drop that connection without a
/// reset. A second series of attempts therefore starts after [`HEDGE_DELAY`]. The first continues,
/// because the round trip may take longer.
pub(super) async fn detect_closed_port(shared: Arc<Shared>, to: Endpoint) -> Option<MonoTime> {
    let timeout = shared.env.sleep(PROBE_TIMEOUT);
    let hedged_probe = async {
        shared.env.sleep(HEDGE_DELAY).await;
        connect_until_refused(&shared, &to).await
    };
    tokio::select! {
        biased;
        refused_at = connect_until_refused(&shared, &to) => Some(refused_at),
        refused_at = hedged_probe => Some(refused_at),
        () = timeout => None,
    }
}

async fn connect_until_refused(shared: &Shared, to: &Endpoint) -> MonoTime {
    let mut delay = MIN_RETRY_DELAY;
    loop {
        let attempted_at = shared.env.clock.now();
        match shared.net.connect(to).await {
            // If the connection is accepted, wait until the peer closes it. A gRPC server first
            // sends its settings.
            Ok(mut stream) => drop(copy(&mut stream, &mut sink()).await),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => return attempted_at,
            Err(_) => {}
        }
        shared.env.sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
}

/// Timeout for the entire probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const HEDGE_DELAY: Duration = Duration::from_millis(50);
/// Initial delay between attempts. It doubles after each one.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(16);
