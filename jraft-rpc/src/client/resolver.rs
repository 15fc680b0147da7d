//! Resolves the host name of an endpoint, and tolerates slow or failing DNS.
//!
//! Every connection attempt looks up the name, because a member's address can change when it
//! restarts. A lookup that outlasts the attempt keeps running, and a later attempt uses its result.
//! Until then, attempts use the last addresses that were found.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, Env};
use parking_lot::Mutex;

use crate::io::Net;

/// How long to wait for a lookup if there are earlier addresses to fall back on.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs the DNS lookups of one connection. Only that connection's task uses the resolver.
#[derive(Default)]
pub(super) struct Resolver {
    /// The result of the last successful lookup. The connections to an endpoint share it.
    last_addresses: Arc<Mutex<Vec<SocketAddr>>>,
    lookup: Mutex<Option<BoxFuture<'static, io::Result<Vec<SocketAddr>>>>>,
}

impl Resolver {
    /// Creates the resolver of another connection to the same endpoint.
    pub(super) fn sibling(&self) -> Self {
        Self { last_addresses: Arc::clone(&self.last_addresses), lookup: Mutex::default() }
    }

    /// Returns the last addresses that were found. Empty if there are none, or if the endpoint
    /// needs no lookup.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.last_addresses.lock().clone()
    }

    /// Updates [`Self::addresses`]. Waits for at most `timeout`, and for less if addresses are
    /// already known.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call continues the lookup.
    pub(super) async fn refresh(
        &self,
        env: &Env,
        net: &dyn Net,
        to: &Endpoint,
        timeout: Duration,
    ) -> Result<(), String> {
        // A lookup that has completed since the last call may be old, so start another one.
        drop(poll_fn(|context| Poll::Ready(self.poll_lookup(context))).await);
        self.lookup.lock().get_or_insert_with(|| net.addresses(to));
        let has_addresses = !self.last_addresses.lock().is_empty();
        let timeout = if has_addresses { timeout.min(REFRESH_TIMEOUT) } else { timeout };
        let problem = match env.timeout(timeout, poll_fn(|context| self.poll_lookup(context))).await
        {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => format!("failed: {error}"),
            None => format!("did not complete within {timeout:?}"),
        };
        Err(format!("DNS lookup of {} {problem}", to.host()))
    }

    /// Polls the current lookup, and stores its result. Is ready at once if there is no lookup.
    fn poll_lookup(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut lookup = self.lookup.lock();
        let Some(future) = lookup.as_mut() else { return Poll::Ready(Ok(())) };
        let result = ready!(future.as_mut().poll(context));
        *lookup = None;
        *self.last_addresses.lock() = result?;
        Poll::Ready(Ok(()))
    }
}
