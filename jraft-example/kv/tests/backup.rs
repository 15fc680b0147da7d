//! Backup and restore.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use jraft_cluster::admin::RestoreOptions;
use jraft_core::block_on;

use crate::support::client::{call, check, check_all};
use crate::support::{Cluster, Machine, wait_until};

#[test]
fn backup_under_load_is_consistent_per_shard_and_keeps_expiry() {
    let mut source = Cluster::new(1, 2, &[]);
    source.start_all();
    let dir = source.dir.path().join("backup");
    let connection = &mut source[0].connect();
    check_all(connection, "SET a 1 PXAT 9000000000123 => OK\nSET b 2 EX 9999 => OK");
    // These divide the shard into several chunks, among which the small keys are scattered.
    for i in 0..6 {
        check(connection, &format!("SETRANGE {{a}}large{i} 599999 x"), ":600000");
    }
    let (version, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let keys = || (0..30).map(|i| format!(" {{a}}{i}"));
    let versions = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                let next = version.load(SeqCst) + 1;
                let pairs: String = keys().map(|key| format!("{key} {next}")).collect();
                check(connection, &format!("MSET{pairs}"), "OK");
                version.store(next, SeqCst);
            }
        });
        wait_until("a write", || version.load(SeqCst) > 0);
        let first = version.load(SeqCst);
        let result = block_on(source.admin().backup(&dir));
        is_done.store(true, SeqCst);
        result.unwrap();
        first..=version.load(SeqCst) + 1
    });

    let mut target = Cluster::new(3, 0, &[]);
    target.machines.iter_mut().for_each(Machine::spawn);
    block_on(target.admin().restore(dir, RestoreOptions::default())).unwrap();
    let connection = &mut target[0].connect();
    let saved = call(connection, "GET {a}0");
    assert!(versions.contains(&saved.parse().unwrap()), "{saved} is not in {versions:?}");
    keys().for_each(|key| check(connection, &format!("GET{key}"), &saved));
    target.check_key_count(38);
    let script = "
        PEXPIRETIME a => :9000000000123
        TTL b => :99??
        GET b => 2
        TTL {a}0 => :-1
        GETRANGE {a}large5 599998 -1 => \0x";
    check_all(connection, script);
}

#[test]
#[ignore = "starts three clusters"]
fn one_shard_becomes_four_and_then_sixteen() {
    let mut cluster = Cluster::new(1, 1, &[]);
    cluster.start_all();
    let connection = &mut cluster[0].connect();
    let strings: Vec<_> = (0..5000).map(|i| format!("s{i}")).collect();
    let pairs: String = strings.iter().map(|key| format!(" {key} {key}")).collect();
    check(connection, &format!("MSET{pairs}"), "OK");
    let hashes: Vec<_> = (0..50).map(|i| format!("h{i}")).collect();
    for key in &hashes {
        check(connection, &format!("HSET {key} field {key}"), ":1");
        check(connection, &format!("PEXPIREAT {key} 9000000000123"), ":1");
    }
    let sha = call(connection, "SCRIPT LOAD `return 7`");

    for shards in [4, 16] {
        let dir = cluster.dir.path().join("backup");
        block_on(cluster.admin().backup(&dir)).unwrap();
        let mut target = Cluster::new(4, 0, &[]);
        target.machines.iter_mut().for_each(Machine::spawn);
        let mut options = RestoreOptions::default();
        options.shards = Some(shards);
        assert_eq!(block_on(target.admin().restore(dir, options)).unwrap().shards, shards);
        cluster = target;
        cluster.wait_until_replicated();

        // Each key is in its own shard, and the count over all shards leaves no room for a copy.
        let connection = &mut cluster[0].connect();
        cluster.check_key_count(5050);
        for key in &strings {
            check(connection, &format!("GET {key}"), key);
        }
        for key in &hashes {
            check(connection, &format!("HGET {key} field"), key);
            check(connection, &format!("PEXPIRETIME {key}"), ":9000000000123");
        }
        check(connection, &format!("EVALSHA {sha} 0"), ":7");
    }
}
