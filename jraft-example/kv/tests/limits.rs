//! The limits on requests, replies, connections and memory, and what must not stop a server.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use jraft_kv::limits::*;
use jraft_test_support::ports::ReservedPort;
use jraft_test_support::process::{Process, Signal};

use crate::support::client::{call, check, info, read_until_closed, send_raw};
use crate::support::{Cluster, TIMEOUT, connect, program, wait_for, wait_until};

fn start(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(1, 1, args);
    cluster.start_all();
    cluster
}

/// Returns the value of a series at a status port, or 0 if it is absent.
fn metric(status: &ReservedPort, series: &str) -> usize {
    let mut socket = TcpStream::connect(status.address()).unwrap();
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", status.address());
    socket.write_all(request.as_bytes()).unwrap();
    let text = std::io::read_to_string(socket).unwrap();
    let prefix = format!("jraft_{series} ");
    text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap_or(0)
}

fn text(len: usize) -> String {
    "x".repeat(len)
}

#[test]
fn commands_succeed_at_each_limit_and_fail_beyond_it() {
    let cluster = start(&[]);
    let connection = &mut cluster[0].connect();
    let (key, value) = (text(MAX_KEY_BYTES), text(MAX_VALUE_BYTES));
    let rest = text(MAX_MESSAGE_BYTES - MAX_VALUE_BYTES - "MSETa{a}".len());
    let pattern = text(MAX_PATTERN_BYTES);
    for (line, expected) in [
        (format!("SET {key} v EX 1000"), "OK"),
        (format!("GETDEL {key}"), "v"),
        (format!("GET {key}x"), "-ERR the key exceeds the limit..."),
        (format!("MSET a {value} {{a}} {rest}"), "OK"),
        ("MGET a a".into(), &format!("[{value} {value}]")),
        ("MGET a a {a}".into(), "-ERR the reply exceeds the limit..."),
        (format!("EXISTS{}", " a".repeat(MAX_WORK_BYTES / MAX_VALUE_BYTES - 1)), ":7"),
        (format!("EXISTS{}", " a".repeat(8)), "-ERR the accessed data exceeds..."),
        ("APPEND a x".into(), "-ERR string exceeds maximum allowed size..."),
        (format!("SETRANGE b {MAX_VALUE_BYTES} x"), "-ERR string exceeds maximum allowed size..."),
        (format!("SETRANGE b {} x", i64::MAX), "-ERR string exceeds maximum allowed size..."),
        ("GETDEL a".into(), &value),
        (format!("DEL{}", " b".repeat(MAX_ARGUMENTS - 1)), ":0"),
        (format!("KEYS {pattern}"), "[]"),
        (format!("KEYS {pattern}x"), "-ERR the pattern exceeds the limit..."),
        (format!("CLIENT SETNAME {}", text(256)), "OK"),
        (format!("CLIENT SETNAME {}", text(257)), "-ERR Client names cannot..."),
    ] {
        check(connection, &line, expected);
    }

    // Earlier commands get their replies, later ones are not executed, and the connection closes.
    let inline = format!("PING{}\n", " ".repeat(MAX_INLINE_BYTES - "PING\n".len()));
    let argument = format!("${MAX_VALUE_BYTES}\r\n{value}\r\n");
    for (request, expected) in [
        (format!(" {inline}"), "too big inline request"),
        (format!("*{}\r\n", MAX_ARGUMENTS + 1), "more than 65536 arguments"),
        (format!("*1\r\n${}\r\n{value}x\r\n", MAX_VALUE_BYTES + 1), "exceeds the limit 4194304"),
        (format!("*3\r\n{argument}{argument}$1\r\nx\r\n"), "the command exceeds the limit"),
        ("POST / HTTP/1.1\r\n".into(), "not an HTTP server"),
    ] {
        let socket = send_raw(&cluster[0], format!("{inline}{request}FLUSHALL\r\n"));
        let replies = read_until_closed(socket);
        let ["+PONG", error] = Vec::from_iter(replies.lines())[..] else { panic!("{replies}") };
        assert!(error.starts_with("-ERR") && error.contains(expected), "{error}");
    }
    check(connection, "DBSIZE", ":1");
    wait_until("memory to be released", || info(connection, "client_memory_bytes") < 1024);
}

#[test]
fn keys_fails_if_its_reply_exceeds_the_limit() {
    let cluster = start(&[]);
    let connection = &mut cluster[0].connect();
    for i in 0..MAX_MESSAGE_BYTES / MAX_KEY_BYTES + 1 {
        check(connection, &format!("SET {i:03}{} v", text(MAX_KEY_BYTES - 3)), "OK");
    }
    check(connection, "KEYS *", "-ERR too many keys match: use SCAN");
    assert!(call(connection, "SCAN 0 COUNT 1000").len() < MAX_MESSAGE_BYTES / 2);
}

#[test]
fn connection_beyond_max_clients_is_rejected_until_another_closes() {
    let cluster = start(&["--max-clients", "2"]);
    let (mut first, second) = (cluster[0].connect(), cluster[0].connect());
    let greeting = |request: &str| read_until_closed(send_raw(&cluster[0], request));
    assert_eq!(greeting(""), "-ERR max number of clients reached\r\n");
    assert_eq!(info(&mut first, "connected_clients"), 2);
    drop(second);
    wait_until("a free connection", || greeting("QUIT\r\n") == "+OK\r\n");
}

#[test]
fn clients_that_use_most_memory_are_disconnected_and_fail_no_other() {
    const BUDGET: usize = 32 << 20;
    let status = ReservedPort::new();
    let cluster = start(&["--client-memory-mib", "32", "--status", &status.address()]);
    let (connection, value) = (&mut cluster[0].connect(), text(100_000));
    let evicted = || metric(&status, "kv_connections_dropped_total{limit=\"memory\"}");
    let partial = format!("*2\r\n$4\r\nECHO\r\n${MAX_VALUE_BYTES}\r\n{}", text(3_500_000));
    check(connection, &format!("SET large {value}"), "OK");
    // Clients read none of 100 MB, or send most of a large command.
    for (round, request) in (1..).zip(["GET large\n".repeat(1000), partial]) {
        let (before, mut stalled) = (evicted(), [(); 12].map(|()| send_raw(&cluster[0], "")));
        stalled.iter_mut().for_each(|socket| drop(socket.write_all(request.as_bytes())));
        wait_until("disconnections", || {
            check(connection, &format!("GETSET large {value}"), &value);
            let used = info(connection, "client_memory_bytes");
            assert!(used < 2 * BUDGET, "{used} bytes");
            evicted() >= before + 3
        });
        drop(stalled);
        wait_until("memory to be released", || info(connection, "client_memory_bytes") < 1024);
        // The port caches the metrics. Once they show this error, they show the whole round.
        check(connection, "INCR large", "-ERR...");
        wait_until("the error", || metric(&status, "kv_errors_total{code=\"other\"}") == round);
    }
    assert_eq!(metric(&status, "kv_command_seconds_count{command=\"set\"}"), 1);
    wait_until("gauges", || {
        metric(&status, "kv_keys{}") == 1 && metric(&status, "kv_connections{}") == 1
    });
}

#[test]
#[ignore = "waits for a timeout of 10 s"]
fn stalled_and_unauthenticated_clients_are_disconnected_but_idle_ones_are_not() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret").unwrap();
    let password = file.path().to_str().unwrap();
    let cluster = start(&["--password-file", password, "--client-memory-mib", "128"]);
    let [idle, connection] = &mut [(); 2].map(|()| cluster[0].connect());
    check(idle, "AUTH secret", "OK");
    check(connection, "AUTH secret", "OK");
    check(idle, "SETRANGE large 99999 x", ":100000");
    let login = |request: String| send_raw(&cluster[0], format!("AUTH secret\n{request}"));
    let partial = |len| login(format!("*1\r\n${MAX_VALUE_BYTES}\r\n{}", text(len)));
    let _delays_reading = login("GET large\n".repeat(200));
    wait_until("unsent replies", || info(connection, "client_memory_bytes") > 5_000_000);
    let _stalled = [send_raw(&cluster[0], ""), login("GET large\n".repeat(500))];
    let (mut trickling, mut flooding) = (partial(100_000), send_raw(&cluster[0], ""));
    std::thread::spawn(move || while flooding.write_all(&[b'\n'; 65_536]).is_ok() {});
    wait_until("the connections", || info(connection, "connected_clients") == 7);
    wait_until("the timeout", || {
        drop(trickling.write_all(b"x"));
        info(connection, "connected_clients") == 3
    });
    assert!(info(connection, "client_memory_bytes") > 5_000_000);
    check(idle, "PING", "PONG");
}

/// `scripts/disk-space.py` fills real disks.
#[test]
fn full_disk_rejects_writes_but_not_reads_or_deletions_in_the_same_batch() {
    let cluster = start(&["--set", "min_free_disk_bytes=1000000000000000000"]);
    let request = "SET k v\r\nDEL k\r\nINCR k\r\nGET k\r\nFLUSHALL\r\nQUIT\r\n";
    let replies = read_until_closed(send_raw(&cluster[0], request));
    let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-OOM", ":0", "-OOM", "$-1", "+OK", "+OK"], "{replies}");
}

#[test]
fn server_under_nohup_ignores_hang_up() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), [ReservedPort::new(), ReservedPort::new()]);
    let [listen, raft] = ports.each_ref().map(ReservedPort::address);
    let mut command = Command::new("nohup");
    command.arg(program().get_program()).args(["serve", "--exit-on-eof", "--dev", "1"]);
    command.args(["--listen", &listen, "--raft", &raft, "--data"]).arg(dir.path());
    let mut server = Process::start(&mut command);
    let connection = &mut wait_for("the port", || connect(&listen, TIMEOUT));
    server.signal(Signal::HangUp);
    wait_until("writes", || call(connection, "INCR n") == ":5");
    assert!(server.wait_with_output().status.success());
}

#[test]
fn queued_commands_of_reset_connection_are_dropped() {
    let cluster = start(&["--timeout-ms", "600000"]);
    let connection = &mut cluster[0].connect();
    // At one per second, these would outlast the wait below.
    let script = format!("EVAL 'while true do end' 0 {}\n", text(10_000));
    let socket = send_raw(&cluster[0], "PING\n".repeat(100) + &script.repeat(150));
    wait_until("the queue", || info(connection, "client_memory_bytes") > 1_000_000);
    drop(socket);
    wait_until("memory to be released", || info(connection, "client_memory_bytes") < 1024);
}

#[test]
fn cheap_command_overtakes_pipeline_of_expensive_ones() {
    let cluster = start(&[]);
    let connection = &mut cluster[0].connect();
    let expensive = "SETRANGE large 2100000 x\nINCR n\n".repeat(300);
    let _socket = send_raw(&cluster[0], "PING\n".repeat(100) + &expensive);
    wait_until("the pipeline", || call(connection, "EXISTS n") == ":1");
    let executed: usize = call(connection, "INCRBY n 0")[1..].parse().unwrap();
    assert!(executed < 300, "{executed}");
}
