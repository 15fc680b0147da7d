//! Runs the examples as processes.

use std::env::consts::EXE_EXTENSION;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::{GroupTime, RequestId, Runtime};
use jraft_example::cluster::{Cluster, reserve_ports};
use jraft_example::{real_time, settings::Settings};
use jraft_test_support::files::member_dir;
use jraft_test_support::process::{Process, Signal, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::processes::{sleep_ms, wait_until};

#[tokio::test]
async fn client_example_calls_counter_cluster() {
    let (runtime, program) = (Runtime::new().unwrap(), env!("CARGO_BIN_EXE_counter-cluster"));
    let settings = Settings { options: None, set: vec!["wal_segment_bytes=1048576".to_owned()] };
    let mut cluster = Cluster::new(program.into(), /* data */ None, &settings, &runtime).unwrap();
    cluster.start().await.unwrap();
    for (member, total) in cluster.endpoints().iter().zip([5, 10, 15]) {
        let output = run_example("client", &[&member.to_string()]);
        assert_eq!(output, format!("wrote {total}, read {total}\n"));
    }
    cluster.stop().await.unwrap();
}

/// Returns the path of an example, and builds it if necessary. `cargo test` builds the examples
/// itself, except when it is given a filter.
fn example(name: &str) -> PathBuf {
    let profile_dir = Path::new(env!("CARGO_BIN_EXE_counter-server")).parent().unwrap();
    let program = profile_dir.join("examples").join(name).with_extension(EXE_EXTENSION);
    if is_up_to_date(&program).unwrap_or(false) {
        return program;
    }
    // Without `-p`, Cargo selects the same features as `cargo test`, and reuses its libraries.
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--example", name]);
    cargo.args(cfg!(feature = "sqlite").then_some("--features=jraft-example/sqlite"));
    cargo.arg("--target-dir").arg(profile_dir.parent().unwrap());
    cargo.args(profile_dir.ends_with("release").then_some("--release"));
    let output = run(cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    program
}

/// Returns whether `program` is newer than all its sources, which Cargo lists in a file beside it.
fn is_up_to_date(program: &Path) -> std::io::Result<bool> {
    let built_at = std::fs::metadata(program)?.modified()?;
    let rule = std::fs::read_to_string(program.with_extension("d"))?;
    // The file is a Makefile rule: `PROGRAM: SOURCE SOURCE`, with a backslash before each space
    // in a path.
    for source in rule.replace("\\ ", "\0").split_whitespace().skip(1) {
        if std::fs::metadata(source.replace('\0', " "))?.modified()? > built_at {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A member process that is driven through stdin and stdout.
struct ConsoleMember {
    process: Process,
    /// The terms in which it has reported being leader.
    leader_terms: Vec<u64>,
}

impl ConsoleMember {
    fn start(program: &Path, me: &str, peers: &str, data: &Path) -> Self {
        std::fs::create_dir_all(data).unwrap();
        let process = Process::start(Command::new(program).args([me, peers]).arg(data));
        Self { process, leader_terms: Vec::new() }
    }

    /// Sends `command`, which must not change the counter, until the member responds with the
    /// total. Returns that total.
    ///
    /// Commands fail while there is no leader, and an election can take a long time on an
    /// overloaded machine.
    fn total(&mut self, command: &str) -> i64 {
        let mut errors = Vec::new();
        while errors.len() < 100 {
            let response = self.request(command);
            match response.parse() {
                Ok(total) => return total,
                Err(_) => errors.push(response),
            }
            sleep_ms(100);
        }
        panic!("{command}: {errors:?}");
    }

    /// Adds `number` to the counter exactly once, and checks that the resulting total is `total`.
    fn add(&mut self, number: i64, total: i64) {
        for _ in 0..10 {
            let response = self.request(&number.to_string());
            if let Ok(actual) = response.parse::<i64>() {
                return assert_eq!(actual, total);
            }
            // The outcome may be unknown. Adding 0 reveals whether the command was applied.
            match self.total("0") {
                actual if actual == total => return,
                actual => assert_eq!(actual, total - number, "after {response:?}"),
            }
        }
        panic!("failed to add {number}");
    }

    /// Enters a line and returns the response.
    fn request(&mut self, line: &str) -> String {
        self.process.write_line(line);
        loop {
            let line = self.process.next_line();
            // Skip the messages about leadership changes, which can be printed at any time.
            if let Some(term) = line.strip_prefix("leader of term ") {
                self.leader_terms.push(term.parse().unwrap());
            } else if !line.starts_with("no longer leader: ") {
                return line;
            }
        }
    }

    /// Closes stdin and waits for a successful exit.
    fn shut_down(mut self) {
        self.process.close_stdin();
        assert!(self.process.wait().success());
    }
}

/// Waits until any of the members prints a line. Returns the index of that member, and the line.
fn next_line_of_any(members: &mut [ConsoleMember]) -> (usize, String) {
    let mut found = None;
    wait_until("a member to print a line", || {
        found = members.iter_mut().enumerate().find_map(|(index, member)| {
            assert_eq!(member.process.exit_status(), None, "the member must keep running");
            Some((index, member.process.try_next_line()?))
        });
        found.is_some()
    });
    found.unwrap()
}

/// Returns three free addresses.
fn three_addresses() -> Vec<String> {
    reserve_ports(3).unwrap().iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

#[test]
fn counter_survives_loss_of_one_process() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let list = peers.join(",");
    let start = |index: usize| {
        ConsoleMember::start(
            Path::new(env!("CARGO_BIN_EXE_counter")),
            &peers[index],
            &list,
            &dir.path().join(index.to_string()),
        )
    };
    let mut members: Vec<ConsoleMember> = (0..3).map(start).collect();

    members[0].add(5, /* total */ 5);
    members[1].add(10, /* total */ 15);
    assert_eq!(members[2].total("get"), 15);
    let response = members[2].request("five");
    assert_eq!(response, "invalid digit found in string");

    members[0].process.kill();
    assert_eq!(members[1].total("get"), 15, "no write may be lost");
    members[2].add(100, /* total */ 115);

    members[0] = start(0);
    assert_eq!(members[0].total("get"), 115, "the restarted member must catch up");

    for member in members {
        member.shut_down();
    }
}

#[test]
fn sofajraft_counter_keeps_its_value_across_restarts() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    for value in [5, 10] {
        let mut server = Command::new(example("sofajraft_counter"));
        server.args(["server", dir.path().to_str().unwrap(), &address, &address]);
        let mut server = Process::start(&mut server);
        server.wait_for_line(|line| line == "ready");
        let output = run_example("sofajraft_counter", &["client", &address, "5"]);
        assert_eq!(output, format!("IncrementAndGetRequest: {value}\nGetValueRequest: {value}\n"));
        server.kill();
    }
}

#[test]
fn election_replaces_killed_leader() {
    let (dir, peers) = (tempfile::tempdir().unwrap(), three_addresses());
    let start = |index: usize| {
        let data = dir.path().join(index.to_string());
        ConsoleMember::start(&example("election"), &peers[index], &peers.join(","), &data)
    };
    let mut members: Vec<ConsoleMember> = (0..3).map(start).collect();
    let mut terms = Vec::new();
    while terms.len() < 2 {
        let (index, line) = next_line_of_any(&mut members);
        if let Some(term) = line.strip_prefix("leader of term ") {
            terms.push(term.parse::<u64>().unwrap());
            members.remove(index).process.kill();
        }
    }
    assert_ne!(terms[0], terms[1]);
}

#[cfg(feature = "sqlite")]
#[test]
fn bank_survives_restarts_and_loss_of_database() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let (list, data) = (peers.join(","), |index: usize| dir.path().join(index.to_string()));
    let start =
        |index: usize| ConsoleMember::start(&example("bank"), &peers[index], &list, &data(index));
    let mut members: Vec<ConsoleMember> = (0..3).map(start).collect();
    assert_eq!(members[0].total(""), 0);
    // An addition is repeated only if it has failed, so the reply is the reference.
    let total = members[0].total("ann 5");
    assert!(total >= 5, "{total}");

    for member in &mut members {
        member.process.kill();
    }
    members = (0..3).map(start).collect();
    for member in &mut members {
        assert_eq!(member.total(""), total, "after a crash");
    }

    for member in members {
        member.shut_down();
    }
    std::fs::remove_dir_all(data(2).join("database")).unwrap();
    members = (0..3).map(start).collect();
    for member in &mut members {
        assert_eq!(member.total(""), total, "after a shutdown");
    }
}

#[test]
#[cfg(feature = "sqlite")]
fn mirrors_end_equal_after_kills_and_repair() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let data = |index: usize| dir.path().join(index.to_string());
    let file = |index: usize| data(index).with_extension("sqlite");
    let start = |index: usize| {
        let mut command = Command::new(example("mirror"));
        command.args([&peers[index], &peers.join(",")]).args([data(index), file(index)]);
        ConsoleMember { process: Process::start(&mut command), leader_terms: Vec::new() }
    };
    let mut members: Vec<ConsoleMember> = (0..3).map(start).collect();
    for round in 0..3 {
        members[round].total(&format!("tea {}", round + 1));
        members[round].total(&format!("milk{round} 1"));
        members[round].process.kill();
        members[(round + 1) % 3].total("milk1 0");
        if round == 2 {
            std::fs::remove_dir_all(data(round)).unwrap();
        }
        members[round] = start(round);
    }

    let query = "SELECT group_concat(item || '=' || amount, ' ' ORDER BY item) FROM stock";
    for index in 0..3 {
        let mirror = jraft_db::sqlite::rusqlite::Connection::open(file(index)).unwrap();
        let contents = || mirror.query_row(query, [], |row| row.get::<_, String>(0)).ok();
        wait_until("the mirror to be equal", || {
            contents().as_deref() == Some("milk0=1 milk2=1 tea=3")
        });
    }
}

/// A member process and the address of its HTTP API.
struct HttpMember {
    process: Process,
    http_address: String,
}

impl HttpMember {
    fn start(program: &str, me: &str, seeds: &str, data: &Path) -> Self {
        let http = free_address();
        let mut command = Command::new(example(program));
        command.args(["--http", &http, "--raft", me]).env("JRAFT_SEEDS", seeds);
        let mut process = Process::start(command.arg("--data").arg(data.join(port_of(me))));
        process.wait_for_line(|line| line.starts_with("listening on"));
        Self { process, http_address: http }
    }

    /// Starts a member for each of `peers`, and creates their group.
    async fn create(program: &str, peers: &[String], data: &Path) -> Vec<Self> {
        let seeds = peers.join(",");
        let members = peers.iter().map(|me| Self::start(program, me, &seeds, data)).collect();
        let cli = CliService::new(&Runtime::new().unwrap());
        cli.init(&program.parse().unwrap(), &seeds.parse().unwrap()).await.unwrap();
        members
    }

    /// Retries a request, such as `GET /status`, until it completes. Returns the status and body.
    async fn send(&self, request: &str, body: &str) -> (u16, String) {
        self.send_with_headers("", request, body).await
    }

    /// Sends a request with the extra header lines `headers`. Retries after a rejection (503), and
    /// also after an unknown outcome (504), because all requests of these tests are idempotent.
    async fn send_with_headers(&self, headers: &str, request: &str, body: &str) -> (u16, String) {
        for _ in 0..200 {
            // Bytes 9..12 of a response are its status code, as in `HTTP/1.1 200 OK`.
            match self.try_send(headers, request, body).await {
                Ok(response) if !matches!(response.get(9..12), Some("503" | "504")) => {
                    let (head, body) = response.split_once("\r\n\r\n").unwrap();
                    return (head[9..12].parse().unwrap(), body.to_owned());
                }
                _ => real_time::sleep(Duration::from_millis(100)).await,
            }
        }
        panic!("no response to {request} within 20 seconds");
    }

    async fn try_send(&self, headers: &str, request: &str, body: &str) -> std::io::Result<String> {
        let mut http = TcpStream::connect(&self.http_address).await?;
        let head = format!("{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}");
        let text = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        http.write_all(text.as_bytes()).await?;
        let mut response = String::new();
        http.read_to_string(&mut response).await.map(|_| response)
    }
}

#[tokio::test]
async fn kv_replicates_and_recovers_from_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let start = |me: &String| HttpMember::start("kv", me, &peers.join(","), dir.path());
    let mut members = HttpMember::create("kv", &peers, dir.path()).await;
    let ok = |value: &str| (200, value.to_owned());
    let written = ok("written\n");
    let missing = (404, "no such key\n".to_owned());

    for (member, name) in members.iter().zip(["a", "b", "c/d"]) {
        assert_eq!(member.send(&format!("PUT /kv/{name}"), name).await, written);
        assert_eq!(members[0].send(&format!("GET /kv/{name}"), "").await, ok(name));
        assert_eq!(members[2].send(&format!("GET /kv/{name}"), "").await, ok(name));
    }
    assert_eq!(members[1].send("DELETE /kv/a", "").await, ok("removed\n"));
    for member in &members {
        let (code, body) = member.send("POST /snapshot", "").await;
        assert!(code == 200 && body.starts_with("saved up to entry "), "{body}");
    }
    assert_eq!(members[0].send("PUT /kv/b", "newer").await, written);

    for (member, me) in members.iter_mut().zip(&peers) {
        member.process.kill();
        let snapshot_dir = dir.path().join(port_of(me)).join("snapshot/1-kv");
        assert_eq!(std::fs::read_dir(snapshot_dir).unwrap().count(), 1, "a snapshot must exist");
    }
    let mut members: Vec<HttpMember> = peers.iter().map(start).collect();
    // Dropping a member kills its process. The other two still form a quorum.
    drop(members.pop());
    for member in &members {
        assert_eq!(member.send("GET /kv/a", "").await, missing);
        assert_eq!(member.send("GET /kv/b", "").await, ok("newer"));
        assert_eq!(member.send("GET /kv/c/d", "").await, ok("c/d"));
    }
}

#[tokio::test]
async fn registry_joins_by_itself_and_wakes_polls_only_for_changes() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let start = |me: &String| HttpMember::start("registry", me, &peers[0], dir.path());
    let members: Vec<HttpMember> = peers.iter().map(start).collect();
    let cli = CliService::new(&Runtime::new().unwrap());
    let group = "registry".parse().unwrap();
    let seed = peers[0].parse().unwrap();
    cli.init(&group, &seed).await.unwrap();
    for peer in &peers {
        let peer = peer.parse().unwrap();
        let has_joined = async || cli.node_report(&group, &peer).await.unwrap().is_ready();
        let joined = async {
            while !has_joined().await {
                sleep_ms(20)
            }
        };
        real_time::timeout(Duration::from_secs(60), joined).await.expect("the member must join");
    }

    let first_poll = members[2].send("GET /services/web/after/0", "");
    let (registered, (_, list)) =
        tokio::join!(members[1].send("PUT /services/web/a:80", ""), first_poll);
    assert_eq!(registered.0, 200);
    let revision = list.strip_prefix("revision ").unwrap().strip_suffix("\na:80\n").unwrap();

    assert_eq!(members[0].send("PUT /services/web/a:80", "").await.0, 200);
    assert_eq!(members[0].send("GET /services/web", "").await.1, list, "a renewal is no change");
    let expired = members[0].send(&format!("GET /services/web/after/{revision}"), "").await;
    assert_eq!(expired, (200, "revision 0\n".to_owned()));
}

#[tokio::test]
async fn locks_expire_and_retries_are_idempotent() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let mut members = HttpMember::create("locks", &peers, dir.path()).await;

    #[expect(clippy::disallowed_methods, reason = "a client takes its IDs from its own clock")]
    let now = u128::from(GroupTime::from(std::time::SystemTime::now()).0);
    let id = RequestId::try_from(now << 80 | 7 << 76 | 2 << 62).unwrap();
    let key = &format!("Idempotency-Key: {id}\r\n");
    // The path is `/locks/NAME/OWNER/SECONDS`.
    let alice = members[0].send_with_headers(key, "PUT /locks/printer/alice/600", "").await;
    assert!(alice.0 == 200 && alice.1.starts_with("token "), "{alice:?}");
    assert_eq!(members[1].send("DELETE /locks/printer/alice", "").await.0, 200);
    assert_eq!(members[1].send("PUT /locks/printer/bob/600", "").await.0, 200);
    // A retry returns the original response and does not acquire the lock again.
    assert_eq!(members[2].send_with_headers(key, "PUT /locks/printer/alice/600", "").await, alice);
    let conflict = members[2].send("PUT /locks/printer/carol/600", "").await;
    assert_eq!(conflict, (409, "held by bob\n".to_owned()));
    // Bob renews the lock for only one second.
    assert_eq!(members[1].send("PUT /locks/printer/bob/1", "").await.0, 200);

    // Bob's lock expires without further commands, even if a member crashes meanwhile. `GET /free`
    // responds only once the lock is free.
    drop(members.remove(0));
    assert_eq!(members[0].send("GET /free/printer", "").await, (200, "free\n".to_owned()));
    let carol = members[1].send("PUT /locks/printer/carol/600", "").await;
    let token = |response: &str| response["token ".len()..].trim().parse::<u64>().unwrap();
    assert!(carol.0 == 200 && token(&carol.1) > token(&alice.1), "{carol:?}");
    let invalid_key =
        members[0].send_with_headers("Idempotency-Key: 7\r\n", "PUT /locks/a/b/1", "").await;
    assert!(invalid_key.0 == 400 && invalid_key.1.contains("not a UUID"), "{invalid_key:?}");
    let reused_key = members[0].send_with_headers(key, "PUT /locks/printer/dora/600", "").await;
    assert!(reused_key.0 == 400 && reused_key.1.contains("already used"), "{reused_key:?}");
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs Unix signals")]
async fn locks_exits_on_sigterm_while_client_waits() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = HttpMember::create("locks", &[free_address()], dir.path()).await.remove(0);
    assert_eq!(member.send("PUT /locks/printer/alice/600", "").await.0, 200);
    let mut waiting = TcpStream::connect(&member.http_address).await.unwrap();
    waiting.write_all(b"GET /free/printer HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    // The server has one more request to accept and to commit, and reads the first one meanwhile.
    assert_eq!(member.send("PUT /locks/scanner/alice/600", "").await.0, 200);
    member.process.signal(Signal::Terminate);
    assert!(member.process.wait().success());
    let mut response = String::new();
    // On an overloaded machine, the server may close the connection before it reads the request.
    let is_closed = waiting.read_to_string(&mut response).await.is_err() || response.is_empty();
    assert!(is_closed || response.starts_with("HTTP/1.1 503"), "{response}");
}

#[tokio::test]
async fn watch_survives_snapshot_and_reports_change() {
    let dir = tempfile::tempdir().unwrap();
    let member = HttpMember::create("kv", &[free_address()], dir.path()).await.remove(0);
    assert_eq!(member.send("PUT /kv/a", "old").await.0, 200);
    let watch = member.send("GET /watch/a", "");
    tokio::pin!(watch);
    let pause = Duration::from_millis(200);
    assert_eq!(real_time::timeout(pause, &mut watch).await, None);
    assert_eq!(member.send("POST /snapshot", "").await.0, 200);
    assert_eq!(member.send("PUT /kv/b", "other").await.0, 200);
    // The test cannot observe when the watch starts, so write until it reports a change.
    for round in 0..300 {
        assert_eq!(member.send("PUT /kv/a", &format!("new {round}")).await.0, 200);
        if let Some((status, value)) = real_time::timeout(pause, &mut watch).await {
            return assert!(status == 200 && value.starts_with("new "), "{status} {value}");
        }
    }
    panic!("the watch did not report a change");
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows does not move a directory that is in use")]
async fn kv_prints_readable_error_when_node_fails() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [free_address()];
    let data = dir.path().join(port_of(&peers[0]));
    let mut member = HttpMember::create("kv", &peers, dir.path()).await.remove(0).process;
    // Moving the data directory away makes the node fail.
    std::fs::rename(&data, dir.path().join("gone")).unwrap();
    let status = member.wait();
    let stderr = member.stderr();
    assert_eq!(status.code(), Some(1), "{stderr}");
    // Another thread writes the node's log, so its lines may precede or follow the error.
    let error = stderr.lines().find(|line| line.starts_with("Error: "));
    assert!(error.is_some_and(|line| line.ends_with(" (EIO)")), "{stderr}");
    assert!(!stderr.contains("Status {") && !stderr.contains('"'), "{stderr}");
}

/// Runs an example to completion and returns its stdout.
fn run_example(name: &str, arguments: &[&str]) -> String {
    let output = Process::start(Command::new(example(name)).args(arguments)).wait_with_output();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the port of `address`, which the tests use to name the member's data directory.
fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

fn free_address() -> String {
    format!("127.0.0.1:{}", reserve_ports(1).unwrap()[0])
}

#[test]
fn redb_store_keeps_contract_and_resumes() {
    let lines = run_example("redb_store", &[&free_address()]);
    assert_eq!(lines, "the store keeps its contract\nafter a restart, note 7 is \"buy milk\"\n");
}

#[test]
fn custom_log_stores_entries() {
    let lines = run_example("custom_log", &[&free_address()]);
    assert!(lines.starts_with("one is line 1\ntwo is line 2\nthree is line 3\n"), "{lines}");
    // Entry 1 is the configuration entry with which the leader starts its term.
    assert!(lines.ends_with("the store holds entries 1 to 4\n"), "{lines}");
}

#[test]
#[ignore = "takes several seconds"]
fn java_member_forwards_to_leader() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let start = |me: &String| {
        ConsoleMember::start(
            &example("java_member"),
            me,
            &peers.join(","),
            &dir.path().join(port_of(me)),
        )
    };
    let mut members: Vec<ConsoleMember> = peers.iter().map(start).collect();
    for (member, (number, total)) in members.iter_mut().zip([(5, 5), (7, 12), (-2, 10)]) {
        member.add(number, total);
    }
    let mut terms = Vec::new();
    for member in &mut members {
        // This also consumes the leadership messages printed since the last command.
        assert_eq!(member.total("0"), 10);
        terms.extend_from_slice(&member.leader_terms);
    }
    terms.sort_unstable();
    let one_per_term = terms.windows(2).all(|pair| pair[0] < pair[1]);
    assert!(!terms.is_empty() && one_per_term, "expected one leader per term: {terms:?}");
    let response = members[0].request("five");
    assert_eq!(response, "invalid digit found in string");
    members.remove(0).shut_down();
}

#[test]
#[ignore = "takes several seconds"]
fn outbox_resumes_on_next_leader() {
    let dir = tempfile::tempdir().unwrap();
    let peers = three_addresses();
    let start = |me: &String| {
        ConsoleMember::start(
            &example("outbox"),
            me,
            &peers.join(","),
            &dir.path().join(port_of(me)),
        )
    };
    let mut members: Vec<ConsoleMember> = peers.iter().map(start).collect();
    let email = "thank you for ordering tea";
    let leader = order_and_find_sender(&mut members, "tea", email);
    sleep_ms(300);
    for (index, member) in members.iter().enumerate().filter(|(index, _)| *index != leader) {
        assert!(!member.process.stdout().contains(email), "follower {index} must not send email");
    }
    drop(members.remove(leader));
    order_and_find_sender(&mut members, "milk", "thank you for ordering milk");
}

/// Places an order on the first member. Returns the index of the member that sends `email`.
fn order_and_find_sender(members: &mut [ConsoleMember], item: &str, email: &str) -> usize {
    members[0].process.write_line(item);
    for _ in 0..1000 {
        let (index, line) = next_line_of_any(members);
        if line.starts_with("email ") && line.ends_with(email) {
            return index;
        }
        // Orders are rejected while there is no leader.
        if line.starts_with("rejected: ") {
            sleep_ms(50);
            members[index].process.write_line(item);
        }
    }
    panic!("no member sent {email:?}");
}

#[test]
#[ignore = "takes several seconds"]
fn many_groups_are_created_restarted_and_destroyed() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [free_address(), free_address()];
    let start = || {
        let peers = addresses.join(",");
        let start = |me: &String| {
            ConsoleMember::start(&example("many_groups"), me, &peers, &member_dir(dir.path(), me))
        };
        let mut members = addresses.each_ref().map(start);
        // A member responds once it listens.
        for member in &mut members {
            member.request("list");
        }
        members
    };
    let check = |member: &mut ConsoleMember, line: &str, expected: &str| {
        // Adding 0 is safe to repeat until the group has a leader.
        if let Some((key, _)) = line.split_once(' ').filter(|_| expected.contains(" has ")) {
            let probe = format!("{key} 0");
            for _ in 0..10 {
                if member.request(&probe).contains(" has ") {
                    break;
                }
            }
        }
        assert_eq!(member.request(line), expected, "{line}");
    };

    let [mut first, mut second] = start();
    check(&mut first, "list", "banks: ");
    for bank in ["north", "south", "west", "west"] {
        check(&mut first, &format!("create {bank}"), "done");
    }
    check(&mut first, "north/alice 5", "north/alice has 5");
    check(&mut second, "south/alice 7", "south/alice has 7");
    check(&mut second, "destroy south", "done");
    check(&mut first, "south/alice 1", "no such bank");
    for mut member in [first, second] {
        member.process.kill();
    }

    let [mut first, mut second] = start();
    check(&mut second, "list", "banks: north west");
    check(&mut second, "north/alice -2", "north/alice has 3");
    check(&mut first, "create south", "done");
    check(&mut first, "south/alice 1", "south/alice has 1");
    first.shut_down();
    second.shut_down();
}
