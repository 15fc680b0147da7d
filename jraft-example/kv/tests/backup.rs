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
    let script = "
        DBSIZE => :38
        PEXPIRETIME a => :9000000000123
        TTL b => :99??
        GET b => 2
        TTL {a}0 => :-1
        GETRANGE {a}large5 599998 -1 => \0x";
    check_all(connection, script);
}
