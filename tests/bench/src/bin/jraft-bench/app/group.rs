//! The worker processes of one round: three members and a remote client.

use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use hdrhistogram::Histogram;
use jraft_example::cluster::reserve_ports;
use jraft_example::logging::print_error;
use jraft_example::real_time::{self, Instant};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::Result;
use super::case::{Call, Case, Place};
use super::footprint::{Footprint, MemberFootprint, Usage};
use super::protocol::{Load, LoadResult, Request};
use super::report::Row;

const MEMBERS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout for electing the leaders of all groups.
const ELECTIONS_TIMEOUT: Duration = Duration::from_secs(120);

/// A program that implements the [worker protocol](super::protocol).
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) name: String,
    /// The executable and its arguments. Never empty.
    command: Vec<String>,
}

impl Program {
    pub(super) fn jraft(arguments: Vec<String>) -> Result<Self> {
        let mut command = vec![std::env::current_exe()?.display().to_string(), "worker".to_owned()];
        command.extend(arguments);
        Ok(Self { name: "jraft".to_owned(), command })
    }
}

impl FromStr for Program {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let (name, command) = text.split_once('=').unwrap_or_default();
        let command: Vec<_> = command.split_whitespace().map(str::to_owned).collect();
        if command.is_empty() || ["", "jraft"].contains(&name) || name.contains(',') {
            return Err("expected NAME=COMMAND, with a name other than jraft and without a comma");
        }
        Ok(Self { name: name.to_owned(), command })
    }
}

struct Worker {
    process: Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    fn start(program: &Program, arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(&program.command[0]);
        command.args(&program.command[1..]).args(arguments).kill_on_drop(true);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process =
            process.map_err(|error| format!("cannot run {}: {error}", program.command[0]))?;
        let requests = process.stdin.take().ok_or("stdin is not a pipe")?;
        let responses = BufReader::new(process.stdout.take().ok_or("stdout is not a pipe")?);
        Ok(Self { process, requests, responses: responses.lines() })
    }

    async fn send(&mut self, request: &Request) -> Result<()> {
        let line = serde_json::to_string(request)? + "\n";
        Ok(self.requests.write_all(line.as_bytes()).await.map_err(|_| "a worker has exited")?)
    }

    async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let line = self.responses.next_line().await?.ok_or("a worker has exited")?;
        serde_json::from_str(&line).map_err(|error| format!("{error} in `{line}`").into())
    }

    fn usage(&self) -> Usage {
        self.process.id().and_then(Usage::of).unwrap_or_default()
    }
}

pub(super) struct Group {
    name: String,
    /// The running members, followed by the client.
    workers: Vec<Worker>,
    spawned_at: Instant,
    /// The value of the counter after the previous case.
    counter: u64,
    _data: TempDir,
}

impl Group {
    pub(super) fn spawn(program: &Program, groups: Option<u32>) -> Result<Self> {
        let mut program = program.clone();
        program.command.extend(groups.map(|groups| format!("--groups={groups}")));
        let program = &program;
        let data = tempfile::Builder::new().prefix("jraft-bench.").tempdir()?;
        let addresses: Vec<_> =
            reserve_ports(MEMBERS)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (peers, mut workers) = (addresses.join(","), Vec::new());
        let spawned_at = real_time::now();
        for (number, me) in addresses.iter().enumerate() {
            let dir = format!("{}/{number}", data.path().display());
            workers
                .push(Worker::start(program, &["--peers", &peers, "--self", me, "--data", &dir])?);
        }
        workers.push(Worker::start(program, &["--peers", &peers])?);
        Ok(Self { name: program.name.clone(), workers, spawned_at, counter: 0, _data: data })
    }

    /// Waits until each member has served a read of every group.
    pub(super) async fn wait_until_ready(&mut self) -> Result<()> {
        self.leader().await?;
        self.verify_counter(0, 0).await
    }

    /// Measures the cold start, and then observes the members for the second half of `idle`.
    pub(super) async fn measure_idle(&mut self, groups: u32, idle: Duration) -> Result<Footprint> {
        self.wait_for_leaders(groups).await?;
        let start = self.spawned_at.elapsed();
        real_time::sleep(idle / 2).await;
        let (before, since) = (self.member_usage(), real_time::now());
        real_time::sleep(idle / 2).await;
        let (after, elapsed) = (self.member_usage(), since.elapsed());
        let leaders = self.wait_for_leaders(groups).await?;
        let members = (0..MEMBERS).map(|index| {
            let Usage { cpu, rss_mib, peak_rss_mib, threads } = after[index];
            let idle_cpu = 100.0 * cpu.saturating_sub(before[index].cpu).div_duration_f64(elapsed);
            MemberFootprint { leaders: leaders[index], idle_cpu, rss_mib, threads, peak_rss_mib }
        });
        let library = self.name.clone();
        Ok(Footprint { library, start, failover: None, members: members.collect() })
    }

    pub(super) fn record_peak_memory(&self, footprint: &mut Footprint) {
        for (member, usage) in footprint.members.iter_mut().zip(self.member_usage()) {
            member.peak_rss_mib = usage.peak_rss_mib;
        }
    }

    /// Kills the member with the most leaders, and returns the time until the others lead all
    /// groups. No case can run afterwards.
    pub(super) async fn measure_failover(&mut self, groups: u32) -> Result<Duration> {
        let leaders = self.wait_for_leaders(groups).await?;
        let victim = (0..MEMBERS).max_by_key(|&index| leaders[index]).unwrap_or_default();
        let killed_at = real_time::now();
        self.workers.remove(victim).process.kill().await?;
        self.wait_for_leaders(groups).await?;
        let failover = killed_at.elapsed();
        self.verify_counter(0, 0).await?;
        Ok(failover)
    }

    /// Kills the workers, and then deletes their data.
    pub(super) async fn stop(mut self) -> Result<()> {
        for worker in &mut self.workers {
            worker.process.start_kill()?;
        }
        for worker in &mut self.workers {
            worker.process.wait().await?;
        }
        Ok(())
    }

    /// Runs a case. Returns `None` if the program does not support it.
    pub(super) async fn measure(
        &mut self,
        case: Case,
        warmup: Duration,
        duration: Duration,
    ) -> Result<Option<Row>> {
        let Case { call, callers, rate, .. } = case;
        let [warmup_ms, measure_ms] = [warmup, duration].map(|time| time.as_millis() as u64);
        let load = Load { call, callers, rate, warmup_ms, measure_ms };
        for _ in 0..3 {
            let leader = self.leader().await?;
            let row = self.run_load(case, load, leader).await?;
            if self.leader().await? == leader {
                return Ok(row);
            }
            print_error(format_args!("{}: the leader changed during {case}", self.name));
        }
        Err(format!("{} has no stable leader", self.name).into())
    }

    async fn run_load(&mut self, case: Case, load: Load, leader: usize) -> Result<Option<Row>> {
        let selected = match case.place {
            Place::Leader => vec![leader],
            Place::Follower => vec![(leader + 1) % MEMBERS],
            Place::All => (0..MEMBERS).collect(),
            Place::Client => vec![MEMBERS],
        };
        let cpu_before = self.cpu_time();
        for (position, &index) in selected.iter().enumerate() {
            let share = |total: u32| (total + position as u32) / selected.len() as u32;
            let load = Load { callers: share(load.callers), rate: load.rate.map(share), ..load };
            self.workers[index].send(&Request::Load(load)).await?;
        }
        let mut results: Vec<LoadResult> = Vec::new();
        for index in selected {
            results.extend(self.workers[index].receive::<Option<_>>().await?);
        }
        if results.is_empty() {
            return Ok(None);
        }
        let cpu = self.cpu_time().saturating_sub(cpu_before);
        let sum = |count: fn(&LoadResult) -> u64| results.iter().map(count).sum::<u64>();
        let (acknowledged, unknown) = (sum(|one| one.acknowledged), sum(|one| one.unknown));
        match case.call {
            Call::Read | Call::Get | Call::Local => self.verify_counter(0, 0).await?,
            Call::Propose | Call::Once => self.verify_counter(acknowledged, unknown).await?,
        }
        let mut latency = Histogram::<u64>::new(3)?;
        for &(micros, count) in results.iter().flat_map(|result| &result.latencies) {
            latency.record_n(micros, count)?;
        }
        Ok(Some(Row {
            library: self.name.clone(),
            case,
            ops_per_s: results.iter().map(|result| result.ops_per_s).sum(),
            latency_us: [0.5, 0.99, 0.999].map(|quantile| latency.value_at_quantile(quantile)),
            cpu_us: cpu.as_secs_f64() * 1e6 / acknowledged.max(1) as f64,
            failed: unknown + sum(|one| one.rejected),
        }))
    }

    /// Checks on each member that the counter has grown by the number of acknowledged writes. Each
    /// write with an unknown outcome may add 1.
    async fn verify_counter(&mut self, acknowledged: u64, unknown: u64) -> Result<()> {
        let (name, expected) = (&self.name, self.counter + acknowledged);
        let members = self.workers.len() - 1;
        for member in &mut self.workers[..members] {
            member.send(&Request::Counter).await?;
            self.counter = member.receive().await?;
            if !(expected..=expected + unknown).contains(&self.counter) {
                let (actual, rest) = (self.counter, format!("{unknown} unknown outcomes"));
                let error = format!("{name}: wrong counter: expected {expected}, got {actual}");
                return Err(format!("{error}, with {rest}").into());
            }
        }
        Ok(())
    }

    /// Waits until every group has one leader, and returns how many groups each member leads.
    async fn wait_for_leaders(&mut self, groups: u32) -> Result<Vec<u32>> {
        let (members, started) = (self.workers.len() - 1, real_time::now());
        loop {
            let mut leaders = Vec::new();
            for member in &mut self.workers[..members] {
                member.send(&Request::Leaders).await?;
                leaders.push(member.receive().await?);
            }
            if leaders.iter().sum::<u32>() == groups {
                return Ok(leaders);
            }
            if started.elapsed() > ELECTIONS_TIMEOUT {
                let (name, after) = (&self.name, ELECTIONS_TIMEOUT);
                let error = format!("expected {groups} leaders after {after:?}, got {leaders:?}");
                return Err(format!("{name}: {error}").into());
            }
            real_time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a leader of the first group and returns its index.
    async fn leader(&mut self) -> Result<usize> {
        for _ in 0..1500 {
            for (index, member) in self.workers[..MEMBERS].iter_mut().enumerate() {
                member.send(&Request::IsLeader).await?;
                if member.receive().await? {
                    return Ok(index);
                }
            }
            real_time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{} has no leader after 30 s", self.name).into())
    }

    fn cpu_time(&self) -> Duration {
        self.workers.iter().map(|worker| worker.usage().cpu).sum()
    }

    fn member_usage(&self) -> Vec<Usage> {
        self.workers[..MEMBERS].iter().map(Worker::usage).collect()
    }
}
