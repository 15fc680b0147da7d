//! `jraft-bench worker`: a member or a remote client that generates load on request.

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::memory::{MemoryLogEngine, MemorySnapshotStorage};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{
    App, AppHandle, Error, NodeOptions, RaftGroupBuilder, RaftGroupService, Runtime, block_on,
};
use jraft_example::real_time::{self, Instant};
use jraft_example::settings::Settings;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::Result;
use super::case::Call;
use super::delay::DelayedNet;
use super::flood::Flood;
use super::protocol::{Load, LoadResult, Request};
#[cfg(feature = "sqlite")]
use super::sqlite;
use crate::print;
use crate::schedule::Schedule;

/// An open loop gives up if it is this far behind its schedule.
const MAX_DELAY: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(crate) struct WorkerArgs {
    /// Address of this member; without it, the worker is a remote client
    #[arg(long = "self", requires = "data")]
    me: Option<String>,
    /// All members
    #[arg(long)]
    peers: String,
    /// Data directory
    #[arg(long)]
    data: Option<PathBuf>,
    /// Number of groups
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    groups: u32,
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    settings: Settings,
}

// The flags that `app` passes on to its workers. A doc comment would replace the text of `--help`.
#[derive(Debug, clap::Args)]
pub(super) struct Setup {
    /// Keep jraft's logs and snapshots in memory. The members still communicate over TCP
    #[arg(long)]
    memory: bool,
    /// Number of event loops in each of jraft's processes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    loops: u16,
    /// Check that groups are isolated: flood one more group with commands of 1 MiB, and fail if
    /// that causes an election in the others
    #[arg(long, conflicts_with = "memory")]
    flood: bool,
    /// Keep the state in SQLite, where each write inserts a row. Needs the Cargo feature `sqlite`
    #[arg(long, conflicts_with = "memory")]
    sqlite: bool,
    /// Add this many milliseconds to each round trip between jraft's members
    #[arg(long, value_name = "MS")]
    round_trip_ms: Option<u64>,
    /// Keep this many calls of `wait_for` waiting on each of jraft's members, for a change that
    /// never happens
    #[arg(long, value_name = "N", default_value_t = 0)]
    watchers: usize,
}

impl Setup {
    pub(super) fn to_arguments(&self) -> Vec<String> {
        let mut arguments = vec![format!("--loops={}", self.loops)];
        arguments.extend(self.memory.then(|| "--memory".to_owned()));
        arguments.extend(self.flood.then(|| "--flood".to_owned()));
        arguments.extend(self.sqlite.then(|| "--sqlite".to_owned()));
        arguments.extend(self.round_trip_ms.map(|ms| format!("--round-trip-ms={ms}")));
        arguments.push(format!("--watchers={}", self.watchers));
        arguments
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 += add;
        self.0
    }
}

impl Api for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
}

/// The handle of one group.
#[derive(Clone)]
enum Target {
    Member(AppHandle<Counter>),
    #[cfg(feature = "sqlite")]
    Sqlite(jraft_core::StoredHandle<sqlite::Additions>),
    Client(GroupClient<Counter>),
}

impl Target {
    fn is_leader(&self) -> bool {
        match self {
            Self::Member(app) => app.node().is_leader(),
            #[cfg(feature = "sqlite")]
            Self::Sqlite(app) => app.node().is_leader(),
            Self::Client(_) => false,
        }
    }

    /// Waits for a change that never happens, and starts again after an error, as a client would.
    async fn watch_forever(self) {
        loop {
            let result = match &self {
                Self::Member(app) => app.wait_for(|sum| (sum.0 == u64::MAX).then_some(())).await,
                #[cfg(feature = "sqlite")]
                Self::Sqlite(app) => app.wait_for(sqlite::find_missing_row).await,
                Self::Client(_) => return,
            };
            assert!(result.is_err(), "the condition must never hold");
            real_time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn call(&self, call: Call) -> std::result::Result<u64, Error> {
        match (self, call) {
            (Self::Member(app), Call::Propose) => app.propose(1).await,
            (Self::Member(app), Call::Once) => app.propose_once(app.new_request_id(), 1).await,
            (Self::Member(app), Call::Read | Call::Get) => {
                Ok(app.read(|counter| counter.0).await?)
            }
            (Self::Member(app), Call::Local) => Ok(app.read_local(|counter| counter.0).await?),
            #[cfg(feature = "sqlite")]
            (Self::Sqlite(app), call) => sqlite::call(app, call).await,
            (Self::Client(client), Call::Propose) => client.propose(1).await,
            (Self::Client(client), Call::Once) => {
                client.propose_once(client.new_request_id().await?, 1).await
            }
            (Self::Client(client), Call::Read) => Ok(client.query(()).await?),
            (Self::Client(_), Call::Get | Call::Local) => {
                unreachable!("a client refuses this load")
            }
        }
    }
}

/// Serves requests until the end of stdin. Blocks the calling thread, which must not be a worker
/// thread of tokio.
pub(crate) async fn run(args: &WorkerArgs) -> Result<ExitCode> {
    let options = args.settings.apply_to(NodeOptions::default())?.runtime;
    let mut runtime = Runtime::builder().options(options).loops(args.setup.loops.into());
    if let (Some(ms), Some(_member)) = (args.setup.round_trip_ms, &args.me) {
        runtime = runtime.transport(Arc::new(DelayedNet(Duration::from_millis(ms))));
    }
    let runtime = runtime.build()?;
    let (mut services, mut targets, mut flood) = (Vec::new(), Vec::<Target>::new(), None);
    if let (Some(me), Some(data)) = (&args.me, &args.data) {
        (targets, services) = start_groups(args, &runtime, me, data).await?.into_iter().unzip();
        for target in targets.iter().cycle().take(args.setup.watchers) {
            real_time::spawn(Target::watch_forever(target.clone()));
        }
        if args.setup.flood {
            let builder = RaftGroupService::builder("flood", me).initial_conf(args.peers.as_str());
            flood = Some(Flood::start(builder.runtime(&runtime).shared_data_dir(data)).await?);
        }
    } else {
        let client = Client::new(&runtime, &args.peers)?;
        for number in 0..args.groups {
            targets.push(Target::Client(client.group(group_name(number).as_str())?));
        }
    }
    for line in io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Request::IsLeader => print(&targets[0].is_leader())?,
            Request::Leaders => print(&targets.iter().filter(|group| group.is_leader()).count())?,
            Request::Counter => print(&sum_of_counters(&targets).await?)?,
            Request::Load(Load { call: Call::Get | Call::Local, .. }) if args.me.is_none() => {
                print(&None::<LoadResult>)?;
            }
            Request::Load(load) => match &flood {
                Some(flood) => print(&flood.during(&runtime, generate(&targets, load)).await??)?,
                None => print(&generate(&targets, load).await?)?,
            },
        }
    }
    drop(services);
    Ok(ExitCode::SUCCESS)
}

fn group_name(number: u32) -> String {
    format!("bench{number}")
}

/// Starts all groups concurrently, so that they share their fsyncs.
async fn start_groups(
    args: &WorkerArgs,
    runtime: &Runtime,
    me: &str,
    data: &Path,
) -> Result<Vec<(Target, Box<dyn Any>)>> {
    let options = args.settings.apply_to(NodeOptions::default())?;
    let memory_log = SharedLogEngine::new(MemoryLogEngine::new());
    let starts = (0..args.groups).map(|number| {
        let builder = RaftGroupService::builder(group_name(number), me)
            .initial_conf(args.peers.as_str())
            .runtime(runtime)
            .options(options.clone());
        let builder = if args.setup.memory {
            builder.log_engine(&memory_log).snapshot_storage(MemorySnapshotStorage::new())
        } else {
            builder.shared_data_dir(data)
        };
        match args.setup.sqlite {
            true => start_on_sqlite(builder).boxed_local(),
            false => start_in_memory(builder).boxed_local(),
        }
    });
    try_join_all(starts).await
}

/// Returns the handle of the new member, and the service that keeps it running.
async fn start_in_memory(builder: RaftGroupBuilder) -> Result<(Target, Box<dyn Any>)> {
    let service = builder.start_app(Counter::default()).await?;
    service.serve::<Counter>(|_, _| true, |counter, ()| counter.0)?;
    Ok((Target::Member(service.handle().clone()), Box::new(service)))
}

#[cfg(feature = "sqlite")]
async fn start_on_sqlite(builder: RaftGroupBuilder) -> Result<(Target, Box<dyn Any>)> {
    let service = builder.start_stored(sqlite::Additions).await?;
    service.serve::<Counter>(|_, _| true, |db, ()| sqlite::sum(db))?;
    Ok((Target::Sqlite(service.handle().clone()), Box::new(service)))
}

#[cfg(not(feature = "sqlite"))]
async fn start_on_sqlite(_: RaftGroupBuilder) -> Result<(Target, Box<dyn Any>)> {
    Err("`--sqlite` needs a build with `--features sqlite`".into())
}

async fn sum_of_counters(targets: &[Target]) -> Result<u64> {
    let mut sum = 0;
    for some in targets.chunks(256) {
        let counters = try_join_all(some.iter().map(|target| target.call(Call::Read))).await?;
        sum += counters.iter().sum::<u64>();
    }
    Ok(sum)
}

/// The state that the callers of one load share.
struct Run {
    targets: Vec<Target>,
    load: Load,
    is_measuring: AtomicBool,
    is_stopped: AtomicBool,
    results: Mutex<(LoadResult, Histogram<u64>)>,
}

async fn generate(targets: &[Target], load: Load) -> Result<LoadResult> {
    let run = Arc::new(Run {
        targets: targets.to_vec(),
        load,
        is_measuring: AtomicBool::new(false),
        is_stopped: AtomicBool::new(false),
        results: Mutex::new((LoadResult::default(), Histogram::new(3)?)),
    });
    let ops_per_s = match load.rate {
        Some(rate) => open_loop(&run, rate)?,
        None => closed_loop(&run).await?,
    };
    let (counts, latency) = &*run.results();
    let latencies =
        latency.iter_recorded().map(|step| (step.value_iterated_to(), step.count_at_value()));
    Ok(LoadResult { ops_per_s, latencies: latencies.collect(), ..*counts })
}

/// Returns the acknowledged calls per second.
async fn closed_loop(run: &Arc<Run>) -> Result<f64> {
    let callers: Vec<_> = (0..run.load.callers)
        .map(|number| real_time::spawn(Arc::clone(run).call_repeatedly(number)))
        .collect();
    real_time::sleep(Duration::from_millis(run.load.warmup_ms)).await;
    let started = real_time::now();
    run.is_measuring.store(true, Relaxed);
    real_time::sleep(Duration::from_millis(run.load.measure_ms)).await;
    run.is_measuring.store(false, Relaxed);
    let elapsed = started.elapsed();
    run.is_stopped.store(true, Relaxed);
    let mut measured = 0;
    for caller in callers {
        measured += caller.await?;
    }
    Ok(measured as f64 / elapsed.as_secs_f64())
}

/// Starts a task for each call at its scheduled time, and returns the acknowledged calls per
/// second. No call is skipped, however late it is. Blocks the thread between calls, because tokio's
/// timers have a resolution of 1 ms.
fn open_loop(run: &Arc<Run>, rate: u32) -> Result<f64> {
    let Load { callers, warmup_ms, measure_ms, .. } = run.load;
    let calls_in = |millis: u64| (millis * u64::from(rate)).div_ceil(1000);
    let (first_measured, end) = (calls_in(warmup_ms), calls_in(warmup_ms + measure_ms));
    let permits = Arc::new(Semaphore::new(callers as usize));
    // Tokio's cooperative budget is not replenished while this thread blocks.
    let acquire = |count| {
        block_on(tokio::task::unconstrained(Arc::clone(&permits).acquire_many_owned(count)))
    };
    let started = real_time::now() + Duration::from_millis(warmup_ms);
    let schedule = Schedule::new(Some(rate));
    let mut random = fastrand::Rng::new();
    for number in 0..end {
        let due = schedule.wait_for(number);
        if number.is_multiple_of(64) && due.elapsed() > MAX_DELAY {
            return Err(format!("cannot sustain {rate} calls per second in one process").into());
        }
        let (permit, run) = (acquire(1)?, Arc::clone(run));
        let group = random.usize(..run.targets.len());
        real_time::spawn(async move {
            match run.targets[group].call(run.load.call).await {
                Ok(_) => run.record_acknowledged(1, (number >= first_measured).then_some(due)),
                Err(error) => run.record_failure(&error),
            }
            drop(permit);
        });
    }
    drop(acquire(callers)?);
    let elapsed = started.elapsed().max(Duration::from_millis(measure_ms));
    Ok(run.results().1.len() as f64 / elapsed.as_secs_f64())
}

impl Run {
    /// Returns the number of calls that were acknowledged during the measurement.
    ///
    /// With many callers, only a sample of the calls is timed. The other calls neither read the
    /// clock nor write to shared memory, which would be significant at a million calls per second.
    async fn call_repeatedly(self: Arc<Self>, number: u32) -> u64 {
        let sample_interval = self.load.callers.div_ceil(32);
        let mut until_sample = number % sample_interval;
        let (mut acknowledged, mut measured) = (0, 0);
        let mut random = fastrand::Rng::new();
        while !self.is_stopped.load(Relaxed) {
            let target = &self.targets[random.usize(..self.targets.len())];
            let is_sample = until_sample == 0 && self.is_measuring.load(Relaxed);
            until_sample = until_sample.checked_sub(1).unwrap_or(sample_interval - 1);
            let started = is_sample.then(real_time::now);
            if let Err(error) = target.call(self.load.call).await {
                self.record_failure(&error);
                // A rejection can be immediate, and the caller would then spin.
                real_time::sleep(Duration::from_millis(1)).await;
                continue;
            }
            acknowledged += 1;
            measured += u64::from(self.is_measuring.load(Relaxed));
            if is_sample {
                self.record_acknowledged(0, started);
            }
        }
        self.record_acknowledged(acknowledged, None);
        measured
    }

    /// Adds `count` to the acknowledged calls, and records the time since `started` as a latency.
    fn record_acknowledged(&self, count: u64, started: Option<Instant>) {
        let micros = started.map(|started| started.elapsed().as_micros() as u64);
        let (counts, latency) = &mut *self.results();
        counts.acknowledged += count;
        if let Some(micros) = micros {
            *latency += micros;
        }
    }

    fn record_failure(&self, error: &Error) {
        let counts = &mut self.results().0;
        match error {
            Error::Rejected(_) | Error::Command(_) => counts.rejected += 1,
            _ => counts.unknown += 1,
        }
    }

    fn results(&self) -> MutexGuard<'_, (LoadResult, Histogram<u64>)> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
