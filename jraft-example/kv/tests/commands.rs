//! The commands, through the `redis` crate. The expected replies are those of Redis.

use std::collections::BTreeSet;
use std::net::Shutdown;
use std::thread;

use redis::cluster::ClusterClient;
use redis::{Commands, ProtocolVersion};

use crate::support::client::{call, check, check_all, read_until_closed, send_raw};
use crate::support::{Cluster, Machine, wait_until};

const STRINGS: &str = "
    FLUSHALL => OK
    GET a => nil
    SET a 1 XX => nil
    SET a 1 NX => OK
    SET a 2 NX GET => 1
    set a 2 xx get => 1
    SET a 3 IFEQ 1 => nil
    SET a 3 IFEQ 2 => OK
    SET a 4 NX XX => -ERR syntax error
    SETNX a 4 => :0
    SETNX b hello => :1
    GETSET a 4 => 3
    GETDEL a => 4
    GETDEL a => nil
    APPEND b ,world => :11
    SETRANGE b 6 W => :11
    SETRANGE b -1 W => -ERR offset is out of range
    GETRANGE b -5 99 => World
    SUBSTR b 0 1 => he
    GETRANGE b 3 2 =>
    STRLEN b => :11
    SETRANGE a 1 x => :2
    GET a => \0x
    MSET {t}a 1 {t}b 2 => OK
    MSET {t}a 1 {t}b => -ERR wrong number of arguments for 'mset' command
    MSETNX {t}c 3 {t}b 3 => :0
    MSETNX {t}d 4 {t}e 5 => :1
    MGET {t}a {t}b {t}c {t}d => [1 2 nil 4]
    INCR n => :1
    INCRBY n 10 => :11
    DECR n => :10
    DECRBY n 12 => :-2
    INCRBY n -9223372036854775807 => -ERR increment or decrement would overflow
    INCRBYFLOAT n 2.5 => 0.5
    INCRBYFLOAT n inf => -ERR increment would produce NaN or Infinity
    INCR n => -ERR value is not an integer or out of range
    INCRBYFLOAT b 1 => -ERR value is not a valid float
    TYPE n => string
    TYPE x => none
    EXISTS {t}a {t}a {t}c => :2
    RENAME {t}c {t}a => -ERR no such key
    RENAMENX {t}a {t}b => :0
    RENAMENX {t}a {t}c => :1
    RENAME {t}c {t}b => OK
    RENAME {t}b {t}b => OK
    DELIFEQ {t}b 2 => :0
    DELIFEQ {t}b 1 => :1
    DEL {t}a {t}b {t}c {t}d => :1
    UNLINK {t}e => :1
";

const HASHES: &str = "
    HSET h a 1 b 2 a 3 => :2
    HSETNX h a 4 => :0
    HINCRBY h a 10 => :13
    HINCRBYFLOAT h c 0.5 => 0.5
    HMGET h b x c => [2 nil 0.5]
    HSCAN h 0 MATCH b* => [0 [b 2]]
    HDEL h b c x => :2
    RENAME h {h} => OK
    HLEN h => :0
    HGETALL {h} => ?a?13?
    HKEYS {h} => [a]
    TYPE {h} => hash
    GET {h} => -WRONGTYPE...
    GETSET {h} v => -WRONGTYPE...
    HSET b f v => -WRONGTYPE...
    MGET {h} => [nil]
    HDEL {h} a => :1
    EXISTS {h} => :0
";

const EXPIRY: &str = "
    TTL e => :-2
    EXPIRE e 9999 => :0
    SET e v EX 1 EX 9999 => OK
    SET e v KEEPTTL => OK
    PTTL e => :99?????
    SET e v => OK
    TTL e => :-1
    SET e v PX 8999000 => OK
    TTL e => :89??
    SET e v EXAT 9000000000 => OK
    PEXPIRETIME e => :9000000000000
    SET e v PXAT 9223372036854775807 => OK
    PEXPIRETIME e => :9223372036854775807
    SET e v EX 0 => -ERR invalid expire time in 'set' command
    SET e v EX 0 PX 1 => -ERR syntax error
    SETEX e 7999 v => OK
    TTL e => :79??
    PSETEX e 6999000 v => OK
    GETEX e => v
    TTL e => :69??
    GETEX e PERSIST => v
    PERSIST e => :0
    EXPIRE e 5999 XX => :0
    EXPIRE e 5999 GT => :0
    EXPIRE e 5999 NX => :1
    PEXPIRE e 6999000 LT => :0
    PEXPIRE e 4999000 LT XX => :1
    TTL e => :49??
    EXPIREAT e 9000000001 GT => :1
    PEXPIREAT e 9000000001000 GT => :0
    PEXPIREAT e 9000000001000 LT => :0
    EXPIRETIME e => :9000000001
    EXPIRE e x NX GT => -ERR NX and XX, GT or LT options at the same time are not compatible
    EXPIRE e 9223372036854775807 => -ERR invalid expire time in 'expire' command
    PERSIST e => :1
    EXPIRETIME e => :-1
    GETEX e PXAT 1 => v
    EXISTS e => :0
    PEXPIRE n -1 => :1
    EXISTS n => :0
";

/// A cluster client does not send these as they are: it splits them, or sends them to all machines.
const PLAIN_ONLY: &str = "
    SCAN 0 TYPE list => [0 []]
    SCAN 0 COUNT 0 COUNT 1 => -ERR syntax error
    SCAN 18446744073709551615 => [0 []]
    SCAN x => -ERR invalid cursor
    MSET {k}a 1 {k}b 2 {k}c 3 {k}a 4 => OK
    MGET {k}c {k}a {k}x {k}b {k}a => [3 4 nil 2 4]
    SCAN 0 MATCH {k}a* COUNT 100 TYPE string => [0 [{k}a]]
    RENAME a b => -CROSSSLOT Keys in request don't hash to the same slot
    MSETNX x 1 y 2 => -CROSSSLOT...
    DEL {k}a {k}b {k}x => :2
    EXISTS {k}a {k}b {k}c {k}c => :2
    TIME => [?????????? ...
    FLUSHDB ASYNC => OK
    DBSIZE => :0
    PING => PONG
    ECHO hi => hi
    SELECT 0 => OK
    SELECT 1 => -ERR DB index is out of range...
    AUTH secret => -ERR AUTH <password> called without any password...
    AUTH default anything => OK
    HELLO 4 => -NOPROTO...
    CLIENT SETNAME me => OK
    CLIENT GETNAME => me
    COMMAND INFO mset nothing => [[mset :-3 [write] :1 :-1 :2 [] [] [] []] nil]
    COMMAND => [[get :2 [readonly] :1 :1 :1 ...
    INFO cluster => # Cluster??cluster_enabled:1??
    CLUSTER KEYSLOT foo => :12182
    CLUSTER INFO => cluster_state:...
    CLUSTER SLOTS => [[:0 :2047 [127.0.0.1 :...
    GET => -ERR wrong number of arguments for 'get' command
    LPUSH a b => -ERR unknown command 'LPUSH', with args beginning with: 'a' 'b'...
    SET lock a => OK
    DELEX lock IFEQ b => :0
    DELEX lock IFEQ a => :1
";

#[test]
fn plain_and_cluster_clients_work_with_both_protocols() {
    let cluster = Cluster::start(3, &[]);
    for (index, version, protocol, hello) in [
        (0, 2, ProtocolVersion::RESP2, "[server redis version 7.0.0 proto :2 ..."),
        (1, 3, ProtocolVersion::RESP3, "{server=redis version=7.0.0 proto=:3 ..."),
    ] {
        let url = format!("redis://{}?protocol={version}", cluster[index].address);
        let plain = &mut redis::Client::open(&*url).unwrap().get_connection().unwrap();
        check(plain, "HELLO", hello);
        [STRINGS, HASHES, EXPIRY, PLAIN_ONLY].iter().for_each(|script| check_all(plain, script));
        let client = ClusterClient::builder([url]).use_protocol(protocol).build().unwrap();
        let routed = &mut client.get_connection().unwrap();
        [STRINGS, HASHES, EXPIRY].iter().for_each(|script| check_all(routed, script));
        check(routed, "MGET n b", "[nil hello,World]");
    }
    assert_topology_is_complete(&cluster);
    assert_lock_is_exclusive(&cluster.machines);
}

fn assert_topology_is_complete(cluster: &Cluster) {
    let connection = &mut cluster[2].connect();
    // A machine that responds slowly is omitted for a moment.
    let nodes = crate::support::wait_for("all machines", || {
        let nodes = call(connection, "CLUSTER NODES");
        let is_listed = |it: &Machine| nodes.contains(&format!(" {}@", it.address));
        if cluster.machines.iter().all(is_listed) { Ok(nodes) } else { Err(nodes) }
    });
    let (id, address) = (call(connection, "CLUSTER MYID"), &cluster[2].address);
    let myself = nodes.lines().find(|line| line.contains(" myself,master ")).unwrap();
    assert!(myself.starts_with(&format!("{id} {address}@")), "{nodes}");
    let ranges: BTreeSet<_> = nodes.lines().flat_map(|line| line.split(' ').skip(8)).collect();
    let shards = call(connection, "CLUSTER SHARDS");
    for (first, last) in (0..8).map(|shard| (shard * 2048, shard * 2048 + 2047)) {
        assert!(ranges.contains(&*format!("{first}-{last}")) && ranges.len() == 8, "{nodes}");
        assert!(shards.contains(&format!(":{first} :{last}")), "{shards}");
    }
}

/// A client of each machine increments a counter without an atomic command, while it holds a lock.
fn assert_lock_is_exclusive(machines: &[Machine]) {
    let connection = &mut machines[0].connect();
    check(connection, "SET lock crashed NX PX 200", "OK");
    thread::scope(|scope| {
        for machine in machines {
            let (mut connection, me) = (machine.connect(), &machine.address);
            scope.spawn(move || {
                let connection = &mut connection;
                for _ in 0..10 {
                    let acquire = format!("SET lock {me} NX PX 600000");
                    wait_until("the lock", || call(connection, &acquire) == "OK");
                    let count = call(connection, "GET count").parse().unwrap_or(0);
                    check(connection, "SET lock crashed IFEQ crashed PX 600000", "nil");
                    check(connection, "DELIFEQ lock crashed", ":0");
                    check(connection, &format!("SET lock {me} IFEQ {me} PX 600000"), "OK");
                    check(connection, &format!("SET count {}", count + 1), "OK");
                    check(connection, &format!("DELIFEQ lock {me}"), ":1");
                }
            });
        }
    });
    check(connection, "GET count", "30");
}

#[test]
fn command_with_keys_of_several_slots_is_refused_without_effect() {
    let cluster = Cluster::start(1, &[]);
    let connection = &mut cluster[0].connect();
    check_all(connection, "SET a 1 => OK\nSET b 2 => OK\nSET f 3 => OK");
    // The slots of `b` and `f` are in one shard, which a client cannot know.
    for command in [
        "MSET a 5 b 6",
        "MSET b 5 f 6",
        "MSETNX x 5 y 6",
        "MGET a b",
        "DEL a b",
        "UNLINK b f",
        "EXISTS a b",
        "RENAMENX a x",
        "EVAL `return redis.call('del', KEYS[1], KEYS[2])` 2 a b",
        "EVAL `return redis.call('del', 'a', 'b')` 0",
        "WATCH a b",
    ] {
        check(connection, command, "-CROSSSLOT...");
    }
    check_all(connection, "GET a => 1\nGET b => 2\nGET f => 3\nDBSIZE => :3");
    check_all(connection, "KEYS [c-z] => [f]\nSCAN 0 MATCH a* TYPE string => [0 [a]]");
}

/// Returns the keys that `SCAN` finds on one machine, in small pages.
fn scan_all(connection: &mut redis::Connection, pattern: &str) -> Vec<String> {
    let options = redis::ScanOptions::default().with_pattern(pattern).with_count(3);
    let keys = connection.scan_options(options).unwrap().map(Result::unwrap);
    sorted(keys)
}

fn sorted(keys: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut keys = Vec::from_iter(keys);
    keys.sort();
    keys
}

#[test]
fn masters_together_count_and_list_each_key_once() {
    // With two shards, one machine has no slots.
    for shards in [1, 2, 8] {
        let mut cluster = Cluster::new(3, shards, &[]);
        cluster.start_all();
        cluster.wait_until_balanced();
        let keys = sorted((0..40).map(|i| format!("k{i}")).chain(["{t}a".into()]));
        let mut connections = Vec::from_iter(cluster.machines.iter().map(Machine::connect));
        for key in &keys {
            check(&mut connections[0], &format!("SET {key} v"), "OK");
        }
        wait_until("agreement on the owners of the slots", || {
            let slots = connections.iter_mut().map(|connection| call(connection, "CLUSTER SLOTS"));
            BTreeSet::from_iter(slots).len() == 1
        });

        let mut listed = Vec::new();
        for connection in &mut connections {
            let own = sorted(connection.keys::<_, Vec<String>>("*").unwrap());
            assert_eq!(scan_all(connection, "*"), own, "{shards} shards");
            check(connection, "DBSIZE", &format!(":{}", own.len()));
            assert!(call(connection, "INFO keyspace").contains(&format!("keys={}\r", own.len())));
            assert_eq!(scan_all(connection, "{t}*"), ["{t}a"]);
            if call(connection, "CLUSTER NODES").contains(" myself,master ") {
                listed.extend(own);
            } else {
                assert_eq!((shards, own), (1, keys.clone()));
            }
        }
        assert_eq!(sorted(listed), keys, "{shards} shards");

        let client = ClusterClient::new([format!("redis://{}", cluster[0].address)]).unwrap();
        let routed = &mut client.get_connection().unwrap();
        check_all(routed, "DBSIZE => :41\nKEYS {t}* => [{t}a]\nFLUSHALL => OK\nDBSIZE => :0");
    }
}

#[test]
fn scan_returns_each_key_of_each_shard_once() {
    let cluster = Cluster::start(1, &[]);
    let connection = &mut cluster[0].connect();
    let mut expected: Vec<_> = (0..100).map(|i| format!("k{i}")).collect();
    let mut pipeline = redis::pipe();
    for key in &expected {
        pipeline.set(key, "v").set_options(format!("expired-{key}"), "v", expire_soon());
    }
    pipeline.exec(connection).unwrap();
    wait_until("the deletion of expired keys", || call(connection, "DBSIZE") == ":100");
    expected.sort();
    for count in [1, 7, 13, i64::MAX] {
        let (mut cursor, mut keys) = (None, Vec::new());
        while cursor != Some(0) {
            let mut scan = redis::cmd("SCAN");
            scan.arg(cursor.unwrap_or(0)).arg("COUNT").arg(count);
            let (next, page): (u64, Vec<String>) = scan.query(connection).unwrap();
            // Some clients store the cursor as a double, and there can be 1,024 shards.
            assert!(next < (8 << 53) / 1024 && page.len() as i64 <= count);
            keys.extend(page);
            cursor = Some(next);
        }
        keys.sort();
        assert_eq!(keys, expected, "COUNT {count}");
    }
    assert_eq!(connection.keys::<_, BTreeSet<String>>("*").unwrap(), BTreeSet::from_iter(expected));
}

fn expire_soon() -> redis::SetOptions {
    redis::SetOptions::default().with_expiration(redis::SetExpiry::PX(1))
}

/// Sends all commands, and closes the sending half of the connection, before it reads any reply.
fn assert_pipeline(machine: &Machine, commands: impl IntoIterator<Item = (String, String)>) {
    let (request, expected): (String, String) =
        commands.into_iter().map(|(command, reply)| (command + "\r\n", reply + "\r\n")).unzip();
    let socket = send_raw(machine, request);
    socket.shutdown(Shutdown::Write).unwrap();
    let replies = read_until_closed(socket);
    let difference = replies.lines().zip(expected.lines()).enumerate().find(|(_, (a, b))| a != b);
    assert_eq!((difference, replies.len()), (None, expected.len()));
}

#[test]
fn pipeline_keeps_order_within_slot_and_is_answered_after_half_close() {
    let cluster = Cluster::start(1, &[]);
    let (mut rng, mut lengths) = (fastrand::Rng::with_seed(1), [0; 4]);
    let mixed = (0..1000).map(|_| {
        let key = rng.usize(..lengths.len());
        match rng.u8(..100) {
            0 => {
                lengths.fill(0);
                ("FLUSHALL".into(), "+OK".into())
            }
            1..4 => ("DBSIZE".into(), format!(":{}", lengths.iter().filter(|it| **it > 0).count())),
            4..50 => (format!("STRLEN {key}"), format!(":{}", lengths[key])),
            _ => {
                lengths[key] += 1;
                (format!("APPEND {key} x"), format!(":{}", lengths[key]))
            }
        }
    });
    assert_pipeline(&cluster[0], mixed);

    // Requests and replies are both larger than the buffers of the sockets.
    let text = "x".repeat(150);
    check(&mut cluster[0].connect(), &format!("SET text {text}"), "OK");
    let long = (0..100_000).map(|i| match i % 20 {
        0 => ("INCR n".into(), format!(":{}", i / 20 + 1)),
        1 => ("GET text".into(), format!("$150\r\n{text}")),
        _ => (format!("*2\r\n$4\r\nECHO\r\n$150\r\n{text}"), format!("$150\r\n{text}")),
    });
    assert_pipeline(&cluster[0], long);

    // A reply has the protocol that was selected when its command was sent.
    let replies = read_until_closed(send_raw(&cluster[0], "GET x\nHELLO 3\nGET x\nQUIT\nDEL n\n"));
    assert!(replies.starts_with("$-1\r\n%7") && replies.ends_with("\n_\r\n+OK\r\n"), "{replies}");
    check(&mut cluster[0].connect(), "GET n", "5000");
}
