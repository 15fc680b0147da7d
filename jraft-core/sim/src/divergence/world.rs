//! The members of one run, their clients, and the invariants that hold at all times.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::sim::copy_state;
use jraft_core::status::{NodeReport, ProblemKind};
use jraft_core::task::Application;
use jraft_core::{AppHandle, Node, RaftGroupBuilder, RaftGroupService, Runtime, StartError};
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::Notify;

use super::programs::{Binary, Contents, DATABASE_PROBES, Fees, Flaw, Ledger, Probes, Receipt};
use crate::process::{Site, WithDatabase, address, options_with_short_log};
use crate::rng::SimRng;

pub(super) const TICK: Duration = Duration::from_millis(100);
const CLIENT_PAUSE: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    App,
    Sqlite,
}

/// What the clients of all members have seen.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) last_number: u32,
    pub(super) is_paused: bool,
    /// The fee of each acknowledged number, unless an `App` with a flaw has computed the reply.
    pub(super) acknowledged: BTreeMap<u32, Option<u32>>,
    /// How often a member that awaited its repair has refused a read, a command and a backup.
    pub(super) refusals: usize,
    pub(super) checks_linearizability: bool,
    violation: Option<String>,
}

/// What a process shares with the test.
#[derive(Default)]
pub(super) struct Process {
    node: Mutex<Option<Node>>,
    /// The result of its last local read.
    pub(super) contents: Mutex<Option<Contents>>,
    /// Makes an `App` change its state outside the log.
    pub(super) change_state: Notify,
    shutdown: Notify,
    has_exited: Mutex<bool>,
}

pub(super) struct Host {
    pub(super) disk: SimDisk,
    /// The path of the data directory on `disk`. A database is in the real directory.
    dir: TempDir,
    pub(super) binary: Binary,
    pub(super) release: u32,
    /// The backup that the next start restores.
    pub(super) backup: Option<PathBuf>,
    runtime: Option<Runtime>,
    pub(super) process: Arc<Process>,
}

impl Host {
    pub(super) fn env(&self) -> Env {
        self.runtime.as_ref().expect("the member runs").env()
    }
}

pub(super) struct World {
    pub(super) site: Site,
    pub(super) rng: SimRng,
    pub(super) kind: Kind,
    pub(super) hosts: Vec<Host>,
    pub(super) seen: Arc<Mutex<Seen>>,
    /// While this is below the release, the group keeps the first protocol version.
    pub(super) version_limit: Arc<AtomicU32>,
    /// Whether any sign of a divergence fails the run.
    pub(super) is_correct: bool,
}

impl World {
    /// Creates `size` hosts, none of which runs.
    pub(super) fn new(kind: Kind, size: usize, seed: u64) -> Self {
        jraft_tripwire::seed_hash_maps(seed);
        let mut rng = SimRng::new(seed, "divergence");
        let site = Site::new(seed, size, &mut rng);
        let mut new_host = || Host {
            disk: SimDisk::new(rng.below(u64::MAX)),
            dir: crate::stored::temp_dir(),
            binary: Binary::default(),
            release: 1,
            backup: None,
            runtime: None,
            process: Arc::default(),
        };
        let hosts = (0..size).map(|_| new_host()).collect();
        let seen = Arc::new(Mutex::new(Seen { checks_linearizability: true, ..Seen::default() }));
        let version_limit = Arc::new(AtomicU32::new(u32::MAX));
        Self { site, rng, kind, hosts, seen, version_limit, is_correct: false }
    }

    /// Starts a group, and runs it under writes for a while.
    pub(super) fn running(kind: Kind, size: usize, seed: u64) -> Self {
        let mut world = Self::new(kind, size, seed);
        world.all().for_each(|host| world.start(host));
        world.run_for(20);
        world
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    #[track_caller]
    pub(super) fn check(&self, holds: bool, expectation: impl std::fmt::Display) {
        if !holds {
            let log = self.site.log();
            let last_lines = &log[log.floor_char_boundary(log.len().saturating_sub(6000))..];
            let kind = self.kind;
            let size = self.hosts.len();
            let seed = self.site.executor.seed;
            let faults: Vec<_> = self.reports().map(|report| report.faults).collect();
            panic!(
                "{kind:?} with {size} members, seed {seed}: {expectation}\n{faults:?}\n{last_lines}"
            );
        }
    }

    pub(super) fn start(&mut self, index: usize) {
        let peers: Vec<String> = self.all().map(|host| address(host).to_string()).collect();
        let limit = Arc::clone(&self.version_limit);
        let host = &mut self.hosts[index];
        let runtime =
            self.site.start(index, &host.disk, options_with_short_log().runtime, &WithDatabase);
        let mut builder = RaftGroupService::builder("fees", &peers[index])
            .initial_conf(peers.join(","))
            .runtime(&runtime)
            .data_dir(host.dir.path())
            .options(options_with_short_log())
            .version_limit(move || limit.load(Ordering::Relaxed));
        if let Some(backup) = host.backup.take() {
            builder = builder.recover_from(backup);
        }
        host.process = Arc::default();
        let program = Program {
            kind: self.kind,
            env: runtime.env(),
            binary: host.binary.clone(),
            process: Arc::clone(&host.process),
            seen: Arc::clone(&self.seen),
        };
        match host.release {
            1 => runtime.env().spawn_on_loop("boot", program.run::<1>(builder)),
            _ => runtime.env().spawn_on_loop("boot", program.run::<2>(builder)),
        }
        host.runtime = Some(runtime);
    }

    pub(super) fn crash(&mut self, index: usize) {
        let Host { disk, runtime, process, .. } = &mut self.hosts[index];
        self.site.crash(index, disk, (runtime.take(), std::mem::take(process)));
    }

    pub(super) fn shut_down(&mut self, host: usize) {
        self.hosts[host].process.shutdown.notify_one();
        self.within(60, "a shutdown must end", |world| {
            *world.hosts[host].process.has_exited.lock()
        });
        self.crash(host);
    }

    /// Stops a member, and gives it an empty disk.
    pub(super) fn wipe(&mut self, host: usize) {
        self.crash(host);
        self.hosts[host].disk = SimDisk::new(self.rng.below(u64::MAX));
        self.hosts[host].dir = crate::stored::temp_dir();
    }

    pub(super) fn set_flaw(&self, host: usize, flaw: Flaw) {
        *self.hosts[host].binary.flaw.lock() = flaw;
    }

    pub(super) fn node(&self, host: usize) -> Option<Node> {
        self.hosts[host].process.node.lock().clone()
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = NodeReport> {
        self.all().filter_map(|host| Some(self.node(host)?.report()))
    }

    pub(super) fn has_fault(&self, host: usize, kind: ProblemKind) -> bool {
        self.node(host).is_some_and(|node| node.report().has_fault(kind))
    }

    pub(super) fn any_has(&self, kinds: &[ProblemKind]) -> bool {
        self.reports().any(|report| kinds.iter().any(|kind| report.has_fault(*kind)))
    }

    pub(super) fn is_ready(&self) -> bool {
        self.reports().filter(NodeReport::is_ready).count() == self.hosts.len()
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |host: &usize| self.node(*host).is_some_and(|node| node.status().is_leader());
        self.all().filter(leads).max_by_key(|host| self.node(*host).map(|node| node.status().term))
    }

    pub(super) fn acknowledged_count(&self) -> usize {
        self.seen.lock().acknowledged.len()
    }

    pub(super) fn check_invariants(&self) {
        use ProblemKind::{AwaitsRepair, Diverged, Halted, NotComparable, RepliesDiffer};
        self.site.executor.report_panic();
        let violation =
            self.site.executor.violation().or_else(|| self.seen.lock().violation.take());
        self.check(violation.is_none(), violation.unwrap_or_default());
        let alarms = [AwaitsRepair, Diverged, Halted, NotComparable, RepliesDiffer];
        self.check(!self.is_correct || !self.any_has(&alarms), "there must be no false alarm");
    }

    pub(super) fn run_for(&self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.site.run_for(5 * TICK);
            self.check_invariants();
        }
    }

    /// Runs until `condition` holds, which must take at most `seconds`.
    #[track_caller]
    pub(super) fn within(&self, seconds: u64, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.site.now() + Duration::from_secs(seconds);
        while !condition(self) {
            self.check(self.site.now() < deadline, format_args!("{what} within {seconds} s"));
            self.site.run_for(TICK);
            self.check_invariants();
        }
    }

    /// Stops the writes, and returns the contents of each member.
    pub(super) fn contents_when_idle(&self) -> Vec<Option<Contents>> {
        self.seen.lock().is_paused = true;
        self.run_for(10);
        let contents = self.hosts.iter().map(|host| host.process.contents.lock().clone()).collect();
        self.seen.lock().is_paused = false;
        contents
    }

    /// Checks that all members serve the same state, which has every acknowledged write.
    #[track_caller]
    pub(super) fn check_equal(&self) {
        self.within(60, "all members must be ready", Self::is_ready);
        let all = self.contents_when_idle();
        self.check(all.iter().all(|contents| *contents == all[0]), "the members must be equal");
        let fees = &all[0].as_ref().expect("the members must serve reads").fees;
        let acknowledged = self.seen.lock().acknowledged.clone();
        for (number, fee) in acknowledged {
            let is_kept = fees.get(&number).is_some_and(|kept| fee.is_none_or(|fee| fee == *kept));
            self.check(is_kept, format_args!("number {number} must have its fee {fee:?}"));
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.all().for_each(|host| self.crash(host));
        self.site.executor.clear();
    }
}

/// The process of one member.
struct Program {
    kind: Kind,
    env: Env,
    binary: Binary,
    process: Arc<Process>,
    seen: Arc<Mutex<Seen>>,
}

impl Program {
    async fn run<const RELEASE: u32>(self, builder: RaftGroupBuilder) {
        if self.kind == Kind::Sqlite {
            let started = builder.start_stored(Fees::<RELEASE>(self.binary.clone())).await;
            self.serve(started, DATABASE_PROBES).await;
        } else {
            let started = builder.start_app(Ledger::<RELEASE>::new(self.binary.clone())).await;
            self.serve(started, Ledger::PROBES).await;
        }
        *self.process.has_exited.lock() = true;
    }

    async fn serve<A: Application<Command = u32, Reply = Receipt>>(
        &self,
        started: Result<RaftGroupService<AppHandle<A>>, StartError>,
        probes: Probes<A::View>,
    ) {
        let service = started.expect("the start succeeds");
        let handle = service.handle().clone();
        *self.process.node.lock() = Some(service.node().clone());
        loop {
            tokio::select! {
                biased;
                error = service.stopped() => panic!("the node has stopped: {error}"),
                () = self.process.shutdown.notified() => break,
                () = self.process.change_state.notified() => {
                    handle.read_local(probes.change_state).await.expect("the member serves");
                }
                () = self.call(&handle, &probes) => {}
            }
        }
        service.shutdown().await.expect("the shutdown succeeds");
    }

    /// Proposes a new number, and reads the state.
    async fn call<A: Application<Command = u32, Reply = Receipt>>(
        &self,
        handle: &AppHandle<A>,
        &Probes { contents, has_number, .. }: &Probes<A::View>,
    ) {
        self.env.sleep(CLIENT_PAUSE).await;
        let halt = || handle.node().status().halted;
        let halt_before = halt();
        let is_acknowledged = self.write(handle).await;
        // The contents are compared only while the writes pause, and take long to read.
        let is_paused = self.seen.lock().is_paused;
        let local = handle.read_local(move |state| is_paused.then(|| contents(state))).await.ok();
        if halt_before.is_some() {
            let has_served =
                is_acknowledged || local.is_some() || copy_state(handle.node()).await.is_ok();
            let mut seen = self.seen.lock();
            seen.refusals += usize::from(!has_served);
            if has_served && halt() == halt_before {
                seen.violation = Some("a member that awaits its repair must not serve".to_owned());
            }
        }
        *self.process.contents.lock() = local.flatten();

        let last = self.seen.lock().acknowledged.keys().next_back().copied();
        if let Some(number) = last
            && let Ok(false) = handle.read(move |state| has_number(state, number)).await
            && self.seen.lock().checks_linearizability
        {
            self.seen.lock().violation = Some(format!("the acknowledged number {number} is lost"));
        }
    }

    /// Returns whether a new number was acknowledged.
    async fn write<A: Application<Command = u32, Reply = Receipt>>(
        &self,
        handle: &AppHandle<A>,
    ) -> bool {
        let number = {
            let mut seen = self.seen.lock();
            if seen.is_paused {
                return false;
            }
            seen.last_number += 1;
            seen.last_number
        };
        let Ok(Receipt { fee, .. }) = handle.propose(number).await else { return false };
        let is_reliable = self.kind == Kind::Sqlite || fee == number;
        self.seen.lock().acknowledged.insert(number, is_reliable.then_some(fee));
        true
    }
}
