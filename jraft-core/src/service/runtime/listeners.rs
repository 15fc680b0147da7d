//! The RPC listeners of a runtime. Nodes with the same address share a listener.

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

/// An open listener, with the request processors of the nodes that share it.
struct Port {
    transport: Transport,
    node_count: usize,
    registry: Arc<Registry>,
    listener: Box<dyn RpcListener>,
}

/// Identifies a node's transport. Nodes that share a listener must use the same transport.
///
/// Transports are compared by pointer. Each variant keeps its transport alive, so that another
/// transport cannot be allocated at the same memory address.
pub(in crate::service) enum Transport {
    /// The default transport, which implements Bolt, the RPC protocol of SOFAJRaft.
    BuiltIn,
    Memory(Network),
    Custom(Arc<dyn RaftRpcFactory>),
}

impl Transport {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::BuiltIn, Self::BuiltIn) => true,
            (Self::Memory(a), Self::Memory(b)) => a.ptr_eq(b),
            (Self::Custom(a), Self::Custom(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }
}

/// A node's reference to a shared listener. It lists the node's request processors by request name,
/// which [`Listeners::release`] needs to unregister them.
pub(in crate::service) struct ListenerRegistration {
    pub(in crate::service) endpoint: Endpoint,
    request_names: Vec<String>,
    registry: Arc<Registry>,
}

impl ListenerRegistration {
    /// Registers another processor of the node.
    #[cfg_attr(not(feature = "app"), expect(dead_code, reason = "only `serve` calls this"))]
    pub(in crate::service) fn add(
        &mut self,
        processor: Arc<dyn UserProcessor>,
    ) -> Result<(), StartError> {
        let name = processor.request_name().to_owned();
        self.registry.add(&[processor]).map_err(duplicate_error)?;
        self.request_names.push(name);
        Ok(())
    }
}

fn duplicate_error(name: String) -> StartError {
    StartError::Duplicate(format!("the request name {name}"))
}

impl Listeners {
    pub(in crate::service) fn new(manager: Arc<NodeManager>) -> Self {
        Self { ports: Mutex::default(), manager }
    }

    /// Adds a node to the listener at `endpoint`, and opens the listener if this is its first node.
    /// The node's request processors are registered before the listener opens, so that no request
    /// arrives without a processor to handle it.
    pub(in crate::service) async fn join(
        &self,
        (transport, factory): (Transport, &dyn RaftRpcFactory),
        endpoint: &Endpoint,
        processors: &[Arc<dyn UserProcessor>],
    ) -> Result<ListenerRegistration, StartError> {
        let request_names =
            processors.iter().map(|processor| processor.request_name().to_owned()).collect();
        let mut ports = self.ports.lock().await;
        if let Some(port) = ports.get_mut(endpoint) {
            if !port.transport.is_same(&transport) {
                let reason = "another node of this runtime listens on this address with a different transport".to_owned();
                return Err(RpcError::Listen { endpoint: endpoint.clone(), reason }.into());
            }
            port.registry.add(processors).map_err(duplicate_error)?;
            port.node_count += 1;
        } else {
            let registry = Arc::new(Registry::default());
            let admin = admin_processors(&self.manager);
            registry.add(&[&admin, processors].concat()).map_err(duplicate_error)?;
            let raft = Arc::clone(&self.manager) as Arc<dyn RaftServerService>;
            let user_processors = Arc::clone(&registry) as Arc<dyn UserProcessors>;
            let listener = factory.listen(endpoint, raft, user_processors).await?;
            ports.insert(endpoint.clone(), Port { transport, node_count: 1, registry, listener });
        }
        let registry = Arc::clone(&ports[endpoint].registry);
        Ok(ListenerRegistration { endpoint: endpoint.clone(), request_names, registry })
    }

    /// Returns the statistics of each listener, or an empty list while a listener is opening or
    /// closing.
    pub(super) fn stats(&self) -> Vec<(Endpoint, PortStats)> {
        let Ok(ports) = self.ports.try_lock() else { return Vec::new() };
        ports.iter().map(|(endpoint, port)| (endpoint.clone(), port.listener.stats())).collect()
    }

    /// Unregisters a node's processors, and closes the listener if no other node uses it.
    pub(in crate::service) async fn release(&self, registration: ListenerRegistration) {
        let mut ports = self.ports.lock().await;
        let Some(port) = ports.get_mut(&registration.endpoint) else { return };
        port.registry.remove(&registration.request_names);
        port.node_count -= 1;
        if port.node_count == 0
            && let Some(port) = ports.remove(&registration.endpoint)
        {
            port.listener.close().await;
        }
    }
}
