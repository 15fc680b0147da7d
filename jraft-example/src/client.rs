//! Arguments, output and exit status of `counter-client`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use futures_util::future::join_all;
use jraft_core::cli::TlsArgs;
use jraft_core::client::{Client, GroupClient};
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::rpc::RpcError;
use jraft_core::{Configuration, Error, GroupId, PeerId, Runtime};
use serde::Serialize;

use crate::counter::{Add, Counter, Stats, group_names};
use crate::load::{Sums, Workload, WorkloadOptions, WorkloadStats};
use crate::protocol::ProtocolArgs;
use crate::real_time::{self, Instant};
use crate::settings::{parse_member, parse_members};

/// Exit status: the request was acknowledged.
pub const ACKED: u8 = 0;
/// Exit status: the request was rejected and had no effect.
pub const REJECTED: u8 = 1;
/// Exit status: the command line is invalid.
pub const USAGE: u8 = 2;
/// Exit status: the request may or may not have been applied.
pub const UNKNOWN: u8 = 3;

/// Read and increment a replicated counter
#[derive(Parser, Debug)]
#[command(name = "counter-client", version, after_help = EXAMPLES)]
pub struct ClientArgs {
    /// Group name
    pub group: GroupId,
    /// Some or all nodes of the group: host:port,host:port,host:port
    #[arg(value_parser = parse_members)]
    pub peers: Configuration,
    /// The subcommand.
    #[command(subcommand)]
    pub action: Action,
    /// Send all requests to this node
    #[arg(long, global = true, value_name = "PEER", value_parser = parse_member)]
    pub to: Option<PeerId>,
    /// Total time to retry a request, in milliseconds
    #[arg(long, global = true, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub timeout_ms: u64,
    /// Use all groups of servers that run with this --groups. `get` and `add` print one line per
    /// group, and the exit status is the highest of any group. `watch` shows only the first group
    #[arg(long, global = true, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub groups: u16,
    /// After `add` or `load`, append a line per group to this file: its index, the sum of its
    /// acknowledged writes, and the sum of those with an unknown outcome
    #[arg(long, global = true, value_name = "FILE")]
    pub outcomes: Option<PathBuf>,
    /// The RPC protocol.
    #[command(flatten)]
    pub protocol: ProtocolArgs,
    /// TLS arguments.
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// A subcommand of `counter-client`.
#[derive(Subcommand, Debug)]
pub enum Action {
    /// Print the value (a linearizable read, served by any node)
    Get {
        /// Read the local, possibly stale value of the node given by --to, or else of the first
        /// listed node
        #[arg(long)]
        local: bool,
    },
    /// Add to the counter and print the new value
    Add {
        /// Amount to add; may be negative
        #[arg(allow_negative_numbers = true)]
        delta: i64,
    },
    /// Generate load from concurrent clients and print one line of JSON
    Load(LoadArgs),
    /// Print the state of all nodes until interrupted
    Watch {
        /// Polling interval, in milliseconds
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..))]
        every_ms: u64,
    },
}

/// Arguments of the `load` subcommand.
#[derive(Args, Clone, Debug)]
pub struct LoadArgs {
    /// Number of clients, each with one request in flight
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub concurrency: u16,
    /// Duration, in seconds. Ctrl-C or SIGTERM ends the load earlier
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// Percentage of operations that are linearizable reads
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: u8,
}

const EXAMPLES: &str = "\
Exit status:
  0  acknowledged; `watch`: a node responded to the last poll
  1  rejected: nothing was changed; `watch`: no node responded
  2  invalid command line
  3  outcome unknown: the request may have been applied

Examples, for the three nodes of `counter-server --help`:
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 add 5
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 get
  counter-client counter 127.0.0.1:8081 --to 127.0.0.1:8081 get    (only that node)
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082 load --concurrency 64 --seconds 10
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082 load --reads 90                    (9 reads per write)
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 watch";

/// Runs the command and returns its exit status. Results go to `out`, diagnostics to `err`.
///
/// # Errors
/// Returns an error if writing the output or installing a signal handler fails.
pub async fn run(
    args: ClientArgs,
    runtime: &Runtime,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let group = &args.group;
    let has_discovery = args.to.is_none();
    let peers = args.to.map_or(args.peers, |to| Configuration::new(vec![to], Vec::new()));
    let timeout = Duration::from_millis(args.timeout_ms);
    let protocol = if args.protocol.grpc { " --grpc" } else { "" };
    let hint = Hint {
        text: format!(
            "run `jraft-admin {peers} -g {group} why{protocol}` to check whether the group has a \
             leader"
        ),
        print_after: real_time::now() + timeout / 2,
    };

    let connect = || -> Result<(Vec<GroupId>, Vec<GroupClient<Counter>>), ParseError> {
        let client = Client::new(runtime, &peers.to_string())?;
        let client = client.timeout(timeout).discovery(has_discovery);
        let groups = group_names(group, args.groups)?;
        let counters = groups.iter().map(|group| client.group(group.as_str()));
        let counters = counters.collect::<Result<_, _>>()?;
        Ok((groups, counters))
    };
    let (groups, counters) = match connect() {
        Ok(connected) => connected,
        Err(error) => {
            writeln!(err, "invalid group or peers: {error}")?;
            return Ok(USAGE);
        }
    };
    let members: Vec<_> =
        peers.peers().iter().chain(peers.learners()).map(PeerId::endpoint).collect();
    let user_client = runtime.user_client();
    let fetch_stats = async |group: &GroupId, to: &Endpoint| {
        Stats::fetch(&user_client, group, to, timeout.min(STATS_TIMEOUT)).await
    };

    let results: Vec<_> = match args.action {
        Action::Get { local: true } => {
            let stats = join_all(groups.iter().map(|group| fetch_stats(group, members[0]))).await;
            stats.into_iter().map(|stats| Ok(stats.map_err(Failure::rejected)?.value)).collect()
        }
        Action::Get { local: false } => {
            let values = join_all(counters.iter().map(|counter| counter.query(()))).await;
            values.into_iter().map(|value| value.map_err(Failure::rejected)).collect()
        }
        Action::Add { delta } => {
            let results = join_all(counters.iter().map(|counter| add(counter, delta))).await;
            append_outcomes(args.outcomes, results.iter().map(|result| sums_of(result, delta)))?;
            results
        }
        Action::Load(load) => {
            let stats = Arc::new(WorkloadStats::new(counters.len()));
            let report = run_load(&counters, &load, &stats).await?;
            append_outcomes(args.outcomes, (0..counters.len()).map(|group| stats.sums(group)))?;
            writeln!(out, "{}", serde_json::to_string(&report)?)?;
            return Ok(report.exit_status());
        }
        Action::Watch { every_ms } => {
            let fetch_stats = async |to: &Endpoint| fetch_stats(group, to).await;
            return watch(&members, fetch_stats, Duration::from_millis(every_ms), out).await;
        }
    };
    print_results(&groups, &results, &hint, out, err)
}

/// Returns what one addition contributes to the acknowledged and to the unknown sum.
const fn sums_of(result: &Result<i64, Failure>, delta: i64) -> Sums {
    match result {
        Ok(_) => Sums { acked: delta, unknown: 0 },
        Err(Failure { exit_status: UNKNOWN, .. }) => Sums { acked: 0, unknown: delta },
        Err(_) => Sums { acked: 0, unknown: 0 },
    }
}

/// Appends all lines with one write, so that concurrent clients can share the file.
fn append_outcomes(path: Option<PathBuf>, sums: impl Iterator<Item = Sums>) -> io::Result<()> {
    let Some(path) = path else { return Ok(()) };
    let mut lines: Vec<u8> = Vec::new();
    for (group, Sums { acked, unknown }) in sums.enumerate() {
        writeln!(lines, "{group} {acked} {unknown}")?;
    }
    let mut file = fs_err::OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(&lines)
}

/// The longest wait for the statistics of one member.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

async fn add(counter: &GroupClient<Counter>, delta: i64) -> Result<i64, Failure> {
    let overflow = || Failure::rejected(format!("adding {delta} would overflow the counter"));
    counter.propose(Add { delta }).await?.ok_or_else(overflow)
}

/// A request that was not acknowledged.
struct Failure {
    exit_status: u8,
    message: String,
}

impl Failure {
    fn rejected(reason: impl std::fmt::Display) -> Self {
        Self { exit_status: REJECTED, message: format!("rejected, nothing was changed: {reason}") }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let reason = match error {
            Error::Rejected(reason) => return Self::rejected(reason),
            Error::Command(reason) => return Self::rejected(reason),
            Error::Unknown(status) => status.to_string(),
            other @ Error::ReplyUnavailable { .. } => other.to_string(),
        };
        let message = format!("outcome unknown, may have been applied: {reason}");
        Self { exit_status: UNKNOWN, message }
    }
}

/// A hint to check whether the group has a leader. It is printed only if a request fails after
/// `print_after`, which means that the request was retried for a long time.
struct Hint {
    text: String,
    print_after: Instant,
}

/// Prints the values of all groups, or else one failure with the highest exit status.
fn print_results(
    groups: &[GroupId],
    results: &[Result<i64, Failure>],
    hint: &Hint,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let failures: Vec<(&GroupId, &Failure)> = groups
        .iter()
        .zip(results)
        .filter_map(|(group, result)| Some((group, result.as_ref().err()?)))
        .collect();
    let Some((group, worst)) = failures.iter().max_by_key(|(_, failure)| failure.exit_status)
    else {
        for value in results.iter().flatten() {
            writeln!(out, "{value}")?;
        }
        return Ok(ACKED);
    };

    if groups.len() > 1 {
        write!(err, "{} of {} groups failed; {group}: ", failures.len(), groups.len())?;
    }
    writeln!(err, "{}", worst.message)?;
    if real_time::now() >= hint.print_after {
        writeln!(err, "{}", hint.text)?;
    }
    Ok(worst.exit_status)
}

/// The JSON output of `load`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct LoadReport {
    /// Acknowledged writes.
    pub acked: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Rejected writes and failed reads.
    pub failed: u64,
    /// Sum of the replies. If a counter starts at 0 and has no other client, the replies to N
    /// writes are the numbers from 1 to N.
    pub reply_sum: i64,
    /// Replies and reads with a lower value than the same client had already seen.
    pub non_monotonic: u64,
    /// Acknowledged writes per second.
    pub ops_per_s: u64,
    /// Median write latency, in microseconds.
    pub p50_us: u64,
    /// p99 write latency, in microseconds.
    pub p99_us: u64,
    /// Longest interval between two acknowledged writes of a group, in milliseconds.
    pub longest_gap_ms: u64,
    /// Successful reads per second.
    pub reads_per_s: u64,
    /// Median read latency, in microseconds.
    pub read_p50_us: u64,
}

impl LoadReport {
    const fn exit_status(&self) -> u8 {
        match self {
            Self { unknown: 1.., .. } => UNKNOWN,
            Self { failed: 1.., .. } => REJECTED,
            _ => ACKED,
        }
    }
}

async fn run_load(
    counters: &[GroupClient<Counter>],
    args: &LoadArgs,
    stats: &Arc<WorkloadStats>,
) -> io::Result<LoadReport> {
    let signal = real_time::shutdown_signal()?;
    let started = real_time::now();
    let options = WorkloadOptions { read_percent: args.reads, ..WorkloadOptions::default() };
    let workload = Workload::start(counters, args.concurrency, options, stats);
    real_time::timeout(Duration::from_secs(args.seconds), signal).await;
    let acked_before_stop = stats.acked.load(Ordering::Relaxed);
    let reads_before_stop = stats.read_latency.count();
    let seconds = started.elapsed().as_secs_f64();
    workload.stop().await;
    Ok(LoadReport {
        acked: stats.acked.load(Ordering::Relaxed),
        unknown: stats.unknown.load(Ordering::Relaxed),
        failed: stats.failed.load(Ordering::Relaxed),
        reply_sum: stats.reply_sum.load(Ordering::Relaxed),
        non_monotonic: stats.non_monotonic_responses(),
        ops_per_s: (acked_before_stop as f64 / seconds).round() as u64,
        p50_us: stats.latency.quantile_us(0.5),
        p99_us: stats.latency.quantile_us(0.99),
        longest_gap_ms: stats.take_longest_gap().as_millis() as u64,
        reads_per_s: (reads_before_stop as f64 / seconds).round() as u64,
        read_p50_us: stats.read_latency.quantile_us(0.5),
    })
}

/// Prints the state of all members periodically, until `out` is closed or a signal arrives. The
/// exit status indicates whether any member responded to the last poll.
async fn watch(
    members: &[&Endpoint],
    fetch_stats: impl AsyncFn(&Endpoint) -> Result<Stats, RpcError>,
    interval: Duration,
    out: &mut dyn Write,
) -> io::Result<u8> {
    let mut signal = pin!(real_time::shutdown_signal()?);
    let started = real_time::now();
    let mut status = REJECTED;
    loop {
        let (states, has_response) = tokio::select! {
            biased;
            _ = &mut signal => return Ok(status),
            result = poll_members(members, &fetch_stats) => result,
        };
        status = if has_response { ACKED } else { REJECTED };
        let seconds = started.elapsed().as_secs_f64();
        match writeln!(out, "{seconds:8.1}s{states}").and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(status),
            result => result?,
        }
        if real_time::timeout(interval, &mut signal).await.is_some() {
            return Ok(status);
        }
    }
}

/// Returns the states of all members as one line, and whether any member responded.
async fn poll_members(
    members: &[&Endpoint],
    fetch_stats: impl AsyncFn(&Endpoint) -> Result<Stats, RpcError>,
) -> (String, bool) {
    let mut line = String::new();
    let mut has_response = false;
    for member in members {
        let stats = fetch_stats(member).await;
        has_response |= stats.is_ok();
        let state = stats.map_or_else(|reason| format!("({reason})"), |stats| format_stats(&stats));
        line.push_str(&format!(" | {member} {state}"));
    }
    (line, has_response)
}

/// Formats the state of a node for `watch`.
pub fn format_stats(stats: &Stats) -> String {
    let Stats { role, term, applied, committed, snapshot, value, fsyncs, .. } = stats;
    format!(
        "{role} of term {term}, applied {applied}/{committed}, snapshot {snapshot}, counter {value}, {fsyncs} fsyncs"
    )
}

#[cfg(test)]
mod tests {
    use jraft_core::{RaftError, Status};

    use super::*;

    #[test]
    fn unknown_outcome_is_not_reported_as_rejected() {
        let status = Status::new(RaftError::ETIMEDOUT, "no response");
        let Failure { exit_status, message } = Error::Unknown(status).into();
        assert_eq!(exit_status, UNKNOWN);
        assert!(message.starts_with("outcome unknown, may have been applied: no response"));
    }
}
