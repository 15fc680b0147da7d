//! The Raft service of a simulated process, with or without proposal forwarding.

use std::sync::Arc;

use jraft_core::rpc::{Access, Replier, UserProcessor, UserRequest};
use jraft_core::task::RawHandle;
use jraft_core::{RaftGroupBuilder, RaftGroupService, StartError};
use parking_lot::Mutex;

use crate::sim::app::sessions::{self, ClientFn};
use crate::sim::executor::ProcessId;
use crate::sim::observer::Observer;
use crate::sim::plan::Plan;
use crate::sim::workload::history::History;
use crate::sim::workload::machine::{MachineState, SimStateMachine};
use crate::sim::workload::{remote, watcher};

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
            let ((version, required_version), client_fn) =
                (machine.versions(), machine.client_fn());
            let service = builder.start_with_version(machine, version, required_version).await?;
            return Ok(Self::Forwarding(service, client_fn));
        }
        builder.start(machine).await.map(Self::Plain)
    }

    /// Makes a forwarding service available to the simulator's built-in clients, and starts the
    /// clients that the application under test supplies. Does nothing for a plain service.
    pub(crate) fn attach_clients(
        &self,
        observer: &Arc<Observer>,
        history: &Arc<History>,
        pid: ProcessId,
        plan: &Plan,
        machine_state: &Arc<Mutex<MachineState>>,
    ) {
        let Self::Forwarding(service, client_fn) = self else { return };
        if let Some(client_fn) = client_fn {
            sessions::start_clients(observer, history, pid, service.handle(), client_fn, plan);
        }
        if plan.watchers {
            watcher::start(observer, history, pid, service.handle());
        }
        if plan.remote_clients > 0 {
            remote::serve(service, observer, pid.node, Arc::clone(machine_state));
        }
        observer.set_forwarder(pid, service.handle().clone());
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
pub(crate) struct NoopProcessor;

impl UserProcessor for NoopProcessor {
    fn request_name(&self) -> &str {
        "nothing"
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, _: UserRequest, _: Replier) {}
}
