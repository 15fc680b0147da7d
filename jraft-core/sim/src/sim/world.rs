//! A simulated world: nodes with disks and clocks on a network. Nodes can be started, stopped and crashed here.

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

use super::another_group::Ear;
use super::clock::NodeClock;
use super::dice::Key;
use super::env::env_of;
use super::faults::{Armed, FaultCount, Struck, hook};
use super::history::History;
use super::hub::{Hub, Life, Step};
use super::machine::{Machine, Table};
use super::net::bytes::ByteNet;
use super::net::line::Lines;
use super::net::links::{Links, NetPace};
use super::net::message::MessageNet;
use super::net::watched::Watched;
use super::old_copies::OldCopy;
use super::options::{options_at, options_of};
use super::plan::{Death, Plan};
use super::requests::Requests;
use super::routed::BEGIN;
use super::service::{Nothing, Service};
use super::snapshots::SimSnapshots;
use super::store::{DiskPace, SimLogEngine, SimMeta, StoreParts};
use super::timeline::Timeline;
use super::trace::Trace;
use super::watch::Watch;
use crate::checks::confs::Confs;
use crate::checks::facts::Facts;
use crate::checks::progress::timeouts;
use crate::checks::record::Record;
use crate::checks::{Judge, Seen};

/// What belongs to a node, whether a process of it runs or not.
pub struct Machinery {
    /// Its disk. Each process gets a new handle.
    pub disk: SimDisk,
    /// What the node wrote to it, and what of that is durable.
    pub record: Arc<Mutex<Record>>,
    /// How long the disk takes.
    pub pace: Arc<Mutex<DiskPace>>,
    /// The faults that wait for their moment.
    pub armed: Arc<Mutex<Armed>>,
    /// What its state machine shows.
    pub table: Arc<Mutex<Table>>,
    service: Mutex<Option<Service>>,
    /// Why it could not start.
    pub(super) refused: Mutex<Option<String>>,
    pub(super) damaged: Mutex<bool>,
    /// A copy of its disk.
    pub(super) old: Mutex<Option<OldCopy>>,
    /// Hears requests that no node of the group sends.
    pub(super) ear: Arc<Mutex<Option<Ear>>>,
}

/// See the [module](self).
pub struct World {
    /// Time and tasks.
    pub hub: Arc<Hub>,
    /// Shows all events to the checks.
    pub watch: Arc<Watch>,
    /// The network for messages as values, and the links.
    pub net: Arc<MessageNet>,
    /// The network for bytes, over the same links.
    bytes: Arc<ByteNet>,
    /// The nodes.
    pub nodes: Vec<Machinery>,
    /// The operations of the clients.
    pub history: Arc<History>,
    /// How often each kind of fault happened.
    pub faults: Mutex<FaultCount>,
    /// The processes that crashed.
    pub crashed: Mutex<BTreeSet<Life>>,
    /// How often each `sim_point!` was passed.
    pub passed: Mutex<BTreeMap<&'static str, u64>>,
    plan: Plan,
    options: NodeOptions,
    peers: Vec<PeerId>,
    /// Services of dead processes. They are dropped later, since a process may die in the middle of its own code.
    graves: Mutex<Vec<Service>>,
    dead: Mutex<bool>,
    /// The member that lost its disk.
    pub(super) emptied: Mutex<Option<(usize, u64)>>,
}

/// The names of the nodes.
const NAMES: [&str; 7] = ["a:1", "b:1", "c:1", "d:1", "e:1", "f:1", "g:1"];

/// The group.
pub(super) const GROUP: &str = "sim";

/// The names of a plan's nodes, with their priorities.
fn peers_of(plan: &Plan) -> Result<Vec<PeerId>, String> {
    let peer = |(node, name): (usize, &&str)| {
        let priority = plan.priorities.get(node).unwrap_or(&PeerId::PRIORITY_DISABLED);
        format!("{name}:0:{priority}").parse::<PeerId>().map_err(|error| error.to_string())
    };
    NAMES[..plan.nodes].iter().enumerate().map(peer).collect()
}

/// The members that the group begins with.
fn first_members(plan: &Plan, peers: &[PeerId]) -> Configuration {
    let (voters, learners) = peers.split_at(plan.nodes - plan.learners);
    let is_member = |peer: &&PeerId| peers[..plan.nodes - plan.strangers].contains(peer);
    let of = |peers: &[PeerId]| peers.iter().filter(is_member).cloned().collect();
    Configuration::new(of(voters), of(learners))
}

/// Lets the faults of a disk act on its node.
struct DiskOf {
    world: Weak<World>,
    node: usize,
}

impl Struck for DiskOf {
    fn dies(&self, how: Death) {
        if let Some(world) = self.world.upgrade() {
            world.crash(self.node, how);
        }
    }

    fn fails(&self, kind: &'static str) {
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
        let options = options_of(plan)?;
        let peers = peers_of(plan)?;
        let hub = Hub::new(plan.seed, plan.nodes, plan.policy.clone());
        let machinery = |node: usize| {
            let disk = SimDisk::new(Key::new(plan.seed, 0xd15c).with(node as u64).number());
            Machinery {
                record: Arc::new(Mutex::new(Record::new(disk.clone()))),
                disk,
                pace: Arc::new(Mutex::new(plan.disk)),
                armed: Arc::default(),
                table: Arc::default(),
                service: Mutex::new(None),
                refused: Mutex::new(None),
                damaged: Mutex::new(false),
                old: Mutex::new(None),
                ear: Arc::default(),
            }
        };
        let nodes: Vec<Machinery> = (0..plan.nodes).map(machinery).collect();
        for node in 0..plan.nodes {
            let drift = plan.drifts.get(node).copied().unwrap_or(0);
            let start = Key::new(plan.seed, 0xc10c).with(node as u64).within(1, 1 << 40);
            hub.clock(Some(node), |clock, now| {
                *clock = NodeClock::new(start, drift);
                if plan.routed {
                    clock.set_date(now, BEGIN);
                }
            });
        }
        let records = nodes.iter().map(|node| Arc::clone(&node.record)).collect();
        let mut facts = Facts::new(options.clone(), peers.clone(), records);
        facts.confs = Confs::new(first_members(plan, &peers));
        let timeline = if with_timeline { Timeline::of(&peers) } else { Timeline::off() };
        trace.begins(plan, &peers);
        let requests = plan.routed.then(Requests::default);
        let watch = Watch::new(Arc::clone(&hub), Judge::new(facts), timeline, trace, requests);
        let links = Arc::new(Mutex::new(Links::new(plan.seed, plan.nodes, plan.net)));
        let net = MessageNet::new(&hub, peers.clone(), links);
        let bytes = ByteNet::new(&hub, peers.clone(), &net);
        let world = Arc::new(Self {
            hub,
            watch,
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
            graves: Mutex::default(),
            dead: Mutex::new(false),
            emptied: Mutex::default(),
        });
        world.arm();
        world.set_net(plan.net);
        Ok(world)
    }

    /// Connects the disks with the world, which can crash their nodes, and with the trace.
    fn arm(self: &Arc<Self>) {
        for (node, machinery) in self.nodes.iter().enumerate() {
            let struck = DiskOf { world: Arc::downgrade(self), node };
            machinery.disk.set_hook(Some(hook(Arc::clone(&machinery.armed), struck)));
            let (armed, record) = (Arc::clone(&machinery.armed), Arc::clone(&machinery.record));
            machinery.disk.set_read_fault(Some(Arc::new(move |_, _, _| {
                let fails = armed.lock().reads();
                // A sector that cannot be read is damage.
                fails.then(|| record.lock().damaged());
                fails.then_some(ErrorKind::Other)
            })));
            self.watch.trace.listen_to(&machinery.record, node, &self.hub);
        }
    }

    /// Changes how messages travel.
    pub fn set_net(&self, pace: NetPace) {
        self.net.links.lock().pace = pace;
        self.net.lines.iter().for_each(|lines| lines.up.set_rate(pace.uplink));
    }

    /// The code of a node has reached a `sim_point!`. The node may have to crash here.
    pub fn pass(&self, life: Life, name: &'static str) {
        // The poll of a dead process goes on until it returns. That does not count.
        if !self.hub.is_alive(life) {
            return;
        }
        *self.passed.lock().entry(name).or_default() += 1;
        let death = self.nodes[life.node].armed.lock().pass(name);
        if let Some(death) = death {
            self.note(Some(life.node), || format!("passes {name:?}"));
            self.crash(life.node, death);
        }
    }

    pub(super) fn note(&self, node: Option<usize>, text: impl FnOnce() -> String) {
        self.watch.timeline.note(self.hub.now(), node, text);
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
    pub(super) const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The options of the nodes.
    pub const fn options(&self) -> &NodeOptions {
        &self.options
    }

    // One step.

    /// Does one step, and checks the node that took part. Returns false after a violation, or if nothing can happen any more.
    pub fn step(&self, limit: u64) -> bool {
        let step = self.hub.step(limit);
        if let Step::Polled(Some(life)) = step
            && self.hub.is_alive(life)
        {
            self.watch.look(life.node);
            let machinery = &self.nodes[life.node];
            // What a node finds on a damaged disk matters only if it starts with that.
            let waits = *machinery.damaged.lock();
            let trouble = if waits { None } else { machinery.record.lock().take_trouble() };
            if let Some(trouble) = trouble {
                self.hub.fail(format!("{trouble} (node {})", life.node));
            }
            self.judge_failure(life.node);
        }
        if std::mem::take(&mut *self.dead.lock()) {
            self.bury();
        }
        step != Step::Idle && self.hub.broken().is_none()
    }

    /// A node may go into the error state only if its disk had a fault.
    fn judge_failure(&self, node: usize) {
        if self.watch.judge.lock().facts.nodes[node].role != Role::Error {
            return;
        }
        let machinery = &self.nodes[node];
        // Do not ask the storage: it may fail without a reason, and that would be a bug.
        let has_reason = machinery.armed.lock().has_failed() || *machinery.damaged.lock();
        if !has_reason && let Some(handle) = self.watch.node(node) {
            let why = handle.status().error.map(|error| error.to_string()).unwrap_or_default();
            self.hub.fail(format!("I-27: node {node} fails, and nothing of it had failed: {why}"));
        }
    }

    /// A state machine may halt only if it was told to fail, or could not read a snapshot.
    fn judge_halt(&self, node: usize, status: &NodeStatus) {
        if let Some(halted) = &status.halted
            && !self.nodes[node].armed.lock().may_halt()
        {
            let why = &halted.why;
            self.hub.fail(format!("I-27: the state machine of node {node} halts: {why}"));
        }
    }

    /// Runs until the time `until`, or until `done`, which is asked every 5 ms. Returns whether it was done.
    pub fn run_until(
        self: &Arc<Self>,
        until: u64,
        mut done: impl FnMut(&Arc<Self>) -> bool,
    ) -> bool {
        const ASK: u64 = 5_000_000;
        let mut asked = 0;
        while self.hub.now() < until {
            if !self.step(until) {
                return false;
            }
            if self.hub.now() >= asked {
                asked = self.hub.now() + ASK;
                if done(self) {
                    return true;
                }
            }
        }
        false
    }

    /// Drops the values of dead processes. Their destructors must not write to the disk (I-17).
    fn bury(&self) {
        let ghosts = || self.nodes.iter().map(|node| node.disk.ghost_ops()).sum::<u64>();
        let before = ghosts();
        let (futures, graves) = (self.hub.take_dead(), std::mem::take(&mut *self.graves.lock()));
        drop((futures, graves));
        if ghosts() != before {
            self.hub.fail("I-17: a destructor of a dead process wrote to its disk");
        }
    }

    /// Frees the memory of the world: its parts refer to each other.
    pub fn end(&self) {
        for node in 0..self.nodes.len() {
            self.hub.stop(node);
            self.watch.node_is_gone(node);
            let service = self.nodes[node].service.lock().take();
            self.nodes[node].disk.set_hook(None);
            drop(service);
        }
        drop(std::mem::take(&mut *self.graves.lock()));
        self.net.held.lock().clear();
        for Lines { up, down } in &self.net.lines {
            up.clear();
            down.clear();
        }
        // Dropping a task may create new ones.
        while !matches!(self.hub.take_rest(), (tasks, 0) if tasks.is_empty()) {}
    }

    // Start and end of processes.

    /// Whether a node runs, and its state machine, too.
    pub fn is_well(&self, node: usize) -> bool {
        let is_well = |status: NodeStatus| status.role != Role::Error && status.halted.is_none();
        self.watch.node(node).is_some_and(|node| is_well(node.status()))
    }

    /// Starts a node if it is down. One that has failed, or whose state machine has halted, is shut down first, which also runs its closures.
    pub fn boot(self: &Arc<Self>, node: usize) {
        if let Some(handle) = self.watch.node(node) {
            if !self.is_well(node) {
                self.judge_halt(node, &handle.status());
                let world = Arc::clone(self);
                // Later, when the values of the old process have been dropped.
                let again = move || world.hub.clone().after(1_000_000, move || world.boot(node));
                self.stop_and(node, again);
            }
            return;
        }
        if self.hub.life(node).is_some() {
            return;
        }
        let life = self.hub.start(node);
        self.nodes[node].armed.lock().restarted();
        self.note(Some(node), || format!("starts, life {}", life.epoch));
        self.watch.see(&Seen::Started { node, epoch: life.epoch });
        let world = Arc::clone(self);
        let task = async move { world.start(life).await };
        self.hub.spawn(Some(life), "boot", Box::pin(task));
    }

    async fn start(self: Arc<Self>, life: Life) {
        let machinery = &self.nodes[life.node];
        let log = self.watch.timeline.logger(&self.hub, life.node);
        let env = env_of(&self.hub, life, log);
        let transport = self.transport(life, &env);
        let Ok(runtime) = Runtime::builder().env(env).build() else { return };
        let Ok(options) = options_at(&self.plan, life.node) else { return };
        if self.plan.own_options.iter().any(|(node, ..)| *node == life.node) {
            self.faults.lock().count("own options");
        }
        let parts = StoreParts {
            hub: Arc::clone(&self.hub),
            watch: Arc::clone(&self.watch),
            life,
            disk: machinery.disk.boot(),
            record: Arc::clone(&machinery.record),
            pace: Arc::clone(&machinery.pace),
            segment_bytes: self.plan.segment,
            armed: Arc::clone(&machinery.armed),
        };
        let Ok(group) = GROUP.parse::<GroupId>() else { return };
        let meta = SimMeta::new(parts.clone(), &group);
        // Who does not belong to the group waits until a leader adds it.
        let is_member = life.node < self.plan.nodes - self.plan.strangers;
        let conf = if is_member {
            first_members(&self.plan, &self.peers)
        } else {
            Configuration::default()
        };
        let mut snapshots = None;
        if self.plan.snapshots {
            // Its storage takes no time by itself.
            let micros = parts.pace.lock().log.1;
            self.hub.slow_down(life.node, "snapshots", micros);
            let kept = self.options.raft.max_snapshots as usize;
            snapshots = Some(SimSnapshots::new(parts.clone(), &group, kept));
        }
        let (shown, armed) = (Arc::clone(&machinery.table), Arc::clone(&machinery.armed));
        let machine = Machine::new(Arc::clone(&self.watch), life, shown, armed);
        // A node learns its priority from the configuration.
        let me = PeerId::from(self.peers[life.node].endpoint().clone());
        let builder = RaftGroupService::builder(group, me)
            .initial_conf(conf)
            .options(options)
            .runtime(&runtime)
            .rpc(transport)
            .log_engine(&SharedLogEngine::new(SimLogEngine::new(parts)))
            .meta_storage(meta);
        let builder = match snapshots {
            Some(snapshots) => builder.snapshot_storage(snapshots),
            None => builder,
        };
        let (watch, table) = (Arc::clone(&self.watch), Arc::clone(&machinery.table));
        // The checks must know the node before it starts: a group of one leads and commits at once.
        let builder = builder.user_processor(move |node: &Node| {
            watch.node_is(life, node.clone(), table);
            Nothing
        });
        let started = Service::start(builder, machine, self.plan.routed).await;
        if !self.hub.is_alive(life) {
            return;
        }
        match started {
            Ok(service) => {
                // The damage did no harm, or the check of I-15 would have found it.
                *machinery.damaged.lock() = false;
                *machinery.refused.lock() = None;
                service.open(&self.watch, &self.history, life, &self.plan);
                *machinery.service.lock() = Some(service);
            }
            Err(error) => self.refused(life, &error.to_string()),
        }
    }

    /// A node must refuse to start with a damaged disk, and only then.
    fn refused(&self, life: Life, why: &str) {
        self.note(Some(life.node), || format!("cannot start: {why}"));
        let machinery = &self.nodes[life.node];
        let damaged = *machinery.damaged.lock();
        if damaged {
            // What it found does not matter, since it makes nothing of it.
            machinery.record.lock().take_trouble();
            self.faults.lock().count("start refused");
            *machinery.refused.lock() = Some(why.to_owned());
        } else if !machinery.armed.lock().may_not_start() {
            self.hub.fail(format!("I-15: node {} cannot start: {why}", life.node));
        }
        self.crash(life.node, Death::Kill);
    }

    fn transport(&self, life: Life, env: &Env) -> Arc<dyn RaftRpcFactory> {
        let inner = if self.plan.wire {
            let options = self.options.rpc.clone();
            Arc::new(BoltRpcFactory::new(env.clone(), self.bytes.of(life), options))
        } else {
            self.net.factory(life, env)
        };
        let is_plain = self.plan.plain.contains(&life.node);
        if is_plain {
            self.faults.lock().count("plain member");
        }
        let ear = Arc::clone(&self.nodes[life.node].ear);
        let (watch, clock) = (Arc::clone(&self.watch), Arc::clone(&env.clock));
        Arc::new(Watched { inner, watch, life, clock, is_plain, ear })
    }

    /// Ends the process of a node at once. If its own code is running, that goes on to the end of the poll, without any effect.
    pub fn crash(&self, node: usize, death: Death) {
        let Some(life) = self.hub.life(node) else { return };
        self.note(Some(node), || format!("dies: {death}"));
        self.crashed.lock().insert(life);
        if death != Death::Kill {
            self.net.links.lock().unplugged.insert(life);
        } else if !self.plan.wire {
            // Real connections end by themselves.
            self.hang_up(node);
        }
        self.end_life(node, death);
        self.faults.lock().count(match death {
            Death::Kill => "kill",
            Death::Power => "power loss",
            Death::Tear(_) => "torn power loss",
        });
    }

    fn end_life(&self, node: usize, death: Death) {
        self.hub.stop(node);
        let machinery = &self.nodes[node];
        let how = match death {
            Death::Kill => Crash::Kill,
            Death::Power => Crash::Lose,
            Death::Tear(seed) => Crash::Tear(seed),
        };
        let disk = machinery.disk.crash(how);
        machinery.record.lock().died(disk);
        self.watch.see(&Seen::Died { node });
        self.watch.node_is_gone(node);
        self.graves.lock().extend(machinery.service.lock().take());
        *self.dead.lock() = true;
    }

    /// Shuts a node down in good order.
    pub fn stop(self: &Arc<Self>, node: usize) {
        self.stop_and(node, || ());
    }

    /// Shuts a node down, and calls `then`, unless it crashes before.
    fn stop_and(self: &Arc<Self>, node: usize, then: impl FnOnce() + Send + 'static) {
        let Some(life) = self.hub.life(node) else { return };
        let Some(service) = self.nodes[node].service.lock().take() else { return };
        self.note(Some(node), || "shuts down".to_owned());
        self.faults.lock().count("shutdown");
        let world = Arc::clone(self);
        let task = async move {
            service.shutdown().await;
            if world.hub.is_alive(life) {
                world.end_life(life.node, Death::Kill);
                then();
            }
        };
        self.hub.spawn(Some(life), "shutdown", Box::pin(task));
    }

    /// Whether a node refused to start because its disk is damaged.
    pub fn is_refused(&self, node: usize) -> bool {
        self.nodes[node].refused.lock().is_some()
    }

    /// The longest possible election timeout.
    pub fn election_timeout(&self) -> Duration {
        let raft = &self.options.raft;
        Duration::from_millis(self.options.election_timeout_ms + raft.max_election_delay_ms)
    }

    /// How long a healthy majority may take until it has a leader that commits an entry, in nanoseconds.
    pub fn patience(&self) -> u64 {
        timeouts(&self.peers) * self.election_timeout().as_nanos() as u64
    }

    /// Whether a leader may hand over by itself, to a member that should lead rather than this one.
    pub(super) fn may_hand_over(&self, leader: usize) -> bool {
        let rank = |peer: &PeerId| (peer.priority() != PeerId::PRIORITY_NEVER, peer.priority());
        let own = rank(&self.peers[leader]);
        let is_better = self.peers[..self.voters()].iter().any(|peer| rank(peer) > own);
        is_better && (self.options.raft.prefer_higher_priority || !own.0)
    }
}
