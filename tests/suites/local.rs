//! Durability tests that kill processes with SIGKILL, using real files and sockets.
//!
//! The example programs have their own tests, which cover their output and graceful shutdown.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod builds;
mod sharded;
mod stuck_machines;

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use jraft_tests::programs::{Server, cargo, free_addresses, run, target_dir};
use jraft_tests::{env_setting, print_uncaptured, until_some};

/// Runs the `kill-loop` program, which repeatedly kills a node and fails if an acknowledged command
/// is lost or duplicated. `flags` select the node to kill, and the kind of state machine.
fn check_kill_loop(flags: &[&str], rounds: &str) {
    let settings = ["--set", "election_timeout_ms=300", "--set", "max_election_delay_ms=200"];
    // Failover is slow on a loaded machine, and its duration is not under test.
    let relaxed_limits = ["--max-ms", "60000", "--p50-ms", "60000", "--p99-ms", "60000"];
    let arguments = [&["--rounds", rounds], flags, &settings[..], &relaxed_limits[..]].concat();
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

/// The `failover` program repeatedly kills or suspends the leader, while all members and a remote
/// client write continuously. Each command must be applied once and in call order. The client and
/// the other members may see a pause, but no error or unknown outcome.
///
/// The duration of a failover is checked by the simulator scripts, not here.
#[test]
#[ignore = "runs for half a minute and kills processes"]
fn leader_failure_causes_no_client_errors() {
    let output = run("failover", &["--kills", "5", "--stops", "2"]);
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}{err}");
    print_uncaptured(out.lines().last().unwrap());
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
    let start =
        || Server::start(dir.path(), &me, /* peers */ &me, /* settings */ &[]).wait_until_ready();
    let server = start();
    assert_eq!(run_client(&me, &["add", "5"]), "5");
    server.kill();
    let mut server = start();
    assert_eq!(run_client(&me, &["get"]), "5");
    assert_eq!(run_client(&me, &["add", "2"]), "7");
    server.signal("-TERM");
    let (status, text) = server.wait_for_exit();
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("exiting: SIGTERM"), "{text}");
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
        let server =
            |me: &String| Server::start(&dir.path().join(me.replace(':', "_")), me, &peers, &[]);
        addresses.each_ref().map(server).map(Server::wait_until_ready)
    };
    let servers = start();
    assert_eq!(run_client(&peers, &["add", "11"]), "11");
    servers.into_iter().for_each(Server::kill);
    let _servers = start();
    assert_eq!(run_client(&peers, &["get"]), "11");
}

#[test]
#[ignore = "starts real processes"]
fn data_directory_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let [me, other] = free_addresses();
    let server = Server::start(dir.path(), &me, &me, &[]).wait_until_ready();
    assert_eq!(run_client(&me, &["add", "1"]), "1");
    let (status, text) = Server::start(dir.path(), &other, &other, &[]).wait_for_exit();
    assert_eq!(status, Some(1), "{text}");
    let has_reason = text.contains("lock") && text.contains(&*dir.path().to_string_lossy());
    assert!(has_reason, "the output must include the reason and the path:\n{text}");
    // The first server is unaffected, and releases the directory when it exits.
    assert_eq!(run_client(&me, &["add", "1"]), "2");
    server.kill();
    let _server = Server::start(dir.path(), &me, &me, &[]).wait_until_ready();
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
    let mut program = Command::new(target_dir().join(profile).join("examples/otel"))
        .args([&me, &me, data.path().to_str().unwrap()])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}", listener.local_addr().unwrap()))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    program.stdin.take().unwrap().write_all(b"5\n").unwrap();
    let mut lines = String::new();
    // The node logs its election, and the application logs "counted" after the addition.
    while !(lines.contains("to leader (term 1)") && lines.contains("counted")) {
        lines += &receive_export(&listener);
    }
    // The program may still be running to export more logs, so kill it.
    drop(program.kill());
    program.wait().unwrap();
}
