//! Tests of the `jraft-bench` program: the leader prints a measurement, and all members apply the
//! leader's proposals in order.

use std::fs;
use std::path::Path;
use std::process::Command;

use jraft_example::cluster::reserve_ports;
use jraft_test_support::polling::wait_until;
use jraft_test_support::process::{self, Signal};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_jraft-bench");

/// The length of a measurement. Unlike a duration, it does not depend on the speed of the machine.
const COMMITS: u64 = 500;

fn free_addresses<const N: usize>() -> [String; N] {
    let ports: [u16; N] = reserve_ports(N).unwrap().try_into().unwrap();
    ports.map(|port| format!("127.0.0.1:{port}"))
}

/// A `jraft-bench` member. It prints JSON lines to stdout, and its log to stderr.
struct Process {
    child: process::Process,
    address: String,
}

impl Process {
    fn start(dir: &Path, me: &str, peers: &str, extra_args: &[&str]) -> Self {
        let data = dir.join(format!("{}.data", me.replace(':', "-")));
        // The first leader must stay, even if the processes are starved of CPU time. But if the
        // campaigns at startup collide, it is elected only after this timeout, so that must also be
        // far below the limit of `wait_until`.
        let mut command = Command::new(PROGRAM);
        command
            .args(["--self", me, "--peers", peers, "--set", "election_timeout_ms=10000"])
            .args(["--set", "max_election_delay_ms=200", "--set", "wal_segment_bytes=1048576"])
            .args(["--warmup", "0", "--progress-ms", "100"])
            .arg("--data")
            .arg(data)
            .args(extra_args);
        Self { child: process::Process::start(&mut command), address: me.to_owned() }
    }

    /// Returns the JSON lines printed so far.
    fn json_lines(&self) -> Vec<Value> {
        let text = self.child.stdout();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the applied count of each progress line in the log.
    fn applied_counts(&self) -> Vec<u64> {
        let log = self.child.stderr();
        let applied = |line: &str| line.split_once("applied: ")?.1.split(',').next()?.parse().ok();
        log.lines().filter(|line| line.contains(" progress, ")).filter_map(applied).collect()
    }

    /// Returns how often the process has become leader or stepped down.
    fn leadership_changes(&self) -> usize {
        let log = self.child.stderr();
        log.lines().filter(|line| line.contains(" leader (term")).count()
    }

    fn terminate(&mut self) {
        self.child.signal(Signal::Terminate);
    }

    /// Waits for a successful exit and returns the JSON lines.
    fn wait_for_exit(&mut self) -> Vec<Value> {
        assert!(self.child.wait().success());
        self.json_lines()
    }
}

/// Runs `N` processes until their leader has measured [`COMMITS`] commits and printed its report.
fn measure<const N: usize>(extra_args: &[&str]) -> ([Process; N], TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let peers: [String; N] = free_addresses();
    let commits = COMMITS.to_string();
    let args = [extra_args, &["--commits", &commits]].concat();
    let start = |me: &String| Process::start(dir.path(), me, &peers.join(","), &args);
    let processes = peers.each_ref().map(start);
    let report = || processes.iter().flat_map(Process::json_lines).next();
    wait_until("the leader prints its report", || report().is_some());
    let report = report().unwrap();
    assert!(report["commits"].as_u64() >= Some(COMMITS), "{report}");
    assert!(report["ops_per_s"].as_u64() > Some(0), "{report}");
    assert_eq!(processes.iter().map(Process::leadership_changes).sum::<usize>(), 1);
    (processes, dir)
}

/// Runs a three-node benchmark and checks its output. The arguments are the values of the options
/// `--sync` and `--payload` (a size in bytes).
fn check_benchmark(sync: &str, payload: &str) {
    let (mut processes, _dir) =
        measure::<3>(&["--sync", sync, "--payload", payload, "--inflight", "16"]);
    let has_applied = |process: &Process| process.applied_counts().last() > Some(&0);
    wait_until("all members report progress", || processes.iter().all(has_applied));
    processes.iter_mut().for_each(Process::terminate);
    let lines: Vec<Value> = processes.iter_mut().flat_map(Process::wait_for_exit).collect();

    // The leader prints one line with the measurement, and each process prints one with its digest
    // (the checksum of the payloads that it applied) when it exits.
    let (exit_lines, load_reports): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| line.get("digest").is_some());
    assert_eq!((load_reports.len(), exit_lines.len()), (1, 3), "{load_reports:?} {exit_lines:?}");
    let load = &load_reports[0];
    let numeric_keys =
        "ops_per_s p50_us p99_us p999_us failed rss_kib peak_rss_kib inflight payload fsyncs";
    for key in numeric_keys.split(' ') {
        assert!(load[key].is_u64(), "{key} of {load}");
    }
    assert_eq!(load["fsyncs"].as_u64().unwrap() > 0, sync == "true", "{load}");
    assert_eq!(load["failed"], 0, "{load}");
    // A follower that exits before the next heartbeat has applied fewer entries than the leader, so
    // the digests may differ. Compare each with the expected digest for its own applied count.
    let max = exit_lines.iter().map(|line| check_exit_line(line, payload.parse().unwrap())).max();
    assert!(max.unwrap() >= load["commits"].as_u64().unwrap(), "{load} {exit_lines:?}");
}

/// Checks that the digest in an exit line matches its applied count, and returns that count.
fn check_exit_line(line: &Value, payload_length: usize) -> u64 {
    let applied = line["applied"].as_u64().unwrap();
    assert!(applied > 0, "{line}");
    assert_eq!(line["digest"], expected_digest(applied, payload_length), "{line}");
    applied
}

/// Runs a single-node group under a rate-limited load, with a snapshot every second. After a
/// restart without load, the node must report the digest of all these entries.
#[test]
#[ignore = "takes several seconds"]
fn digest_resumes_from_snapshot() {
    // The defaults of `--payload` and `--inflight`.
    let (payload_length, max_in_flight) = (16, 64);
    let snapshots = ["--snapshot-secs", "1", "--snapshot-margin", "10", "--state-mib", "3"];
    let load = ["--sync", "true", "--rate", "200", "--set", "log_retention_bytes=0"];
    let extra_args = [snapshots, load].concat();
    let ([mut first], dir) = measure(&extra_args);
    let me = first.address.clone();
    // A shutdown cancels a save that is in progress.
    wait_until("a snapshot is saved", || first.child.stderr().contains("saved snapshot"));
    first.terminate();
    let lines = first.wait_for_exit();
    let [load, exit_line] = &lines[..] else { panic!("{lines:?}") };
    assert!(load["ops_per_s"].as_u64().unwrap() <= 1000, "{load}");
    // The latency of the proposals that committed while a snapshot was saved.
    assert!(load["p99_saving_us"].as_u64() > Some(0), "{load}");
    let applied_before = check_exit_line(exit_line, payload_length);

    let data = dir.path().join(format!("{}.data", me.replace(':', "-")));
    let group_dir = fs::read_dir(data.join("snapshot")).unwrap().next().unwrap().unwrap().path();
    let snapshots = fs::read_dir(group_dir).unwrap().map(|entry| entry.unwrap().path());
    let latest_snapshot = snapshots.filter(|path| !path.ends_with("temp")).max().unwrap();
    assert_eq!(fs::metadata(latest_snapshot.join("state")).unwrap().len(), 3 << 20);
    let text = fs::read_to_string(latest_snapshot.join("digest")).unwrap();
    let (applied, digest) = text.split_once(' ').unwrap();
    assert_eq!(digest, expected_digest(applied.parse().unwrap(), payload_length));

    let without_load = [&extra_args[..], &["--seconds", "0"]].concat();
    let mut restarted = Process::start(dir.path(), &me, &me, &without_load);
    wait_until("the entries are applied again", || {
        restarted.applied_counts().last() >= Some(&applied_before)
    });
    restarted.terminate();
    let lines = restarted.wait_for_exit();
    let [line] = &lines[..] else { panic!("{lines:?}") };
    // Proposals that were in flight at the shutdown may also be in the log.
    let expected = applied_before..=applied_before + max_in_flight;
    assert!(expected.contains(&check_exit_line(line, payload_length)), "{exit_line} {line}");
}

/// Returns the digest of the first `count` payloads. Each payload is its big-endian sequence
/// number, truncated or zero-padded to `length` bytes.
fn expected_digest(count: u64, length: usize) -> String {
    let mut digest = crc32fast::Hasher::new();
    for number in 1..=count {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(length, 0);
        digest.update(&payload);
    }
    format!("{:08x}", digest.finalize())
}

#[test]
#[ignore = "takes several seconds"]
fn reports_load_with_fsync() {
    check_benchmark("true", "16");
}

#[test]
#[ignore = "takes several seconds"]
fn reports_load_in_memory() {
    check_benchmark("memory", "3");
}
