//! A simulated world: nodes with disks and clocks on a network. Nodes can be started, stopped and crashed here.

pub(crate) mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::members::{Configuration, GroupId};
use jraft_core::rpc::RaftRpcFactory;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{Node, NodeOptions, PeerId, RaftGroupService, Runtime};
use jraft_rpc::BoltRpcFactory;
use jraft_storage::sim_disk::{Crash, SimDisk};
use parking_lot::Mutex;

use super::executor::clock::NodeClock;
use super::executor::env::env_of;
use super::executor::{Executor, ProcessId, Step};
use super::fault::armed::{ArmedFaults, FaultCounts, FaultListener, hook};
use super::fault::foreign_group::ServerRef;
use super::fault::stale_backup::Backup;
use super::net::bandwidth::Bandwidth;
use super::net::bytes::ByteNet;
use super::net::links::{Links, NetProfile};
use super::net::message::MessageNet;
use super::net::observed::ObservedTransport;
use super::observer::Observer;
use super::observer::timeline::Timeline;
use super::plan::options::{check_options, node_options};
use super::plan::{CrashMode, Plan};
use super::rng::KeyedRng;
use super::storage::log::{DiskLatency, SimLogEngine, SimMeta, StorageContext};
use super::storage::snapshots::SimSnapshots;
use super::trace::Trace;
use super::workload::forwarding::START_WALL_NANOS;
use super::workload::history::History;
use super::workload::machine::{Machine, Table};
use super::workload::requests::Requests;
use super::world::service::{NoopProcessor, Service};
use crate::checks::confs::Confs;
use crate::checks::facts::Facts;
use crate::checks::progress::timeouts;
use crate::checks::record::Record;
use crate::checks::{Judge, Seen};

/// What belongs to a node, whether a process of it runs or not.
pub struct SimNode {
    /// Its disk. Each process gets a new handle.
    pub disk: SimDisk,
    /// What the node wrote to it, and what of that is durable.
    pub record: Arc<Mutex<Record>>,
    /// How long the disk takes.
    pub latency: Arc<Mutex<DiskLatency>>,
    /// The faults that wait for their moment.
    pub armed: Arc<Mutex<ArmedFaults>>,
    /// What its state machine shows.
    pub table: Arc<Mutex<Table>>,
    service: Mutex<Option<Service>>,
    /// Why it could not start.
    pub(crate) start_error: Mutex<Option<String>>,
    pub(crate) damaged: Mutex<bool>,
    /// A copy of its disk.
    pub(crate) backup: Mutex<Option<Backup>>,
    /// Hears requests that no node of the group sends.
    pub(crate) server: Arc<Mutex<Option<ServerRef>>>,
}

/// See the [module](self).
pub struct World {
    /// Time and tasks.
    pub executor: Arc<Executor>,
    /// Shows all events to the checks.
    pub observer: Arc<Observer>,
    /// The network for messages as values, and the links.
    pub net: Arc<MessageNet>,
    /// The network for bytes, over the same links.
    bytes: Arc<ByteNet>,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    /// The operations of the clients.
    pub history: Arc<History>,
    /// How often each kind of fault happened.
    pub faults: Mutex<FaultCounts>,
    /// The processes that crashed.
    pub crashed: Mutex<BTreeSet<ProcessId>>,
    /// How often each `sim_point!` was passed.
    pub passed: Mutex<BTreeMap<&'static str, u64>>,
    plan: Plan,
    options: NodeOptions,
    peers: Vec<PeerId>,
    /// Services of dead processes. They are dropped later, since a process may die in the middle of its own code.
    dead_services: Mutex<Vec<Service>>,
    has_dead_process: Mutex<bool>,
    /// The member that lost its disk.
    pub(crate) wiped: Mutex<Option<(usize, u64)>>,
}

/// The names of the nodes.
const ADDRESSES: [&str; 7] = ["a:1", "b:1", "c:1", "d:1", "e:1", "f:1", "g:1"];

/// The group.
pub(crate) const GROUP: &str = "sim";

/// The names of a plan's nodes, with their priorities.
fn peers_of(plan: &Plan) -> Result<Vec<PeerId>, String> {
    let peer = |(node, name): (usize, &&str)| {
        let priority = plan.priorities.get(node).unwrap_or(&PeerId::PRIORITY_DISABLED);
        format!("{name}:0:{priority}").parse::<PeerId>().map_err(|error| error.to_string())
    };
    ADDRESSES[..plan.nodes].iter().enumerate().map(peer).collect()
}

/// The members that the group begins with.
fn initial_conf(plan: &Plan, peers: &[PeerId]) -> Configuration {
    let (voters, learners) = peers.split_at(plan.nodes - plan.learners);
    let is_member = |peer: &&PeerId| peers[..plan.nodes - plan.non_members].contains(peer);
    let of = |peers: &[PeerId]| peers.iter().filter(is_member).cloned().collect();
    Configuration::new(of(voters), of(learners))
}

/// Lets the faults of a disk act on its node.
struct DiskListener {
    world: Weak<World>,
    node: usize,
}

impl FaultListener for DiskListener {
    fn on_crash(&self, how: CrashMode) {
        if let Some(world) = self.world.upgrade() {
            world.crash(self.node, how);
        }
    }

    fn on_fault(&self, kind: &'static str) {
        if let Some(world) = self.world.upgrade() {
            world.faults.lock().count(kind);
        }
    }
}

impl World {
    /// Makes the world of a plan. No node runs yet.
    ///
    /// # Errors
    /// An option that does not exist.
    pub fn new(plan: &Plan, with_timeline: bool, trace: Trace) -> Result<Arc<Self>, String> {
        let options = check_options(plan)?;
        let peers = peers_of(plan)?;
        let executor = Executor::new(plan.seed, plan.nodes, plan.policy.clone());
        let sim_node = |node: usize| {
            let disk = SimDisk::new(KeyedRng::new(plan.seed, 0xd15c).with(node as u64).number());
            SimNode {
                record: Arc::new(Mutex::new(Record::new(disk.clone()))),
                disk,
                latency: Arc::new(Mutex::new(plan.disk)),
                armed: Arc::default(),
                table: Arc::default(),
                service: Mutex::new(None),
                start_error: Mutex::new(None),
                damaged: Mutex::new(false),
                backup: Mutex::new(None),
                server: Arc::default(),
            }
        };
        let nodes: Vec<SimNode> = (0..plan.nodes).map(sim_node).collect();
        for node in 0..plan.nodes {
            let drift = plan.drifts.get(node).copied().unwrap_or(0);
            let start = KeyedRng::new(plan.seed, 0xc10c).with(node as u64).within(1, 1 << 40);
            executor.clock(Some(node), |clock, now| {
                *clock = NodeClock::new(start, drift);
                if plan.forwarding {
                    clock.set_wall_time(now, START_WALL_NANOS);
                }
            });
        }
        let records = nodes.iter().map(|node| Arc::clone(&node.record)).collect();
        let mut facts = Facts::new(options.clone(), peers.clone(), records);
        facts.confs = Confs::new(initial_conf(plan, &peers));
        let timeline = if with_timeline { Timeline::of(&peers) } else { Timeline::off() };
        trace.write_header(plan, &peers);
        let requests = plan.forwarding.then(Requests::default);
        let observer =
            Observer::new(Arc::clone(&executor), Judge::new(facts), timeline, trace, requests);
        let links = Arc::new(Mutex::new(Links::new(plan.seed, plan.nodes, plan.net)));
        let net = MessageNet::new(&executor, peers.clone(), links);
        let bytes = ByteNet::new(&executor, peers.clone(), &net);
        let world = Arc::new(Self {
            executor,
            observer,
            net,
            bytes,
            nodes,
            history: Arc::default(),
            faults: Mutex::default(),
            crashed: Mutex::default(),
            passed: Mutex::default(),
            plan: plan.clone(),
            options,
            peers,
            dead_services: Mutex::default(),
            has_dead_process: Mutex::new(false),
            wiped: Mutex::default(),
        });
        world.arm();
        world.set_net(plan.net);
        Ok(world)
    }

    /// Connects the disks with the world, which can crash their nodes, and with the trace.
    fn arm(self: &Arc<Self>) {
        for (node, sim_node) in self.nodes.iter().enumerate() {
            let listener = DiskListener { world: Arc::downgrade(self), node };
            sim_node.disk.set_hook(Some(hook(Arc::clone(&sim_node.armed), listener)));
            let (armed, record) = (Arc::clone(&sim_node.armed), Arc::clone(&sim_node.record));
            sim_node.disk.set_read_fault(Some(Arc::new(move |_, _, _| {
                let fails = armed.lock().on_read();
                // A sector that cannot be read is damage.
                fails.then(|| record.lock().damaged());
                fails.then_some(ErrorKind::Other)
            })));
            self.observer.trace.subscribe_to_disk(&sim_node.record, node, &self.executor);
        }
    }

    /// Changes how messages travel.
    pub fn set_net(&self, profile: NetProfile) {
        self.net.links.lock().profile = profile;
        self.net.bandwidth.iter().for_each(|bandwidth| bandwidth.up.set_rate(profile.uplink));
    }

    /// The code of a node has reached a `sim_point!`. The node may have to crash here.
    pub fn reach_point(&self, pid: ProcessId, name: &'static str) {
        // The poll of a dead process goes on until it returns. That does not count.
        if !self.executor.is_alive(pid) {
            return;
        }
        *self.passed.lock().entry(name).or_default() += 1;
        let mode = self.nodes[pid.node].armed.lock().on_point(name);
        if let Some(mode) = mode {
            self.note(Some(pid.node), || format!("passes {name:?}"));
            self.crash(pid.node, mode);
        }
    }

    pub(crate) fn note(&self, node: Option<usize>, text: impl FnOnce() -> String) {
        self.observer.timeline.note(self.executor.now(), node, text);
    }

    /// The names of the nodes.
    pub fn peers(&self) -> &[PeerId] {
        &self.peers
    }

    /// How many nodes vote, when all are members: the first ones. All others are learners.
    pub const fn voters(&self) -> usize {
        self.plan.nodes - self.plan.learners
    }

    /// The plan of this world.
    pub(crate) const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The options of the nodes.
    pub const fn options(&self) -> &NodeOptions {
        &self.options
    }

    // One step.

    /// Does one step, and checks the node that took part. Returns false after a violation, or if nothing can happen any more.
    pub fn step(&self, limit: u64) -> bool {
        let step = self.executor.step(limit);
        if let Step::Polled(Some(pid)) = step
            && self.executor.is_alive(pid)
        {
            self.observer.check_node(pid.node);
            let sim_node = &self.nodes[pid.node];
            // What a node finds on a damaged disk matters only if it starts with that.
            let is_damaged = *sim_node.damaged.lock();
            let trouble = if is_damaged { None } else { sim_node.record.lock().take_trouble() };
            if let Some(trouble) = trouble {
                self.executor.fail(format!("{trouble} (node {})", pid.node));
            }
            self.check_failure(pid.node);
        }
        if std::mem::take(&mut *self.has_dead_process.lock()) {
            self.drop_dead_processes();
        }
        step != Step::Idle && self.executor.violation().is_none()
    }

    /// A node may go into the error state only if its disk had a fault.
    fn check_failure(&self, node: usize) {
        if self.observer.checker.lock().facts.nodes[node].role != Role::Error {
            return;
        }
        let sim_node = &self.nodes[node];
        // Do not ask the storage: it may fail without a reason, and that would be a bug.
        let has_reason = sim_node.armed.lock().has_failed() || *sim_node.damaged.lock();
        if !has_reason && let Some(handle) = self.observer.node(node) {
            let why = handle.status().error.map(|error| error.to_string()).unwrap_or_default();
            self.executor
                .fail(format!("I-27: node {node} fails, and nothing of it had failed: {why}"));
        }
    }

    /// A state machine may halt only if it was told to fail, or could not read a snapshot.
    fn check_halt(&self, node: usize, status: &NodeStatus) {
        if let Some(halted) = &status.halted
            && !self.nodes[node].armed.lock().may_halt()
        {
            let why = &halted.why;
            self.executor.fail(format!("I-27: the state machine of node {node} halts: {why}"));
        }
    }

    /// Runs until the time `until`, or until `done`, which is asked every 5 ms. Returns whether it was done.
    pub fn run_until(
        self: &Arc<Self>,
        until: u64,
        mut done: impl FnMut(&Arc<Self>) -> bool,
    ) -> bool {
        const POLL_NANOS: u64 = 5_000_000;
        let mut next_poll = 0;
        while self.executor.now() < until {
            if !self.step(until) {
                return false;
            }
            if self.executor.now() >= next_poll {
                next_poll = self.executor.now() + POLL_NANOS;
                if done(self) {
                    return true;
                }
            }
        }
        false
    }

    /// Drops the values of dead processes. Their destructors must not write to the disk (I-17).
    fn drop_dead_processes(&self) {
        let ghosts = || self.nodes.iter().map(|node| node.disk.ghost_ops()).sum::<u64>();
        let before = ghosts();
        let (futures, dead_services) =
            (self.executor.take_dead(), std::mem::take(&mut *self.dead_services.lock()));
        drop((futures, dead_services));
        if ghosts() != before {
            self.executor.fail("I-17: a destructor of a dead process wrote to its disk");
        }
    }

    /// Frees the memory of the world: its parts refer to each other.
    pub fn end(&self) {
        for node in 0..self.nodes.len() {
            self.executor.stop(node);
            self.observer.unregister_node(node);
            let service = self.nodes[node].service.lock().take();
            self.nodes[node].disk.set_hook(None);
            drop(service);
        }
        drop(std::mem::take(&mut *self.dead_services.lock()));
        self.net.held.lock().clear();
        for Bandwidth { up, down } in &self.net.bandwidth {
            up.clear();
            down.clear();
        }
        // Dropping a task may create new ones.
        while !matches!(self.executor.take_all(), (tasks, 0) if tasks.is_empty()) {}
    }

    // Start and end of processes.

    /// Whether a node runs, and its state machine, too.
    pub fn is_healthy(&self, node: usize) -> bool {
        let is_healthy = |status: NodeStatus| status.role != Role::Error && status.halted.is_none();
        self.observer.node(node).is_some_and(|node| is_healthy(node.status()))
    }

    /// Starts a node if it is down. One that has failed, or whose state machine has halted, is shut down first, which also runs its closures.
    pub fn boot(self: &Arc<Self>, node: usize) {
        if let Some(handle) = self.observer.node(node) {
            if !self.is_healthy(node) {
                self.check_halt(node, &handle.status());
                let world = Arc::clone(self);
                // Later, when the values of the old process have been dropped.
                let again =
                    move || world.executor.clone().after(1_000_000, move || world.boot(node));
                self.stop_then(node, again);
            }
            return;
        }
        if self.executor.pid(node).is_some() {
            return;
        }
        let pid = self.executor.start(node);
        self.nodes[node].armed.lock().restarted();
        self.note(Some(node), || format!("starts, life {}", pid.epoch));
        self.observer.see(&Seen::Started { node, epoch: pid.epoch });
        let world = Arc::clone(self);
        let task = async move { world.start(pid).await };
        self.executor.spawn(Some(pid), "boot", Box::pin(task));
    }

    async fn start(self: Arc<Self>, pid: ProcessId) {
        let sim_node = &self.nodes[pid.node];
        let log = self.observer.timeline.logger(&self.executor, pid.node);
        let env = env_of(&self.executor, pid, log);
        let transport = self.transport(pid, &env);
        let Ok(runtime) = Runtime::builder().env(env).build() else { return };
        let Ok(options) = node_options(&self.plan, pid.node) else { return };
        if self.plan.node_overrides.iter().any(|(node, ..)| *node == pid.node) {
            self.faults.lock().count("own options");
        }
        let context = StorageContext {
            executor: Arc::clone(&self.executor),
            observer: Arc::clone(&self.observer),
            pid,
            disk: sim_node.disk.boot(),
            record: Arc::clone(&sim_node.record),
            latency: Arc::clone(&sim_node.latency),
            segment_bytes: self.plan.segment,
            armed: Arc::clone(&sim_node.armed),
        };
        let Ok(group) = GROUP.parse::<GroupId>() else { return };
        let meta = SimMeta::new(context.clone(), &group);
        // Who does not belong to the group waits until a leader adds it.
        let is_member = pid.node < self.plan.nodes - self.plan.non_members;
        let conf = if is_member {
            initial_conf(&self.plan, &self.peers)
        } else {
            Configuration::default()
        };
        let mut snapshots = None;
        if self.plan.snapshots {
            // Its storage takes no time by itself.
            let micros = context.latency.lock().log.1;
            self.executor.slow_down(pid.node, "snapshots", micros);
            let max_snapshots = self.options.raft.max_snapshots as usize;
            snapshots = Some(SimSnapshots::new(context.clone(), &group, max_snapshots));
        }
        let (published, armed) = (Arc::clone(&sim_node.table), Arc::clone(&sim_node.armed));
        let machine = Machine::new(Arc::clone(&self.observer), pid, published, armed);
        // A node learns its priority from the configuration.
        let me = PeerId::from(self.peers[pid.node].endpoint().clone());
        let builder = RaftGroupService::builder(group, me)
            .initial_conf(conf)
            .options(options)
            .runtime(&runtime)
            .rpc(transport)
            .log_engine(&SharedLogEngine::new(SimLogEngine::new(context)))
            .meta_storage(meta);
        let builder = match snapshots {
            Some(snapshots) => builder.snapshot_storage(snapshots),
            None => builder,
        };
        let (observer, table) = (Arc::clone(&self.observer), Arc::clone(&sim_node.table));
        // The checks must know the node before it starts: a group of one leads and commits at once.
        let builder = builder.user_processor(move |node: &Node| {
            observer.register_node(pid, node.clone(), table);
            NoopProcessor
        });
        let started = Service::start(builder, machine, self.plan.forwarding).await;
        if !self.executor.is_alive(pid) {
            return;
        }
        match started {
            Ok(service) => {
                // The damage did no harm, or the check of I-15 would have found it.
                *sim_node.damaged.lock() = false;
                *sim_node.start_error.lock() = None;
                service.open(&self.observer, &self.history, pid, &self.plan);
                *sim_node.service.lock() = Some(service);
            }
            Err(error) => self.on_start_error(pid, &error.to_string()),
        }
    }

    /// A node must refuse to start with a damaged disk, and only then.
    fn on_start_error(&self, pid: ProcessId, why: &str) {
        self.note(Some(pid.node), || format!("cannot start: {why}"));
        let sim_node = &self.nodes[pid.node];
        let damaged = *sim_node.damaged.lock();
        if damaged {
            // What it found does not matter, since it makes nothing of it.
            sim_node.record.lock().take_trouble();
            self.faults.lock().count("start refused");
            *sim_node.start_error.lock() = Some(why.to_owned());
        } else if !sim_node.armed.lock().may_not_start() {
            self.executor.fail(format!("I-15: node {} cannot start: {why}", pid.node));
        }
        self.crash(pid.node, CrashMode::Kill);
    }

    fn transport(&self, pid: ProcessId, env: &Env) -> Arc<dyn RaftRpcFactory> {
        let inner = if self.plan.wire {
            let options = self.options.rpc.clone();
            Arc::new(BoltRpcFactory::new(env.clone(), self.bytes.for_process(pid), options))
        } else {
            self.net.factory(pid, env)
        };
        let is_sofajraft = self.plan.sofajraft.contains(&pid.node);
        if is_sofajraft {
            self.faults.lock().count("plain member");
        }
        let server = Arc::clone(&self.nodes[pid.node].server);
        let (observer, clock) = (Arc::clone(&self.observer), Arc::clone(&env.clock));
        Arc::new(ObservedTransport { inner, observer, pid, clock, is_sofajraft, server })
    }

    /// Ends the process of a node at once. If its own code is running, that goes on to the end of the poll, without any effect.
    pub fn crash(&self, node: usize, mode: CrashMode) {
        let Some(pid) = self.executor.pid(node) else { return };
        self.note(Some(node), || format!("dies: {mode}"));
        self.crashed.lock().insert(pid);
        if mode != CrashMode::Kill {
            self.net.links.lock().powered_off.insert(pid);
        } else if !self.plan.wire {
            // Real connections end by themselves.
            self.disconnect(node);
        }
        self.end_process(node, mode);
        self.faults.lock().count(match mode {
            CrashMode::Kill => "kill",
            CrashMode::Power => "power loss",
            CrashMode::Tear(_) => "torn power loss",
        });
    }

    fn end_process(&self, node: usize, mode: CrashMode) {
        self.executor.stop(node);
        let sim_node = &self.nodes[node];
        let how = match mode {
            CrashMode::Kill => Crash::Kill,
            CrashMode::Power => Crash::Lose,
            CrashMode::Tear(seed) => Crash::Tear(seed),
        };
        let disk = sim_node.disk.crash(how);
        sim_node.record.lock().died(disk);
        self.observer.see(&Seen::Died { node });
        self.observer.unregister_node(node);
        self.dead_services.lock().extend(sim_node.service.lock().take());
        *self.has_dead_process.lock() = true;
    }

    /// Shuts a node down in good order.
    pub fn stop(self: &Arc<Self>, node: usize) {
        self.stop_then(node, || ());
    }

    /// Shuts a node down, and calls `then`, unless it crashes before.
    fn stop_then(self: &Arc<Self>, node: usize, then: impl FnOnce() + Send + 'static) {
        let Some(pid) = self.executor.pid(node) else { return };
        let Some(service) = self.nodes[node].service.lock().take() else { return };
        self.note(Some(node), || "shuts down".to_owned());
        self.faults.lock().count("shutdown");
        let world = Arc::clone(self);
        let task = async move {
            service.shutdown().await;
            if world.executor.is_alive(pid) {
                world.end_process(pid.node, CrashMode::Kill);
                then();
            }
        };
        self.executor.spawn(Some(pid), "shutdown", Box::pin(task));
    }

    /// Whether a node refused to start because its disk is damaged.
    pub fn failed_to_start(&self, node: usize) -> bool {
        self.nodes[node].start_error.lock().is_some()
    }

    /// The longest possible election timeout.
    pub fn election_timeout(&self) -> Duration {
        let raft = &self.options.raft;
        Duration::from_millis(self.options.election_timeout_ms + raft.max_election_delay_ms)
    }

    /// How long a healthy majority may take until it has a leader that commits an entry, in nanoseconds.
    pub fn election_bound(&self) -> u64 {
        timeouts(&self.peers) * self.election_timeout().as_nanos() as u64
    }

    /// Whether a leader may hand over by itself, to a member that should lead rather than this one.
    pub(crate) fn may_transfer(&self, leader: usize) -> bool {
        let rank = |peer: &PeerId| (peer.priority() != PeerId::PRIORITY_NEVER, peer.priority());
        let own = rank(&self.peers[leader]);
        let is_better = self.peers[..self.voters()].iter().any(|peer| rank(peer) > own);
        is_better && (self.options.raft.prefer_higher_priority || !own.0)
    }
}
