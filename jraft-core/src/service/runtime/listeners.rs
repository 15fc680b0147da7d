//! The listeners of a runtime. Nodes with the same address share one.

use std::collections::BTreeMap;
use std::sync::Arc;

use jraft_spi::Endpoint;
use jraft_spi::rpc::{
    RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserProcessor, UserProcessors,
};
use jraft_spi::stats::PortStats;
use tokio::sync::Mutex;

use crate::memory::Network;
use crate::node::NodeManager;
use crate::service::admin::processors::admin_processors;
use crate::service::error::StartError;
use crate::service::processors::Registry;

/// The open listeners by address, and the nodes that they serve.
pub(in crate::service) struct Listeners {
    ports: Mutex<BTreeMap<Endpoint, Port>>,
    manager: Arc<NodeManager>,
}

struct Port {
    transport: Transport,
    users: usize,
    registry: Arc<Registry>,
    listener: Box<dyn RpcListener>,
}

/// Identifies a node's transport. Nodes that share a listener must use the same one.
///
/// Transports are compared by pointer. Holding a reference prevents the address from being reused.
pub(in crate::service) enum Transport {
    /// The bolt transport.
    BuiltIn,
    Memory(Network),
    Custom(Arc<dyn RaftRpcFactory>),
}

impl Transport {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::BuiltIn, Self::BuiltIn) => true,
            (Self::Memory(one), Self::Memory(other)) => one.ptr_eq(other),
            (Self::Custom(one), Self::Custom(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

/// A node's reference to a shared listener, with the request names that it registered.
pub(in crate::service) struct ListenerLease {
    pub(in crate::service) at: Endpoint,
    names: Vec<String>,
}

impl Listeners {
    pub(in crate::service) fn new(manager: Arc<NodeManager>) -> Self {
        Self { ports: Mutex::default(), manager }
    }

    /// Registers the processors and then opens the listener if needed, so no request arrives before
    /// its processor.
    pub(in crate::service) async fn join(
        &self,
        (transport, factory): (Transport, &dyn RaftRpcFactory),
        at: &Endpoint,
        processors: &[Arc<dyn UserProcessor>],
    ) -> Result<ListenerLease, StartError> {
        let names = processors.iter().map(|one| one.request_name().to_owned()).collect();
        let duplicate = |name| StartError::Duplicate(format!("the request name {name}"));
        let mut ports = self.ports.lock().await;
        if let Some(port) = ports.get_mut(at) {
            if !port.transport.is(&transport) {
                let reason = "another node of this runtime listens on this address with a different transport".to_owned();
                return Err(RpcError::Listen { endpoint: at.clone(), reason }.into());
            }
            port.registry.add(processors).map_err(duplicate)?;
            port.users += 1;
        } else {
            let registry = Arc::new(Registry::default());
            let admin = admin_processors(&self.manager);
            registry.add(&[&admin, processors].concat()).map_err(duplicate)?;
            let raft = Arc::clone(&self.manager) as Arc<dyn RaftServerService>;
            let users = Arc::clone(&registry) as Arc<dyn UserProcessors>;
            let listener = factory.listen(at, raft, users).await?;
            ports.insert(at.clone(), Port { transport, users: 1, registry, listener });
        }
        Ok(ListenerLease { at: at.clone(), names })
    }

    /// Returns the statistics of each listener. Empty while one is being opened or closed.
    pub(super) fn stats(&self) -> Vec<(Endpoint, PortStats)> {
        let Ok(ports) = self.ports.try_lock() else { return Vec::new() };
        ports.iter().map(|(at, port)| (at.clone(), port.listener.stats())).collect()
    }

    /// Unregisters a node's processors, and closes the listener if it was the last user.
    pub(in crate::service) async fn leave(&self, share: ListenerLease) {
        let mut ports = self.ports.lock().await;
        let Some(port) = ports.get_mut(&share.at) else { return };
        port.registry.remove(&share.names);
        port.users -= 1;
        if port.users == 0
            && let Some(port) = ports.remove(&share.at)
        {
            port.listener.close().await;
        }
    }
}
