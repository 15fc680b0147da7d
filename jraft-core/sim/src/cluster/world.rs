//! The machines, the operator's host and the network of one run.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use jraft_cluster::placement::Settings;
use jraft_cluster::{BoxError, Cluster, ClusterClient, Error, Sharded};
use jraft_core::env::{BoxFuture, Env, Spawner};
use jraft_core::{LogId, NodeOptions, Runtime};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::RwLock;

use super::disks::{DiskLimits, RESERVE_BYTES};
use super::histories::Histories;
use super::observer::Observer;
use super::outages::Outages;
pub(super) use crate::process::address;
use crate::process::{Site, WithDatabase, Wrappers, options_with_short_log};
use crate::rng::SimRng;

/// The number of addresses for machines. It is also the index of the operator's host.
pub(super) const MACHINES: usize = 10;
const TICK: Duration = Duration::from_millis(100);

/// The error is a violation.
pub(super) type Check<T = ()> = Result<T, String>;
type Callback<P, A, R> = Arc<dyn Fn(ClusterClient<P>, A) -> BoxFuture<'static, R> + Send + Sync>;

/// The entries of a shard that a recovery or a restore was allowed to lose.
#[derive(Clone)]
#[cfg_attr(not(test), expect(dead_code, reason = "only jraft's own invariant tolerates losses"))]
pub(super) struct Loss {
    pub(super) shard: usize,
    pub(super) entries: Range<LogId>,
    /// Whether all shards have returned to one instant, as in the restore of a whole cluster.
    pub(super) is_consistent: bool,
}

/// A condition over all shards that must hold after each episode.
pub(super) struct Invariant<P> {
    pub(super) name: &'static str,
    pub(super) check: Callback<P, Vec<Loss>, Result<bool, BoxError>>,
}

impl<P> Clone for Invariant<P> {
    fn clone(&self) -> Self {
        Self { name: self.name, check: Arc::clone(&self.check) }
    }
}

/// What the test supplies, for the API `P`.
pub(super) struct Workload<P> {
    pub(super) client: Callback<P, SimRng, ()>,
    pub(super) invariants: Vec<Invariant<P>>,
}

impl<P> Clone for Workload<P> {
    fn clone(&self) -> Self {
        Self { client: Arc::clone(&self.client), invariants: self.invariants.clone() }
    }
}

/// A host with its disk, and its process if one is running.
pub(super) struct Machine {
    pub(super) disk: SimDisk,
    /// The path of the data directory on `disk`. A database is in the real directory.
    pub(super) dir: TempDir,
    pub(super) runtime: Option<Runtime>,
    /// Why its latest process has ended by itself.
    pub(super) exit: Arc<Mutex<Option<Error>>>,
    /// The only reason for which its process may end by itself.
    pub(super) expected_exit: Option<Error>,
}

impl Machine {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            disk: SimDisk::new(seed),
            dir: crate::stored::temp_dir(),
            runtime: None,
            exit: Arc::default(),
            expected_exit: None,
        }
    }
}

pub(super) struct World<S: Sharded> {
    pub(super) site: Site,
    pub(super) rng: SimRng,
    pub(super) machines: Vec<Machine>,
    /// The machines of which the operator wants the cluster to consist.
    pub(super) members: Vec<usize>,
    /// The number of zones. With 0, the machines name no zone.
    pub(super) zones: usize,
    pub(super) settings: Settings,
    pub(super) options: NodeOptions,
    pub(super) workload: Workload<S::Api>,
    /// A write guard pauses the clients.
    pub(super) clients: Arc<RwLock<()>>,
    pub(super) remote_client: Option<ClusterClient<S::Api>>,
    pub(super) observer: Observer,
    pub(super) outages: Outages,
    pub(super) disk_limits: DiskLimits,
    /// The machines that run for only one tick per second.
    pub(super) slow: Vec<usize>,
    histories: Arc<Histories>,
    pub(super) losses: Vec<Loss>,
    /// What the operator has done, for the report of a violation.
    pub(super) steps: Vec<String>,
    /// Until when single members crash, pause or are cut off.
    pub(super) faults_until: Duration,
    /// The machine that has such a fault.
    faulty: Option<usize>,
}

/// Returns the addresses of `machines`, separated by commas.
pub(super) fn seeds(machines: &[usize]) -> String {
    machines.iter().map(|machine| address(*machine).to_string()).collect::<Vec<_>>().join(",")
}

impl<S: Sharded> World<S> {
    pub(super) fn new(seed: u64, workload: Workload<S::Api>) -> Self {
        let mut rng = SimRng::new(seed, "cluster");
        let site = Site::new(seed, MACHINES + 1, &mut rng);
        let mut world = Self {
            histories: Histories::new(&site.executor),
            site,
            machines: (0..=MACHINES).map(|_| Machine::new(rng.below(u64::MAX))).collect(),
            rng,
            members: Vec::new(),
            zones: 0,
            settings: Settings::default(),
            options: options(),
            workload,
            clients: Arc::default(),
            remote_client: None,
            observer: Observer::default(),
            outages: Outages::default(),
            disk_limits: DiskLimits::default(),
            slow: Vec::new(),
            losses: Vec::new(),
            steps: Vec::new(),
            faults_until: Duration::ZERO,
            faulty: None,
        };
        world.start_runtime(MACHINES);
        world
    }

    pub(super) fn now(&self) -> Duration {
        self.site.now()
    }

    pub(super) fn note(&mut self, step: impl std::fmt::Display) {
        self.steps.push(format!("{:8.1} s  {step}", self.now().as_secs_f64()));
    }

    pub(super) fn start_runtime(&mut self, node: usize) -> Runtime {
        let wrappers = MachineWrappers { machine: node, histories: &self.histories };
        let runtime = self.site.start(
            node,
            &self.machines[node].disk,
            self.options.runtime.clone(),
            &wrappers,
        );
        self.machines[node].runtime.insert(runtime).clone()
    }

    pub(super) fn operator(&self) -> Runtime {
        self.machines[MACHINES].runtime.clone().expect("the operator's host never stops")
    }

    /// Starts a machine, unless it is running.
    pub(super) fn start(&mut self, node: usize) {
        if self.machines[node].runtime.is_some() {
            return;
        }
        self.note(format_args!("start m{node}"));
        self.update_disk(node);
        let runtime = self.start_runtime(node);
        let run_client = self.client_task();

        let machine = &mut self.machines[node];
        machine.exit = Arc::default();
        let zone = node.checked_rem(self.zones).map_or_else(String::new, |zone| format!("z{zone}"));
        let builder = Cluster::builder("sim", &address(node).to_string())
            .seeds(&seeds(&self.members))
            .zone(&zone)
            .data_dir(machine.dir.path())
            .options(self.options.clone())
            .runtime(&runtime);
        let exit = Arc::clone(&machine.exit);
        let watch_deletions =
            self.observer.watch_deletions(address(node), &runtime, machine.dir.path().join("raft"));

        runtime.env().spawn_on_loop("boot", async move {
            let error = match builder.start::<S>().await {
                Ok(cluster) => tokio::select! {
                    biased;
                    error = cluster.stopped() => error,
                    _ = join(run_client(cluster.client()), watch_deletions) => unreachable!(),
                },
                Err(error) => error,
            };
            *exit.lock() = Some(error);
        });
    }

    /// Returns a function that runs a client forever.
    pub(super) fn client_task(
        &mut self,
    ) -> impl FnOnce(ClusterClient<S::Api>) -> BoxFuture<'static, ()> + use<S> {
        let client = Arc::clone(&self.workload.client);
        let pause = Arc::clone(&self.clients);
        let executor = Arc::clone(&self.site.executor);
        let mut rng = SimRng::new(self.rng.below(u64::MAX), "client");
        move |cluster| {
            Box::pin(async move {
                loop {
                    executor.sleep(None, Duration::from_millis(rng.below(1000))).await;
                    let _running = pause.read().await;
                    client(cluster.clone(), SimRng::new(rng.below(u64::MAX), "call")).await;
                }
            })
        }
    }

    /// Stops a machine, which loses its unsynced writes.
    pub(super) fn crash(&mut self, node: usize) {
        let Some(runtime) = self.machines[node].runtime.take() else { return };
        self.note(format_args!("stop m{node}"));
        self.site.crash(node, &self.machines[node].disk, runtime);
    }

    /// Gives a machine an empty disk, and returns the old one.
    pub(super) fn wipe(&mut self, node: usize) -> Machine {
        self.crash(node);
        self.note(format_args!("wipe m{node}"));
        std::mem::replace(&mut self.machines[node], Machine::new(self.rng.below(u64::MAX)))
    }

    /// Cuts or restores the links between `side` and all other hosts.
    pub(super) fn set_partition(&mut self, side: &[usize], is_cut: bool) {
        self.note(format_args!("{} {side:?}", if is_cut { "cut off" } else { "reconnect" }));
        self.site.set_partition(side, is_cut);
    }

    /// Ends the current fault, or injects the next one.
    fn change_fault(&mut self) {
        if let Some(node) = self.faulty.take() {
            self.site.executor.resume(node);
            if self.site.net.links.lock().is_cut(node, MACHINES) {
                self.set_partition(&[node], /* is_cut */ false);
            }
            self.start(node);
        } else if self.now() < self.faults_until {
            let node = self.rng.choose(&self.members);
            self.faulty = Some(node);
            match self.rng.below(4) {
                0 => self.set_partition(&[node], /* is_cut */ true),
                1 => {
                    self.note(format_args!("pause m{node}"));
                    self.site.executor.pause(node);
                }
                _ => self.crash(node),
            }
        }
    }

    pub(super) fn end_faults(&mut self) {
        self.faults_until = Duration::ZERO;
        self.change_fault();
    }

    /// Runs for one [`TICK`], and then checks the invariants that apply at all times.
    fn tick(&mut self) -> Check {
        for node in &self.slow {
            if self.now().subsec_millis() < TICK.subsec_millis() {
                self.site.executor.resume(*node);
            } else {
                self.site.executor.pause(*node);
            }
        }
        self.site.run_for(TICK);
        if self.rng.chance(50) || self.now() >= self.faults_until {
            self.change_fault();
        }

        self.handle_exits()?;
        self.check_disks()?;
        let mut statuses = Vec::new();
        for (number, machine) in self.machines.iter().enumerate() {
            for member in machine.runtime.iter().flat_map(Runtime::nodes) {
                let status = member.status();
                self.histories.check_member(number, &member, &status);
                statuses.push(status);
            }
        }
        self.outages.observe(&statuses, self.now());
        self.observer.check(statuses.into_iter(), self.now())?;
        // This includes the panics that the library catches, such as those of a leader's task.
        self.site.executor.report_panic();
        self.site.executor.violation().map_or(Ok(()), Err)
    }

    /// Stops the machines whose process has ended, and checks their reasons (`machine_exit`).
    fn handle_exits(&mut self) -> Check {
        for node in 0..MACHINES {
            let exit = self.machines[node].exit.lock().clone();
            match exit {
                Some(error) if Some(&error) != self.machines[node].expected_exit.as_ref() => {
                    return Err(format!("machine_exit: m{node} has stopped: {error}"));
                }
                Some(_) => self.crash(node),
                None => {}
            }
        }
        Ok(())
    }

    /// Runs for a random time between `min` and `max` milliseconds.
    pub(super) fn sleep_ms(&mut self, min: u64, max: u64) -> Check {
        let ticks = self.rng.within(min, max) / TICK.as_millis() as u64;
        for _ in 0..ticks {
            self.tick()?;
        }
        Ok(())
    }

    /// Runs `task` on the operator's host.
    pub(super) fn block_on<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Check<T> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.operator()
            .env()
            .spawn_on_loop("operator", async move { drop(sender.send(task.await)) });
        self.eventually("progress: a call must end", 300, |_| Ok(receiver.try_recv()))
    }

    /// Repeats `attempt` until its inner result is a success. After `seconds`, `rule` is violated.
    pub(super) fn eventually<T, E: std::fmt::Display>(
        &mut self,
        rule: &str,
        seconds: u64,
        mut attempt: impl FnMut(&mut Self) -> Check<Result<T, E>>,
    ) -> Check<T> {
        let deadline = self.now() + Duration::from_secs(seconds);
        loop {
            self.tick()?;
            match attempt(self)? {
                Ok(value) => return Ok(value),
                Err(error) if self.now() > deadline => return Err(format!("{rule}: {error}")),
                Err(_) => {}
            }
        }
    }
}

impl<S: Sharded> Drop for World<S> {
    fn drop(&mut self) {
        for node in 0..=MACHINES {
            self.crash(node);
        }
        self.site.executor.clear();
    }
}

fn options() -> NodeOptions {
    let mut options = options_with_short_log();
    options.runtime.min_free_disk_bytes = RESERVE_BYTES.cast_signed();
    // A store measures this in real time, which must not affect a run.
    options.evaluation_timeout_ms = 3_600_000;
    // The default would follow the line above.
    options.request_timeout_ms = 5000;
    options
}

/// Adapts the process of one machine to this world.
struct MachineWrappers<'a> {
    machine: usize,
    histories: &'a Arc<Histories>,
}

impl Wrappers for MachineWrappers<'_> {
    fn spawner(&self, inner: Arc<dyn Spawner>) -> Arc<dyn Spawner> {
        WithDatabase.spawner(inner)
    }

    fn transport(&self, inner: Arc<dyn RaftRpcFactory>, _: &Env) -> Arc<dyn RaftRpcFactory> {
        self.histories.observe_transport(self.machine, inner)
    }
}
