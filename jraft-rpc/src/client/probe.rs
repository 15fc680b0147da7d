//! Finds out whether a process has ended: its machine refuses new connections then.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use tokio::io::AsyncReadExt;

use super::connection::Shared;

/// When the connection was tried that the machine has refused. It is a new one: those that carry calls may be between two attempts.
///
/// A process that ends closes its connections before its port. In between, the system still accepts a connection, and ends it together with
/// the port. So a connection that ends says nothing, and the next one is tried. One that lasts was accepted by a living process.
pub(super) async fn refusal(shared: Arc<Shared>, to: Endpoint) -> Option<MonoTime> {
    let timeout = shared.env.sleep(PROBE_TIMEOUT);
    let refused = async {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            let attempted_at = shared.env.clock.now();
            match shared.net.connect(&to).await {
                Ok(mut stream) => drop(stream.read(&mut [0]).await),
                Err(error) => {
                    return (error.kind() == ErrorKind::ConnectionRefused).then_some(attempted_at);
                }
            }
            shared.env.sleep(delay).await;
            delay = (delay * 2).min(MAX_RETRY_DELAY);
        }
    };
    tokio::select! {
        biased;
        refused = refused => refused,
        () = timeout => None,
    }
}

/// How long a refusal may take.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two connections; it doubles.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
/// See [`MIN_RETRY_DELAY`].
const MAX_RETRY_DELAY: Duration = Duration::from_millis(16);
