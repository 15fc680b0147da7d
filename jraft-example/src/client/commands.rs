//! What `counter-client` does, apart from making a runtime: its arguments, its output, its exit status.

use std::io::{self, Write};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use jraft_core::PeerId;
use jraft_core::members::{Configuration, GroupId};
use serde::Serialize;

use super::{CounterClient, Transport};
use crate::certificates::Certificates;
use crate::counter::{NotAcked, Stats};
use crate::load::{Workload, WorkloadOptions, WorkloadStats};
use crate::real_time::{self, Instant};
use crate::settings::{member, members};

/// Acknowledged.
pub const ACKED: u8 = 0;
/// Refused for certain: nothing was changed.
pub const REJECTED: u8 = 1;
/// The command line is wrong.
pub const USAGE: u8 = 2;
/// The outcome is unknown: perhaps it was applied.
pub const UNKNOWN: u8 = 3;

/// Reads the counter, and adds to it
#[derive(Parser, Debug)]
#[command(name = "counter-client", version, after_help = EXAMPLES)]
pub struct ClientArgs {
    /// The name of the group
    pub group: GroupId,
    /// The nodes of the group, or some of them: host:port,host:port,host:port
    #[arg(value_parser = members)]
    pub peers: Configuration,
    /// What to do
    #[command(subcommand)]
    pub action: Action,
    /// Ask only this node
    #[arg(long, global = true, value_name = "PEER", value_parser = member)]
    pub to: Option<PeerId>,
    /// How long to repeat a request until a node answers, in milliseconds
    #[arg(long, global = true, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub timeout_ms: u64,
    /// The certificates of the client.
    #[command(flatten)]
    pub certificates: Certificates,
}

/// What to do.
#[derive(Subcommand, Debug)]
pub enum Action {
    /// Print the value; linearizable, from any node
    Get {
        /// Print what the first node of the list has applied, or that of --to: at once, and perhaps stale
        #[arg(long)]
        local: bool,
    },
    /// Add, and print the value afterwards
    Add {
        /// How much; may be negative
        #[arg(allow_negative_numbers = true)]
        delta: i64,
    },
    /// Add 1 from many clients at once, and print one line of JSON
    Load(LoadArgs),
    /// Print the state of all nodes until interrupted
    Watch {
        /// How often, in milliseconds
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..))]
        every_ms: u64,
    },
}

/// How much load.
#[derive(Args, Clone, Debug)]
pub struct LoadArgs {
    /// How many clients, each of which adds one number at a time
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub concurrency: u16,
    /// For how long
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// So many of 100 operations are linearizable reads
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: u8,
}

const EXAMPLES: &str = "\
Exit status:
  0  acknowledged; `watch`: a node answered in the last round
  1  refused for certain: nothing was changed; `watch`: no node answered
  2  the command line is wrong
  3  outcome unknown: perhaps it was applied

Examples, for the three nodes of `counter-server --help`:
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 add 5
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 get
  counter-client counter 127.0.0.1:8081 --to 127.0.0.1:8081 get    (only that node)
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082 load --concurrency 64 --seconds 10
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082 load --reads 90                    (9 reads for each addition)
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 watch";

/// Does it. Results go to `out`, explanations to `err`; the answer is the exit status.
pub async fn run(
    args: ClientArgs,
    transport: Arc<dyn Transport>,
    out: &mut (dyn Write + Send),
    err: &mut (dyn Write + Send),
) -> io::Result<u8> {
    let peers = args.to.map_or(args.peers, |to| Configuration::new(vec![to], Vec::new()));
    let timeout = Duration::from_millis(args.timeout_ms);
    let help = Help {
        text: format!(
            "`jraft-admin {} {peers} why` says whether the group has a leader",
            args.group
        ),
        due: real_time::now() + timeout / 2,
    };
    let new_client =
        || CounterClient::new(Arc::clone(&transport), args.group.clone(), &peers, timeout);
    match args.action {
        Action::Get { local: true } => print(new_client().get_local().await, &help, out, err),
        Action::Get { local: false } => print(new_client().get().await, &help, out, err),
        Action::Add { delta } => print(new_client().add(delta).await, &help, out, err),
        Action::Load(load) => {
            let client = |at: u16| new_client().starting_at(at.into());
            let clients = (0..load.concurrency).map(client).collect();
            let line = run_load(clients, Duration::from_secs(load.seconds), load.reads).await;
            writeln!(out, "{}", serde_json::to_string(&line)?)?;
            Ok(line.exit_status())
        }
        Action::Watch { every_ms } => {
            watch(&new_client(), Duration::from_millis(every_ms), out).await
        }
    }
}

/// What to do if nobody acknowledges a request for long.
struct Help {
    text: String,
    due: Instant,
}

fn print(
    response: Result<i64, NotAcked>,
    help: &Help,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let status = match response {
        Ok(value) => {
            writeln!(out, "{value}")?;
            return Ok(ACKED);
        }
        Err(NotAcked::Rejected(reason)) => {
            writeln!(err, "refused, nothing was changed: {reason}")?;
            REJECTED
        }
        Err(NotAcked::Unknown(reason)) => {
            writeln!(err, "outcome unknown, perhaps applied: {reason}")?;
            UNKNOWN
        }
    };
    if real_time::now() >= help.due {
        writeln!(err, "{}", help.text)?;
    }
    Ok(status)
}

/// The line that `load` prints.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct LoadLine {
    /// Additions that were acknowledged.
    pub acked: u64,
    /// Additions that may have been applied.
    pub unknown: u64,
    /// Additions that certainly were not.
    pub failed: u64,
    /// Acknowledged additions per second.
    pub ops_per_s: u64,
    /// Half of them took no longer than this, in microseconds.
    pub p50_us: u64,
    /// 99 of 100 took no longer than this, in microseconds.
    pub p99_us: u64,
    /// The longest time without any acknowledgement, in milliseconds: how long the group stood still.
    pub longest_gap_ms: u64,
    /// Reads that were answered, per second.
    pub reads_per_s: u64,
    /// Half of them took no longer than this, in microseconds.
    pub read_p50_us: u64,
}

impl LoadLine {
    const fn exit_status(&self) -> u8 {
        match self {
            Self { unknown: 1.., .. } => UNKNOWN,
            Self { failed: 1.., .. } => REJECTED,
            _ => ACKED,
        }
    }
}

async fn run_load(clients: Vec<CounterClient>, duration: Duration, reads: u8) -> LoadLine {
    let tally = Arc::new(WorkloadStats::default());
    let started = real_time::now();
    let workload =
        Workload::start(clients, WorkloadOptions { reads, ..WorkloadOptions::default() }, &tally);
    real_time::sleep(duration).await;
    let acked_in_time = tally.acked.load(Ordering::Relaxed);
    let reads_in_time = tally.read_latency.count();
    let seconds = started.elapsed().as_secs_f64();
    workload.stop().await;
    LoadLine {
        acked: tally.acked.load(Ordering::Relaxed),
        unknown: tally.unknown.load(Ordering::Relaxed),
        failed: tally.failed.load(Ordering::Relaxed),
        ops_per_s: (acked_in_time as f64 / seconds).round() as u64,
        p50_us: tally.latency.quantile_us(0.5),
        p99_us: tally.latency.quantile_us(0.99),
        longest_gap_ms: tally.take_longest_gap().as_millis() as u64,
        reads_per_s: (reads_in_time as f64 / seconds).round() as u64,
        read_p50_us: tally.read_latency.quantile_us(0.5),
    }
}

/// Prints the state of all members again and again. Ends when `out` is closed, or by a signal: the exit status says whether a
/// member answered in the last round.
async fn watch(
    client: &CounterClient,
    every: Duration,
    out: &mut (dyn Write + Send),
) -> io::Result<u8> {
    let mut signal = pin!(real_time::shutdown_signal()?);
    let started = real_time::now();
    let mut status = REJECTED;
    loop {
        let (states, is_found) = tokio::select! {
            biased;
            _ = &mut signal => return Ok(status),
            seen = states(client) => seen,
        };
        status = if is_found { ACKED } else { REJECTED };
        let seconds = started.elapsed().as_secs_f64();
        match writeln!(out, "{seconds:8.1}s{states}").and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(status),
            written => written?,
        }
        if real_time::within(every, &mut signal).await.is_some() {
            return Ok(status);
        }
    }
}

/// The states of all members in one line, and whether any of them has answered.
async fn states(client: &CounterClient) -> (String, bool) {
    let mut line = String::new();
    let mut is_found = false;
    for member in client.members() {
        let stats = client.stats(member).await;
        is_found |= stats.is_ok();
        let state = stats.map_or_else(|reason| format!("({reason})"), |stats| format_stats(&stats));
        line.push_str(&format!(" | {member} {state}"));
    }
    (line, is_found)
}

/// The state of a node in a few words.
pub fn format_stats(stats: &Stats) -> String {
    let Stats { role, term, applied, committed, snapshot, value, fsyncs, .. } = stats;
    format!(
        "{role} of term {term}, applied {applied}/{committed}, snapshot {snapshot}, counter {value}, {fsyncs} fsyncs"
    )
}
