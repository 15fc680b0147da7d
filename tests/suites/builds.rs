//! Runs different builds of the `locks` example in one group: a rolling upgrade, and a member with
//! a nondeterministic state machine.
#![allow(clippy::disallowed_methods, reason = "child processes use real time")]

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use jraft_tests::programs::{admin, cargo, free_addresses, root};
use jraft_tests::{record, until, wait};
use serde_json::Value;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The source edits of the new version, which adds a command that seizes a lock from its owner.
const UPGRADE: [(&str, &str); 5] = [
    ("enum Command {", "enum Command { Seize { name: String, owner: String },"),
    (
        "match command {\n            Command::Acquire",
        "match command {
            Command::Seize { name, owner } => {
                let lock = self.held.get_mut(&name)?;
                (lock.owner, lock.token) = (owner, self.index);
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
        "async fn free(",
        "async fn seize(locks: Member, Path((name, owner)): Path<(String, String)>) -> Response {
            let lock = locks.propose(Command::Seize { name, owner }).await.map_err(http_error)?;
            Ok(format!(\"{:?}\\n\", lock.map(|lock| lock.owner)))
        }

        async fn free(",
    ),
    (".route(\"/free/", ".route(\"/seize/{name}/{owner}\", routing::put(seize)).route(\"/free/"),
];

/// A source edit that makes `apply` nondeterministic by reading the system clock.
const CLOCK: [(&str, &str); 1] = [(
    "let new = Lock { owner: owner.clone(), token: self.index,",
    "let new = Lock { owner: owner.clone(), token: std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64,",
)];

/// Builds the example twice: unmodified, and with `changes` applied to its source.
fn build(folder: &Path, changes: &[(&str, &str)]) -> [PathBuf; 2] {
    let built =
        cargo(&["build", "-p", "jraft-example", "--example", "locks", "--message-format=json"]);
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let mut source = fs::read_to_string(root().join("jraft-example/examples/locks.rs")).unwrap();
    for (old, new) in changes {
        assert_eq!(source.matches(old).count(), 1, "{old}");
        source = source.replace(old, new);
    }
    let [changed, program] = ["changed.rs", "changed"].map(|name| folder.join(name));
    fs::write(&changed, source).unwrap();
    let mut compiler = Command::new("rustc");
    compiler.args(["--edition", "2024", "--cap-lints", "allow", "-o"]).args([&program, &changed]);
    let mut example = None;
    for line in String::from_utf8(built.stdout).unwrap().lines() {
        let told: Value = serde_json::from_str(line).unwrap();
        let name = told["target"]["name"].as_str().unwrap_or_default();
        let files = told["filenames"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let library = files.clone().find(|file| file.ends_with(".rlib"));
        if name == "locks" {
            example = files.map(PathBuf::from).next();
        } else if let Some(library) = library
            && ["axum", "jraft_core", "serde", "tokio"].contains(&name)
        {
            compiler.arg("--extern").arg(format!("{name}={library}"));
            let folder = Path::new(library).parent().unwrap();
            compiler.arg("-L").arg(format!("dependency={}", folder.display()));
        }
    }
    let compiled = compiler.output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    [example.unwrap(), program]
}

/// Three member processes, each with an HTTP API.
struct Members {
    processes: [Child; 3],
    http_addresses: [String; 3],
    peers: [String; 3],
    folder: TempDir,
}

impl Members {
    fn start(folder: TempDir, programs: [&Path; 3]) -> Self {
        let (http_addresses, peers) = (free_addresses(), free_addresses());
        let run = |at: usize| run(programs[at], at, &http_addresses, &peers, folder.path());
        let members = Self { processes: [run(0), run(1), run(2)], http_addresses, peers, folder };
        (0..3).for_each(|at| members.answers(at));
        members
    }

    /// Stops a member as systemd would, and restarts it with another program.
    fn replace(&mut self, at: usize, program: &Path) {
        let pid = self.processes[at].id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
        assert!(self.processes[at].wait().unwrap().success());
        self.processes[at] =
            run(program, at, &self.http_addresses, &self.peers, self.folder.path());
        self.answers(at);
    }

    /// Waits until member `at` responds.
    fn answers(&self, at: usize) {
        let is_free = Some((200, "free".to_owned()));
        until("it answers", TIMEOUT, || {
            ask(&self.http_addresses[at], "GET /free/nothing", "") == is_free
        });
    }

    /// Runs `jraft-admin` and returns whether it succeeded, and its output.
    fn admin(&self, command: &[&str]) -> (bool, String) {
        let group = ["locks", &self.peers.join(",")];
        let ended = Command::new(admin()).args(group).args(command).output().unwrap();
        let printed = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
        (ended.status.success(), printed)
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for process in &mut self.processes {
            drop((process.kill(), process.wait()));
        }
    }
}

fn run(
    program: &Path,
    at: usize,
    http_addresses: &[String; 3],
    peers: &[String; 3],
    data: &Path,
) -> Child {
    let mut command = Command::new(program);
    command
        .args([&http_addresses[at], &peers[at], &peers.join(",")])
        .arg(data.join(at.to_string()));
    command.stdout(Stdio::null()).spawn().unwrap()
}

/// Sends an HTTP request and returns the status and body, or `None` if there is no response.
fn ask(http_address: &str, request: &str, key: &str) -> Option<(u16, String)> {
    let mut socket = TcpStream::connect(http_address).ok()?;
    let head = format!("{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{key}\r\n");
    socket.write_all(head.as_bytes()).ok()?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.get(9..12)?.parse().ok()?, body.trim_end().to_owned()))
}

/// Stops the clients on drop, so that a failing test can still join them.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The statistics of one client.
#[derive(Default)]
struct ClientStats {
    answered: usize,
    slowest: Duration,
    /// How often a member did not respond and the client tried the next one.
    unanswered: usize,
    errors: BTreeMap<String, usize>,
}

/// Acquires one lock repeatedly, rotating through the members. The lock is uncontended, so its
/// token must not change.
fn client(
    number: usize,
    http_addresses: &[String; 3],
    stop: &AtomicBool,
    served: &AtomicUsize,
) -> ClientStats {
    let (mut seen, mut token) = (ClientStats::default(), None);
    let mut at = number;
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        let key = new_key(number, seen.answered);
        loop {
            let request = format!("PUT /locks/{number}/{number}/600");
            match ask(&http_addresses[at % 3], &request, &key) {
                Some((200, answer)) => {
                    assert_eq!(*token.get_or_insert_with(|| answer.clone()), answer);
                    break;
                }
                Some((_, error)) => *seen.errors.entry(error).or_default() += 1,
                None => seen.unanswered += 1,
            }
            at += 1;
            wait(Duration::from_millis(5));
        }
        seen.answered += 1;
        served.fetch_add(1, Ordering::Relaxed);
        seen.slowest = seen.slowest.max(begun.elapsed());
        at += 1;
    }
    seen
}

/// Returns a header line with a new UUIDv7.
fn new_key(client: usize, number: usize) -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let millis = now.as_millis();
    let (high, low) = (millis >> 16, millis & 0xffff);
    format!("Idempotency-Key: {high:08x}-{low:04x}-7000-8{client:03x}-{number:012x}\r\n")
}

/// Upgrades the members one at a time. An upgraded leader rejects the new command until all members
/// can decode it.
fn upgrade(members: &mut Members, new: &Path, served: &AtomicUsize) {
    let serve_more = || {
        let goal = served.load(Ordering::Relaxed) + 100;
        until("100 more requests are served", TIMEOUT, || served.load(Ordering::Relaxed) >= goal);
    };
    let seize = |members: &Members, at: usize| {
        ask(&members.http_addresses[at], "PUT /seize/nothing/all", "").unwrap()
    };
    for at in 0..3 {
        serve_more();
        members.replace(at, new);
        if at < 2 {
            let me = members.peers[at].clone();
            until("it leads", TIMEOUT, || members.admin(&["transfer", &me]).0);
            let (code, why) = seize(members, at);
            let text = "the command needs version 2; 127.0.0.1:";
            assert!(code == 400 && why.contains(text) && why.contains(" first"), "{code} {why}");
        }
    }
    until("it is taken", TIMEOUT, || seize(members, 0) == (200, "None".to_owned()));
    serve_more();
}

#[test]
#[ignore = "builds an example twice, and runs it for some seconds"]
fn rolling_upgrade_adds_a_command_without_client_errors() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = build(folder.path(), &UPGRADE);
    let mut members = Members::start(folder, [&old; 3]);
    let (http_addresses, stop) = (&members.http_addresses.clone(), &AtomicBool::new(false));
    let served = &AtomicUsize::new(0);
    let seen = std::thread::scope(|scope| {
        let client = |number| scope.spawn(move || client(number, http_addresses, stop, served));
        let clients: Vec<_> = (0..7).map(client).collect();
        let end = End(stop);
        upgrade(&mut members, &new, served);
        drop(end);
        clients.into_iter().map(|client| client.join().unwrap()).collect::<Vec<_>>()
    });
    let answered: usize = seen.iter().map(|seen| seen.answered).sum();
    let unanswered: usize = seen.iter().map(|seen| seen.unanswered).sum();
    let slowest = seen.iter().map(|seen| seen.slowest).max().unwrap();
    record(&format!(
        "{answered} requests, the slowest took {slowest:?}; {unanswered} times a member did not answer"
    ));
    let errors: BTreeMap<_, _> = seen.iter().flat_map(|seen| &seen.errors).collect();
    assert!(errors.is_empty(), "{errors:?}");
    for process in &mut members.processes {
        assert!(process.try_wait().unwrap().is_none(), "a member exited");
    }
    until("`status` reports a healthy group", TIMEOUT, || members.admin(&["status"]).0);
}

#[test]
#[ignore = "builds an example twice"]
fn nondeterministic_member_is_identified() {
    let folder = tempfile::tempdir().unwrap();
    let [right, wrong] = build(folder.path(), &CLOCK);
    // Exclude the build time of the tool from the measurement.
    admin();
    let members = Members::start(folder, [&right, &wrong, &right]);
    let compare = || {
        let begun = Instant::now();
        let (is_equal, printed) = members.admin(&["check-hash"]);
        record(&format!("after {:?}: {printed}", begun.elapsed()));
        (is_equal, printed)
    };
    let (is_equal, printed) = compare();
    assert!(is_equal, "{printed}");
    let taken = ask(&members.http_addresses[0], "PUT /locks/printer/alice/600", "").unwrap();
    assert_eq!(taken.0, 200, "{taken:?}");
    let (is_equal, printed) = compare();
    let [first, odd, last] = &members.peers;
    let text = format!("{odd} diverged from {first} and {last} at index ");
    assert!(!is_equal && printed.contains(&text), "{printed}");
    assert!(printed.contains("; all states matched at index "), "{printed}");
}
