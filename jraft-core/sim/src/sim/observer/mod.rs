//! Shows each event to the checks, the timeline and the trace.

pub mod columns;
pub mod timeline;

use std::sync::{Arc, OnceLock};

use jraft_core::Node;
use jraft_core::message::{RaftRequest, RaftResponse};
use jraft_core::task::RawHandle;
use parking_lot::Mutex;

use super::app::checker::AppChecker;
use super::executor::{Executor, ProcessId};
use super::observer::timeline::Timeline;
use super::trace::Trace;
use super::workload::machine::Table;
use super::workload::requests::Requests;
use crate::checks::{Judge, Seen};

/// See the [module](self).
pub struct Observer {
    /// Time and tasks of the simulated world.
    pub executor: Arc<Executor>,
    /// The checks.
    pub checker: Mutex<Judge>,
    /// The events, for a person to read.
    pub timeline: Timeline,
    /// The events, for other programs.
    pub trace: Trace,
    /// The requests of clients, in a routed group.
    pub requests: Option<Requests>,
    /// The state machines of an application, if there is one.
    pub app_checker: OnceLock<AppChecker>,
    nodes: Mutex<Vec<Option<Registered>>>,
}

/// A process that has made its node.
struct Registered {
    pid: ProcessId,
    node: Node,
    /// Where clients of a routed group bring their commands, as soon as it has started.
    forwarder: Option<RawHandle>,
    /// What its state machine shows.
    table: Arc<Mutex<Table>>,
    /// How many decisions it had taken when it was looked at last.
    steps: Option<u64>,
}

impl Observer {
    /// A watch over a world.
    pub fn new(
        executor: Arc<Executor>,
        checker: Judge,
        timeline: Timeline,
        trace: Trace,
        requests: Option<Requests>,
    ) -> Arc<Self> {
        let nodes = Mutex::new(checker.facts.nodes.iter().map(|_| None).collect());
        Arc::new(Self {
            executor,
            checker: Mutex::new(checker),
            timeline,
            trace,
            requests,
            app_checker: OnceLock::new(),
            nodes,
        })
    }

    /// The process has made its node.
    pub fn register_node(&self, pid: ProcessId, node: Node, table: Arc<Mutex<Table>>) {
        self.nodes.lock()[pid.node] =
            Some(Registered { pid, node, forwarder: None, table, steps: None });
    }

    /// The process takes commands of clients.
    pub fn set_forwarder(&self, pid: ProcessId, forwarder: RawHandle) {
        if let Some(registered) = self.nodes.lock()[pid.node].as_mut().filter(|it| it.pid == pid) {
            registered.forwarder = Some(forwarder);
        }
    }

    /// Where clients of a routed group bring their commands to this node, if it is up.
    pub fn forwarder(&self, node: usize) -> Option<(ProcessId, RawHandle)> {
        let nodes = self.nodes.lock();
        let registered =
            nodes[node].as_ref().filter(|registered| self.executor.is_alive(registered.pid))?;
        Some((registered.pid, registered.forwarder.clone()?))
    }

    /// The process is gone.
    pub fn unregister_node(&self, node: usize) {
        let removed = self.nodes.lock()[node].take();
        drop(removed);
    }

    /// The handle of a node that is up.
    pub fn node(&self, node: usize) -> Option<Node> {
        let nodes = self.nodes.lock();
        let registered =
            nodes[node].as_ref().filter(|registered| self.executor.is_alive(registered.pid));
        registered.map(|registered| registered.node.clone())
    }

    /// The state of a process that is up.
    pub fn table(&self, pid: ProcessId) -> Option<Table> {
        let nodes = self.nodes.lock();
        let registered = nodes[pid.node].as_ref()?;
        let is_alive = registered.pid == pid && self.executor.is_alive(pid);
        is_alive.then(|| registered.table.lock().clone())
    }

    /// Shows an event to the trace and the checks. A violation ends the run.
    pub fn see(&self, seen: &Seen<'_>) {
        self.trace.observe(self.executor.now(), seen);
        let mut checker = self.checker.lock();
        checker.facts.now = self.executor.now();
        if let Err(error) = checker.see(seen) {
            self.executor.fail(error);
        }
    }

    /// The handle of a node that is up, if it has taken a decision since the last call.
    fn changed_node(&self, node: usize) -> Option<Node> {
        let mut nodes = self.nodes.lock();
        let registered =
            nodes[node].as_mut().filter(|registered| self.executor.is_alive(registered.pid))?;
        let steps = registered.node.turns();
        (registered.steps.replace(steps) != Some(steps)).then(|| registered.node.clone())
    }

    /// Looks at the state of a node, if it has decided something since the last look. It must not be deciding at the moment, since
    /// it holds its lock then.
    pub fn check_node(&self, node: usize) {
        let Some(handle) = self.changed_node(node) else { return };
        handle.inspect(|inside| {
            self.timeline.role(self.executor.now(), node, inside);
            self.see(&Seen::Looked { node, inside });
        });
    }

    /// A request leaves a node.
    pub fn request_sent(&self, pid: ProcessId, request: &RaftRequest) {
        if self.executor.is_alive(pid) {
            self.check_node(pid.node);
            self.timeline.request_sent(self.executor.now(), pid.node, request);
            self.see(&Seen::Sends { node: pid.node, request });
        }
    }

    /// A request reaches a node.
    pub fn request_received(&self, pid: ProcessId, request: &RaftRequest) {
        if self.executor.is_alive(pid) {
            self.see(&Seen::Hears { node: pid.node, request });
        }
    }

    /// The answer to a request that arrived at `heard` leaves a node.
    pub fn response_sent(
        &self,
        pid: ProcessId,
        request: &RaftRequest,
        heard: u64,
        answer: &RaftResponse,
    ) {
        if self.executor.is_alive(pid) {
            self.check_node(pid.node);
            self.timeline.response_sent(self.executor.now(), pid.node, request, answer);
            self.see(&Seen::Answers { node: pid.node, request, heard, answer });
        }
    }

    /// The answer to a request reaches the node that sent it.
    pub fn response_received(&self, pid: ProcessId, request: &RaftRequest, answer: &RaftResponse) {
        if self.executor.is_alive(pid) {
            self.see(&Seen::Answered { node: pid.node, request, answer });
        }
    }
}
