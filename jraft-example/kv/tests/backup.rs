//! `backup` and `serve --restore`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use crate::support::client::{call, check, check_all};
use crate::support::{Cluster, Machine, wait_until};

/// Starts one machine with two shards. The key `b` belongs to the first, and `a` to the second.
fn start_source() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::new(1, 2, &[]);
    cluster.start_all();
    let dir = cluster.dir.path().join("backup");
    (cluster, dir)
}

fn save(cluster: &Cluster, dir: &Path) {
    let output = cluster.admin(&["backup", dir.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
}

/// Prepares a cluster with three shards that restores `dir`.
fn restoring(dir: &Path) -> Cluster {
    let mut cluster = Cluster::new(1, 3, &[]);
    cluster[0].add_args(&["--restore", dir.to_str().unwrap()]);
    cluster
}

#[track_caller]
fn assert_start_fails(machine: &mut Machine, expected: &str) {
    machine.spawn();
    assert!(!machine.wait_for_exit().success());
    let log = machine.log();
    assert!(log.lines().rfind(|it| it.starts_with("error")).unwrap().contains(expected), "{log}");
}

#[test]
fn backup_under_load_is_consistent_per_shard_and_restores_with_other_shards() {
    let (source, dir) = start_source();
    let connection = &mut source[0].connect();
    check_all(connection, "SET a 1 PXAT 9000000000123 => OK\nSET b 2 EX 9999 => OK");
    // These divide the shard into several pages, among which the small keys are scattered.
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
        let output = source.admin(&["backup", dir.to_str().unwrap()]);
        is_done.store(true, SeqCst);
        assert!(output.stdout.starts_with(b"saved 38 keys"), "{output:?}");
        first..=version.load(SeqCst) + 1
    });
    let output = source.admin(&["backup", dir.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not empty"), "{output:?}");

    let mut target = restoring(&dir);
    target.start_all();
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

#[test]
fn damaged_backup_is_rejected_before_a_cluster_exists() {
    let (source, dir) = start_source();
    check_all(&mut source[0].connect(), "SET a 1 => OK\nSET b 2 => OK");
    save(&source, &dir);
    let mut target = restoring(&dir);
    let manifest = fs::read_to_string(dir.join("manifest.json")).unwrap();
    let edited = |from, to| Some(manifest.replace(from, to).into_bytes());
    let records = fs::read(dir.join("shard01.msgpack")).unwrap();
    let flipped = records.iter().map(|byte| if *byte == b'1' { b'3' } else { *byte }).collect();
    for (name, content, expected) in [
        ("manifest.json", None, "is not a complete backup"),
        ("manifest.json", Some(manifest[..40].into()), "is not a complete backup"),
        ("manifest.json", edited(r#""format": 1"#, r#""format": 2"#), "unknown format 2"),
        ("manifest.json", edited(r#""keys": 1"#, r#""keys": 0"#), "shard00.msgpack is corrupt"),
        ("shard01.msgpack", None, "shard01.msgpack"),
        ("shard01.msgpack", Some(Vec::new()), "shard01.msgpack is corrupt"),
        ("shard01.msgpack", Some(flipped), "shard01.msgpack is corrupt"),
    ] {
        let path = dir.join(name);
        let original = fs::read(&path).unwrap();
        content.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
        assert_start_fails(&mut target[0], expected);
        assert!(!target[0].data.join("placement.json").exists());
        fs::write(path, original).unwrap();
    }
    target.start_all();
    check_all(&mut target[0].connect(), "GET a => 1\nGET b => 2");
}

/// Replaces `path` with a named pipe, so that a reader blocks until the test writes to it.
fn replace_with_pipe(path: &Path) {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

fn wait_for_reader(pipe: &Path) -> File {
    let pipe = pipe.to_owned();
    let opening = thread::spawn(move || File::options().write(true).open(pipe).unwrap());
    wait_until("a reader of the pipe", || opening.is_finished());
    opening.join().unwrap()
}

#[test]
fn interrupted_restore_resumes_and_finished_restore_is_not_repeated() {
    let (source, dir) = start_source();
    check_all(&mut source[0].connect(), "SET a 1 => OK\nSET b 2 => OK");
    save(&source, &dir);
    let (mut target, last_file) = (restoring(&dir), dir.join("shard01.msgpack"));
    let records = fs::read(&last_file).unwrap();
    replace_with_pipe(&last_file);
    target[0].spawn();
    // The backup is verified before the bootstrap and before the restore.
    for _ in 0..2 {
        let mut pipe = wait_for_reader(&last_file);
        replace_with_pipe(&last_file);
        pipe.write_all(&records).unwrap();
    }
    let _blocked = wait_for_reader(&last_file);
    check(&mut target[0].connect(), "GET b", "-LOADING...");
    let output = target.admin(&["backup", dir.with_extension("2").to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("still restoring"), "{output:?}");
    target[0].kill();
    fs::remove_file(&last_file).unwrap();
    fs::write(&last_file, records).unwrap();

    let args = target[0].args.clone();
    target[0].args.truncate(args.len() - 2);
    assert_start_fails(&mut target[0], "start again with the same --restore");
    target[0].args = args;
    let outdated_placement = fs::read(target[0].data.join("placement.json")).unwrap();
    target[0].start();
    check_all(&mut target[0].connect(), "GETSET a newer => 1\nGETDEL b => 2");

    // The machine's copy of the placement may still say that it is restoring.
    target[0].kill();
    fs::write(target[0].data.join("placement.json"), outdated_placement).unwrap();
    target[0].start();
    check_all(&mut target[0].connect(), "GET a => newer\nGET b => nil");
}
