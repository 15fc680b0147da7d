//! The factory for clients and servers of Bolt, the RPC protocol that SOFAJRaft uses. Corresponds
//! to SOFAJRaft's `BoltRaftRpcFactory`.

use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, io};

use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::log_limit::LogLimit;
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserProcessors,
};
use jraft_spi::{Endpoint, RuntimeOptions};
use slog::{Logger, info, warn};

use crate::client::BoltClient;
use crate::io::{Accept, Net};
use crate::member_names::MemberNames;
use crate::observed_addrs::ObservedAddrs;
use crate::server::{Context, Listener, PortLimits, PortMetrics, listen_error};

/// A [`RaftRpcFactory`] that creates Bolt clients and servers on a [`Net`].
#[derive(Clone)]
pub struct BoltRpcFactory {
    env: Env,
    /// The event loops that serve incoming connections. Never empty.
    loops: Vec<Env>,
    net: Arc<dyn Net>,
    options: RuntimeOptions,
    observed_addrs: ObservedAddrs,
    member_names: MemberNames,
    check_port: PortCheck,
}

/// Decides whether a port that was just bound may accept connections.
pub type PortCheck = Arc<dyn Fn(&dyn Accept) -> io::Result<()> + Send + Sync>;

impl BoltRpcFactory {
    /// Creates a factory whose clients and servers run on the event loop of `env`.
    pub fn new(env: Env, net: Arc<dyn Net>, options: RuntimeOptions) -> Self {
        Self {
            loops: vec![env.clone()],
            env,
            net,
            options,
            observed_addrs: ObservedAddrs::default(),
            member_names: MemberNames::default(),
            check_port: Arc::new(|_| Ok(())),
        }
    }

    /// Makes servers fail to start unless their port passes `check`.
    #[must_use]
    pub fn with_port_check(mut self, check: PortCheck) -> Self {
        self.check_port = check;
        self
    }

    /// Makes the factory share `observed_addrs` with the other factories of the process. Each
    /// server stores the source addresses of vote requests there, and clients use those addresses
    /// to reach members whose DNS records are stale.
    #[doc(hidden)]
    #[must_use]
    pub fn with_observed_addrs(mut self, observed_addrs: &ObservedAddrs) -> Self {
        self.observed_addrs = observed_addrs.clone();
        self
    }

    /// Makes the factory share `member_names` with the other factories of the process.
    #[must_use]
    pub fn with_member_names(mut self, member_names: &MemberNames) -> Self {
        self.member_names = member_names.clone();
        self
    }

    /// Makes servers spread their connections over `loops`, which must not be empty.
    #[doc(hidden)]
    #[must_use]
    pub fn with_loops(mut self, loops: &[Env]) -> Self {
        self.loops = loops.to_vec();
        self
    }

    fn new_client(&self, calls_only_members: bool) -> Arc<dyn RaftClientService> {
        let Self { env, net, options, observed_addrs, member_names, .. } = self.clone();
        Arc::new(BoltClient::new(
            env,
            net,
            options,
            observed_addrs,
            member_names,
            calls_only_members,
        ))
    }
}

impl RaftRpcFactory for BoltRpcFactory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        self.new_client(/* calls_only_members */ false)
    }

    fn member_client(&self, name: &Endpoint) -> Arc<dyn RaftClientService> {
        self.member_names.add_local(name);
        self.new_client(/* calls_only_members */ true)
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        processors: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let env = self.env.clone();
        let loops = self.loops.clone();
        let options = self.options.clone();
        let endpoint = endpoint.clone();
        let observed_addrs = self.observed_addrs.clone();
        let member_names = self.member_names.clone();
        let listen_future = self.net.listen(&endpoint);
        let check_port = Arc::clone(&self.check_port);
        Box::pin(async move {
            let socket = listen_future.await.and_then(|port| check_port(&*port).map(|()| port));
            let socket = socket.map_err(|error| listen_error(&endpoint, &error))?;
            log_listen_addresses(&env.log, &endpoint, &*socket);
            let limits = PortLimits::new(&options, socket.connection_limit());
            let context = Context {
                env,
                loops,
                options,
                raft,
                processors,
                // `Some` if the socket uses TLS.
                acceptor: socket.acceptor(),
                observed_addrs,
                member_names,
                limits,
                metrics: PortMetrics::default(),
                log_limit: LogLimit::default(),
            };
            Ok(Box::new(Listener::start(&endpoint, socket, context)) as Box<dyn RpcListener>)
        })
    }
}

/// Logs the listening addresses, and warns about those that are likely to be unreachable.
fn log_listen_addresses(log: &Logger, endpoint: &Endpoint, socket: &dyn Accept) {
    let addresses = socket.addresses();
    let address_list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let address_list = address_list.join(", ");
    let has_host_name =
        endpoint.host().parse::<IpAddr>().is_err() && endpoint.host() != "localhost";
    let is_loopback_only =
        !addresses.is_empty() && addresses.iter().all(|address| address.ip().is_loopback());
    if has_host_name && is_loopback_only {
        warn!(log, "listening on loopback only, so other hosts cannot connect; check the host \
            name in /etc/hosts, or set `RaftGroupBuilder::listen`";
            "name" => endpoint.host(), "addresses" => &address_list);
    }
    if let Some(tls_acceptor) = socket.acceptor() {
        info!(log, "listening";
            "addresses" => address_list, "policy" => tls_acceptor.describe_policy());
    } else if !addresses.is_empty() {
        info!(log, "listening"; "addresses" => address_list);
    }
}

impl fmt::Debug for BoltRpcFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoltRpcFactory").field("options", &self.options).finish_non_exhaustive()
    }
}
