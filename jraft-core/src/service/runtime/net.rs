//! The network shared by a runtime's listeners and clients: TCP, with TLS if it is configured. The
//! `bolt` feature enables the built-in transport, which uses SOFAJRaft's RPC protocol.

use std::sync::{Arc, Weak};

#[cfg(feature = "bolt")]
use jraft_rpc::io::{Net, TcpNet};
use jraft_spi::env::Env;
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory};
use jraft_spi::{Endpoint, RpcOptions};

use crate::node::EventLoop;
use crate::service::error::StartError;
use crate::sync::Mutex;

/// The network settings of a `RuntimeBuilder`.
#[derive(Default)]
pub(in crate::service) struct NetSettings {
    /// The network to use instead of TCP. If TLS is configured, it runs on top of this network.
    #[cfg(feature = "bolt")]
    pub(in crate::service) base: Option<Arc<dyn Net>>,
    #[cfg(feature = "tls")]
    pub(in crate::service) tls: Option<jraft_rpc::io::tls::TlsFiles>,
}

impl NetSettings {
    pub(in crate::service) fn build(self, env: &Env) -> Result<SharedNet, StartError> {
        // `env` is unused without the `tls` feature.
        let _ = env;
        #[cfg(feature = "bolt")]
        let base = self.base.unwrap_or_else(|| Arc::new(TcpNet));
        Ok(SharedNet {
            #[cfg(feature = "tls")]
            tls: (self.tls)
                .map(|files| jraft_rpc::io::tls::TlsNet::new(env, Arc::clone(&base), files))
                .transpose()
                .map_err(|error| StartError::Tls(error.to_string()))?,
            #[cfg(feature = "tls")]
            member_hosts: Mutex::default(),
            #[cfg(feature = "bolt")]
            base,
            #[cfg(feature = "bolt")]
            observed_addrs: jraft_rpc::ObservedAddrs::default(),
            member_clients: Mutex::default(),
        })
    }
}

/// The network of a runtime.
pub(in crate::service) struct SharedNet {
    #[cfg(feature = "bolt")]
    base: Arc<dyn Net>,
    #[cfg(feature = "tls")]
    pub(in crate::service) tls: Option<jraft_rpc::io::tls::TlsNet>,
    /// The hosts for which the TLS settings were checked, so that many groups warn only once.
    #[cfg(feature = "tls")]
    member_hosts: Mutex<std::collections::BTreeSet<String>>,
    /// The source addresses of recent vote requests, used to reach members whose DNS records are
    /// stale.
    #[cfg(feature = "bolt")]
    observed_addrs: jraft_rpc::ObservedAddrs,
    /// The clients of the nodes. Each closes its connections when its last node is dropped.
    member_clients: Mutex<Vec<(ClientKey, Weak<dyn RaftClientService>)>>,
}

/// What nodes must have in common to share a client: the event loop (by address), their own
/// endpoint and the options. A peer infers from a closed connection that the endpoint may be gone.
type ClientKey = (usize, Endpoint, RpcOptions);

impl SharedNet {
    /// Returns the built-in client for a node at `endpoint`. Sharing it lets the messages of all
    /// groups to one peer travel in the same socket writes.
    pub(in crate::service) fn member_client(
        &self,
        event_loop: &Arc<EventLoop>,
        endpoint: &Endpoint,
        options: &RpcOptions,
    ) -> Option<Arc<dyn RaftClientService>> {
        let key = (Arc::as_ptr(event_loop).addr(), endpoint.clone(), options.clone());
        let mut clients = self.member_clients.lock();
        clients.retain(|(_, client)| client.strong_count() > 0);
        let mut matching = clients.iter().filter(|(other, _)| *other == key);
        matching.find_map(|(_, client)| client.upgrade()).or_else(|| {
            let client = self.default_transport(&event_loop.env, options)?.client();
            clients.push((key, Arc::downgrade(&client)));
            Some(client)
        })
    }

    /// Registers the host of a local member, which renewed certificates must be valid for. Warns if
    /// the TLS settings are likely to be wrong for that member.
    #[cfg(feature = "tls")]
    pub(in crate::service) fn register_member_host(&self, host: &str, log: &slog::Logger) {
        if !self.member_hosts.lock().insert(host.to_owned()) {
            return;
        }
        // `lists_members` returns whether `TlsFiles::members` is set.
        if self.tls.as_ref().is_some_and(|tls| !tls.lists_members()) {
            slog::warn!(
                log,
                "`TlsFiles::members` is not set: any client with a certificate signed by \
                 the CA can write to the Raft log"
            );
        }
        // `register_host` returns the name that peers expect, if the local certificate lacks it.
        if let Some(name) = self.tls.as_ref().and_then(|tls| tls.register_host(host)) {
            slog::warn!(
                log,
                "other members will reject connections to this process: its certificate has \
                 no subjectAltName {}",
                name
            );
        }
    }

    #[cfg(not(feature = "tls"))]
    pub(in crate::service) fn register_member_host(&self, _: &str, _: &slog::Logger) {}

    /// Returns the default transport.
    #[cfg(feature = "bolt")]
    pub(in crate::service) fn default_transport(
        &self,
        env: &Env,
        options: &RpcOptions,
    ) -> Option<Arc<dyn RaftRpcFactory>> {
        let net = Arc::clone(&self.base);
        #[cfg(feature = "tls")]
        let net = match &self.tls {
            Some(tls) => Arc::new(tls.clone()),
            None => net,
        };
        let factory = jraft_rpc::BoltRpcFactory::new(env.clone(), net, options.clone());
        Some(Arc::new(factory.with_observed_addrs(&self.observed_addrs)))
    }

    /// Returns `None`: no transport is compiled in.
    #[cfg(not(feature = "bolt"))]
    pub(in crate::service) fn default_transport(
        &self,
        _: &Env,
        _: &RpcOptions,
    ) -> Option<Arc<dyn RaftRpcFactory>> {
        None
    }
}
