//! Builds the runtime of a simulated process from its environment, its transport and its disk.
//!
//! A group's `world`, its restore phase and the world of a `cluster` all start their processes
//! here, as do `life_cycle` and `divergence`. They differ in what they run and observe.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jraft_core::env::{BoxFuture, Env, SpawnTarget, Spawner};
use jraft_core::internal::RuntimeBuilderExt;
use jraft_core::{Runtime, RuntimeBuilder};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_spi::{Endpoint, NodeOptions, PeerId, RuntimeOptions};
use jraft_storage::sim_disk::{Crash, SimDisk};
use parking_lot::Mutex;

use crate::checks::time_rate::START_WALL_NANOS;
use crate::executor::env::process_env;
use crate::executor::scheduler::Policy;
use crate::executor::{Executor, ProcessId, panics};
use crate::net::links::{Links, NetProfile};
use crate::net::message::MessageNet;
use crate::net::transport::Transport;
use crate::rng::{KeyedRng, SimRng};
use crate::timeline::Timeline;

/// Identifies the random stream that decides which crashes leave their connections open.
const SILENT_CRASH_STREAM: u64 = 0xc7a5;

/// What a process uses of its host.
pub(crate) struct Host<'a> {
    pub(crate) executor: &'a Arc<Executor>,
    /// Receives the log messages.
    pub(crate) timeline: &'a Timeline,
    pub(crate) transport: &'a Transport,
    pub(crate) disk: &'a SimDisk,
}

/// Hosts with correct clocks, and the network between them. Host `n` has the address `m<n>:1`.
pub(crate) struct Site {
    pub(crate) executor: Arc<Executor>,
    /// Holds the state of the links, which `transport` uses.
    pub(crate) net: Arc<MessageNet>,
    transport: Transport,
    timeline: Timeline,
    hosts: usize,
}

pub(crate) fn address(host: usize) -> Endpoint {
    Endpoint::new(format!("m{host}"), 1)
}

/// Returns the options of a long run, in which new members need snapshots.
pub(crate) fn options_with_short_log() -> NodeOptions {
    let mut options = NodeOptions::default();
    // Fewer heartbeats make a run faster.
    options.raft.election_heartbeat_factor = 3;
    options.raft.snapshot_log_bytes = 8000;
    options.raft.log_retention_bytes = 0;
    options.runtime.wal_segment_bytes = 256 << 10;
    options
}

impl Site {
    /// Creates `hosts` hosts. With an even `seed`, they use bolt.
    pub(crate) fn new(seed: u64, hosts: usize, rng: &mut SimRng) -> Self {
        panics::install_hook();
        let peers: Vec<_> = (0..hosts).map(address).map(PeerId::from).collect();
        let executor = Executor::new(seed, hosts, Policy::Uniform);
        for host in 0..hosts {
            executor
                .with_clock(Some(host), |clock, now| clock.set_wall_time(now, START_WALL_NANOS));
        }

        let profile = NetProfile {
            delay: (100, rng.choose(&[1000, 20_000])),
            reports_loss: rng.chance(500),
            ..NetProfile::default()
        };
        let links = Arc::new(Mutex::new(Links::new(seed, hosts, profile)));
        let timeline = Timeline::new(&peers);
        let net = MessageNet::new(&executor, peers, links);
        let transport = Transport::new(&net, /* uses_bolt */ seed.is_multiple_of(2));
        Self { executor, net, transport, timeline, hosts }
    }

    /// Starts a process on `host`, and returns its runtime.
    pub(crate) fn start(
        &self,
        host: usize,
        disk: &SimDisk,
        options: RuntimeOptions,
        wrappers: &impl Wrappers,
    ) -> Runtime {
        let pid = self.executor.start(host);
        let Self { executor, timeline, transport, .. } = self;
        let host = Host { executor, timeline, transport, disk };
        host.runtime_builder(pid, options, wrappers).build().expect("the options are valid")
    }

    /// Stops the process on `host`, which loses its unsynced writes. `owned` is what the caller has
    /// kept of that process.
    pub(crate) fn crash(&self, host: usize, disk: &SimDisk, owned: impl Sized) {
        let Some(pid) = self.executor.pid(host) else { return };
        self.executor.stop(host);
        if self.is_crash_silent(pid) {
            self.net.links.lock().powered_off.insert(pid);
        }
        disk.crash(Crash::LoseUnsynced);
        let tasks = self.executor.take_tasks_of_dead_processes();
        drop(owned);
        drop(tasks);
    }

    /// Returns whether the crash of `pid` leaves its connections open, as a power failure does, so
    /// that its peers notice only timeouts. This applies to half of the crashes on bolt.
    fn is_crash_silent(&self, pid: ProcessId) -> bool {
        let key = KeyedRng::new(self.executor.seed, SILENT_CRASH_STREAM);
        matches!(self.transport, Transport::Bolt(_))
            && key.with(pid.node as u64).with(pid.epoch).chance(500)
    }

    /// Cuts or restores the links between `side` and all other hosts.
    pub(crate) fn set_partition(&self, side: &[usize], is_cut: bool) {
        let mut links = self.net.links.lock();
        for other in (0..self.hosts).filter(|host| !side.contains(host)) {
            for host in side {
                links.set_cut(*host, other, is_cut);
                links.set_cut(other, *host, is_cut);
            }
        }
    }

    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.executor.now())
    }

    pub(crate) fn run_for(&self, time: Duration) {
        let end = (self.now() + time).as_nanos() as u64;
        while self.executor.now() < end {
            self.executor.step(end);
        }
    }

    /// Returns the log messages of all hosts. Those of no host count as the last one's.
    pub(crate) fn log(&self) -> String {
        let (_, lines) = self.timeline.lines();
        lines
            .into_iter()
            .map(|line| {
                let seconds = line.at as f64 / 1e9;
                format!("{seconds:8.3} m{} {}\n", line.node.unwrap_or(self.hosts - 1), line.text)
            })
            .collect()
    }
}

/// Lets a world wrap parts of a process, to observe or change them. By default, nothing is wrapped.
pub(crate) trait Wrappers {
    /// Wraps the spawner of all tasks, including those of bolt.
    fn spawner(&self, inner: Arc<dyn Spawner>) -> Arc<dyn Spawner> {
        inner
    }

    /// Wraps the transport of the process with the environment `env`.
    fn transport(&self, inner: Arc<dyn RaftRpcFactory>, _env: &Env) -> Arc<dyn RaftRpcFactory> {
        inner
    }
}

/// Wraps nothing.
impl Wrappers for () {}

impl Host<'_> {
    /// Returns the builder for the runtime of process `pid`. Its tasks end with that process, and
    /// its disk rejects all operations after the next crash.
    pub(crate) fn runtime_builder(
        &self,
        pid: ProcessId,
        options: RuntimeOptions,
        wrappers: &impl Wrappers,
    ) -> RuntimeBuilder {
        let logger = self.timeline.logger(self.executor, pid.node);
        let mut env = process_env(self.executor, pid, logger);
        env.spawn = wrappers.spawner(env.spawn);
        let transport = self.transport.for_process(pid, &env, &options);
        Runtime::builder()
            .rpc_factory(wrappers.transport(transport, &env))
            .env(env)
            .options(options)
            .disk(Arc::new(self.disk.current_handle()))
    }
}

/// Lets the tasks of a process use a real database, which reads the clock.
pub(crate) struct WithDatabase;

impl Wrappers for WithDatabase {
    fn spawner(&self, inner: Arc<dyn Spawner>) -> Arc<dyn Spawner> {
        Arc::new(ExemptSpawner(inner))
    }
}

struct ExemptSpawner(Arc<dyn Spawner>);

impl Spawner for ExemptSpawner {
    fn spawn(&self, name: &'static str, target: &SpawnTarget, mut task: BoxFuture<'static, ()>) {
        let task = poll_fn(move |context| jraft_tripwire::exempt(|| task.poll_unpin(context)));
        self.0.spawn(name, target, task.boxed());
    }
}
