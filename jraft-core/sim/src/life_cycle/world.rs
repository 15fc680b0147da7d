//! The hosts of one run, the program that they run, and their faults.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::status::NodeReport;
use jraft_core::{App, AppHandle, PeerId, RaftGroupBuilder, RaftGroupService, Runtime, Status};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::checks::{Checks, Deployment, Writes};
use crate::cluster::histories::Histories;
use crate::process::{Site, Wrappers, address, options_with_short_log};
use crate::rng::SimRng;

/// The number of addresses for the members of production.
pub(super) const HOSTS: usize = 12;
/// The first hosts are the seeds of production, unless it has a name.
pub(super) const SEEDS: usize = 3;
pub(super) const STAGING: Range<usize> = HOSTS..HOSTS + 3;
const OPERATOR: usize = STAGING.end;
/// The DNS name of the running hosts of production. Its records lag by some seconds.
pub(super) const NAME: &str = "production:1";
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

/// Where a process gets its first members.
#[derive(Clone, Debug)]
pub(super) enum Start {
    Seeds(String),
    /// An initial configuration of only this process.
    Alone,
    /// It waits to be added.
    Passive,
}

/// The command line of a process, apart from its address.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) deployment: Deployment,
    pub(super) start: Start,
    pub(super) is_learner: bool,
}

impl Command {
    /// Returns the command of a voter with `seeds`.
    pub(super) fn new(deployment: Deployment, seeds: &str) -> Self {
        Self { deployment, start: Start::Seeds(seeds.to_owned()), is_learner: false }
    }

    fn builder(&self, host: usize) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder(GROUP, peer(host));
        let builder = if self.is_learner { builder.join_as_learner() } else { builder };
        match &self.start {
            Start::Seeds(seeds) => builder.seeds(seeds.as_str()),
            Start::Alone => builder.initial_conf(peer(host).to_string()),
            Start::Passive => builder,
        }
    }
}

pub(super) struct Host {
    pub(super) disk: SimDisk,
    pub(super) command: Command,
    /// Whether a supervisor restarts the process after a crash.
    pub(super) is_enabled: bool,
    /// Whether it also restarts the process after an exit.
    pub(super) restarts_always: bool,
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
    /// The hosts that [`NAME`] lists, although they are not those of production.
    pub(super) stale_records: BTreeSet<usize>,
    /// The host that has crashed or is cut off.
    faulty: Option<usize>,
    histories: Arc<Histories>,
    pub(super) operator: Runtime,
}

pub(super) fn peer(host: usize) -> PeerId {
    address(host).into()
}

/// Returns the addresses of `hosts`, separated by commas.
pub(super) fn list(hosts: Range<usize>) -> String {
    hosts.map(|host| address(host).to_string()).collect::<Vec<_>>().join(",")
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "life cycle");
        let site = Site::new(seed, OPERATOR + 1, &mut rng);
        let mut new_host = || Host {
            disk: SimDisk::new(rng.below(u64::MAX)),
            command: Command::new(Deployment::Staging, &list(STAGING)),
            is_enabled: false,
            restarts_always: false,
            runtime: None,
            process: Arc::default(),
        };
        let hosts: Vec<Host> = (0..=OPERATOR).map(|_| new_host()).collect();
        let options = options_with_short_log().runtime;
        Self {
            operator: site.start(OPERATOR, &hosts[OPERATOR].disk, options, &()),
            histories: Histories::new(&site.executor),
            site,
            rng,
            hosts,
            checks: Checks::default(),
            steps: Vec::new(),
            has_faults: false,
            stale_records: BTreeSet::new(),
            faulty: None,
        }
    }

    pub(super) fn note(&mut self, step: impl std::fmt::Display) {
        self.steps.push(format!("{:8.1} s  {step}", self.site.now().as_secs_f64()));
    }

    /// Starts `command` on `host`, which must not be running.
    pub(super) fn start_with(&mut self, host: usize, command: Command) {
        assert!(self.hosts[host].runtime.is_none(), "m{host} is running");
        self.hosts[host].command = command;
        self.start(host);
    }

    /// Starts the member on `host`, unless it is running.
    pub(super) fn start(&mut self, host: usize) {
        let Host { disk, command, is_enabled, runtime, process, .. } = &mut self.hosts[host];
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
        let builder = command.builder(host);
        let builder = builder.runtime(runtime).data_dir("/data").options(options_with_short_log());

        *process = Arc::default();
        let process = Arc::clone(process);
        let writes = self.checks.writes(command.deployment);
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
        self.hosts[host].restarts_always = false;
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

    /// Updates the DNS record of `host`, and restarts its process, each after a random delay.
    fn supervise(&mut self, host: usize) {
        let Host { command, is_enabled, restarts_always, .. } = &self.hosts[host];
        if self.rng.chance(30) {
            let is_production = *is_enabled && command.deployment == Deployment::Production;
            let is_listed = is_production || self.stale_records.contains(&host);
            self.site.net.names.set_record(NAME, host, is_listed);
        }
        if *restarts_always && self.exit(host).is_some() && self.rng.chance(100) {
            self.crash(host);
            self.start(host);
        }
    }

    /// Runs for one [`TICK`], and then checks the invariants that apply at all times.
    fn tick(&mut self) -> Check {
        self.site.run_for(TICK);
        if self.rng.chance(70) || !self.has_faults {
            self.change_fault();
        }
        for host in 0..OPERATOR {
            self.supervise(host);
            let Some(handle) = self.handle(host) else { continue };
            let report = handle.node().report();
            self.histories.check_member(host, handle.node(), &report.status);
            self.checks.check(self.hosts[host].command.deployment, &report)?;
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
        for host in 0..=OPERATOR {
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
        if let Ok(found) = handle.read(|set| set.0.clone()).await {
            writes.lock().check_read(&acknowledged, &found);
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
