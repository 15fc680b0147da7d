//! One simulated Raft group: its members, the history of its clients, and its invariant checks.
//! Every node has one member of each group.

use std::sync::{Arc, OnceLock, Weak};

use jraft_core::sim::{RawHandle, time_in};
use jraft_core::status::{NodeReport, NodeStatus};
use jraft_core::{GroupId, Node};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::storage::StorageError;
use parking_lot::Mutex;

use super::app::checker::AppChecker;
use super::executor::{Executor, ProcessId, threads};
use super::fault::armed::FaultCounts;
use super::plan::{Callback, Plan};
use super::rng::KeyedRng;
use super::storage::database::{Contents, SimDatabase};
use super::timeline::Timeline;
use super::workload::history::History;
use super::workload::requests::RequestTracker;
use super::workload::state::MachineState;
use crate::checks::facts::Facts;
use crate::checks::record::DurabilityTracker;
use crate::checks::{Checker, Observation};

/// The name of the first group. The names of the others end in their number.
pub(crate) const GROUP: &str = "sim";

/// A group, and what the simulator knows about it.
pub struct SimGroup {
    /// The name.
    pub id: GroupId,
    /// The position among the groups of the plan.
    pub number: usize,
    /// The seed of the group's clients.
    pub seed: u64,
    /// The executor that runs the simulated processes.
    pub executor: Arc<Executor>,
    /// The members, by node.
    pub members: Vec<Member>,
    /// The invariant checks.
    pub checker: Mutex<Checker>,
    /// The operations of the clients.
    pub history: History,
    /// The log of events for humans to read.
    pub timeline: Timeline,
    /// Tracks the client requests. Present only if the nodes forward proposals to their leader.
    pub request_tracker: Option<RequestTracker>,
    /// Whether the leader evaluates commands. See [`Plan::has_database`].
    pub(crate) has_database: bool,
    /// The checker of the application under test, if there is one.
    pub app_checker: OnceLock<AppChecker>,
    /// The last member whose data was erased.
    pub(crate) last_wiped: Mutex<Option<WipedMember>>,
    /// The node whose old directory has returned, until its member counts toward the quorum.
    pub(crate) last_returned: Mutex<Option<usize>>,
    /// Each membership request holds a clone while it is in flight.
    pub(crate) membership_requests: Arc<()>,
    /// The stalls that have blocked a callback.
    pub(crate) fault_counts: Mutex<FaultCounts>,
    is_only_group: bool,
    /// The duration of the fault phase, with which a run begins.
    fault_phase_nanos: u64,
    nodes: Mutex<Vec<Option<RegisteredNode>>>,
}

/// The parts of a member that outlive its processes.
pub struct Member {
    /// A record of what the member wrote and what is durable, against which recovery is checked.
    pub durability: Arc<Mutex<DurabilityTracker>>,
    /// A copy of the state machine's state, for clients and checks to read.
    pub machine_state: Mutex<MachineState>,
    /// The database, in a plan with `on-disk`.
    pub(crate) database: SimDatabase<MachineState>,
    /// Whether the database was replaced, and may not have been repaired yet.
    pub(crate) may_lack_database: Mutex<bool>,
    /// How far a call of `destroy` has come, until the member is started again.
    pub(crate) removal: Mutex<Option<Removal>>,
    /// The callbacks that block.
    pub(crate) stalls: Mutex<Vec<Stall>>,
    /// How long the application takes for a command, in nanoseconds, if that is to be simulated.
    pub(crate) command_time: Mutex<Option<u64>>,
    /// The latest state machine that has been opened, and its process.
    writer: Mutex<Option<(ProcessId, Weak<()>)>>,
}

/// A member whose data was erased.
#[derive(Clone, Copy)]
pub(crate) struct WipedMember {
    pub(crate) node: usize,
    /// The incarnation of the erased data.
    pub(crate) old_incarnation: u64,
}

/// The progress of the removal of a member's data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    Requested,
    Confirmed,
}

/// A callback that does not return.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stall {
    pub(crate) callback: Callback,
    /// The simulated time at which it returns. `None` if it ends only with its process.
    pub(crate) until: Option<u64>,
}

/// A running member.
struct RegisteredNode {
    pid: ProcessId,
    node: Node,
    /// The handle for client commands. Set only if the node forwards proposals to its leader.
    forwarder: Option<RawHandle>,
    /// The number of event loop iterations that the node had run at the last inspection.
    iterations: Option<u64>,
}

impl SimGroup {
    /// Creates the group `number` of `plan`, with a member for each node of `facts`.
    pub(crate) fn new(
        plan: &Plan,
        number: usize,
        executor: &Arc<Executor>,
        facts: Facts,
        timeline: &Timeline,
    ) -> Arc<Self> {
        let (name, seed) = match number {
            0 => (GROUP.to_owned(), plan.seed),
            _ => (format!("{GROUP}{number}"), KeyedRng::new(plan.seed, number as u64).number()),
        };
        let member = |node: usize| Member {
            durability: Arc::clone(&facts.nodes[node].durability),
            machine_state: Mutex::default(),
            database: SimDatabase::new(disk_seed(seed, node), "database"),
            may_lack_database: Mutex::new(false),
            removal: Mutex::new(None),
            stalls: Mutex::default(),
            command_time: Mutex::default(),
            writer: Mutex::new(None),
        };
        Arc::new(Self {
            id: name.parse().expect("the name of a group must be valid"),
            number,
            seed,
            executor: Arc::clone(executor),
            members: (0..plan.nodes).map(member).collect(),
            checker: Mutex::new(Checker::new(facts)),
            history: History::default(),
            timeline: if plan.groups > 1 { timeline.of_group(number) } else { timeline.clone() },
            request_tracker: plan.forwarding.then(|| RequestTracker::new(plan.limits_memory())),
            has_database: plan.on_disk,
            app_checker: OnceLock::new(),
            last_wiped: Mutex::new(None),
            last_returned: Mutex::new(None),
            membership_requests: Arc::default(),
            fault_counts: Mutex::default(),
            is_only_group: plan.groups == 1,
            fault_phase_nanos: plan.fault_ms * 1_000_000,
            nodes: Mutex::new((0..plan.nodes).map(|_| None).collect()),
        })
    }

    /// Reports a violation in this group, which ends the run.
    pub fn fail(&self, violation: impl Into<String>) {
        let mut violation = violation.into();
        if !self.is_only_group && self.executor.violation().is_none() {
            violation.push_str(&format!(" (group {})", self.number));
            self.timeline.hide_other_groups();
        }
        self.executor.fail(violation);
    }

    /// Passes an event to the checks. A violation ends the run.
    pub fn observe(&self, observation: &Observation<'_>) {
        // An entry without writes advances the group time, but does not reach the state machine.
        if self.has_database
            && let Observation::Appends { entries, .. } = observation
            && let Some(requests) = &self.request_tracker
            && let Some(time) = entries.iter().filter_map(|entry| time_in(&entry.data)).max()
        {
            requests.record_group_time(time);
        }

        let mut checker = self.checker.lock();
        checker.facts.now = self.executor.now();
        if let Err(error) = checker.observe(observation) {
            self.fail(error);
        }
    }

    /// Returns whether the first phase of the run has not ended yet.
    pub(crate) fn is_in_fault_phase(&self) -> bool {
        self.executor.now() < self.fault_phase_nanos
    }

    /// Returns the argument of `RaftGroupBuilder::version_limit`. It holds the simulator's own
    /// state machine at version 1 for the first half of the fault phase.
    pub(crate) fn version_limit(&self) -> impl Fn() -> u32 + Send + Sync + use<> {
        let has_app = self.app_checker.get().is_some();
        let held_until = if has_app { 0 } else { self.fault_phase_nanos / 2 };
        let executor = Arc::clone(&self.executor);
        move || if executor.now() < held_until { 1 } else { u32::MAX }
    }

    // Starting and stopping members.

    /// Records that a member opens its log. `is_stored` returns whether the log contains the group.
    pub(crate) fn on_log_opening(
        &self,
        node: usize,
        is_stored: impl FnOnce() -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let member = &self.members[node];
        let removal = *member.removal.lock();
        if let Some(removal) = removal {
            if !is_stored()? {
                self.on_data_erased(node, Contents::default());
            } else if removal == Removal::Confirmed {
                self.fail(format!("destroyed_member: node {node} stores a removed group again"));
            } else {
                // The removal had no effect.
                *member.removal.lock() = None;
                *self.last_wiped.lock() = None;
            }
        }
        self.observe(&Observation::Started { node });
        Ok(())
    }

    /// Records that the log and the snapshots of a stopped member were erased. What replaces them
    /// needs a database with the contents `matching`.
    pub(crate) fn on_data_erased(&self, node: usize, matching: Contents<MachineState>) {
        *self.members[node].removal.lock() = None;
        self.members[node].database.on_directory_replaced(matching);
        self.observe(&Observation::Wiped { node });
    }

    /// Registers the node of a member that is starting.
    pub(crate) fn register_node(&self, pid: ProcessId, node: Node) {
        self.nodes.lock()[pid.node] =
            Some(RegisteredNode { pid, node, forwarder: None, iterations: None });
    }

    /// Registers the handle through which a member accepts client commands.
    pub(crate) fn set_forwarder(&self, pid: ProcessId, forwarder: RawHandle) {
        if let Some(entry) = self.nodes.lock()[pid.node].as_mut().filter(|entry| entry.pid == pid) {
            entry.forwarder = Some(forwarder);
        }
    }

    /// Records that a member has stopped, alone or with its process.
    pub(crate) fn on_member_stopped(&self, node: usize) {
        self.observe(&Observation::Exited { node });
        if let Some(requests) = &self.request_tracker {
            requests.record_stop(node);
        }
        self.unregister_node(node);
    }

    pub(crate) fn unregister_node(&self, node: usize) {
        let removed = self.nodes.lock()[node].take();
        drop(removed);
    }

    /// Records that a state machine opens its state. It holds `writer` until it is dropped.
    pub(crate) fn register_writer(&self, pid: ProcessId, writer: Weak<()>) {
        self.check_no_writer(pid, "the next one was opened");
        *self.members[pid.node].writer.lock() = Some((pid, writer));
    }

    /// Checks that the member's last state machine can no longer write (`single_writer`).
    pub(crate) fn check_no_writer(&self, pid: ProcessId, event: &str) {
        let writer = self.members[pid.node].writer.lock().clone();
        if writer.is_some_and(|(owner, writer)| owner == pid && writer.strong_count() > 0)
            && self.executor.is_alive(pid)
        {
            let node = pid.node;
            self.fail(format!("single_writer: a state machine of node {node} runs, but {event}"));
        }
    }

    /// Blocks the calling worker while `callback` is stalled on the member in process `pid`.
    pub(crate) fn block_if_stalled(&self, pid: ProcessId, callback: Callback) {
        let is_stalled = || {
            let stalls = self.members[pid.node].stalls.lock();
            stalls.iter().any(|stall| stall.callback == callback) && self.executor.is_alive(pid)
        };
        while is_stalled() && threads::block() {
            self.fault_counts.lock().increment(callback.fault_name());
        }
    }

    /// Blocks the calling callback of process `pid` for [`Member::command_time`].
    pub(crate) fn spend_command_time(&self, pid: ProcessId) {
        let Some(nanos) = *self.members[pid.node].command_time.lock() else { return };
        let until = self.executor.now() + nanos;
        let executor = Arc::clone(&self.executor);
        self.executor.schedule_after(nanos, move || executor.resume_blocked(pid.node));
        while self.executor.now() < until && self.executor.is_alive(pid) && threads::block() {}
    }

    // Running members.

    fn with_node<T>(&self, node: usize, read: impl FnOnce(&RegisteredNode) -> T) -> Option<T> {
        self.nodes.lock()[node].as_ref().filter(|entry| self.executor.is_alive(entry.pid)).map(read)
    }

    /// Returns the handle of a running member.
    pub fn node(&self, node: usize) -> Option<Node> {
        self.with_node(node, |entry| entry.node.clone())
    }

    /// Returns the process ID of `node` and its handle for client commands, or `None` unless the
    /// member is running and forwards proposals.
    pub fn forwarder(&self, node: usize) -> Option<(ProcessId, RawHandle)> {
        self.with_node(node, |entry| Some((entry.pid, entry.forwarder.clone()?)))?
    }

    /// Returns the state machine's state in a live process.
    pub fn machine_state(&self, pid: ProcessId) -> Option<MachineState> {
        let is_running = self.with_node(pid.node, |entry| entry.pid == pid)?;
        is_running.then(|| self.members[pid.node].machine_state.lock().clone())
    }

    /// Runs `call` in the process of `node`, if the member is running.
    pub(crate) fn call<F>(&self, node: usize, call: impl FnOnce(Node) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let Some((pid, handle)) = self.with_node(node, |entry| (entry.pid, entry.node.clone())) {
            self.executor.spawn(Some(pid), "caller", Box::pin(call(handle)));
        }
    }

    /// Returns the running members that consider themselves leader.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len())
            .filter(|&node| self.node(node).is_some_and(|handle| handle.is_leader()))
    }

    /// Returns whether a running member has a forwarded request in flight.
    pub(crate) fn has_requests_in_flight(&self) -> bool {
        let Some(requests) = &self.request_tracker else { return false };
        requests.first_in_flight(|pid| self.executor.is_alive(pid)).is_some()
    }

    /// Describes the state of the members and clients, for a violation message.
    pub(crate) fn describe(&self) -> String {
        let describe_member = |node: usize| {
            let Some(handle) = self.node(node) else { return format!("node {node} is down") };
            let NodeReport { status, failed_checks, .. } = handle.report();
            let NodeStatus { role, term, last_log, committed, applied, .. } = status;
            let checks = failed_checks.iter().map(|check| format!(", not ready: {check:?}"));
            format!(
                "node {node} is {role} of term {term}, last entry {}, committed {committed}, \
                 applied {applied}{}",
                last_log.index,
                checks.collect::<String>()
            )
        };
        let mut parts: Vec<_> = (0..self.members.len()).map(describe_member).collect();

        if !self.history.all_clients_finished() {
            parts.push("clients are running".to_owned());
        }
        if self.has_requests_in_flight() {
            parts.push("forwarded requests are in flight".to_owned());
        }
        if self.members.iter().any(|member| member.machine_state.lock().alarm.is_set()) {
            parts.push("a state machine has a pending wakeup".to_owned());
        }
        parts.join("; ")
    }

    // Reporting to the checks.

    /// Returns the handle of a running node if its event loop has run since the last call.
    fn node_if_changed(&self, node: usize) -> Option<Node> {
        let mut nodes = self.nodes.lock();
        let entry = nodes[node].as_mut().filter(|entry| self.executor.is_alive(entry.pid))?;
        let iterations = entry.node.iterations();
        if entry.iterations == Some(iterations) {
            return None;
        }
        entry.iterations = Some(iterations);
        Some(entry.node.clone())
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

/// Returns the seed of a disk or database of `node`. The key is arbitrary.
pub(crate) fn disk_seed(seed: u64, node: usize) -> u64 {
    KeyedRng::new(seed, 0xd15c).with(node as u64).number()
}
