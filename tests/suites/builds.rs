//! Runs different builds of the `locks` example in one group: a rolling upgrade, and a member with
//! a nondeterministic state machine.
#![allow(clippy::disallowed_methods, reason = "child processes use real time")]

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use jraft_test_support::process::{Process, Signal, run};
use jraft_tests::programs::{cargo, free_addresses, program, root};
use jraft_tests::{print_uncaptured, until, wait};
use serde_json::Value;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The (old, new) text replacements that turn the example into its next version, which adds a
/// command that seizes a lock from its owner.
const UPGRADE: [(&str, &str); 5] = [
    ("enum Command {", "enum Command { Seize { name: String, owner: String },"),
    (
        "match command {\n            Command::Acquire",
        "match command {
            Command::Seize { name, owner } => {
                let lock = self.held.get_mut(&name)?;
                (lock.owner, lock.token) = (owner, self.token);
                Some(lock.clone())
            }
            Command::Acquire",
    ),
    (
        "    fn wake_at(&self)",
        "    const VERSION: u32 = 2;

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Seize { .. }) { 2 } else { 1 }
    }

    fn wake_at(&self)",
    ),
    (
        "async fn wait_until_free(",
        "async fn seize(locks: LocksHandle, Path((name, owner)): Path<(String, String)>) -> Response {
            let lock = locks.propose(Command::Seize { name, owner }).await.map_err(http_error)?;
            Ok(format!(\"{:?}\\n\", lock.map(|lock| lock.owner)))
        }

        async fn wait_until_free(",
    ),
    (".route(\"/free/", ".route(\"/seize/{name}/{owner}\", routing::put(seize)).route(\"/free/"),
];

/// A source edit that makes `apply` nondeterministic by reading the system clock.
const READ_CLOCK: [(&str, &str); 1] = [(
    "let new = Lock { owner: owner.clone(), token: self.token,",
    "let new = Lock { owner: owner.clone(), token: std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64,",
)];

/// Builds the example twice: unmodified, and with `changes` applied to its source.
fn build(dir: &Path, changes: &[(&str, &str)]) -> [PathBuf; 2] {
    let output =
        cargo(&["build", "-p", "jraft-example", "--example", "locks", "--message-format=json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut source = fs::read_to_string(root().join("jraft-example/examples/locks.rs")).unwrap();
    for (old, new) in changes {
        assert_eq!(source.matches(old).count(), 1, "{old}");
        source = source.replace(old, new);
    }
    let [changed_source, program] = ["changed.rs", "changed"].map(|name| dir.join(name));
    fs::write(&changed_source, source).unwrap();
    let mut compiler = Command::new("rustc");
    compiler
        .args(["--edition", "2024", "--cap-lints", "allow", "-o"])
        .args([&program, &changed_source]);
    let mut example = None;
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let message: Value = serde_json::from_str(line).unwrap();
        let name = message["target"]["name"].as_str().unwrap_or_default();
        let files = message["filenames"].as_array().into_iter().flatten().filter_map(Value::as_str);
        if name == "locks" {
            example = files.map(PathBuf::from).next();
            continue;
        }
        // Cargo builds each crate in a directory of its own, with its metadata in a separate file.
        for file in files {
            let dir = Path::new(file).parent().unwrap();
            compiler.arg("-L").arg(format!("dependency={}", dir.display()));
            if ["axum", "clap", "jraft_core", "serde", "tokio"].contains(&name) {
                compiler.arg("--extern").arg(format!("{name}={file}"));
            }
        }
    }
    let compiler_output = run(&mut compiler);
    assert!(
        compiler_output.status.success(),
        "{}",
        String::from_utf8_lossy(&compiler_output.stderr)
    );
    [example.unwrap(), program]
}

/// Three member processes, each with an HTTP API.
struct Members {
    processes: [Process; 3],
    http_addresses: [String; 3],
    peers: [String; 3],
    dir: TempDir,
}

impl Members {
    fn start(dir: TempDir, programs: [&Path; 3]) -> Self {
        let (http_addresses, peers) = (free_addresses(), free_addresses());
        let spawn = |index: usize| {
            spawn_member(programs[index], index, &http_addresses, &peers, dir.path())
        };
        let members =
            Self { processes: [spawn(0), spawn(1), spawn(2)], http_addresses, peers, dir };
        let (is_created, output) = members.admin(&["init"]);
        assert!(is_created, "{output}");
        (0..3).for_each(|index| members.wait_until_responsive(index));
        members
    }

    /// Stops a member with SIGTERM, and restarts it with another program.
    fn replace(&mut self, index: usize, program: &Path) {
        self.processes[index].signal(Signal::Terminate);
        assert!(self.processes[index].wait().success());
        self.processes[index] =
            spawn_member(program, index, &self.http_addresses, &self.peers, self.dir.path());
        self.wait_until_responsive(index);
    }

    /// Waits until member `index` responds.
    fn wait_until_responsive(&self, index: usize) {
        let expected = Some((200, "free".to_owned()));
        until("the member responds", TIMEOUT, || {
            // `GET /free/NAME` responds once the lock is free, and no client acquires this lock.
            http_request(&self.http_addresses[index], "GET /free/unused", "") == expected
        });
    }

    /// Runs `jraft-admin` and returns whether it succeeded, and its output.
    fn admin(&self, command: &[&str]) -> (bool, String) {
        let group = [&self.peers.join(","), "--group", "locks"];
        let output = run(Command::new(program("jraft-admin")).args(group).args(command));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }
}

fn spawn_member(
    program: &Path,
    index: usize,
    http_addresses: &[String; 3],
    peers: &[String; 3],
    data: &Path,
) -> Process {
    let mut command = Command::new(program);
    command
        .args(["--http", &http_addresses[index], "--raft", &peers[index]])
        .args(["--seeds", &peers.join(","), "--data"])
        .arg(data.join(index.to_string()));
    let mut process = Process::start(&mut command);
    process.wait_for_line(|line| line.starts_with("listening on"));
    process
}

/// Sends an HTTP request and returns the status and body, or `None` if there is no response.
/// `header_line` is an additional header, including its line ending, or is empty.
fn http_request(http_address: &str, request: &str, header_line: &str) -> Option<(u16, String)> {
    let mut socket = TcpStream::connect(http_address).ok()?;
    let head = format!("{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header_line}\r\n");
    socket.write_all(head.as_bytes()).ok()?;
    let mut response = String::new();
    socket.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.get(9..12)?.parse().ok()?, body.trim_end().to_owned()))
}

/// Stops the clients on drop, so that a failing test can still join them.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The statistics of one client.
#[derive(Default)]
struct ClientStats {
    completed: usize,
    slowest: Duration,
    /// How often a member did not respond and the client tried the next one.
    no_responses: usize,
    errors: BTreeMap<String, usize>,
}

/// Acquires one lock repeatedly, rotating through the members. No other client uses that lock, so
/// each request only renews it and must return the same fencing token.
fn client(
    number: usize,
    http_addresses: &[String; 3],
    stop: &AtomicBool,
    served: &AtomicUsize,
) -> ClientStats {
    let (mut stats, mut token) = (ClientStats::default(), None);
    let mut index = number;
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        let header = idempotency_header(number, stats.completed);
        loop {
            // The path holds the lock's name, its owner, and its duration in seconds.
            let request = format!("PUT /locks/{number}/{number}/600");
            match http_request(&http_addresses[index % 3], &request, &header) {
                Some((200, response)) => {
                    assert_eq!(*token.get_or_insert_with(|| response.clone()), response);
                    break;
                }
                Some((_, error)) => *stats.errors.entry(error).or_default() += 1,
                None => stats.no_responses += 1,
            }
            index += 1;
            wait(Duration::from_millis(5));
        }
        stats.completed += 1;
        served.fetch_add(1, Ordering::Relaxed);
        stats.slowest = stats.slowest.max(start.elapsed());
        index += 1;
    }
    stats
}

/// Returns an `Idempotency-Key` header line whose value is a new UUIDv7.
fn idempotency_header(client: usize, request_number: usize) -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let millis = now.as_millis();
    let (high, low) = (millis >> 16, millis & 0xffff);
    format!("Idempotency-Key: {high:08x}-{low:04x}-7000-8{client:03x}-{request_number:012x}\r\n")
}

/// Upgrades the members one at a time. An upgraded leader rejects the new command until all members
/// can decode it.
fn upgrade(members: &mut Members, new: &Path, served: &AtomicUsize) {
    let await_requests = || {
        let target = served.load(Ordering::Relaxed) + 100;
        until("100 more requests are served", TIMEOUT, || served.load(Ordering::Relaxed) >= target);
    };
    let seize = |members: &Members, index: usize| {
        http_request(&members.http_addresses[index], "PUT /seize/unused/alice", "").unwrap()
    };
    for index in 0..3 {
        await_requests();
        members.replace(index, new);
        if index < 2 {
            let upgraded_peer = members.peers[index].clone();
            until("the upgraded member is the leader", TIMEOUT, || {
                let (succeeded, _) = members.admin(&["transfer", &upgraded_peer]);
                succeeded
            });
            let (code, body) = seize(members, index);
            assert!(code == 503 && body.contains("is not supported yet"), "{code} {body}");
            // The full message ends with "upgrade <peer> first, or remove it".
            let log = members.processes[index].stderr();
            let expected = "the command needs version 2; 127.0.0.1:";
            let is_reason = |line: &str| line.contains(expected) && line.contains(" first");
            assert!(log.lines().any(is_reason), "{log}");
        }
    }
    // The body is the lock's new owner, which is `None` because the lock is not held.
    until("the new command is accepted", TIMEOUT, || seize(members, 0) == (200, "None".to_owned()));
    await_requests();
}

#[test]
#[ignore = "builds an example twice and runs it for several seconds"]
fn rolling_upgrade_causes_no_client_errors() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = build(dir.path(), &UPGRADE);
    let mut members = Members::start(dir, [&old; 3]);
    let (http_addresses, stop) = (&members.http_addresses.clone(), &AtomicBool::new(false));
    let served = &AtomicUsize::new(0);
    let stats = std::thread::scope(|scope| {
        let client = |number| scope.spawn(move || client(number, http_addresses, stop, served));
        let clients: Vec<_> = (0..7).map(client).collect();
        let stop_guard = StopOnDrop(stop);
        upgrade(&mut members, &new, served);
        drop(stop_guard);
        clients.into_iter().map(|client| client.join().unwrap()).collect::<Vec<_>>()
    });
    let completed: usize = stats.iter().map(|stats| stats.completed).sum();
    let no_responses: usize = stats.iter().map(|stats| stats.no_responses).sum();
    let slowest = stats.iter().map(|stats| stats.slowest).max().unwrap();
    print_uncaptured(&format!(
        "{completed} requests, the slowest took {slowest:?}; {no_responses} attempts got no \
         response"
    ));
    let errors: BTreeMap<_, _> = stats.iter().flat_map(|stats| &stats.errors).collect();
    assert!(errors.is_empty(), "{errors:?}");
    for process in &mut members.processes {
        assert_eq!(process.exit_status(), None, "no member may exit");
    }
    until("`status` reports a healthy group", TIMEOUT, || members.admin(&["status"]).0);
}

#[test]
#[ignore = "builds an example twice"]
fn nondeterministic_member_is_identified_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let [deterministic, nondeterministic] = build(dir.path(), &READ_CLOCK);
    // `program` builds the tool on first use. Call it now, so that the durations recorded
    // below exclude the build.
    program("jraft-admin");
    let members = Members::start(dir, [&deterministic, &nondeterministic, &deterministic]);
    let compare = || {
        let start = Instant::now();
        let (is_equal, text) = members.admin(&["check-hash"]);
        print_uncaptured(&format!("after {:?}: {text}", start.elapsed()));
        (is_equal, text)
    };
    let (is_equal, text) = compare();
    assert!(is_equal, "{text}");
    let response =
        http_request(&members.http_addresses[0], "PUT /locks/printer/alice/600", "").unwrap();
    assert_eq!(response.0, 200, "{response:?}");
    // The leader may have found the difference first.
    compare();
    let [first, diverged, last] = &members.peers;
    let cause = format!("its state differs from that of {first} and {last}, but matched at ");
    until("`status` names the repaired member", TIMEOUT, || {
        let (is_healthy, text) = members.admin(&["status"]);
        let names_member = |line: &str| line.contains(&**diverged) && line.contains("was repaired");
        is_healthy && text.lines().any(names_member) && text.contains(&cause)
    });
    let (is_equal, text) = compare();
    assert!(is_equal, "{text}");
}
