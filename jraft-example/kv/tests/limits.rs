//! The limits on requests, replies, connections and memory.

use std::io::Write;

use jraft_kv::limits::*;

use crate::support::client::{call, check, info, read_until_closed, send_raw};
use crate::support::{Cluster, wait_until};

fn start(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(1, 1, args);
    cluster.start_all();
    cluster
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
        (format!("EXISTS{}", " a".repeat(MAX_EXISTS_BYTES / MAX_VALUE_BYTES)), ":16"),
        (format!("EXISTS{}", " a".repeat(17)), "-ERR the values are too large..."),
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
fn clients_that_stall_neither_exhaust_memory_nor_block_others() {
    const BUDGET: usize = 32 << 20;
    let cluster = start(&["--client-memory-mib", "32"]);
    let connection = &mut cluster[0].connect();
    check(connection, "SETRANGE large 99999 x", ":100000");
    // Each asks for 100 MB, and reads nothing.
    let stalled = [(); 3].map(|()| send_raw(&cluster[0], "GET large\n".repeat(1000)));
    wait_until("backpressure", || info(connection, "client_memory_bytes") > BUDGET / 2);
    for count in 1..=20 {
        // This read is queued behind all those that the other clients have started.
        check(connection, "STRLEN large", ":100000");
        check(connection, "INCR n", &format!(":{count}"));
        let used = info(connection, "client_memory_bytes");
        assert!(used < BUDGET, "{used} bytes");
    }
    drop(stalled);
    wait_until("memory to be released", || info(connection, "client_memory_bytes") < 1024);

    // Each sends most of a large command.
    let partial = format!("*2\r\n$4\r\nECHO\r\n${MAX_VALUE_BYTES}\r\n{}", text(3_500_000));
    let mut stalled = Vec::from_iter((0..9).map(|_| send_raw(&cluster[0], &partial)));
    wait_until("the requests", || info(connection, "client_memory_bytes") >= 9 * 3_500_000);
    let mut last = send_raw(&cluster[0], "");
    // The server stops reading at some point.
    drop(last.write_all(partial.as_bytes()));
    assert_eq!(read_until_closed(last), "-OOM there is no memory for this request\r\n");
    check(connection, "INCR n", ":21");
    stalled.clear();
    wait_until("memory to be released", || info(connection, "client_memory_bytes") < 1024);
}

#[test]
#[ignore = "waits twice for a timeout of 10 s"]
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
    let mut trickling = partial(100_000);
    wait_until("the connections", || info(connection, "connected_clients") == 6);
    wait_until("the timeout", || {
        drop(trickling.write_all(b"x"));
        info(connection, "connected_clients") == 3
    });
    assert!(info(connection, "client_memory_bytes") > 5_000_000);

    // These make memory scarce, so the client that delays reading must go too.
    let mut sending = Vec::from_iter((0..20).map(|_| partial(3_400_000)));
    wait_until("the connections", || info(connection, "client_memory_bytes") > 68_000_000);
    let mut sent_at = std::time::Instant::now();
    wait_until("the second timeout", || {
        // Twice the minimum rate, however long a poll takes.
        let elapsed = std::mem::replace(&mut sent_at, std::time::Instant::now()).elapsed();
        let bytes = vec![0; 13 * elapsed.as_millis() as usize];
        sending.iter_mut().for_each(|socket| socket.write_all(&bytes).unwrap());
        info(connection, "connected_clients") == 22
    });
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
