//! The hosts of one run, the program that they run, and their faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::status::NodeReport;
use jraft_core::{App, AppHandle, PeerId, RaftGroupService, Runtime, Status};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::checks::{Checks, Writes};
use crate::cluster::histories::Histories;
use crate::process::{Site, Wrappers, address, options_with_short_log};
use crate::rng::SimRng;

/// The number of addresses for members. It is also the index of the operator's host.
pub(super) const HOSTS: usize = 12;
/// The first hosts are the seeds of every member, for the whole run.
pub(super) const SEEDS: usize = 3;
pub(super) const GROUP: &str = "numbers";
const TICK: Duration = Duration::from_millis(100);

/// The error is a violation.
pub(super) type Check<T = ()> = Result<T, String>;

/// The application: a set of numbers.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Numbers(pub(super) BTreeSet<u32>);

impl App for Numbers {
    type Command = u32;
    type Reply = ();

    fn apply(&mut self, number: u32) {
        self.0.insert(number);
    }
}

/// What a process shows to the test.
#[derive(Default)]
struct Process {
    handle: Option<AppHandle<Numbers>>,
    exit: Option<Status>,
}

pub(super) struct Host {
    pub(super) disk: SimDisk,
    pub(super) is_learner: bool,
    /// Whether a supervisor restarts the process after a crash.
    pub(super) is_enabled: bool,
    runtime: Option<Runtime>,
    process: Arc<Mutex<Process>>,
}

pub(super) struct World {
    pub(super) site: Site,
    pub(super) rng: SimRng,
    pub(super) hosts: Vec<Host>,
    pub(super) checks: Checks,
    /// What the operator has done, for the report of a violation.
    pub(super) steps: Vec<String>,
    pub(super) has_faults: bool,
    /// The host that has crashed or is cut off.
    faulty: Option<usize>,
    histories: Arc<Histories>,
    pub(super) operator: Runtime,
}

pub(super) fn peer(host: usize) -> PeerId {
    address(host).into()
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "life cycle");
        let site = Site::new(seed, HOSTS + 1, &mut rng);
        let mut new_host = || Host {
            disk: SimDisk::new(rng.below(u64::MAX)),
            is_learner: false,
            is_enabled: false,
            runtime: None,
            process: Arc::default(),
        };
        let hosts: Vec<Host> = (0..=HOSTS).map(|_| new_host()).collect();
        Self {
            operator: site.start(HOSTS, &hosts[HOSTS].disk, options_with_short_log().runtime, &()),
            histories: Histories::new(&site.executor),
            site,
            rng,
            hosts,
            checks: Checks::default(),
            steps: Vec::new(),
            has_faults: false,
            faulty: None,
        }
    }

    pub(super) fn note(&mut self, step: impl std::fmt::Display) {
        self.steps.push(format!("{:8.1} s  {step}", self.site.now().as_secs_f64()));
    }

    /// Starts the member on `host`, unless it is running.
    pub(super) fn start(&mut self, host: usize) {
        let Host { disk, is_learner, is_enabled, runtime, process } = &mut self.hosts[host];
        *is_enabled = true;
        if runtime.is_some() {
            return;
        }
        let observed = Observed { host, histories: &self.histories };
        let runtime = runtime.insert(self.site.start(
            host,
            disk,
            options_with_short_log().runtime,
            &observed,
        ));
        let seeds: Vec<String> = (0..SEEDS).map(|seed| address(seed).to_string()).collect();
        let builder = RaftGroupService::builder(GROUP, peer(host)).seeds(seeds.join(","));
        let builder = if *is_learner { builder.join_as_learner() } else { builder };
        let builder = builder.runtime(runtime).data_dir("/data").options(options_with_short_log());

        *process = Arc::default();
        let process = Arc::clone(process);
        let writes = Arc::clone(&self.checks.writes);
        let env = runtime.env();
        runtime.env().spawn_on_loop("boot", async move {
            let service = builder.start_app(Numbers::default()).await.expect("the start succeeds");
            process.lock().handle = Some(service.handle().clone());
            tokio::select! {
                biased;
                error = service.stopped() => process.lock().exit = Some(error),
                () = run_client(service.handle(), &env, &writes) => {}
            }
        });
    }

    /// Stops the member on `host` for good, as in a power failure.
    pub(super) fn stop(&mut self, host: usize) {
        self.hosts[host].is_enabled = false;
        self.crash(host);
    }

    fn crash(&mut self, host: usize) {
        let Host { disk, runtime, process, .. } = &mut self.hosts[host];
        self.site.crash(host, disk, (runtime.take(), std::mem::take(process)));
    }

    /// Stops the member on `host`, gives it an empty disk, and returns the old one.
    pub(super) fn take_disk(&mut self, host: usize) -> SimDisk {
        self.stop(host);
        std::mem::replace(&mut self.hosts[host].disk, SimDisk::new(self.rng.below(u64::MAX)))
    }

    pub(super) fn handle(&self, host: usize) -> Option<AppHandle<Numbers>> {
        self.hosts[host].process.lock().handle.clone()
    }

    pub(super) fn report(&self, host: usize) -> Option<NodeReport> {
        Some(self.handle(host)?.node().report())
    }

    /// Returns the error with which the node on `host` has stopped, if it has.
    pub(super) fn exit(&self, host: usize) -> Option<Status> {
        self.hosts[host].process.lock().exit.clone()
    }

    /// Ends the current fault, or injects the next one. Seeds fail most often.
    fn change_fault(&mut self) {
        if let Some(host) = self.faulty.take() {
            self.note(format_args!("  m{host} is back"));
            self.site.set_partition(&[host], /* is_cut */ false);
            if self.hosts[host].is_enabled {
                self.start(host);
            }
        } else if self.has_faults {
            let candidates = self.rng.choose(&[SEEDS, HOSTS]);
            let host = self.rng.index(candidates);
            self.faulty = Some(host);
            if self.rng.chance(300) {
                self.note(format_args!("  m{host} is cut off"));
                self.site.set_partition(&[host], /* is_cut */ true);
            } else {
                self.note(format_args!("  m{host} crashes"));
                self.crash(host);
            }
        }
    }

    /// Runs for one [`TICK`], and then checks the invariants that apply at all times.
    fn tick(&mut self) -> Check {
        self.site.run_for(TICK);
        if self.rng.chance(70) || !self.has_faults {
            self.change_fault();
        }
        for host in 0..HOSTS {
            let Some(handle) = self.handle(host) else { continue };
            let report = handle.node().report();
            self.histories.check_member(host, handle.node(), &report.status);
            self.checks.check(&report)?;
        }
        self.site.executor.report_panic();
        self.site.executor.violation().map_or(Ok(()), Err)
    }

    /// Runs for a random time of up to `max_ms`.
    pub(super) fn sleep(&mut self, max_ms: u64) -> Check {
        let time = Duration::from_millis(self.rng.below(max_ms));
        self.run_for(time)
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Check {
        (0..time.as_millis() / TICK.as_millis()).try_for_each(|_| self.tick())
    }

    /// Runs `task` on the operator's host.
    pub(super) fn block_on<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Check<T> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.operator.env().spawn_on_loop("operator", async move { drop(sender.send(task.await)) });
        let result = self.within(/* seconds */ 120, |_| receiver.try_recv())?;
        result.map_err(|_| "progress: a call of the operator must end".to_owned())
    }

    /// Repeats `attempt` until it succeeds, or for `seconds`. Returns its last result.
    pub(super) fn within<T, E>(
        &mut self,
        seconds: u64,
        mut attempt: impl FnMut(&Self) -> Result<T, E>,
    ) -> Check<Result<T, E>> {
        let deadline = self.site.now() + Duration::from_secs(seconds);
        loop {
            self.tick()?;
            let result = attempt(self);
            if result.is_ok() || self.site.now() > deadline {
                return Ok(result);
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for host in 0..=HOSTS {
            self.crash(host);
        }
        self.site.executor.clear();
    }
}

/// Proposes a new number and reads the set, for ever.
async fn run_client(handle: &AppHandle<Numbers>, env: &Env, writes: &Mutex<Writes>) {
    loop {
        env.sleep(Duration::from_secs(1)).await;
        let number = writes.lock().next_number();
        if handle.propose(number).await.is_ok() {
            writes.lock().acknowledged.insert(number);
        }
        let acknowledged = writes.lock().acknowledged.clone();
        let find_missing = move |set: &Numbers| acknowledged.difference(&set.0).next().copied();
        if let Ok(Some(missing)) = handle.read(find_missing).await {
            writes.lock().lost.get_or_insert(missing);
        }
    }
}

/// Shows the requests of one host to the checks of Raft's invariants.
struct Observed<'a> {
    host: usize,
    histories: &'a Arc<Histories>,
}

impl Wrappers for Observed<'_> {
    fn transport(&self, inner: Arc<dyn RaftRpcFactory>, _: &Env) -> Arc<dyn RaftRpcFactory> {
        self.histories.observe_transport(self.host, inner)
    }
}
