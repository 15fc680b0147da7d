//! Durability tests that kill processes with SIGKILL, using real files and sockets.
//!
//! The example programs have their own tests, which cover their output and graceful shutdown.
#![cfg(unix)] // The tests send signals.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod builds;
mod sharded;
mod stuck_machines;

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use jraft_test_support::files::member_dir;
use jraft_test_support::process::{Process, Signal};
use jraft_tests::programs::{cargo, free_addresses, program, run, target_dir};
use jraft_tests::{env_setting, until_some};

const SHORT_TIMEOUTS: [&str; 4] =
    ["--set", "election_timeout_ms=300", "--set", "max_election_delay_ms=200"];

/// Runs the `kill-loop` program, which repeatedly kills a node and fails if an acknowledged command
/// is lost or duplicated. `flags` select the node to kill, and the kind of state machine. Returns
/// the program's report.
fn check_kill_loop(flags: &[&str], rounds: &str) -> serde_json::Value {
    // Failover is slow on a loaded machine, and its duration is not under test.
    let relaxed_limits = ["--max-ms", "60000", "--p50-ms", "60000", "--p99-ms", "60000"];
    let arguments =
        [&["--rounds", rounds], flags, &SHORT_TIMEOUTS[..], &relaxed_limits[..]].concat();
    let output = run("kill-loop", &arguments);
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}{err}");
    let line: serde_json::Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    assert_eq!(line["rounds"].to_string(), rounds, "{line}");
    assert_eq!(line["consistent"], true, "{line}");
    assert_eq!(line["non_monotonic_responses"], 0, "{line}");
    assert!(
        line["acked"].as_u64().unwrap() > 0,
        "at least one command must be acknowledged: {line}"
    );
    line
}

#[test]
#[ignore = "starts real processes"]
fn kills_neither_lose_nor_duplicate_commands() {
    let rounds = env_setting("JRAFT_KILL_ROUNDS").unwrap_or_else(|| "10".to_owned());
    check_kill_loop(&["--leader"], &rounds);
    check_kill_loop(&["--random"], &rounds);
}

/// The scenario `on-disk` in `tests/faults` is the long version of this test.
#[test]
#[ignore = "kills processes for 10 seconds"]
fn state_on_disk_survives_kills_and_lost_disks() {
    check_kill_loop(&["--on-disk", "--leader"], "5");
    check_kill_loop(&["--on-disk", "--random", "--mode", "wipe", "--groups", "3"], "2");
}

/// The scenario `faulty-app` in `tests/faults` is the long version of this test, with power losses.
#[test]
#[ignore = "upgrades and kills processes for a minute"]
fn errors_panics_and_broken_releases_leave_equal_databases_and_exact_sums() {
    for store in ["rows", "sqlite"] {
        let dir = tempfile::tempdir().unwrap();
        let arguments = ["run", dir.path().to_str().unwrap(), "--store", store, "--kills", "5"];
        let output = run("faulty-app", &arguments);
        if !output.status.success() {
            let progress = String::from_utf8_lossy(&output.stderr);
            panic!("{store}: {progress}the logs are in {}", dir.keep().display());
        }
    }
}

/// The leader is repeatedly killed or paused, while remote clients write continuously. They may see
/// a delay, but no error or unknown outcome.
///
/// The duration of a failover is checked by the simulator scripts, not here.
#[test]
#[ignore = "runs for half a minute and kills processes"]
fn leader_failure_causes_no_client_errors() {
    for (mode, rounds) in [("kill", "5"), ("pause", "2")] {
        let report = check_kill_loop(&["--mode", mode, "--concurrency", "256"], rounds);
        assert_eq!(report["failed"], 0, "{report}");
        assert_eq!(report["unknown"], 0, "{report}");
    }
}

#[test]
#[ignore = "starts real processes"]
fn wide_benchmark_times_each_interface_and_prints_the_worst_ratio_first() {
    let brief = ["--rounds=1", "--seconds=0.05", "--records=4000", "--skip=peer,secret"];
    let output = run("wide", &[&["sqlite get-one x1", "rows restart"], &brief[..]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    for word in ["leader", "follower", "client", "sharded", "admin", "growth"] {
        assert_eq!(table.matches(word).count(), 1, "{table}");
    }
    let ratio = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
    assert!(table.lines().skip(1).map(ratio).is_sorted_by(|left, right| left >= right), "{table}");
}

/// Starts a `counter-server` with short election timeouts, without waiting until it is ready.
fn spawn_server(data: &Path, me: &str, peers: &str) -> Process {
    let mut command = Command::new(program("counter-server"));
    Process::start(command.arg(data).args(["counter", me, peers]).args(SHORT_TIMEOUTS))
}

/// Starts a `counter-server`, and waits until it is ready.
fn start_server(data: &Path, me: &str, peers: &str) -> Process {
    let mut server = spawn_server(data, me, peers);
    server.wait_for_line(|line| line.starts_with("ready "));
    server
}

/// Runs `counter-client` and returns its output. `peers` lists the group's members.
fn run_client(peers: &str, command: &[&str]) -> String {
    let output =
        run("counter-client", &[&["counter", peers, "--timeout-ms", "20000"], command].concat());
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {err}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
#[ignore = "starts real processes"]
fn restart_keeps_value() {
    let dir = tempfile::tempdir().unwrap();
    let [me] = free_addresses();
    let start = || start_server(dir.path(), &me, /* peers */ &me);
    let mut server = start();
    assert_eq!(run_client(&me, &["add", "5"]), "5");
    server.kill();
    let mut server = start();
    assert_eq!(run_client(&me, &["get"]), "5");
    assert_eq!(run_client(&me, &["add", "2"]), "7");
    server.signal(Signal::Terminate);
    assert_eq!(server.wait().code(), Some(0));
    assert!(server.stdout().contains("exiting: SIGTERM"));
    let _server = start();
    assert_eq!(run_client(&me, &["get"]), "7");
}

#[test]
#[ignore = "starts real processes"]
fn restart_of_whole_group_keeps_value() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: [String; 3] = free_addresses();
    let peers = addresses.join(",");
    let start = || {
        let server = |me: &String| start_server(&member_dir(dir.path(), me), me, &peers);
        addresses.each_ref().map(server)
    };
    let servers = start();
    assert_eq!(run_client(&peers, &["add", "11"]), "11");
    for mut server in servers {
        server.kill();
    }
    let _servers = start();
    assert_eq!(run_client(&peers, &["get"]), "11");
}

#[test]
#[ignore = "starts real processes"]
fn data_directory_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let [me, other] = free_addresses();
    let mut server = start_server(dir.path(), &me, &me);
    assert_eq!(run_client(&me, &["add", "1"]), "1");
    let mut second = spawn_server(dir.path(), &other, &other);
    assert_eq!(second.wait().code(), Some(1));
    let text = second.stderr();
    let has_reason = text.contains("is in use") && text.contains(&*dir.path().to_string_lossy());
    assert!(has_reason, "the output must include the reason and the path:\n{text}");
    // The first server is unaffected, and releases the directory when it exits.
    assert_eq!(run_client(&me, &["add", "1"]), "2");
    server.kill();
    let _server = start_server(dir.path(), &me, &me);
    assert_eq!(run_client(&me, &["get"]), "2");
}

/// Acts as an OpenTelemetry collector: responds to one HTTP export request and returns the
/// request's body.
fn receive_export(listener: &TcpListener) -> String {
    let limit = Duration::from_secs(60);
    let (mut socket, _) = until_some("the exporter connects", limit, || listener.accept().ok());
    socket.set_nonblocking(false).unwrap();
    let mut request = Vec::new();
    let body = loop {
        let mut chunk = [0; 4096];
        let read = socket.read(&mut chunk).unwrap();
        assert!(read > 0, "the request must be complete");
        request.extend_from_slice(&chunk[..read]);
        let text = String::from_utf8_lossy(&request).to_lowercase();
        let Some((head, _)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.split("content-length: ").nth(1).unwrap().lines().next().unwrap();
        let body_start = head.len() + 4;
        if request.len() >= body_start + length.parse::<usize>().unwrap() {
            break request.split_off(body_start);
        }
    };
    socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
    String::from_utf8_lossy(&body).into_owned()
}

#[test]
#[ignore = "builds an example with extra dependencies"]
fn opentelemetry_collector_receives_node_and_application_logs() {
    let output =
        cargo(&["build", "-p", "jraft-example", "--features", "otel", "--example", "otel"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let [me] = free_addresses();
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new(target_dir().join(profile).join("examples/otel"));
    command.args([&me, &me]).arg(data.path());
    command
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}", listener.local_addr().unwrap()));
    let mut example = Process::start(&mut command);
    example.write_line("5");
    example.close_stdin();
    let mut lines = String::new();
    // The node logs its election, and the application logs "counted" after the addition.
    while !(lines.contains("to leader (term 1)") && lines.contains("counted")) {
        lines += &receive_export(&listener);
    }
}
