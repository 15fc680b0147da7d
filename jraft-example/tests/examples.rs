//! Runs the examples as processes, and checks the line limits of the shortest ones.
#![cfg(target_os = "linux")]

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use jraft_example::{cluster::free_ports, real_time};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

#[test]
fn a_key_value_store_takes_at_most_110_lines() {
    assert!(include_str!("../examples/kv.rs").lines().count() <= 110);
}

#[test]
fn a_durable_counter_takes_at_most_35_lines() {
    let source = include_str!("../examples/counter.rs");
    assert!(source.lines().count() <= 35, "{} lines", source.lines().count());
    assert!(source.lines().all(|line| line.len() <= 100));
}

/// Returns the path of an example binary, and fails if it is stale. `cargo test` does not rebuild
/// examples when it is given a test name.
fn example(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_BIN_EXE_counter-server")).with_file_name("examples");
    let program = folder.join(name);
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("examples/{name}.rs"));
    let changed = |path: &Path| std::fs::metadata(path).and_then(|file| file.modified()).ok();
    let is_new = changed(&program) >= changed(&source);
    assert!(is_new, "{name} is stale: run `cargo build -p jraft-example --examples` first");
    program
}

/// A member process that is driven through stdin and stdout.
struct Terminal {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// The terms in which it has reported being leader.
    terms_led: Vec<u64>,
}

impl Terminal {
    fn start(program: &str, me: &str, peers: &str, data: &Path) -> Self {
        std::fs::create_dir_all(data).unwrap();
        let mut child = Command::new(example(program))
            .args([me, peers, data.to_str().unwrap()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, input, output, terms_led: Vec::new() }
    }

    /// Enters a command that changes nothing, until the member prints the total.
    ///
    /// Commands fail while there is no leader, which can last long on an overloaded machine.
    async fn total(&mut self, command: &str) -> i64 {
        let mut errors = Vec::new();
        while errors.len() < 100 {
            let response = self.request(command).await.expect("the member exited");
            match response.parse() {
                Ok(total) => return total,
                Err(_) => errors.push(response),
            }
            real_time::sleep(Duration::from_millis(100)).await;
        }
        panic!("{command}: {errors:?}");
    }

    /// Adds `number` exactly once, and checks that the member prints `total`.
    async fn add(&mut self, number: i64, total: i64) {
        for _ in 0..10 {
            let response = self.request(&number.to_string()).await.expect("the member exited");
            if let Ok(printed) = response.parse::<i64>() {
                return assert_eq!(printed, total);
            }
            // The outcome may be unknown. An addition of 0 follows it in the log.
            match self.total("0").await {
                now if now == total => return,
                now => assert_eq!(now, total - number, "after {response:?}"),
            }
        }
        panic!("{number} was not added");
    }

    /// Enters a line and returns the response, or `None` if the process has exited.
    async fn request(&mut self, line: &str) -> Option<String> {
        self.write(line).await;
        loop {
            let line = self.line().await?;
            // Leadership can move at any time.
            if let Some(term) = line.strip_prefix("leader of term ") {
                self.terms_led.push(term.parse().unwrap());
            } else if !line.starts_with("no longer leader: ") {
                return Some(line);
            }
        }
    }

    async fn write(&mut self, line: &str) {
        self.input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    /// Returns the next output line, or `None` if the process has exited.
    async fn line(&mut self) -> Option<String> {
        let line = real_time::within(Duration::from_secs(20), self.output.next_line()).await;
        line.expect("timed out waiting for output").unwrap()
    }

    /// Closes stdin and waits for a successful exit.
    async fn end(self) {
        let Self { mut child, input, .. } = self;
        drop(input);
        let ended = real_time::within(Duration::from_secs(20), child.wait()).await;
        assert!(ended.expect("no exit after stdin closed").unwrap().success());
    }
}

/// Returns three free addresses.
fn three() -> Vec<String> {
    free_ports(3).unwrap().iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

#[tokio::test]
async fn counter_survives_loss_of_one_process() {
    let folder = tempfile::tempdir().unwrap();
    let peers = three();
    let list = peers.join(",");
    let start = |at: usize| {
        Terminal::start("counter", &peers[at], &list, &folder.path().join(at.to_string()))
    };
    let mut apps: Vec<Terminal> = (0..3).map(start).collect();

    apps[0].add(5, 5).await;
    apps[1].add(10, 15).await;
    assert_eq!(apps[2].total("get").await, 15);
    let response = apps[2].request("five").await.expect("invalid input stopped the member");
    assert_eq!(response, "invalid digit found in string");

    apps[0].child.kill().await.unwrap();
    assert_eq!(apps[1].total("get").await, 15, "nothing is lost");
    apps[2].add(100, 115).await;

    apps[0] = start(0);
    assert_eq!(apps[0].total("get").await, 115, "it has caught up");

    for app in apps {
        app.end().await;
    }
}

/// A member process and the address of its HTTP API.
struct Store(Child, String);

impl Store {
    fn start(program: &str, me: &str, peers: &str, data: &Path) -> Self {
        let http = free_address();
        let child = Command::new(example(program))
            .args([&http, me, peers, data.join(&me[10..]).to_str().unwrap()])
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self(child, http)
    }

    /// Retries a request, such as `GET /status`, until it completes. Returns the status and body.
    async fn send(&self, request: &str, body: &str) -> (u16, String) {
        self.send_with_headers("", request, body).await
    }

    /// Sends a request with the extra header lines `more`. All requests of these tests are
    /// idempotent, so they are also retried after an unknown outcome (504).
    async fn send_with_headers(&self, more: &str, request: &str, body: &str) -> (u16, String) {
        for _ in 0..200 {
            match self.try_send(more, request, body).await {
                Ok(response) if !matches!(response.get(9..12), Some("503" | "504")) => {
                    let (head, body) = response.split_once("\r\n\r\n").unwrap();
                    return (head[9..12].parse().unwrap(), body.to_owned());
                }
                _ => real_time::sleep(Duration::from_millis(100)).await,
            }
        }
        panic!("no response to {request} within 20 seconds");
    }

    async fn try_send(&self, more: &str, request: &str, body: &str) -> std::io::Result<String> {
        let mut http = TcpStream::connect(&self.1).await?;
        let head = format!("{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{more}");
        let text = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        http.write_all(text.as_bytes()).await?;
        let mut response = String::new();
        http.read_to_string(&mut response).await.map(|_| response)
    }
}

#[tokio::test]
async fn kv_serves_on_every_member_and_recovers_from_snapshots() {
    let folder = tempfile::tempdir().unwrap();
    let peers = three();
    let start = |me: &String| Store::start("kv", me, &peers.join(","), folder.path());
    let mut stores: Vec<Store> = peers.iter().map(start).collect();
    let found = |value: &str| (200, value.to_owned());
    let written = found("written\n");
    let missing = (404, "no such key\n".to_owned());

    for (store, name) in stores.iter().zip(["a", "b", "c/d"]) {
        assert_eq!(store.send(&format!("PUT /kv/{name}"), name).await, written);
        assert_eq!(stores[0].send(&format!("GET /kv/{name}"), "").await, found(name));
        assert_eq!(stores[2].send(&format!("GET /kv/{name}"), "").await, found(name));
    }
    assert_eq!(stores[1].send("DELETE /kv/a", "").await, found("removed\n"));
    for store in &stores {
        let (code, saved) = store.send("POST /snapshot", "").await;
        assert!(code == 200 && saved.starts_with("saved up to entry "), "{saved}");
    }
    assert_eq!(stores[0].send("PUT /kv/b", "newer").await, written);

    for (store, me) in stores.iter_mut().zip(&peers) {
        store.0.kill().await.unwrap();
        let saved = folder.path().join(&me[10..]).join("snapshot");
        assert_eq!(std::fs::read_dir(saved).unwrap().count(), 1, "it starts from a snapshot");
    }
    let mut stores: Vec<Store> = peers.iter().map(start).collect();
    // Dropping kills the process. The other two still form a quorum.
    drop(stores.pop());
    for store in &stores {
        assert_eq!(store.send("GET /kv/a", "").await, missing);
        assert_eq!(store.send("GET /kv/b", "").await, found("newer"));
        assert_eq!(store.send("GET /kv/c/d", "").await, found("c/d"));
    }
}

#[tokio::test]
async fn locks_expire_and_retries_are_idempotent() {
    let folder = tempfile::tempdir().unwrap();
    let peers = three();
    let start = |me: &String| Store::start("locks", me, &peers.join(","), folder.path());
    let mut stores: Vec<Store> = peers.iter().map(start).collect();

    let key = "Idempotency-Key: 01939c3e-6b00-7abc-8def-0123456789ab\r\n";
    let alice = stores[0].send_with_headers(key, "PUT /locks/printer/alice/600", "").await;
    assert!(alice.0 == 200 && alice.1.starts_with("token "), "{alice:?}");
    assert_eq!(stores[1].send("DELETE /locks/printer/alice", "").await.0, 200);
    assert_eq!(stores[1].send("PUT /locks/printer/bob/600", "").await.0, 200);
    // A retry returns the original response and does not acquire the lock again.
    assert_eq!(stores[2].send_with_headers(key, "PUT /locks/printer/alice/600", "").await, alice);
    let taken = stores[2].send("PUT /locks/printer/carol/600", "").await;
    assert_eq!(taken, (409, "held by bob\n".to_owned()));
    assert_eq!(stores[1].send("PUT /locks/printer/bob/1", "").await.0, 200, "bob shortens it");

    // The lock expires without further commands, even if a member crashes meanwhile.
    drop(stores.remove(0));
    assert_eq!(stores[0].send("GET /free/printer", "").await, (200, "free\n".to_owned()));
    let carol = stores[1].send("PUT /locks/printer/carol/600", "").await;
    let token = |response: &str| response[6..].trim().parse::<u64>().unwrap();
    assert!(carol.0 == 200 && token(&carol.1) > token(&alice.1), "{carol:?}");
    let wrong = stores[0].send_with_headers("Idempotency-Key: 7\r\n", "PUT /locks/a/b/1", "").await;
    assert!(wrong.0 == 400 && wrong.1.contains("not a UUID"), "{wrong:?}");
    let other = stores[0].send_with_headers(key, "PUT /locks/printer/dora/600", "").await;
    assert!(other.0 == 400 && other.1.contains("needs its own ID"), "{other:?}");
}

#[tokio::test]
async fn a_watch_survives_a_snapshot_and_reports_the_change() {
    let folder = tempfile::tempdir().unwrap();
    let me = free_address();
    let store = Store::start("kv", &me, &me, folder.path());
    assert_eq!(store.send("PUT /kv/a", "old").await.0, 200);
    let watch = store.send("GET /watch/a", "");
    tokio::pin!(watch);
    let pause = Duration::from_millis(200);
    assert_eq!(real_time::within(pause, &mut watch).await, None);
    assert_eq!(store.send("POST /snapshot", "").await.0, 200);
    assert_eq!(store.send("PUT /kv/b", "other").await.0, 200);
    // The test cannot observe when the watch starts, so write until it reports a change.
    for round in 0..300 {
        assert_eq!(store.send("PUT /kv/a", &format!("new {round}")).await.0, 200);
        if let Some((status, value)) = real_time::within(pause, &mut watch).await {
            return assert!(status == 200 && value.starts_with("new "), "{status} {value}");
        }
    }
    panic!("the watch reports no change");
}

#[tokio::test]
async fn kv_prints_readable_error_when_node_fails() {
    let folder = tempfile::tempdir().unwrap();
    let (me, data) = (free_address(), folder.path().join("data"));
    let mut store = Command::new(example("kv"))
        .args([&free_address(), &me, &me, data.to_str().unwrap()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(store.stdout.take().unwrap()).lines();
    assert!(lines.next_line().await.unwrap().unwrap().starts_with("open at"));
    std::fs::rename(&data, folder.path().join("gone")).unwrap();
    let output = real_time::within(Duration::from_secs(30), store.wait_with_output()).await;
    let output = output.expect("timed out waiting for exit").unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && stderr.ends_with(" (EIO)\n"), "{stderr}");
    assert!(!stderr.contains("Status {") && !stderr.contains('"'), "{stderr}");
}

/// Runs an example to completion and returns its stdout.
async fn printed(name: &str, arguments: &[&str]) -> String {
    let output = Command::new(example(name)).args(arguments).stdin(Stdio::null()).output();
    let output = real_time::within(Duration::from_secs(30), output).await.expect("timed out");
    let output = output.unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1).unwrap()[0])
}

#[tokio::test]
async fn custom_log_stores_entries() {
    let lines = printed("own_log", &[&free_address()]).await;
    assert!(lines.starts_with("one is line 1\ntwo is line 2\nthree is line 3\n"), "{lines}");
    assert!(lines.ends_with("the store holds the entries 1 to 4\n"), "{lines}");
}

#[tokio::test]
#[ignore = "takes some seconds"]
async fn java_member_forwards_to_the_leader() {
    let folder = tempfile::tempdir().unwrap();
    let peers = three();
    let start = |me: &String| {
        Terminal::start("java_member", me, &peers.join(","), &folder.path().join(&me[10..]))
    };
    let mut members: Vec<Terminal> = peers.iter().map(start).collect();
    for (member, (number, total)) in members.iter_mut().zip([(5, 5), (7, 12), (-2, 10)]) {
        member.add(number, total).await;
    }
    let mut terms = Vec::new();
    for member in &mut members {
        // Also reads what the member has printed since its last command.
        assert_eq!(member.total("0").await, 10);
        terms.extend_from_slice(&member.terms_led);
    }
    terms.sort_unstable();
    let one_per_term = terms.windows(2).all(|two| two[0] < two[1]);
    assert!(!terms.is_empty() && one_per_term, "expected one leader per term: {terms:?}");
    let mistake = members[0].request("five").await;
    assert_eq!(mistake.as_deref(), Some("invalid digit found in string"));
    members.remove(0).end().await;
}

#[tokio::test]
#[ignore = "takes some seconds"]
async fn outbox_resumes_on_the_next_leader() {
    let folder = tempfile::tempdir().unwrap();
    let peers = three();
    let start = |me: &String| {
        Terminal::start("outbox", me, &peers.join(","), &folder.path().join(&me[10..]))
    };
    let mut members: Vec<Terminal> = peers.iter().map(start).collect();
    let mail = "mail 1: thank you for ordering tea";
    let leader = sender_of(&mut members, "tea", mail).await;
    for (at, member) in members.iter_mut().enumerate().filter(|(at, _)| *at != leader) {
        let others = real_time::within(Duration::from_millis(300), member.output.next_line());
        let line = others.await.and_then(|line| line.unwrap());
        assert_ne!(line.as_deref(), Some(mail), "member {at} does not lead");
    }
    // Dropping kills the process.
    drop(members.remove(leader));
    sender_of(&mut members, "milk", "mail 2: thank you for ordering milk").await;
}

/// Places an order on the first member. Returns the index of the member that sends `mail`.
async fn sender_of(members: &mut [Terminal], goods: &str, mail: &str) -> usize {
    members[0].write(goods).await;
    for _ in 0..1000 {
        for (at, member) in members.iter_mut().enumerate() {
            let line = real_time::within(Duration::from_millis(20), member.output.next_line());
            match line.await.map(|line| line.unwrap().expect("the member exited")) {
                Some(line) if line == mail => return at,
                // Orders are rejected while there is no leader.
                Some(line) if line.starts_with("rejected: ") => member.write(goods).await,
                _ => {}
            }
        }
    }
    panic!("no member sent {mail:?}");
}

#[tokio::test]
#[ignore = "takes some seconds"]
async fn groups_share_a_port_and_each_keeps_its_accounts() {
    let folder = tempfile::tempdir().unwrap();
    let me = free_address();
    let mut member = Terminal::start("many_groups", &me, &me, folder.path());
    for (line, balance) in [("alice 5", 5), ("bob 7", 7), ("alice -2", 3), ("bob 0", 7)] {
        let response = member.request(line).await.unwrap();
        let name = line.split(' ').next().unwrap();
        assert!(response.starts_with(&format!("{name} has {balance} in accounts")), "{response}");
    }
    assert_eq!(member.request("alice").await.as_deref(), Some("usage: NAME NUMBER"));
    member.end().await;
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 4, "a folder for each group");
}
