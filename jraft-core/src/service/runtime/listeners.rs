//! The RPC listeners of a runtime. Nodes with the same address share a listener.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};

use jraft_spi::Endpoint;
use jraft_spi::rpc::{
    RaftRpcFactory, RaftServerService, RpcListener, UserProcessor, UserProcessors,
};
use jraft_spi::stats::PortStats;
use tokio::sync::Mutex;

use crate::node::{Node, NodeManager};
use crate::service::admin::archive::ArchiveProcessor;
use crate::service::admin::backup::BackupProcessor;
use crate::service::admin::records::RecordsProcessor;
use crate::service::admin::reports::{PortNodes, ReadProcess};
use crate::service::error::StartError;
use crate::service::processors::Registry;
use crate::service::seeds;

/// The open listeners by address, and the nodes that they serve.
pub(in crate::service) struct Listeners {
    ports: Mutex<BTreeMap<Endpoint, Port>>,
    manager: Arc<NodeManager>,
    read_process: ReadProcess,
    /// The processors of `Runtime::on_request`, which every port serves.
    shared: Arc<Registry>,
    /// The registry of each port, for callers that cannot wait for `ports`.
    registries: crate::sync::Mutex<Vec<Weak<Registry>>>,
}

/// An open listener, with the request processors of the nodes that share it.
struct Port {
    node_count: usize,
    /// Whether `Runtime::listen` keeps the port open without nodes.
    is_kept_open: bool,
    nodes: Arc<PortNodes>,
    registry: Arc<Registry>,
    listener: Box<dyn RpcListener>,
}

/// A node's reference to a shared listener. It lists the node's request processors by request name,
/// which [`Listeners::release`] needs to unregister them.
pub(in crate::service) struct ListenerRegistration {
    pub(in crate::service) endpoint: Endpoint,
    node: Node,
    request_names: Vec<String>,
    registry: Arc<Registry>,
}

impl ListenerRegistration {
    /// Registers another processor of the node.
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

/// Returns the address of the listener for `endpoint`. That is a wildcard address with the same
/// port number if `Runtime::listen` has opened one, because `endpoint` could not be bound beside
/// it.
fn listener_address(ports: &BTreeMap<Endpoint, Port>, endpoint: &Endpoint) -> Endpoint {
    let mut wildcards =
        ["0.0.0.0", "[::]"].into_iter().map(|host| Endpoint::new(host, endpoint.port()));
    let is_kept_open =
        |address: &Endpoint| ports.get(address).is_some_and(|port| port.is_kept_open);
    wildcards.find(is_kept_open).unwrap_or_else(|| endpoint.clone())
}

impl Listeners {
    pub(in crate::service) fn new(manager: Arc<NodeManager>, read_process: ReadProcess) -> Self {
        Self {
            ports: Mutex::default(),
            manager,
            read_process,
            shared: Arc::default(),
            registries: Default::default(),
        }
    }

    /// Adds a node to the listener at `endpoint`, and opens the listener if necessary.
    pub(in crate::service) async fn join(
        &self,
        factory: &dyn RaftRpcFactory,
        endpoint: &Endpoint,
        node: &Node,
        processors: &[Arc<dyn UserProcessor>],
    ) -> Result<ListenerRegistration, StartError> {
        let request_names =
            processors.iter().map(|processor| processor.request_name().to_owned()).collect();
        let mut ports = self.ports.lock().await;
        let endpoint = listener_address(&ports, endpoint);
        let port = self.open(&mut ports, factory, &endpoint, processors).await?;
        port.node_count += 1;
        port.nodes.add(node);
        let registry = Arc::clone(&port.registry);
        Ok(ListenerRegistration { endpoint, node: node.clone(), request_names, registry })
    }

    /// Opens the listener at `endpoint` if necessary, and keeps it open until `release_runtime`.
    pub(super) async fn keep_open(
        &self,
        factory: &dyn RaftRpcFactory,
        endpoint: &Endpoint,
    ) -> Result<(), StartError> {
        let mut ports = self.ports.lock().await;
        let port = self.open(&mut ports, factory, endpoint, &[]).await?;
        port.is_kept_open = true;
        Ok(())
    }

    /// Returns the port at `endpoint`, with `processors` added. If the listener is not open yet,
    /// they are registered before it opens, so that no request arrives without a processor to
    /// handle it.
    async fn open<'a>(
        &self,
        ports: &'a mut BTreeMap<Endpoint, Port>,
        factory: &dyn RaftRpcFactory,
        endpoint: &Endpoint,
        processors: &[Arc<dyn UserProcessor>],
    ) -> Result<&'a mut Port, StartError> {
        let vacant = match ports.entry(endpoint.clone()) {
            Entry::Vacant(vacant) => vacant,
            Entry::Occupied(port) => {
                port.get().registry.add(processors).map_err(duplicate_error)?;
                return Ok(port.into_mut());
            }
        };

        let registry = Arc::new(Registry::with_shared(&self.shared));
        let nodes = Arc::new(PortNodes::new(Arc::clone(&self.read_process)));
        let records = RecordsProcessor(Arc::clone(&self.manager));
        let backups = BackupProcessor::new(Arc::clone(&self.manager));
        let archives = ArchiveProcessor(Arc::clone(&self.manager));
        let admin: [Arc<dyn UserProcessor>; 4] =
            [Arc::new(records), Arc::new(backups), Arc::new(archives), Arc::clone(&nodes) as _];
        let seeds = seeds::processors::processors(&self.manager);
        registry.add(&[&admin, &seeds[..], processors].concat()).map_err(duplicate_error)?;
        {
            let mut registries = self.registries.lock();
            registries.retain(|registry| registry.strong_count() > 0);
            registries.push(Arc::downgrade(&registry));
        }

        let raft = Arc::clone(&self.manager) as Arc<dyn RaftServerService>;
        let user_processors = Arc::clone(&registry) as Arc<dyn UserProcessors>;
        let listener = factory.listen(endpoint, raft, user_processors).await?;
        Ok(vacant.insert(Port { node_count: 0, is_kept_open: false, nodes, registry, listener }))
    }

    /// Registers a processor on all current and future ports.
    pub(super) fn add_shared(&self, processor: Arc<dyn UserProcessor>) -> Result<(), StartError> {
        let name = processor.request_name();
        let registries: Vec<_> = self.registries.lock().iter().filter_map(Weak::upgrade).collect();
        if registries.iter().any(|registry| registry.find(name).is_some()) {
            return Err(duplicate_error(name.to_owned()));
        }
        self.shared.add(&[processor]).map_err(duplicate_error)
    }

    /// Reverts `keep_open` and `add_shared`, and closes the listeners that no node uses.
    pub(super) async fn release_runtime(&self) {
        let mut ports = self.ports.lock().await;
        for port in ports.values_mut() {
            port.is_kept_open = false;
        }
        let unused: Vec<_> = ports.extract_if(.., |_, port| port.node_count == 0).collect();
        for (_, port) in unused {
            port.listener.close().await;
        }
        self.shared.clear();
    }

    /// Returns the statistics of each listener, or an empty list while a listener is opening or
    /// closing.
    pub(super) fn stats(&self) -> Vec<(Endpoint, PortStats)> {
        let Ok(ports) = self.ports.try_lock() else { return Vec::new() };
        ports.iter().map(|(endpoint, port)| (endpoint.clone(), port.listener.stats())).collect()
    }

    /// Unregisters a node's processors, and closes the listener if nothing else uses it.
    pub(in crate::service) async fn release(&self, registration: ListenerRegistration) {
        let mut ports = self.ports.lock().await;
        let Some(port) = ports.get_mut(&registration.endpoint) else { return };
        port.registry.remove(&registration.request_names);
        port.nodes.remove(&registration.node);
        port.node_count -= 1;
        if port.node_count == 0
            && !port.is_kept_open
            && let Some(port) = ports.remove(&registration.endpoint)
        {
            port.listener.close().await;
        }
    }
}
