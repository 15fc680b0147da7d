//! Makes clients and ports that speak bolt (`BoltRaftRpcFactory`).

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserProcessors,
};
use jraft_spi::{Endpoint, RpcOptions};
use slog::{Logger, info, warn};

use crate::client::BoltClient;
use crate::io::{Accept, Net};
use crate::log_limit::LogLimit;
use crate::observed_addrs::ObservedAddrs;
use crate::server::{Context, Listener, PortLimits, PortMetrics, listen_error};

/// The bolt transport over some network.
#[derive(Clone)]
pub struct BoltRpcFactory {
    env: Env,
    net: Arc<dyn Net>,
    options: RpcOptions,
    observed_addrs: ObservedAddrs,
}

impl BoltRpcFactory {
    /// A transport whose tasks run on the loop of `env`.
    pub fn new(env: Env, net: Arc<dyn Net>, options: RpcOptions) -> Self {
        Self { env, net, options, observed_addrs: ObservedAddrs::default() }
    }

    /// Shares what is known of members with other transports of this process.
    #[doc(hidden)]
    #[must_use]
    pub fn with_observed_addrs(mut self, observed_addrs: &ObservedAddrs) -> Self {
        self.observed_addrs = observed_addrs.clone();
        self
    }
}

impl RaftRpcFactory for BoltRpcFactory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let env = self.env.clone();
        let net = Arc::clone(&self.net);
        Arc::new(BoltClient::new(env, net, self.options.clone(), self.observed_addrs.clone()))
    }

    fn listen(
        &self,
        at: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let env = self.env.clone();
        let options = self.options.clone();
        let at = at.clone();
        let observed_addrs = self.observed_addrs.clone();
        let opened = self.net.listen(&at);
        Box::pin(async move {
            let accept = opened.await.map_err(|error| listen_error(&at, &error))?;
            log_listen_addresses(&env.log, &at, &*accept);
            let limits = PortLimits::new(&options, accept.connection_limit());
            let context = Context {
                env,
                options,
                raft,
                user,
                acceptor: accept.acceptor(),
                observed_addrs,
                limits,
                metrics: PortMetrics::default(),
                log_limit: LogLimit::default(),
            };
            Ok(Box::new(Listener::start(&at, accept, context)) as Box<dyn RpcListener>)
        })
    }
}

/// Logs who can reach the port. Without TLS, those who can may do everything.
fn log_listen_addresses(log: &Logger, at: &Endpoint, accept: &dyn Accept) {
    let addresses = accept.addresses();
    let on: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let on = on.join(", ");
    if let Some(acceptor) = accept.acceptor() {
        return info!(log, "listens"; "on" => on, "with" => acceptor.describe_policy());
    }
    let Some(first) = addresses.first() else { return };
    let is_named = at.host().parse::<IpAddr>().is_err() && at.host() != "localhost";
    if first.ip().is_unspecified() {
        warn!(log, "listens on all addresses of this machine; who reaches the port can read and change the group"; "on" => on);
    } else if is_named && addresses.iter().all(|address| address.ip().is_loopback()) {
        warn!(log, "listens where no other machine reaches it: that is the address of its name here, in /etc/hosts perhaps. \
            `RaftGroupBuilder::listen` takes another one"; "name" => at.host(), "on" => on);
    } else {
        info!(log, "listens"; "on" => on);
    }
}

impl fmt::Debug for BoltRpcFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoltRpcFactory").field("options", &self.options).finish_non_exhaustive()
    }
}
