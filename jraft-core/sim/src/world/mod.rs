//! The simulated world: nodes with disks and clocks on a network, and the groups that run on them.
//! `lifecycle.rs` starts, stops and crashes the nodes and their members.

mod budgets;
mod lifecycle;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_core::status::{NodeStatus, Role};
use jraft_core::{Configuration, NodeOptions, PeerId, sim};
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;

use self::budgets::Budgets;
use self::service::Process;
use super::executor::clock::NodeClock;
use super::executor::{Executor, ProcessId, StepOutcome, current_process, panics};
use super::fault::armed::{ArmedFaults, FaultCounts, FaultListener, disk_hook};
use super::group::{Member, SimGroup, disk_seed};
use super::net::bandwidth::Bandwidth;
use super::net::links::{Links, NetProfile};
use super::net::message::MessageNet;
use super::net::observed::ServerRef;
use super::net::transport::Transport;
use super::plan::options::{options_for_checks, thresholds};
use super::plan::{CrashMode, DiskLatency, Plan};
use super::rng::KeyedRng;
use super::storage::database::Contents;
use super::timeline::Timeline;
use super::timeline::columns::LineKind;
use super::workload::state::MachineState;
use crate::checks::Observation;
use crate::checks::confs::Confs;
use crate::checks::facts::{Facts, MAX_ACCURATE_DRIFT};
use crate::checks::progress::election_timeouts_until_commit;
use crate::checks::record::{DiskContents, DurabilityTracker};
use crate::checks::time_rate::START_WALL_NANOS;

/// The parts of a node that outlive its processes, and that its groups share.
pub struct SimNode {
    /// The disk. Each process gets a new handle.
    pub disk: SimDisk,
    /// The disk on which an application under test keeps its own database.
    app_disk: SimDisk,
    /// The disk latency.
    pub latency: Arc<Mutex<DiskLatency>>,
    /// The faults that are scheduled to occur at a later disk operation, `on_apply` call or crash
    /// point. A crash point is a named place in the code at which the simulator can crash a node.
    pub armed_faults: Arc<Mutex<ArmedFaults>>,
    /// The running process. `None` while the node is down or shutting down.
    process: Mutex<Option<Process>>,
    /// The error with which the node failed to start on a corrupt disk.
    pub(crate) start_error: Mutex<Option<String>>,
    /// Whether the simulator has corrupted the disk since all members last started.
    pub(crate) is_corrupt: Mutex<bool>,
    /// How often a latent corruption has made the process exit.
    pub(crate) exits_on_corruption: Mutex<u32>,
    /// A backup of the disk.
    pub(crate) backup: Mutex<Option<Backup>>,
    /// The directory that was last removed from the node.
    pub(crate) old_directory: Mutex<Option<Backup>>,
    /// The request handler, for injecting requests from outside the group.
    pub(crate) server: Arc<Mutex<Option<ServerRef>>>,
}

/// A copy of a node's disk.
pub(crate) struct Backup {
    pub(crate) disk: SimDisk,
    /// The members, by group.
    pub(crate) members: Vec<MemberBackup>,
}

/// What a [`Backup`] holds of one member.
pub(crate) struct MemberBackup {
    pub(crate) database: Contents<MachineState>,
    /// Whether `database` may be behind the checkpoint.
    pub(crate) lost_database: bool,
    /// The checker's record of what the disk contains.
    pub(crate) tracked_contents: DiskContents,
    /// The persisted configuration.
    pub(crate) conf: jraft_core::members::ConfigurationEntry,
}

/// The groups of a run and their environment.
pub struct World {
    /// The executor.
    pub executor: Arc<Executor>,
    /// The groups. There is at least one.
    pub groups: Vec<Arc<SimGroup>>,
    /// The events of all groups.
    pub timeline: Timeline,
    /// The network that delivers whole messages. It also holds the state of the links.
    pub net: Arc<MessageNet>,
    /// The transport that the plan selects. It uses the links of `net`.
    pub(crate) transport: Transport,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    /// Injected faults by kind.
    pub fault_counts: Mutex<FaultCounts>,
    /// The processes that ended without a complete shutdown.
    pub crashed: Mutex<BTreeSet<ProcessId>>,
    /// The number of times that each crash point was reached.
    pub crash_point_hits: Mutex<BTreeMap<&'static str, u64>>,
    plan: Plan,
    options: NodeOptions,
    peers: Vec<PeerId>,
    /// The processes that have ended. They are dropped only after the current executor step,
    /// because a crash can be triggered from within the process's own code, which is then still
    /// running.
    dead_processes: Mutex<Vec<DeadProcess>>,
    /// The last node whose disk was corrupted.
    pub(crate) last_corrupted: Mutex<Option<usize>>,
    budgets: Mutex<Budgets>,
}

/// A process that has ended, but has not been dropped.
struct DeadProcess {
    node: usize,
    /// `None` if the process was starting or shutting down.
    _process: Option<Process>,
}

/// The addresses of the nodes.
const ADDRESSES: [&str; 7] = ["a:1", "b:1", "c:1", "d:1", "e:1", "f:1", "g:1"];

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

/// Gives the monotonic clock of each node a random start and its drift, and sets the wall clocks.
fn set_clocks(plan: &Plan, executor: &Executor) {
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
}

/// Returns what the checks of the group with this `number` know before any node has started.
fn initial_facts(
    plan: &Plan,
    number: usize,
    options: &NodeOptions,
    peers: &[PeerId],
    nodes: &[SimNode],
) -> Facts {
    let trackers =
        nodes.iter().map(|node| Arc::new(Mutex::new(DurabilityTracker::new(node.disk.clone()))));
    let mut facts = Facts::new(options.clone(), peers.to_vec(), trackers.collect());
    facts.has_inaccurate_clock = plan.drifts.iter().any(|ppm| ppm.abs() > MAX_ACCURATE_DRIFT);
    facts.has_database = plan.on_disk;
    facts.is_quiet = plan.is_quiet(number);
    facts.confs = Confs::new(initial_conf(plan, peers));
    facts
}

impl SimNode {
    fn new(plan: &Plan, node: usize) -> Self {
        let seed = disk_seed(plan.seed, node);
        Self {
            disk: SimDisk::new(seed),
            app_disk: SimDisk::new(seed),
            latency: Arc::new(Mutex::new(plan.disk)),
            armed_faults: Arc::default(),
            process: Mutex::new(None),
            start_error: Mutex::new(None),
            is_corrupt: Mutex::new(false),
            exits_on_corruption: Mutex::new(0),
            backup: Mutex::new(None),
            old_directory: Mutex::new(None),
            server: Arc::default(),
        }
    }

    /// Returns whether a corrupt file may make the node fail or lose data.
    pub(crate) fn may_find_corruption(&self) -> bool {
        *self.is_corrupt.lock() || self.armed_faults.lock().has_latent_corruption
    }
}

/// While this guard exists, the library's hooks on this thread call into the simulator, and
/// blocking on a lock panics. Blocking would deadlock, because only one thread runs at a time.
pub struct HookGuard;

impl HookGuard {
    /// Connects this thread to `world`.
    pub fn install(world: &Arc<World>) -> Self {
        panics::install_hook();
        panics::take();
        install_hooks(Arc::downgrade(world), thresholds(&world.plan));

        let weak_world = Arc::downgrade(world);
        let thresholds = thresholds(&world.plan);
        let prepare = move || install_hooks(weak_world.clone(), thresholds.clone());
        world.executor.prepare_thread.get_or_init(|| Box::new(prepare));
        Self
    }
}

fn install_hooks(world: Weak<World>, thresholds: Vec<(String, u64)>) {
    sim::set_point_hook(Some(Rc::new(move |name| {
        let Some((world, pid)) = world.upgrade().zip(current_process()) else { return };
        world.on_crash_point_reached(pid, name);
    })));
    sim::set_thresholds(thresholds);
    sim::set_strict(true);
}

impl Drop for HookGuard {
    fn drop(&mut self) {
        sim::set_point_hook(None);
        sim::set_thresholds(Vec::new());
        sim::set_strict(false);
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
        set_clocks(plan, &executor);
        let timeline = if with_timeline { Timeline::new(&peers) } else { Timeline::default() };
        let groups = (0..plan.groups)
            .map(|number| {
                let facts = initial_facts(plan, number, &options, &peers, &nodes);
                SimGroup::new(plan, number, &executor, facts, &timeline)
            })
            .collect();

        let links = Arc::new(Mutex::new(Links::new(plan.seed, plan.nodes, plan.net)));
        let net = MessageNet::new(&executor, peers.clone(), links);
        let transport = Transport::new(&net, plan.real_transport);
        let world = Arc::new(Self {
            executor,
            groups,
            timeline,
            net,
            transport,
            nodes,
            fault_counts: Mutex::default(),
            crashed: Mutex::default(),
            crash_point_hits: Mutex::default(),
            plan: plan.clone(),
            budgets: Mutex::new(Budgets::new(plan, &options)),
            options,
            peers,
            dead_processes: Mutex::default(),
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

            let armed_faults = Arc::clone(&sim_node.armed_faults);
            let trackers: Vec<_> =
                self.members(node).map(|member| Arc::clone(&member.durability)).collect();
            sim_node.disk.set_read_fault(Some(Arc::new(move |_, _, _| {
                if !armed_faults.lock().on_read() {
                    return None;
                }
                // The recovery check treats an unreadable sector like disk corruption.
                for tracker in &trackers {
                    tracker.lock().mark_corrupt();
                }
                Some(ErrorKind::Other)
            })));
        }
    }

    /// Returns the members on `node`, by group.
    pub(crate) fn members(&self, node: usize) -> impl Iterator<Item = &Member> {
        self.groups.iter().map(move |group| &group.members[node])
    }

    /// Returns whether `condition` holds for every group.
    pub(crate) fn all_groups(&self, mut condition: impl FnMut(&SimGroup) -> bool) -> bool {
        self.groups.iter().all(|group| condition(group))
    }

    /// Passes an event to the checks of every group.
    pub(crate) fn observe(&self, observation: &Observation<'_>) {
        for group in &self.groups {
            group.observe(observation);
        }
    }

    /// Changes what the checks of every group know.
    pub(crate) fn update_facts(&self, change: impl Fn(&mut Facts)) {
        for group in &self.groups {
            change(&mut group.checker.lock().facts);
        }
    }

    /// Returns when the last message that a fault has delayed arrives.
    pub(crate) fn last_delayed_arrival(&self) -> u64 {
        self.groups[0].checker.lock().facts.last_delayed_arrival
    }

    /// Pauses or resumes the clients of all groups.
    pub(crate) fn set_clients_paused(&self, is_paused: bool) {
        for group in &self.groups {
            group.history.set_clients_paused(is_paused);
        }
    }

    /// Returns whether no invariant has been violated.
    pub(crate) fn is_ok(&self) -> bool {
        self.executor.violation().is_none()
    }

    /// Changes the network behaviour.
    pub fn set_net_profile(&self, profile: NetProfile) {
        let previous = std::mem::replace(&mut self.net.links.lock().profile, profile);
        if previous.uplink == 0 && profile.uplink > 0 {
            self.update_facts(|facts| facts.uplinks_limited_at = facts.now);
        }
        for bandwidth in &self.net.bandwidth {
            bandwidth.uplink.set_rate(profile.uplink);
        }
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
        self.timeline.record_event(self.executor.now(), node, kind, text);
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
    pub fn step(self: &Arc<Self>, limit: u64) -> bool {
        let step = self.executor.step(limit);
        if let StepOutcome::Polled(Some(pid)) = step
            && self.executor.is_alive(pid)
        {
            for group in &self.groups {
                self.check_member(group, pid.node);
            }
            self.check_budgets();
        }
        if !self.dead_processes.lock().is_empty() {
            self.drop_dead_processes();
        }
        step != StepOutcome::Idle && self.is_ok()
    }

    fn check_member(self: &Arc<Self>, group: &SimGroup, node: usize) {
        group.check_node(node);
        // A node may recover wrong data from a corrupt disk. That is a violation only if the node
        // then starts with that data, so this step does not report it.
        if !*self.nodes[node].is_corrupt.lock() {
            let violation = group.members[node].durability.lock().take_violation();
            if let Some(violation) = violation {
                group.fail(format!("{violation} (node {node})"));
            }
        }
        if group.checker.lock().facts.nodes[node].role == Role::Error
            && let Some(handle) = group.node(node)
        {
            self.on_member_failed(group, node, &handle.status());
        }
    }

    /// Checks that a member has entered the error state only after a disk fault. Ends its process
    /// if the plan says so.
    fn on_member_failed(self: &Arc<Self>, group: &SimGroup, node: usize, status: &NodeStatus) {
        let sim_node = &self.nodes[node];
        // Check whether a fault was injected, not whether the storage reported an error: a storage
        // error without an injected fault is a bug.
        let has_disk_fault = sim_node.armed_faults.lock().has_disk_fault();
        if !has_disk_fault && !sim_node.may_find_corruption() {
            let reason = status.error.as_ref().map(ToString::to_string).unwrap_or_default();
            group.fail(format!("progress: node {node} failed without an injected fault: {reason}"));
        } else if self.plan.exit_on_error {
            self.exit_on_error(node);
        }
    }

    /// Checks that a state machine halts only after an injected failure or read error.
    fn check_halt_is_expected(&self, group: &SimGroup, node: usize, status: &NodeStatus) {
        if let Some(halted) = &status.halted
            && !self.nodes[node].armed_faults.lock().may_have_halted_state_machine()
        {
            let reason = &halted.reason;
            group.fail(format!("progress: the state machine of node {node} halted: {reason}"));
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

    /// Runs for `nanos` nanoseconds, unless there is or has been a violation.
    pub(crate) fn run_for(self: &Arc<Self>, nanos: u64) {
        if self.is_ok() {
            self.run_until(self.executor.now() + nanos, |_| false);
        }
    }

    /// Runs until `condition` returns `true`. After `timeout` nanoseconds, reports `error` as a
    /// violation. Returns `false` if there is a violation.
    pub(crate) fn await_or_fail(
        self: &Arc<Self>,
        timeout: u64,
        mut condition: impl FnMut(&Arc<Self>) -> bool,
        error: impl FnOnce() -> String,
    ) -> bool {
        // `run_until` also returns when nothing is left to run.
        let deadline = self.executor.now() + timeout;
        let is_done = self.is_ok() && (self.run_until(deadline, &mut condition) || condition(self));
        if !is_done && self.is_ok() {
            self.executor.fail(format!("{}: {}", error(), self.describe()));
        }
        self.is_ok()
    }

    /// Describes the state of all members and clients, for a violation message.
    pub fn describe(&self) -> String {
        match &self.groups[..] {
            [group] => group.describe(),
            groups => groups
                .iter()
                .map(|group| format!("\n  group {}: {}", group.number, group.describe()))
                .collect(),
        }
    }

    /// Drops the tasks and services of dead processes. Their destructors must not write to disk
    /// (`killed_process`).
    fn drop_dead_processes(&self) {
        let rejected_ops_after_crash =
            || self.nodes.iter().map(|node| node.disk.rejected_ops_after_crash()).sum::<u64>();
        let dead_processes = std::mem::take(&mut *self.dead_processes.lock());
        // The blocked callbacks of a dead process return, and have no effect.
        for process in &dead_processes {
            self.update_stalls(process.node);
        }

        let before = rejected_ops_after_crash();
        drop(self.executor.take_tasks_of_dead_processes());
        drop(dead_processes);
        if rejected_ops_after_crash() != before {
            self.executor.fail("killed_process: a destructor of a dead process wrote to its disk");
        }
    }

    /// Breaks the reference cycles of the world, so that its memory is freed.
    pub fn tear_down(&self) {
        for node in 0..self.nodes.len() {
            self.executor.stop(node);
            self.executor.set_stall_count(node, 0);
            for group in &self.groups {
                group.unregister_node(node);
            }
            let process = self.nodes[node].process.lock().take();
            self.nodes[node].disk.set_hook(None);
            self.nodes[node].disk.set_read_fault(None);
            drop(process);
        }
        drop(std::mem::take(&mut *self.dead_processes.lock()));
        self.net.held_messages.lock().clear();
        for Bandwidth { uplink, downlink } in &self.net.bandwidth {
            uplink.clear();
            downlink.clear();
        }
        self.executor.clear();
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
