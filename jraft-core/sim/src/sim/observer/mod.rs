//! Passes each event to the invariant checks and the timeline.

pub mod columns;
pub mod timeline;

use std::sync::{Arc, OnceLock};

use jraft_core::Node;
use jraft_core::task::RawHandle;
use jraft_spi::message::{RaftRequest, RaftResponse};
use parking_lot::Mutex;

use super::app::checker::AppChecker;
use super::executor::{Executor, ProcessId};
use super::observer::timeline::Timeline;
use super::workload::machine::MachineState;
use super::workload::requests::RequestTracker;
use crate::checks::{Checker, Observation};

/// Dispatches events, and tracks the running nodes.
pub struct Observer {
    /// The executor that runs the simulated processes.
    pub executor: Arc<Executor>,
    /// The invariant checks.
    pub checker: Mutex<Checker>,
    /// The log of events for humans to read.
    pub timeline: Timeline,

    /// Tracks the client requests. Present only if the nodes forward proposals to their leader.
    pub request_tracker: Option<RequestTracker>,
    /// The checker of the application under test, if there is one.
    pub app_checker: OnceLock<AppChecker>,
    nodes: Mutex<Vec<Option<RegisteredNode>>>,
}

/// The node that a simulated process runs.
struct RegisteredNode {
    pid: ProcessId,
    node: Node,
    /// The handle for client commands. Set only if the node forwards proposals to its leader.
    forwarder: Option<RawHandle>,
    /// The latest state that the node's state machine has published.
    machine_state: Arc<Mutex<MachineState>>,
    /// The number of event loop iterations that the node had run at the last inspection.
    iterations: Option<u64>,
}

impl Observer {
    /// Creates the observer for one simulation run.
    pub fn new(
        executor: Arc<Executor>,
        checker: Checker,
        timeline: Timeline,
        request_tracker: Option<RequestTracker>,
    ) -> Arc<Self> {
        let nodes = Mutex::new(checker.facts.nodes.iter().map(|_| None).collect());
        Arc::new(Self {
            executor,
            checker: Mutex::new(checker),
            timeline,
            request_tracker,
            app_checker: OnceLock::new(),
            nodes,
        })
    }

    /// Registers the node of a process.
    pub fn register_node(
        &self,
        pid: ProcessId,
        node: Node,
        machine_state: Arc<Mutex<MachineState>>,
    ) {
        self.nodes.lock()[pid.node] =
            Some(RegisteredNode { pid, node, forwarder: None, machine_state, iterations: None });
    }

    /// Registers the handle through which a process accepts client commands.
    pub fn set_forwarder(&self, pid: ProcessId, forwarder: RawHandle) {
        if let Some(entry) = self.nodes.lock()[pid.node].as_mut().filter(|entry| entry.pid == pid) {
            entry.forwarder = Some(forwarder);
        }
    }

    /// Returns the process ID of `node` and its handle for client commands, or `None` unless the
    /// node is running and forwards proposals.
    pub fn forwarder(&self, node: usize) -> Option<(ProcessId, RawHandle)> {
        let nodes = self.nodes.lock();
        let entry = nodes[node].as_ref().filter(|entry| self.executor.is_alive(entry.pid))?;
        Some((entry.pid, entry.forwarder.clone()?))
    }

    /// Unregisters a node whose process has ended.
    pub fn unregister_node(&self, node: usize) {
        let removed = self.nodes.lock()[node].take();
        drop(removed);
    }

    /// Returns the handle of a running node.
    pub fn node(&self, node: usize) -> Option<Node> {
        let nodes = self.nodes.lock();
        let entry = nodes[node].as_ref().filter(|entry| self.executor.is_alive(entry.pid));
        entry.map(|entry| entry.node.clone())
    }

    /// Returns the state machine's state in a live process.
    pub fn machine_state(&self, pid: ProcessId) -> Option<MachineState> {
        let nodes = self.nodes.lock();
        let entry = nodes[pid.node].as_ref()?;
        let is_alive = entry.pid == pid && self.executor.is_alive(pid);
        is_alive.then(|| entry.machine_state.lock().clone())
    }

    /// Passes an event to the checks. A violation ends the run.
    pub fn observe(&self, observation: &Observation<'_>) {
        let mut checker = self.checker.lock();
        checker.facts.now = self.executor.now();
        if let Err(error) = checker.observe(observation) {
            self.executor.fail(error);
        }
    }

    /// Returns the handle of a running node if its event loop has run since the last call.
    fn node_if_changed(&self, node: usize) -> Option<Node> {
        let mut nodes = self.nodes.lock();
        let entry = nodes[node].as_mut().filter(|entry| self.executor.is_alive(entry.pid))?;
        let iterations = entry.node.iterations();
        (entry.iterations.replace(iterations) != Some(iterations)).then(|| entry.node.clone())
    }

    /// Checks the state of a node if it may have changed. Must not be called from the node's event
    /// loop, which holds the lock on that state.
    pub fn check_node(&self, node: usize) {
        let Some(handle) = self.node_if_changed(node) else { return };
        handle.inspect(|view| {
            self.timeline.record_role_and_conf(self.executor.now(), node, view);
            self.observe(&Observation::Inspected { node, view });
        });
    }

    /// Reports that a node sent a request.
    pub fn request_sent(&self, pid: ProcessId, request: &RaftRequest) {
        if self.executor.is_alive(pid) {
            self.check_node(pid.node);
            self.timeline.request_sent(self.executor.now(), pid.node, request);
            self.observe(&Observation::Sends { node: pid.node, request });
        }
    }

    /// Reports that a node received a request.
    pub fn request_received(&self, pid: ProcessId, request: &RaftRequest) {
        if self.executor.is_alive(pid) {
            self.observe(&Observation::Receives { node: pid.node, request });
        }
    }

    /// Reports that a node responded to a request that it received at time `received_at`.
    pub fn response_sent(
        &self,
        pid: ProcessId,
        request: &RaftRequest,
        received_at: u64,
        response: &RaftResponse,
    ) {
        if self.executor.is_alive(pid) {
            self.check_node(pid.node);
            self.timeline.response_sent(self.executor.now(), pid.node, request, response);
            self.observe(&Observation::Responds { node: pid.node, request, received_at, response });
        }
    }

    /// Reports that a node received a response.
    pub fn response_received(
        &self,
        pid: ProcessId,
        request: &RaftRequest,
        response: &RaftResponse,
    ) {
        if self.executor.is_alive(pid) {
            self.observe(&Observation::ResponseReceived { node: pid.node, request, response });
        }
    }
}
