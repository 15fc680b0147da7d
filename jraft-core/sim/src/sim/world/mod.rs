//! The simulated world: nodes with disks and clocks on a network. `lifecycle.rs` starts, stops and
//! crashes the nodes.

mod lifecycle;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_core::status::{NodeStatus, Role};
use jraft_core::{Configuration, NodeOptions, PeerId};
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;

use self::service::Service;
use super::executor::clock::NodeClock;
use super::executor::{Executor, ProcessId, StepOutcome};
use super::fault::armed::{ArmedFaults, FaultCounts, FaultListener, disk_hook};
use super::fault::foreign_group::ServerRef;
use super::fault::stale_backup::Backup;
use super::net::bandwidth::Bandwidth;
use super::net::bytes::ByteNet;
use super::net::links::{Links, NetProfile};
use super::net::message::MessageNet;
use super::observer::Observer;
use super::observer::columns::LineKind;
use super::observer::timeline::Timeline;
use super::plan::options::options_for_checks;
use super::plan::{CrashMode, Plan};
use super::rng::KeyedRng;
use super::storage::database::SimDatabase;
use super::storage::log::DiskLatency;
use super::workload::history::History;
use super::workload::machine::MachineState;
use super::workload::requests::RequestTracker;
use crate::checks::Checker;
use crate::checks::confs::Confs;
use crate::checks::facts::{Facts, MAX_ACCURATE_DRIFT};
use crate::checks::progress::election_timeouts_until_commit;
use crate::checks::record::DurabilityTracker;
use crate::checks::time_rate::START_WALL_NANOS;

/// The parts of a node that outlive its processes.
pub struct SimNode {
    /// The disk. Each process gets a new handle.
    pub disk: SimDisk,
    /// The database, in a plan whose state machines are on disk.
    pub(crate) database: SimDatabase<MachineState>,
    /// The disk on which an application under test keeps its own database.
    app_disk: SimDisk,
    /// A record of what the node wrote and what is durable, against which recovery is checked.
    pub durability: Arc<Mutex<DurabilityTracker>>,
    /// The disk latency.
    pub latency: Arc<Mutex<DiskLatency>>,
    /// The faults that are scheduled to occur at a later disk operation, `on_apply` call or crash
    /// point. A crash point is a named place in the code at which the simulator can crash a node.
    pub armed_faults: Arc<Mutex<ArmedFaults>>,
    /// A copy of the state machine's state, for clients and checks to read.
    pub machine_state: Arc<Mutex<MachineState>>,
    /// The node's running Raft service, or `None` while the node is down.
    service: Mutex<Option<Service>>,
    /// The error with which the node failed to start on a corrupt disk.
    pub(crate) start_error: Mutex<Option<String>>,
    /// Whether the simulator has corrupted the disk.
    pub(crate) is_corrupt: Mutex<bool>,
    /// A backup of the disk.
    pub(crate) backup: Mutex<Option<Backup>>,
    /// The request handler, for injecting requests from outside the group.
    pub(crate) server: Arc<Mutex<Option<ServerRef>>>,
}

/// One simulated group and its environment.
pub struct World {
    /// The executor.
    pub executor: Arc<Executor>,
    /// Passes events to the checks.
    pub observer: Arc<Observer>,
    /// The network that delivers whole messages. It also holds the state of the links.
    pub net: Arc<MessageNet>,
    /// The network that delivers byte streams. It uses the same links as `net`.
    pub(crate) byte_net: Arc<ByteNet>,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    /// The client operations.
    pub history: Arc<History>,
    /// Injected faults by kind.
    pub fault_counts: Mutex<FaultCounts>,
    /// The processes that crashed.
    pub crashed: Mutex<BTreeSet<ProcessId>>,
    /// The number of times that each crash point was reached.
    pub crash_point_hits: Mutex<BTreeMap<&'static str, u64>>,
    plan: Plan,
    options: NodeOptions,
    peers: Vec<PeerId>,
    /// Services of crashed processes. They are dropped only after the current executor step,
    /// because a crash can be triggered from within the process's own code, which is then still
    /// running.
    dead_services: Mutex<Vec<Service>>,
    /// Whether a process has died since `drop_dead_processes` last ran.
    has_dead_process: Mutex<bool>,
    /// The last node whose disk was wiped, and its incarnation (the random ID of its data
    /// directory) before the wipe.
    pub(crate) last_wiped: Mutex<Option<(usize, u64)>>,
    /// The last node whose database was replaced, until it is known to be repaired.
    pub(crate) unrepaired_database: Mutex<Option<usize>>,
    /// Each membership request holds a clone while it is in flight.
    pub(crate) membership_requests: Arc<()>,
    /// The last node whose disk was corrupted.
    pub(crate) last_corrupted: Mutex<Option<usize>>,
}

/// The addresses of the nodes.
const ADDRESSES: [&str; 7] = ["a:1", "b:1", "c:1", "d:1", "e:1", "f:1", "g:1"];

/// The group name.
pub(crate) const GROUP: &str = "sim";

/// Returns the peer IDs of a plan's nodes, including their priorities.
fn peer_ids(plan: &Plan) -> Result<Vec<PeerId>, String> {
    let peer = |(node, name): (usize, &&str)| {
        let priority = plan.priorities.get(node).unwrap_or(&PeerId::PRIORITY_DISABLED);
        // The format is `host:port:index:priority`.
        format!("{name}:0:{priority}").parse::<PeerId>().map_err(|error| error.to_string())
    };
    ADDRESSES[..plan.nodes].iter().enumerate().map(peer).collect()
}

/// Returns the initial configuration.
fn initial_conf(plan: &Plan, peers: &[PeerId]) -> Configuration {
    let (voters, learners) = peers.split_at(plan.nodes - plan.learners);
    let is_member = |peer: &&PeerId| peers[..plan.nodes - plan.non_members].contains(peer);
    let members = |peers: &[PeerId]| peers.iter().filter(is_member).cloned().collect();
    Configuration::new(members(voters), members(learners))
}

impl SimNode {
    fn new(plan: &Plan, node: usize) -> Self {
        // `0xd15c` is an arbitrary key that selects a separate random stream.
        let seed = KeyedRng::new(plan.seed, 0xd15c).with(node as u64).number();
        let disk = SimDisk::new(seed);
        Self {
            durability: Arc::new(Mutex::new(DurabilityTracker::new(disk.clone()))),
            disk,
            database: SimDatabase::new(seed, "database"),
            app_disk: SimDisk::new(seed),
            latency: Arc::new(Mutex::new(plan.disk)),
            armed_faults: Arc::default(),
            machine_state: Arc::default(),
            service: Mutex::new(None),
            start_error: Mutex::new(None),
            is_corrupt: Mutex::new(false),
            backup: Mutex::new(None),
            server: Arc::default(),
        }
    }
}

/// Receives the faults that a node's disk hook injects. It crashes the node on an injected crash,
/// and counts all other faults.
struct DiskListener {
    world: Weak<World>,
    node: usize,
}

impl FaultListener for DiskListener {
    fn on_crash(&self, mode: CrashMode) {
        if let Some(world) = self.world.upgrade() {
            world.crash(self.node, mode);
        }
    }

    fn on_fault(&self, kind: &'static str) {
        if let Some(world) = self.world.upgrade() {
            world.fault_counts.lock().increment(kind);
        }
    }
}

impl World {
    /// Creates the world that `plan` describes, with all nodes down. If `with_timeline` is set, the
    /// world records a timeline, which is a human-readable list of the run's events.
    ///
    /// # Errors
    /// Returns an error if the plan has an unknown or invalid option or priority.
    pub fn new(plan: &Plan, with_timeline: bool) -> Result<Arc<Self>, String> {
        let options = options_for_checks(plan)?;
        let peers = peer_ids(plan)?;
        let executor = Executor::new(plan.seed, plan.nodes, plan.policy.clone());
        let nodes: Vec<SimNode> = (0..plan.nodes).map(|node| SimNode::new(plan, node)).collect();
        for node in 0..plan.nodes {
            let drift = plan.drifts.get(node).copied().unwrap_or(0);
            let start = KeyedRng::new(plan.seed, 0xc10c).with(node as u64).within(1, 1 << 40);
            executor.with_clock(Some(node), |clock, now| {
                *clock = NodeClock::new(start, drift);
                if plan.forwarding {
                    clock.set_wall_time(now, START_WALL_NANOS);
                }
            });
        }
        let trackers = nodes.iter().map(|node| Arc::clone(&node.durability)).collect();
        let mut facts = Facts::new(options.clone(), peers.clone(), trackers);
        facts.has_inaccurate_clock = plan.drifts.iter().any(|ppm| ppm.abs() > MAX_ACCURATE_DRIFT);
        facts.is_on_disk = plan.on_disk;
        facts.confs = Confs::new(initial_conf(plan, &peers));
        let timeline = if with_timeline { Timeline::new(&peers) } else { Timeline::off() };

        let requests = plan.forwarding.then(RequestTracker::default);
        let observer =
            Observer::new(Arc::clone(&executor), Checker::new(facts), timeline, requests);
        let links = Arc::new(Mutex::new(Links::new(plan.seed, plan.nodes, plan.net)));
        let net = MessageNet::new(&executor, peers.clone(), links);
        let byte_net = ByteNet::new(&executor, peers.clone(), &net);
        let world = Arc::new(Self {
            executor,
            observer,
            net,
            byte_net,
            nodes,
            history: Arc::default(),
            fault_counts: Mutex::default(),
            crashed: Mutex::default(),
            crash_point_hits: Mutex::default(),
            plan: plan.clone(),
            options,
            peers,
            dead_services: Mutex::default(),
            has_dead_process: Mutex::new(false),
            last_wiped: Mutex::default(),
            unrepaired_database: Mutex::default(),
            membership_requests: Arc::default(),
            last_corrupted: Mutex::default(),
        });
        world.install_disk_hooks();
        world.set_net_profile(plan.net);
        Ok(world)
    }

    /// Installs the fault injection hooks on each disk.
    fn install_disk_hooks(self: &Arc<Self>) {
        for (node, sim_node) in self.nodes.iter().enumerate() {
            let listener = DiskListener { world: Arc::downgrade(self), node };
            sim_node.disk.set_hook(Some(disk_hook(Arc::clone(&sim_node.armed_faults), listener)));
            let (armed_faults, durability) =
                (Arc::clone(&sim_node.armed_faults), Arc::clone(&sim_node.durability));
            sim_node.disk.set_read_fault(Some(Arc::new(move |_, _, _| {
                let must_fail = armed_faults.lock().on_read();
                // The recovery check treats an unreadable sector like disk corruption.
                must_fail.then(|| durability.lock().mark_corrupt());
                must_fail.then_some(ErrorKind::Other)
            })));
        }
    }

    /// Changes the network behaviour.
    pub fn set_net_profile(&self, profile: NetProfile) {
        self.net.links.lock().profile = profile;
        self.net.bandwidth.iter().for_each(|bandwidth| bandwidth.uplink.set_rate(profile.uplink));
    }

    /// Records that a process reached a crash point, and crashes the node if a crash is scheduled
    /// for that point.
    pub fn on_crash_point_reached(&self, pid: ProcessId, name: &'static str) {
        // A crashed process runs until its current poll returns. Ignore the crash points that it
        // reaches meanwhile.
        if !self.executor.is_alive(pid) {
            return;
        }
        *self.crash_point_hits.lock().entry(name).or_default() += 1;
        let mode = self.nodes[pid.node].armed_faults.lock().on_crash_point(name);
        if let Some(mode) = mode {
            self.record_event(Some(pid.node), LineKind::Other, || {
                format!("reaches crash point {name:?}")
            });
            self.fault_counts.lock().increment("crash at a point");
            self.crash(pid.node, mode);
        }
    }

    /// Adds an event of `node`, or a global event for `None`, to the timeline.
    pub(crate) fn record_event(
        &self,
        node: Option<usize>,
        kind: LineKind,
        text: impl FnOnce() -> String,
    ) {
        self.observer.timeline.record_event(self.executor.now(), node, kind, text);
    }

    /// Returns the peer IDs, by node.
    pub fn peers(&self) -> &[PeerId] {
        &self.peers
    }

    /// Returns the number of voters, including those that are not in the initial configuration. The
    /// voters have the lowest node numbers.
    pub const fn voter_count(&self) -> usize {
        self.plan.nodes - self.plan.learners
    }

    /// Returns the plan.
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the options that the checks assume for all nodes.
    pub const fn options(&self) -> &NodeOptions {
        &self.options
    }

    // Execution.

    /// Runs one executor step, without advancing the simulated time past `limit`, and checks the
    /// invariants of the node that ran. Returns `false` after a violation, or if nothing is left to
    /// run.
    pub fn step(&self, limit: u64) -> bool {
        let step = self.executor.step(limit);
        if let StepOutcome::Polled(Some(pid)) = step
            && self.executor.is_alive(pid)
        {
            self.observer.check_node(pid.node);
            let sim_node = &self.nodes[pid.node];
            // A node may recover wrong data from a corrupt disk. That is a violation only if the
            // node then starts with that data, so this step does not report it.
            let is_corrupt = *sim_node.is_corrupt.lock();
            let violation =
                if is_corrupt { None } else { sim_node.durability.lock().take_violation() };
            if let Some(violation) = violation {
                self.executor.fail(format!("{violation} (node {})", pid.node));
            }
            self.check_error_state_is_expected(pid.node);
        }
        if std::mem::take(&mut *self.has_dead_process.lock()) {
            self.drop_dead_processes();
        }
        step != StepOutcome::Idle && self.executor.violation().is_none()
    }

    /// Checks that a node enters the error state only after a disk fault.
    fn check_error_state_is_expected(&self, node: usize) {
        if self.observer.checker.lock().facts.nodes[node].role != Role::Error {
            return;
        }
        let sim_node = &self.nodes[node];
        // Check whether a fault was injected, not whether the storage reported an error: a storage
        // error without an injected fault is a bug.
        let has_fault =
            sim_node.armed_faults.lock().has_disk_fault() || *sim_node.is_corrupt.lock();
        if !has_fault && let Some(handle) = self.observer.node(node) {
            let reason = handle.status().error.map(|error| error.to_string()).unwrap_or_default();
            self.executor
                .fail(format!("progress: node {node} failed without an injected fault: {reason}"));
        }
    }

    /// Checks that a state machine halts only after an injected failure or read error.
    fn check_halt_is_expected(&self, node: usize, status: &NodeStatus) {
        if let Some(halted) = &status.halted
            && !self.nodes[node].armed_faults.lock().may_have_halted_state_machine()
        {
            let reason = &halted.reason;
            self.executor
                .fail(format!("progress: the state machine of node {node} halted: {reason}"));
        }
    }

    /// Runs until the time `until`, or until `is_done` returns `true`. Returns `true` only in the
    /// second case. `is_done` is called every 5 ms of simulated time.
    pub fn run_until(
        self: &Arc<Self>,
        until: u64,
        mut is_done: impl FnMut(&Arc<Self>) -> bool,
    ) -> bool {
        const POLL_NANOS: u64 = 5_000_000;
        let mut next_poll = 0;
        while self.executor.now() < until {
            if !self.step(until) {
                return false;
            }
            if self.executor.now() >= next_poll {
                next_poll = self.executor.now() + POLL_NANOS;
                if is_done(self) {
                    return true;
                }
            }
        }
        false
    }

    /// Drops the tasks and services of dead processes. Their destructors must not write to disk
    /// (`killed_process`).
    fn drop_dead_processes(&self) {
        let rejected_ops_after_crash =
            || self.nodes.iter().map(|node| node.disk.rejected_ops_after_crash()).sum::<u64>();
        let before = rejected_ops_after_crash();
        let (futures, dead_services) = (
            self.executor.take_tasks_of_dead_processes(),
            std::mem::take(&mut *self.dead_services.lock()),
        );
        drop((futures, dead_services));
        if rejected_ops_after_crash() != before {
            self.executor.fail("killed_process: a destructor of a dead process wrote to its disk");
        }
    }

    /// Breaks the reference cycles of the world, so that its memory is freed.
    pub fn tear_down(&self) {
        for node in 0..self.nodes.len() {
            self.executor.stop(node);
            self.observer.unregister_node(node);
            let service = self.nodes[node].service.lock().take();
            self.nodes[node].disk.set_hook(None);
            drop(service);
        }
        drop(std::mem::take(&mut *self.dead_services.lock()));
        self.net.held_messages.lock().clear();
        for Bandwidth { uplink, downlink } in &self.net.bandwidth {
            uplink.clear();
            downlink.clear();
        }
        // Dropping a task may create new tasks and events, so repeat until there are none.
        loop {
            let (tasks, event_count) = self.executor.take_all();
            if tasks.is_empty() && event_count == 0 {
                break;
            }
        }
    }

    /// Returns the maximum randomized election timeout.
    pub fn max_election_timeout(&self) -> Duration {
        let raft = &self.options.raft;
        Duration::from_millis(self.options.election_timeout_ms + raft.max_election_delay_ms)
    }

    /// Returns the time limit for a healthy quorum to elect a leader and commit an entry, in
    /// nanoseconds.
    pub fn election_and_commit_limit_nanos(&self) -> u64 {
        election_timeouts_until_commit(&self.peers) * self.max_election_timeout().as_nanos() as u64
    }

    /// Returns whether `leader` may transfer leadership on its own initiative, to a member of
    /// higher priority.
    pub(crate) fn might_transfer_for_priority(&self, leader: usize) -> bool {
        let rank = |peer: &PeerId| (peer.priority() != PeerId::PRIORITY_NEVER, peer.priority());
        let leader_rank = rank(&self.peers[leader]);
        let has_preferred_peer =
            self.peers[..self.voter_count()].iter().any(|peer| rank(peer) > leader_rank);
        let has_priority_never = self.peers[leader].priority() == PeerId::PRIORITY_NEVER;
        has_preferred_peer && (self.options.raft.prefer_higher_priority || has_priority_never)
    }
}
