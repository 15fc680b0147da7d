//! The network shared by a runtime's listeners and clients: TCP, with TLS if it is configured. The
//! `bolt` feature enables the built-in transport, which uses SOFAJRaft's RPC protocol.

use std::sync::Arc;

#[cfg(feature = "bolt")]
use jraft_rpc::io::{Net, TcpNet};
use jraft_spi::RpcOptions;
use jraft_spi::env::Env;
use jraft_spi::rpc::RaftRpcFactory;

use crate::service::error::StartError;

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
            #[cfg(feature = "bolt")]
            base,
            #[cfg(feature = "bolt")]
            observed_addrs: jraft_rpc::ObservedAddrs::default(),
        })
    }
}

/// The network of a runtime.
pub(in crate::service) struct SharedNet {
    #[cfg(feature = "bolt")]
    base: Arc<dyn Net>,
    #[cfg(feature = "tls")]
    pub(in crate::service) tls: Option<jraft_rpc::io::tls::TlsNet>,
    /// The source addresses of recent vote requests, used to reach members whose DNS records are
    /// stale.
    #[cfg(feature = "bolt")]
    observed_addrs: jraft_rpc::ObservedAddrs,
}

impl SharedNet {
    /// Registers the host of a local member, which renewed certificates must be valid for. Warns if
    /// the TLS settings are likely to be wrong for that member.
    #[cfg(feature = "tls")]
    pub(in crate::service) fn register_member_host(&self, host: &str, log: &slog::Logger) {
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
