//! Shows each event to the checks, the timeline and the trace.

use std::sync::{Arc, OnceLock};

use jraft_core::Node;
use jraft_core::message::{RaftRequest, RaftResponse};
use jraft_core::task::RawHandle;
use parking_lot::Mutex;

use super::guest::Guests;
use super::hub::{Hub, Life};
use super::machine::Table;
use super::requests::Requests;
use super::timeline::Timeline;
use super::trace::Trace;
use crate::checks::{Judge, Seen};

/// See the [module](self).
pub struct Watch {
    /// Time and tasks of the simulated world.
    pub hub: Arc<Hub>,
    /// The checks.
    pub judge: Mutex<Judge>,
    /// The events, for a person to read.
    pub timeline: Timeline,
    /// The events, for other programs.
    pub trace: Trace,
    /// The requests of clients, in a routed group.
    pub requests: Option<Requests>,
    /// The state machines of an application, if there is one.
    pub guests: OnceLock<Guests>,
    nodes: Mutex<Vec<Option<Known>>>,
}

/// A process that has made its node.
struct Known {
    life: Life,
    node: Node,
    /// Where clients of a routed group bring their commands, as soon as it has started.
    door: Option<RawHandle>,
    /// What its state machine shows.
    table: Arc<Mutex<Table>>,
    /// How many decisions it had taken when it was looked at last.
    steps: Option<u64>,
}

impl Watch {
    /// A watch over a world.
    pub fn new(
        hub: Arc<Hub>,
        judge: Judge,
        timeline: Timeline,
        trace: Trace,
        requests: Option<Requests>,
    ) -> Arc<Self> {
        let nodes = Mutex::new(judge.facts.nodes.iter().map(|_| None).collect());
        Arc::new(Self {
            hub,
            judge: Mutex::new(judge),
            timeline,
            trace,
            requests,
            guests: OnceLock::new(),
            nodes,
        })
    }

    /// The process has made its node.
    pub fn node_is(&self, life: Life, node: Node, table: Arc<Mutex<Table>>) {
        self.nodes.lock()[life.node] = Some(Known { life, node, door: None, table, steps: None });
    }

    /// The process takes commands of clients.
    pub fn opens(&self, life: Life, door: RawHandle) {
        if let Some(known) = self.nodes.lock()[life.node].as_mut().filter(|it| it.life == life) {
            known.door = Some(door);
        }
    }

    /// Where clients of a routed group bring their commands to this node, if it is up.
    pub fn door(&self, node: usize) -> Option<(Life, RawHandle)> {
        let nodes = self.nodes.lock();
        let known = nodes[node].as_ref().filter(|known| self.hub.is_alive(known.life))?;
        Some((known.life, known.door.clone()?))
    }

    /// The process is gone.
    pub fn node_is_gone(&self, node: usize) {
        let gone = self.nodes.lock()[node].take();
        drop(gone);
    }

    /// The handle of a node that is up.
    pub fn node(&self, node: usize) -> Option<Node> {
        let nodes = self.nodes.lock();
        let known = nodes[node].as_ref().filter(|known| self.hub.is_alive(known.life));
        known.map(|known| known.node.clone())
    }

    /// The state of a process that is up.
    pub fn table(&self, life: Life) -> Option<Table> {
        let nodes = self.nodes.lock();
        let known = nodes[life.node].as_ref()?;
        let lives = known.life == life && self.hub.is_alive(life);
        lives.then(|| known.table.lock().clone())
    }

    /// Shows an event to the trace and the checks. A violation ends the run.
    pub fn see(&self, seen: &Seen<'_>) {
        self.trace.sees(self.hub.now(), seen);
        let mut judge = self.judge.lock();
        judge.facts.now = self.hub.now();
        if let Err(wrong) = judge.see(seen) {
            self.hub.fail(wrong);
        }
    }

    /// The handle of a node that is up, if it has taken a decision since the last call.
    fn has_decided(&self, node: usize) -> Option<Node> {
        let mut nodes = self.nodes.lock();
        let known = nodes[node].as_mut().filter(|known| self.hub.is_alive(known.life))?;
        let steps = known.node.turns();
        (known.steps.replace(steps) != Some(steps)).then(|| known.node.clone())
    }

    /// Looks at the state of a node, if it has decided something since the last look. It must not be deciding at the moment, since
    /// it holds its lock then.
    pub fn look(&self, node: usize) {
        let Some(handle) = self.has_decided(node) else { return };
        handle.inspect(|inside| {
            self.timeline.role(self.hub.now(), node, inside);
            self.see(&Seen::Looked { node, inside });
        });
    }

    /// A request leaves a node.
    pub fn sends(&self, life: Life, request: &RaftRequest) {
        if self.hub.is_alive(life) {
            self.look(life.node);
            self.timeline.sends(self.hub.now(), life.node, request);
            self.see(&Seen::Sends { node: life.node, request });
        }
    }

    /// A request reaches a node.
    pub fn hears(&self, life: Life, request: &RaftRequest) {
        if self.hub.is_alive(life) {
            self.see(&Seen::Hears { node: life.node, request });
        }
    }

    /// The answer to a request that arrived at `heard` leaves a node.
    pub fn answers(&self, life: Life, request: &RaftRequest, heard: u64, answer: &RaftResponse) {
        if self.hub.is_alive(life) {
            self.look(life.node);
            self.timeline.answers(self.hub.now(), life.node, request, answer);
            self.see(&Seen::Answers { node: life.node, request, heard, answer });
        }
    }

    /// The answer to a request reaches the node that sent it.
    pub fn answered(&self, life: Life, request: &RaftRequest, answer: &RaftResponse) {
        if self.hub.is_alive(life) {
            self.see(&Seen::Answered { node: life.node, request, answer });
        }
    }
}
