//! A simulated process, and the Raft services of its members.

use std::sync::Arc;

use jraft_core::rpc::{Access, Replier, UserProcessor, UserRequest};
use jraft_core::sim::RawHandle;
use jraft_core::storage::{SharedLogEngine, StorageError};
use jraft_core::{RaftGroupBuilder, RaftGroupService, Runtime, StartError};

use crate::app::checker::ClientFn;
use crate::app::sessions;
use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::plan::Plan;
use crate::storage::log::SimWal;
use crate::workload::machine::SimStateMachine;
use crate::workload::{remote, watcher};

/// What the members of a process share, and their services.
pub(super) struct Process {
    pub(super) runtime: Runtime,
    pub(super) engine: SharedLogEngine,
    pub(super) wal: Arc<SimWal>,
    /// The service of each group. `None` while it is being started or restarted.
    pub(super) services: Vec<Option<Service>>,
    /// Whether every member has started at least once.
    pub(super) has_booted: bool,
}

/// A running service.
pub(crate) enum Service {
    Plain(RaftGroupService),
    /// A service that forwards proposals to the leader. The `ClientFn`, if present, is a function
    /// that runs one client of the application under test.
    Forwarding(RaftGroupService<RawHandle>, Option<ClientFn>),
}

impl Service {
    pub(crate) async fn start(
        builder: RaftGroupBuilder,
        machine: SimStateMachine,
        is_forwarding: bool,
    ) -> Result<Self, StartError> {
        if is_forwarding {
            let (version, required_version) = machine.versions();
            let client_fn = machine.client_fn();
            let service = if machine.has_database() {
                builder.start_with_database(machine, version, required_version).await?
            } else {
                builder.start_with_version(machine, version, required_version).await?
            };
            return Ok(Self::Forwarding(service, client_fn));
        }
        builder.start(machine).await.map(Self::Plain)
    }

    /// Makes a forwarding service available to the simulator's built-in clients, and starts the
    /// clients that the application under test supplies. Does nothing for a plain service.
    pub(crate) fn attach_clients(&self, group: &Arc<SimGroup>, pid: ProcessId, plan: &Plan) {
        let Self::Forwarding(service, client_fn) = self else { return };
        if let Some(client_fn) = client_fn {
            sessions::start_clients(group, pid, service.handle(), client_fn, plan);
        }
        if plan.watchers {
            watcher::start(group, pid, service.handle());
        }
        if plan.remote_clients > 0 {
            remote::serve(service, group, pid.node);
        }
        group.set_forwarder(pid, service.handle().clone());
    }

    pub(crate) async fn destroy(self) -> Result<(), StorageError> {
        match self {
            Self::Plain(service) => service.destroy().await,
            Self::Forwarding(service, _) => service.destroy().await,
        }
    }

    pub(crate) async fn shutdown(self) -> Result<(), jraft_core::Status> {
        match self {
            Self::Plain(service) => service.shutdown().await,
            Self::Forwarding(service, _) => service.shutdown().await,
        }
    }
}

/// A request processor that ignores its requests. It exists only because the simulator needs the
/// `Node` before the service starts. The simulator registers a processor factory, which receives
/// the `Node` and must return some processor.
pub(crate) struct NoopProcessor(pub(super) String);

impl UserProcessor for NoopProcessor {
    fn request_name(&self) -> &str {
        &self.0
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, _: UserRequest, _: Replier) {}
}
