//! An in-memory network on which a test can isolate members, or make them lag.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use parking_lot::Mutex;

use super::TestHost;
use crate::harness::{network, runtime_with_rpc};
use crate::node::Node;
use crate::service::{RaftGroupBuilder, RaftGroupService};

/// The fault of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The member can neither send nor receive requests.
    Isolated,
    /// The member receives heartbeats, but no entries and no snapshots.
    Lagging,
}

/// A [`TestHost`] whose members can have faults.
pub(crate) struct FaultyHost {
    pub(crate) host: TestHost,
    faults: Faults,
}

type Faults = Arc<Mutex<BTreeMap<Endpoint, Fault>>>;

impl FaultyHost {
    pub(crate) fn new() -> Self {
        Self { host: TestHost::new(), faults: Faults::default() }
    }

    /// Returns a builder for a member that keeps its log in memory.
    pub(crate) fn builder(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        self.connect(self.host.builder(address, conf), address)
    }

    /// Returns a builder for a member that keeps its log in `dir`.
    pub(crate) fn durable_builder(
        &self,
        address: &str,
        conf: &str,
        dir: &std::path::Path,
    ) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder("g", address).initial_conf(conf).data_dir(dir);
        self.connect(builder, address)
    }

    fn connect(&self, builder: RaftGroupBuilder, address: &str) -> RaftGroupBuilder {
        let inner = network().factory(&self.host.runtime.env());
        let from = address.parse().unwrap();
        builder.runtime(&runtime_with_rpc(Transport {
            inner,
            from,
            faults: Arc::clone(&self.faults),
        }))
    }

    pub(crate) fn inject(&self, address: &str, fault: Fault) {
        self.faults.lock().insert(address.parse().unwrap(), fault);
    }

    pub(crate) fn heal(&self) {
        self.faults.lock().clear();
    }
}

/// Returns the address of `node`.
pub(crate) fn address_of(node: &Node) -> String {
    node.id().endpoint().to_string()
}

/// The transport of the member at `from`.
#[derive(Clone)]
struct Transport {
    inner: Arc<dyn RaftRpcFactory>,
    from: Endpoint,
    faults: Faults,
}

impl Transport {
    fn fault(&self, member: &Endpoint) -> Option<Fault> {
        self.faults.lock().get(member).copied()
    }

    fn is_cut_off(&self, to: &Endpoint) -> bool {
        [self.fault(&self.from), self.fault(to)].contains(&Some(Fault::Isolated))
    }
}

fn not_connected<T: Send + 'static>(to: &Endpoint) -> BoxFuture<'static, Result<T, RpcError>> {
    ready(Err(RpcError::NotConnected { to: to.clone(), reason: "injected".to_owned() }))
}

impl RaftRpcFactory for Transport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(self.clone())
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.inner.listen(endpoint, raft, user)
    }
}

impl RaftClientService for Transport {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let has_data = match &request {
            RaftRequest::AppendEntries(request) => request.kind == AppendKind::Entries,
            request => matches!(request, RaftRequest::InstallSnapshot(_)),
        };
        let fault = self.fault(to);
        if self.is_cut_off(to) || has_data && fault == Some(Fault::Lagging) {
            return not_connected(to);
        }
        self.inner.client().call(to, request, timeout)
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        if self.is_cut_off(to) {
            return not_connected(to);
        }
        self.inner.client().invoke(to, request, timeout)
    }
}
