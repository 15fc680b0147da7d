//! Lua scripts.

use std::thread;

use jraft_core::admin::CliService;
use jraft_core::block_on;

use crate::support::client::{call, check, check_all, read_until_closed, send_raw};
use crate::support::{Cluster, is_release_build, wait_for, wait_until};

const INCREMENT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 \
    redis.call('set', KEYS[1], n) return n";
const OVERLOADED: &str = "not executed: the shard is overloaded";

#[test]
fn scripts_convert_values_and_share_no_state() {
    let cluster = Cluster::start(1, &[]);
    let lines = r#"
        EVAL `return {1.9, true, false, {ok='a'}, {KEYS[1], ARGV[1]}, nil, 2}` 1 k v => [:1 :1 nil a [k v]]
        EVAL `redis.call('hset', 'h', 2^53, 0.5) return redis.call('hgetall', 'h')` 0 => [9007199254740992 0.5]
        EVAL `redis.call('set', '{h}', 1) redis.call('get', 'h')` 1 h => -WRONGTYPE...
        EVAL `local v = redis.call('get', 'h')` 1 h => -WRONGTYPE Operation against a key holding the wrong kind of value script: f3b7e4f3e12a2d7a400de38ba064fc4d5cf98b49, on @user_script:1.
        EVAL_RO `return {redis.call('get', '{h}'), redis.pcall('del', 'h')}` 1 h => [1 -ERR Write commands...
        EVAL `return cjson.encode(cjson.decode(ARGV[1]))` 0 {"a":[1,2.5,null,{}]} => {"a":[1,2.5,null,{}]}
        EVAL `return cjson.encode('\255')` 0 => -ERR Cannot serialise a string that is not UTF-8...
        EVAL `return cjson.encode({0/0})` 0 => -ERR Cannot serialise NaN...
        EVAL `rawset(redis, 'call', 1) table.insert(math, 1)` 0 => nil
        EVAL `return {#math, redis.call('ping')}` 0 => [:0 PONG]
        EVAL `return redis.call('flushall')` 0 => -ERR This Redis command is not allowed...
        EVAL `os.exit()` 0 => -ERR user_script:1: Script attempted to access nonexistent global...
        SCRIPT LOAD `return +` => -ERR Error compiling script...
        EVALSHA 0123 0 => -NOSCRIPT...
    "#;
    check_all(&mut cluster[0].connect(), lines);
    let pipeline = format!("SET n 1\n{}GET n\n", format!("EVAL \"{INCREMENT}\" 1 n\n").repeat(2));
    let replies = read_until_closed(send_raw(&cluster[0], pipeline.repeat(20) + "QUIT\n"));
    assert_eq!(replies.replace("\r\n", " "), "+OK :2 :3 $1 3 ".repeat(20) + "+OK ");
}

#[test]
fn hundred_clients_increment_one_key_by_script_beside_plain_writes() {
    let cluster = Cluster::start(3, &[]);
    let sha = call(&mut cluster[0].connect(), &format!("SCRIPT LOAD `{INCREMENT}`"));
    let run = |client: usize| {
        let mut connection = cluster[client % 3].connect();
        let (line, count) =
            if client < 100 { (format!("EVALSHA {sha} 1 n"), 10) } else { ("INCR n".into(), 100) };
        // A debug build can be so slow that the shard sheds load. The sums show that a rejected
        // command had no effect. A release build must reject nothing.
        let mut increment = move || match call(&mut connection, &line) {
            reply if !is_release_build() && reply.contains(OVERLOADED) => Err(reply),
            reply => Ok(reply),
        };
        thread::spawn(move || Vec::from_iter((0..count).map(|_| wait_for("a sum", &mut increment))))
    };
    let clients = Vec::from_iter((0..103).map(run));
    let replies = clients.into_iter().flat_map(|it| it.join().unwrap());
    let mut sums: Vec<u32> = replies.map(|it| it[1..].parse().expect(&it)).collect();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=1300));
}

#[test]
#[ignore = "slow"]
fn hostile_scripts_end_and_leave_replicas_equal() {
    let cluster = Cluster::start(3, &[]);
    let connection = &mut cluster[0].connect();
    let exceeding_limits = [
        "while true do pcall(function() while true do end end) end",
        "string.find(('a'):rep(99), ('a*'):rep(40) .. 'b')",
        "string.find(('a'):rep(1e6), ('a?'):rep(1e6) .. 'b')",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} for i = 1, 30 do t = {t, t} end return t",
        "local t = ('x'):rep(1e5) for i = 1, 30 do t = {t, t} end cjson.encode(t)",
        "for i = 1, 1e9 do redis.pcall('setrange', '{k}' .. i, 4e6, 'x') end",
    ];
    for script in exceeding_limits {
        check(
            connection,
            &format!("EVAL `redis.call('set', 'k', 1) {script}` 1 k"),
            "-ERR the ...",
        );
        cluster.check_key_count(0);
    }
    let lines = "
        EVAL `local function f() return 1 + f() end f()` 0 => -ERR user_script:1: stack overflow...
        EVAL `return select(2, loadstring(string.dump(function() end)))` 0 => attempt to load a binary chunk
        EVAL \x1bLua 0 => -ERR Error compiling script (new function): attempt to load a binary chunk
        EVAL `local t = {} t[1] = t return t` 0 => [[[[[[[[...
        EVAL `for k in pairs({[{}]=1, [{}]=2}) do redis.call('append', 'k', tostring(k) .. math.random()) end` 0 => nil
        GET k => table: ...
    ";
    check_all(connection, lines);
    let cli = CliService::new(&cluster.admin_runtime);
    let nodes = block_on(cli.list_groups(&cluster[0].raft.parse().unwrap())).unwrap();
    assert_eq!(nodes.len(), 9);
    for status in nodes.into_iter().map(|it| it.status) {
        let check = wait_for("hashes", || block_on(cli.check_hash(&status.group, &status.conf)));
        assert!(check.is_consistent() && check.members.len() == 3, "{check:?}");
    }
}

#[test]
fn short_script_overtakes_queue_of_endless_ones() {
    let cluster = Cluster::start(1, &[]);
    let endless = "EVAL 'while true do end' 1 k\n".repeat(30);
    let mut hostile = send_raw(&cluster[0], format!("PING\n{endless}"));
    std::io::Read::read_exact(&mut hostile, &mut [0; 7]).unwrap();
    let connection = &mut cluster[0].connect();
    check_all(connection, &format!("INCR k => :1\nEVAL `{INCREMENT}` 1 k => :2"));
    let (mut replies, _) = (Vec::new(), hostile.set_nonblocking(true));
    drop(std::io::Read::read_to_end(&mut hostile, &mut replies));
    assert!(replies.iter().filter(|it| **it == b'\n').count() < 9);
}

#[test]
fn paused_holder_is_fenced_out_after_failover() {
    let readme = include_str!("../README.md");
    let script = readme.split_once("ACQUIRE='").unwrap().1.split_once('\'').unwrap().0;
    let acquire = |ms| format!("EVAL `{script}` 2 lock token {ms}");
    let mut cluster = Cluster::new(3, 1, &[]);
    cluster.start_all();
    let leader = cluster.wait_until_balanced().groups[1].leader.clone().unwrap();
    let leader = cluster.index_of(&leader.to_string());
    let [paused, next] = &mut [1, 2].map(|it| cluster[(leader + it) % 3].connect());
    let write = |token: &str| {
        let script = "if ARGV[1] + 0 < (redis.call('get', 'report') or 0) + 0 then return false end \
            return redis.call('set', 'report', ARGV[1])";
        format!("EVAL `{script}` 0 {token}")
    };

    let first = call(paused, &acquire(600_000)).replace(':', "");
    check(next, &acquire(600_000), "nil");
    check(paused, &write(&first), "OK");
    // A restore can set the counter back.
    check(paused, "SET token 0", "OK");
    let renew = format!("SET lock {first} IFEQ {first} PX 500");
    check(paused, &renew, "OK");
    cluster[leader].kill();
    wait_until("the lock to expire", || call(next, &acquire(600_000)).starts_with(':'));
    let second = call(next, "GET lock");
    check(next, &write(&second), "OK");
    check(paused, &write(&first), "nil");
    check(paused, &renew, "nil");
    check(paused, &format!("DELIFEQ lock {first}"), ":0");
    check(paused, "MGET lock report", &format!("[{second} {second}]"));
}
