//! Tests the exit status, output and error messages of the binaries.

use std::time::Duration;

use crate::support::processes::{
    self, CLIENT, CLUSTER, ELECTION_DEMO, SERVER, run, stderr, stdout, wait_until,
};
use jraft_core::Runtime;
use jraft_example::cluster::{Cluster, find_leader, reserve_ports};
use jraft_example::counter::{Add, Stats};
use jraft_example::real_time;
use jraft_example::settings::Settings;
use jraft_test_support::process::Signal;

/// A directory that cannot be created, because its parent is a file.
const UNUSABLE_DIR: &str = "Cargo.toml/x";

/// Starts three servers with short election timeouts and the given options. Returns the cluster and
/// the index of its leader.
async fn start_cluster(runtime: &Runtime, options: &[&str]) -> (Cluster, usize) {
    let fast_options =
        ["election_timeout_ms=300", "max_election_delay_ms=200", "wal_segment_bytes=1048576"];
    let overrides = fast_options.iter().chain(options).map(|pair| (*pair).to_owned()).collect();
    // The fields hold the arguments of `--options FILE` and `--set NAME=VALUE`.
    let settings = Settings { options: None, set: overrides };
    let mut cluster = Cluster::new(CLUSTER.into(), /* data */ None, &settings, runtime).unwrap();
    cluster.start().await.unwrap();
    let states =
        wait_for_states(&mut cluster, "a leader", |states| find_leader(states).is_some()).await;
    (cluster, find_leader(&states).unwrap())
}

/// Polls the servers until their states satisfy `condition`. A stopped server has the state `None`.
async fn wait_for_states(
    cluster: &mut Cluster,
    description: &str,
    condition: impl Fn(&[Option<Stats>]) -> bool,
) -> Vec<Option<Stats>> {
    for _ in 0..400 {
        let states = cluster.poll_stats().await;
        if condition(&states) {
            return states;
        }
        real_time::sleep(Duration::from_millis(50)).await;
    }
    panic!("timed out waiting for state: {description}");
}

fn peers(cluster: &Cluster) -> String {
    let members: Vec<String> = cluster.endpoints().iter().map(ToString::to_string).collect();
    members.join(",")
}

#[test]
fn usage_error_exits_with_2() {
    // The server's arguments are its data directory, the group, its own address, and the initial
    // members (`-` for none).
    for (program, arguments) in [
        (CLIENT, &["counter", "a:1", "add"][..]),
        (CLIENT, &["counter", "a:0", "get"]),
        (CLIENT, &["counter", "a:1", "--to", "b", "get"]),
        (CLIENT, &["counter", "a:1", "load", "--concurrency", "0"]),
        (CLIENT, &["9", "a:1", "get"]),
        (SERVER, &["/tmp/x", "counter", "a:65536", "-"]),
        (SERVER, &["/tmp/x", "counter", "a:1", "-", "--listen", "a:0"]),
        (SERVER, &["/tmp/x", "counter", "a:1"]),
        (SERVER, &["/tmp/x", "counter", "a:1", "a:1", "--set", "election_timeout=5"]),
        (CLUSTER, &["--set", "max_replicator_inflight_msgs=0"]),
        (CLUSTER, &["server", "/tmp/x"]),
    ] {
        let output = run(program, arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", stderr(&output));
        assert!(!output.stderr.is_empty());
    }
}

/// `kill-loop` is a separate program. Using it as a subcommand prints the command to run instead.
#[test]
fn kill_loop_subcommand_points_to_separate_program() {
    let output = run(CLUSTER, &["kill-loop", "--rounds", "5"]);
    assert_eq!(output.status.code(), Some(2));
    let command = "cargo run --release -p jraft-bench --bin kill-loop -- --rounds 5\n";
    assert!(stderr(&output).ends_with(command), "{}", stderr(&output));
}

/// The demo's unit tests check the effect of the option on virtual time. On real time, a busy
/// machine can cause further elections, so this checks only what holds regardless.
#[test]
fn election_demo_prints_log_lines_of_nodes_and_summary() {
    let output = run(ELECTION_DEMO, &[]);
    let lines = stdout(&output);
    assert!(output.status.success(), "{lines}{}", stderr(&output));
    for part in [
        ": requesting pre-votes term=",
        ": persisted term and vote term=",
        "==> isolating the candidate ",
        "\ntrue                          term ",
        "\nfalse                         term ",
    ] {
        assert!(lines.contains(part), "`{part}` is not in:\n{lines}");
    }
}

/// `cargo test --workspace` enables the features, and `cargo test` does not.
#[test]
fn argument_for_missing_feature_names_that_feature() {
    let server = [UNUSABLE_DIR, "counter", "127.0.0.1:1", "-"];
    for (feature, is_enabled, arguments) in [
        ("on-disk", cfg!(feature = "on-disk"), &["--on-disk"][..]),
        ("sqlite", cfg!(feature = "sqlite"), &["--on-disk=sqlite"]),
    ] {
        let output = run(SERVER, &[&server, arguments].concat());
        let names_feature =
            stderr(&output).contains(&format!("--features jraft-example/{feature}"));
        assert_eq!(names_feature, !is_enabled, "{}", stderr(&output));
        assert_eq!(output.status.code(), Some(if is_enabled { 1 } else { 2 }), "{feature}");
    }
}

#[test]
fn help_has_examples() {
    for program in [CLIENT, SERVER, CLUSTER, ELECTION_DEMO] {
        let output = run(program, &["--help"]);
        assert!(output.status.success());
        assert!(stdout(&output).contains("Example"), "{program}");
    }
}

#[test]
fn unreachable_group_exits_as_rejected() {
    let arguments = ["counter", "127.0.0.1:1", "add", "5", "--timeout-ms", "700"];
    let output = run(CLIENT, &arguments);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).starts_with("rejected, nothing was changed: "));
    let hint =
        "run `jraft-admin 127.0.0.1:1 -g counter why` to check whether the group has a leader\n";
    assert!(stderr(&output).ends_with(hint), "{}", stderr(&output));
    assert_eq!(stdout(&output), "");
    assert_watch_exits_with(1, "127.0.0.1:1", |_| true);
}

/// Runs the client's `watch` command until it prints a line that satisfies `condition`. Then sends
/// it SIGINT, and checks its exit status. Windows has no such signal.
fn assert_watch_exits_with(status: i32, peers: &str, condition: impl Fn(&str) -> bool) {
    let mut watch = processes::start(CLIENT, &["counter", peers, "watch", "--every-ms", "50"]);
    watch.wait_for_line(|line| !line.is_empty() && condition(line));
    if cfg!(unix) {
        watch.signal(Signal::Interrupt);
        assert_eq!(watch.wait().code(), Some(status));
    }
}

#[test]
fn file_errors_include_path() {
    for (program, arguments) in [
        (SERVER, &[UNUSABLE_DIR, "counter", "127.0.0.1:1", "-"][..]),
        (CLUSTER, &["--data", UNUSABLE_DIR]),
    ] {
        let output = run(program, arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        assert!(stderr(&output).contains(UNUSABLE_DIR), "{}", stderr(&output));
    }
}

const LOAD_KEYS: &str = "acked failed longest_gap_ms non_monotonic ops_per_s p50_us p99_us \
    read_p50_us reads_per_s reply_sum unknown";

#[tokio::test]
async fn three_servers_serve_all_client_commands() {
    let runtime = Runtime::new().unwrap();
    let (mut cluster, _) = start_cluster(&runtime, &[]).await;
    let peers = peers(&cluster);
    let client = |arguments: &[&str]| {
        let output = run(CLIENT, &[&["counter", &peers], arguments].concat());
        (output.status.code().unwrap(), stdout(&output), stderr(&output))
    };
    assert_eq!(client(&["add", "5"]), (0, "5\n".into(), String::new()));
    assert_eq!(client(&["add", "-7"]), (0, "-2\n".into(), String::new()));
    assert_eq!(client(&["get"]), (0, "-2\n".into(), String::new()));
    for member in peers.split(',') {
        assert_eq!(client(&["--to", member, "add", "1"]).1, "-1\n");
        assert_eq!(client(&["--to", member, "get"]).1, "-1\n");
        assert_eq!(client(&["--to", member, "get", "--local"]).1, "-1\n");
        assert_eq!(client(&["--to", member, "add", "-1"]).1, "-2\n");
    }
    let (status, _, err) = client(&["add", &i64::MIN.to_string()]);
    assert!(status == 1 && err.contains("would overflow"), "{status}: {err}");
    assert_eq!(client(&["add", "2"]).1, "0\n");

    let output = run(CLIENT, &["other", &peers, "get", "--timeout-ms", "2000"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("no clients of group other"), "{}", stderr(&output));

    // Repeat until a read completes, because an election can last for the whole one-second run.
    let (mut total, mut reads) = (0, 0);
    for _ in 0..60 {
        // `--reads 50` makes 50% of the operations reads.
        let (status, out, err) =
            client(&["load", "--concurrency", "4", "--seconds", "1", "--reads", "50"]);
        assert_eq!(status, 0, "{out}{err}");
        let line: serde_json::Value = serde_json::from_str(&out).unwrap();
        let keys = Vec::from_iter(line.as_object().unwrap().keys().map(String::as_str)).join(" ");
        assert_eq!(keys, LOAD_KEYS);
        total += line["acked"].as_i64().unwrap();
        reads = line["reads_per_s"].as_u64().unwrap();
        if reads > 0 {
            break;
        }
    }
    assert!(reads > 0);
    assert_eq!(client(&["get"]).1, format!("{total}\n"));

    let counter = format!("counter {total},");
    let has_leader = |line: &str| line.contains(" leader of term") && line.contains(&counter);
    assert_watch_exits_with(0, &peers, has_leader);

    // Without a majority, an addition is either rejected (status 1) or has an unknown outcome
    // (status 3).
    cluster.kill(0).await.unwrap();
    cluster.kill(1).await.unwrap();
    let (status, out, _) = client(&["add", "1", "--timeout-ms", "1500"]);
    assert!(matches!((status, out.as_str()), (1 | 3, "")), "{status}");
    cluster.stop().await.unwrap();
}

/// Snapshots contain both the counter's value and the table of applied request IDs, so retries stay
/// idempotent after a restore.
#[tokio::test]
#[ignore = "takes several seconds"]
async fn servers_recover_from_local_and_installed_snapshots() {
    let runtime = Runtime::new().unwrap();
    let options = ["snapshot_interval_secs=1", "log_retention_bytes=0"];
    let (mut cluster, leader) = start_cluster(&runtime, &options).await;
    let client = cluster.clients(Duration::from_secs(20)).remove(0);
    let new_id = async || client.new_request_id().await.unwrap();
    let [first, second, third] = [new_id().await, new_id().await, new_id().await];
    let add_once = async |id, delta| client.propose_once(id, Add { delta }).await.unwrap();
    assert_eq!(add_once(first, 5).await, Some(5));

    // Kill a follower. The others then snapshot and compact the entries that it lacks, so it has to
    // install a snapshot when it restarts.
    let victim = (leader + 1) % 3;
    cluster.kill(victim).await.unwrap();
    assert_eq!(add_once(second, 10).await, Some(15));
    let have_saved = |states: &[Option<Stats>]| {
        let mut others = states.iter().flatten();
        others.all(|stats| stats.snapshot > 0 && stats.snapshot == stats.applied)
    };
    wait_for_states(&mut cluster, "snapshots saved", have_saved).await;
    cluster.server(victim).start().await.unwrap();
    let has_installed = |states: &[Option<Stats>]| {
        states[victim].as_ref().is_some_and(|stats| stats.snapshot > 0 && stats.value == 15)
    };
    wait_for_states(&mut cluster, "snapshot installed", has_installed).await;

    cluster.kill_all().await.unwrap();
    cluster.start().await.unwrap();
    assert_eq!(add_once(first, 5).await, Some(5));
    assert_eq!(add_once(second, 10).await, Some(15));
    assert_eq!(add_once(third, 100).await, Some(115));
    wait_for_states(&mut cluster, "equal values", |states| {
        states.iter().flatten().all(|s| s.value == 115)
    })
    .await;
    cluster.stop().await.unwrap();
}

#[test]
fn server_prints_options_and_exits_on_eof() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "[raft]\nmax_replicator_inflight_msgs = 7\n").unwrap();
    let [data, file] = [dir.path().join("data"), file].map(|path| path.display().to_string());
    let port = reserve_ports(1).unwrap()[0];
    let me = format!("127.0.0.1:{port}");
    // The server's stdin is empty, so `--exit-on-eof` makes it exit right after startup.
    let set = "step_down_when_vote_timedout=false";
    let arguments = [&data, "counter", &me, &me, "--options", &file, "--set", set, "--exit-on-eof"];
    let output = run(SERVER, &arguments);
    assert!(output.status.success(), "{}", stderr(&output));
    let lines = stdout(&output);
    assert!(lines.contains("option * max_replicator_inflight_msgs = 7 (default 256)\n"), "{lines}");
    assert!(lines.contains("option * step_down_when_vote_timedout = false (default true)\n"));
    assert!(lines.contains(&format!("ready {me} of group counter\n")));
    assert!(lines.ends_with("exiting: stdin closed\n"));
}

#[test]
#[cfg_attr(windows, ignore = "needs Unix signals")]
fn sigterm_shuts_server_down_gracefully() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let port = reserve_ports(1).unwrap()[0];
    let me = format!("127.0.0.1:{port}");
    let mut child = processes::start(SERVER, &[&data, "counter", &me, &me]);
    let is_listening = || std::net::TcpStream::connect(&me).is_ok();
    wait_until("the server to listen", is_listening);
    child.signal(Signal::Terminate);
    let output = child.wait_with_output();
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(stdout(&output).ends_with("exiting: SIGTERM\n"), "{}", stdout(&output));
    assert!(!is_listening());
}

#[test]
#[cfg(target_os = "linux")]
fn server_raises_its_limit_on_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let me = format!("127.0.0.1:{}", reserve_ports(1).unwrap()[0]);
    let script = r#"ulimit -Sn 64 && ulimit -Hn 512 && exec "$0" "$@""#;
    let server = processes::start("sh", &["-c", script, SERVER, &data, "counter", &me, &me]);
    wait_until("the server to listen", || std::net::TcpStream::connect(&me).is_ok());
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.id())).unwrap();
    let open_files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert_eq!(open_files.split_whitespace().next(), Some("512"));
}
