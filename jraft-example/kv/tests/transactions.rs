//! `MULTI` and `WATCH`.

use crate::support::Cluster;
use crate::support::client::{call, check, check_all, read_until_closed, send_raw};

/// Sends commands, which are separated by `;`, as a transaction, and checks the reply to `EXEC`.
#[track_caller]
fn check_exec(connection: &mut redis::Connection, lines: &str, expected: &str) {
    check(connection, "MULTI", "OK");
    lines.split(';').for_each(|line| drop(call(connection, line)));
    check(connection, "EXEC", expected);
}

#[test]
fn rejected_transaction_has_no_effect_and_leaves_connection_usable() {
    let cluster = Cluster::start(1, &[]);
    let connection = &mut cluster[0].connect();
    for (lines, expected) in [
        ("LPUSH a b", "-EXECABORT..."),
        ("GET", "-EXECABORT..."),
        ("FLUSHALL", "-EXECABORT..."),
        ("DISCARD", "-ERR EXEC without MULTI"),
        ("SET b 1", "-CROSSSLOT..."),
        ("EVAL `redis.call('set', 'b', 1)` 0", "-CROSSSLOT..."),
        ("SETRANGE a 4000000 x;GET a;GET a;GET a", "-ERR the reply exceeds..."),
        (&["SETRANGE a 4000000 x"; 6].join(";"), "-ERR the accessed data exceeds..."),
        (&vec![format!("ECHO {}", "x".repeat(3 << 20)); 3].join(";"), "-EXECABORT..."),
    ] {
        check_exec(connection, &format!("SET a 1;{lines}"), expected);
        check_all(connection, "EXISTS a => :0\nEXISTS b => :0\nDBSIZE => :0");
    }
    check(connection, "WATCH a b", "-CROSSSLOT...");
    check_exec(connection, "SET a 1", "-CROSSSLOT...");
    let lines = "INCR a;SET a 5 NO;EVAL `return redis.call('incr', 'a')` 0;UNWATCH;GET a";
    check_exec(connection, lines, "[:1 -ERR syntax error :2 OK 2]");
}

#[test]
fn watch_detects_each_write_and_one_shard_combines_any_keys() {
    let mut cluster = Cluster::new(1, 1, &[]);
    cluster.start_all();
    let [connection, other] = &mut [(); 2].map(|()| cluster[0].connect());
    for step in ["INCR n", "EVAL `return redis.call('incr', 'n')` 0"] {
        for (lines, expected) in [
            ("SET s v", "nil"),
            ("HSET h f v", "nil"),
            ("EXPIRE h 100", "nil"),
            ("RENAME s t;RENAME t s", "nil"),
            ("SET absent v;DEL absent", "nil"),
            ("SET other v;DEL absent;SETNX s w;HDEL h x;WATCH absent s", "[v :1]"),
        ] {
            check_all(connection, "FLUSHALL => OK\nSET s v => OK\nHSET h f v => :1");
            check_all(
                connection,
                "WATCH s absent => OK\nWATCH h => OK\nKEYS a* => []\nDBSIZE => :2",
            );
            lines.split(';').for_each(|line| drop(call(other, line)));
            check_exec(connection, &format!("GET s;{step}"), expected);
            check(connection, "GET n", if expected == "nil" { "nil" } else { "1" });
        }
    }
    let pipeline = "WATCH a\nMULTI\nEXEC\nWATCH a\nINCR a\nMULTI\nEXEC\nQUIT\n";
    let replies = read_until_closed(send_raw(&cluster[0], pipeline)).replace("\r\n", " ");
    assert_eq!(replies, "+OK +OK *0 +OK :1 +OK *-1 +OK ");
}
