//! The transport of a runtime, which all of its listeners and clients use. By default, that is
//! bolt, SOFAJRaft's RPC protocol, over TCP, with TLS if it is configured.

use std::sync::{Arc, Weak};
use std::time::Duration;

#[cfg(feature = "bolt")]
use jraft_rpc::Net;
#[cfg(feature = "bolt")]
use jraft_rpc::TcpNet;
use jraft_spi::env::Env;
use jraft_spi::identity::Identity;
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory};
use jraft_spi::{Endpoint, OptionError, RpcProtocol, RuntimeOptions};

#[cfg(feature = "bolt")]
use super::exposure::Exposure;
use crate::memory::Network;
use crate::node::EventLoop;
use crate::service::error::StartError;
use crate::status::process::Openness;
use crate::sync::Mutex;

/// How the messages of a runtime travel.
pub(in crate::service) enum Transport {
    /// Over byte streams, in the protocol that the option `rpc_protocol` selects.
    #[cfg(feature = "bolt")]
    Streams(Arc<dyn Net>),
    Memory(Network),
    /// Through a test's or a simulator's own RPC layer.
    Factory(Arc<dyn RaftRpcFactory>),
}

/// The network settings of a `RuntimeBuilder`.
#[derive(Default)]
pub(in crate::service) struct NetSettings {
    /// `None` selects TCP.
    pub(in crate::service) transport: Option<Transport>,
    #[cfg(feature = "tls")]
    pub(in crate::service) tls: Option<jraft_rpc::TlsFiles>,
    pub(in crate::service) is_insecure: bool,
}

impl NetSettings {
    fn check_protocol(&self, protocol: RpcProtocol) -> Result<(), StartError> {
        if protocol == RpcProtocol::Bolt {
            return Ok(());
        }
        if !cfg!(feature = "grpc") {
            return Err(StartError::Options(OptionError::BadValue {
                name: "rpc_protocol".to_owned(),
                value: protocol.to_string(),
                expected: "`bolt`, because this program was built without the Cargo feature `grpc`"
                    .to_owned(),
            }));
        }
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            let message = "gRPC has no TLS, as in SOFAJRaft: use bolt, or remove the certificate";
            return Err(StartError::Tls(message.to_owned()));
        }
        Ok(())
    }

    pub(in crate::service) fn build(
        self,
        loops: Vec<Env>,
        options: &RuntimeOptions,
    ) -> Result<SharedNet, StartError> {
        self.check_protocol(options.rpc_protocol)?;
        // These are unused without the features `tls` and `bolt`.
        let _ = (&loops, self.is_insecure);
        #[cfg(feature = "bolt")]
        let is_tcp = self.transport.is_none();
        #[cfg(feature = "bolt")]
        let transport = self.transport.unwrap_or_else(|| Transport::Streams(Arc::new(TcpNet)));
        #[cfg(not(feature = "bolt"))]
        let transport = (self.transport)
            .ok_or(StartError::Missing { missing: "a transport", call: "in_memory" })?;
        #[cfg(feature = "tls")]
        let tls = match (self.tls, &transport) {
            (None, _) => None,
            (Some(files), Transport::Streams(net)) => {
                let tls = jraft_rpc::internal::TlsNet::new(&loops[0], Arc::clone(net), files);
                Some(tls.map_err(|error| StartError::Tls(error.to_string()))?)
            }
            (Some(_), _) => {
                return Err(StartError::Tls("an in-memory network cannot use TLS".to_owned()));
            }
        };
        Ok(SharedNet {
            transport,
            #[cfg(feature = "bolt")]
            is_tcp,
            #[cfg(feature = "bolt")]
            options: options.clone(),
            #[cfg(feature = "bolt")]
            loops,
            #[cfg(feature = "bolt")]
            exposure: Arc::new(Exposure {
                is_insecure: self.is_insecure,
                #[cfg(feature = "tls")]
                tls: tls.clone(),
                ..Exposure::default()
            }),
            #[cfg(feature = "tls")]
            tls,
            #[cfg(feature = "tls")]
            member_hosts: Mutex::default(),
            #[cfg(feature = "bolt")]
            observed_addrs: jraft_rpc::internal::ObservedAddrs::default(),
            #[cfg(feature = "bolt")]
            member_names: jraft_rpc::internal::MemberNames::default(),
            member_clients: Mutex::default(),
        })
    }
}

/// The network of a runtime.
pub(in crate::service) struct SharedNet {
    transport: Transport,
    #[cfg(feature = "bolt")]
    is_tcp: bool,
    #[cfg(feature = "bolt")]
    options: RuntimeOptions,
    #[cfg(feature = "bolt")]
    loops: Vec<Env>,
    #[cfg(feature = "bolt")]
    pub(super) exposure: Arc<Exposure>,
    #[cfg(feature = "tls")]
    pub(in crate::service) tls: Option<jraft_rpc::internal::TlsNet>,
    /// The hosts for which the TLS settings were checked, so that many groups warn only once.
    #[cfg(feature = "tls")]
    member_hosts: Mutex<std::collections::BTreeSet<String>>,
    /// The source addresses of recent vote requests, used to reach members whose DNS records are
    /// stale.
    #[cfg(feature = "bolt")]
    observed_addrs: jraft_rpc::internal::ObservedAddrs,
    #[cfg(feature = "bolt")]
    pub(super) member_names: jraft_rpc::internal::MemberNames,
    /// The clients of the nodes. Each closes its connections when its last node is dropped.
    member_clients: Mutex<Vec<(ClientKey, Weak<dyn RaftClientService>)>>,
}

/// What nodes must have in common to share a client.
#[derive(PartialEq, Eq)]
struct ClientKey {
    /// The memory address of their event loop.
    event_loop: usize,
    /// Their own endpoint. A peer infers from a closed connection that the endpoint may be gone.
    endpoint: Endpoint,
}

impl SharedNet {
    /// Returns the factory for the clients and listeners that run on the event loop of `env`.
    pub(in crate::service) fn factory(&self, env: &Env) -> Arc<dyn RaftRpcFactory> {
        match &self.transport {
            #[cfg(feature = "bolt")]
            Transport::Streams(net) => {
                let net = Arc::clone(net);
                #[cfg(feature = "tls")]
                let net = self.tls.clone().map_or(net, |tls| Arc::new(tls));
                let bolt = jraft_rpc::internal::BoltRpcFactory::new(
                    env.clone(),
                    net,
                    self.options.clone(),
                );
                let exposure = Arc::clone(&self.exposure);
                let log = env.log.clone();
                let bolt = bolt.with_port_check(Arc::new(move |port| exposure.admit(port, &log)));
                let bolt = bolt.with_observed_addrs(&self.observed_addrs);
                Arc::new(bolt.with_member_names(&self.member_names).with_loops(&self.loops))
            }
            Transport::Memory(network) => network.factory(env),
            Transport::Factory(factory) => Arc::clone(factory),
        }
    }

    /// Fails if a Raft port at `endpoint` would be open to anyone.
    #[cfg(feature = "bolt")]
    pub(in crate::service) async fn check_exposure(
        &self,
        endpoint: &Endpoint,
    ) -> Result<(), jraft_spi::rpc::RpcError> {
        if !self.is_tcp {
            return Ok(());
        }
        let has_tls = self.own_identity().is_some();
        self.exposure.check_address(endpoint, has_tls).await.map_err(|advice| {
            jraft_spi::rpc::RpcError::Listen { endpoint: endpoint.clone(), reason: advice.into() }
        })
    }

    /// Returns the network for the application's own server: TCP, with the TLS of this runtime.
    #[cfg(feature = "bolt")]
    pub(in crate::service) fn for_application(&self) -> Arc<dyn Net> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return Arc::new(tls.for_ports(jraft_rpc::internal::PortKind::Application));
        }
        Arc::new(TcpNet)
    }

    pub(super) fn openness(&self) -> Option<Openness> {
        #[cfg(feature = "bolt")]
        return self.exposure.openness();
        #[cfg(not(feature = "bolt"))]
        None
    }

    pub(super) fn own_identity(&self) -> Option<Arc<Identity>> {
        #[cfg(feature = "tls")]
        return self.tls.as_ref().map(|tls| tls.own_identity());
        #[cfg(not(feature = "tls"))]
        None
    }

    pub(super) fn secret_ids(&self) -> Vec<String> {
        #[cfg(feature = "tls")]
        return self.tls.as_ref().map(|tls| tls.secret_ids()).unwrap_or_default();
        #[cfg(not(feature = "tls"))]
        Vec::new()
    }

    /// Returns when the certificate of this process expires, in Unix seconds.
    pub(super) fn certificate_expiry(&self) -> Option<u64> {
        #[cfg(feature = "tls")]
        return self.tls.as_ref().map(|tls| tls.expiry());
        #[cfg(not(feature = "tls"))]
        None
    }

    /// Returns for how long the certificate that expires first was issued.
    pub(super) fn certificate_lifetime(&self) -> Option<Duration> {
        #[cfg(feature = "tls")]
        return self.tls.as_ref().map(|tls| tls.lifetime());
        #[cfg(not(feature = "tls"))]
        None
    }

    /// Returns whether a listener has no address other than that of its members.
    pub(in crate::service) const fn is_in_memory(&self) -> bool {
        matches!(self.transport, Transport::Memory(_))
    }

    /// Returns the client for a node at `endpoint`. Sharing it lets the messages of all groups to
    /// one peer travel in the same socket writes.
    pub(in crate::service) fn member_client(
        &self,
        event_loop: &Arc<EventLoop>,
        endpoint: &Endpoint,
    ) -> Arc<dyn RaftClientService> {
        let key =
            ClientKey { event_loop: Arc::as_ptr(event_loop).addr(), endpoint: endpoint.clone() };
        let mut clients = self.member_clients.lock();
        clients.retain(|(_, client)| client.strong_count() > 0);
        let mut matching = clients.iter().filter(|(client_key, _)| *client_key == key);
        if let Some(client) = matching.find_map(|(_, client)| client.upgrade()) {
            return client;
        }
        let client = self.factory(&event_loop.env).member_client(endpoint);
        clients.push((key, Arc::downgrade(&client)));
        client
    }

    /// Registers the host of a local member, which renewed certificates must be valid for. Warns if
    /// the TLS settings are likely to be wrong for that member.
    #[cfg(feature = "tls")]
    pub(in crate::service) fn register_member_host(&self, host: &str, log: &slog::Logger) {
        if !self.member_hosts.lock().insert(host.to_owned()) {
            return;
        }
        if self.tls.as_ref().is_some_and(|tls| !tls.has_chosen_members()) {
            slog::warn!(
                log,
                "no member names are set (`TlsFiles::members` or `--member`): any client with a \
                 certificate signed by the CA can write to the Raft log"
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
}
