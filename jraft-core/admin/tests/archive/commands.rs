//! Runs the commands of an archive in a directory, as an operator does.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use jraft_core::block_on;
use jraft_db::sqlite::rusqlite::Connection;
use jraft_test_support::process::{self, Process};
use jraft_tests::until;
use jraft_tests::world::World;
use serde_json::{Value, json};

use super::apps::Kind;
use super::site::{DAY, Site};
use crate::admin_command;
use crate::sql::start_notes;

const TIMEOUT: Duration = Duration::from_secs(120);

fn command_in(dir: &Path, words: &[&str]) -> Command {
    let mut command = admin_command();
    command.current_dir(dir).env("TMPDIR", dir).args(words);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
        command.env_remove(name);
    }
    command
}

/// Returns the exit status, and both streams.
fn run_in(dir: &Path, words: &[&str]) -> (i32, String) {
    let output = process::run(&mut command_in(dir, words));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn expect(dir: &Path, words: &[&str], status: i32, part: &str) -> String {
    let (actual, text) = run_in(dir, words);
    assert!(actual == status && text.contains(part), "{words:?}: {actual} {text}");
    text
}

fn json_of(dir: &Path, words: &[&str]) -> Value {
    serde_json::from_str(&run_in(dir, &[words, &["--json"]].concat()).1).unwrap()
}

#[test]
fn rows_of_a_wrong_delete_come_back() {
    let world = World::with_tcp();
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let (me, member) = start_notes(&world, dir);
    let write =
        |sql: &str, part| expect(dir, &[&me, "-g", "notes", "sql", "--write", sql], 0, part);

    let start =
        || Process::start(&mut command_in(dir, &[&me, "archive", "run", "a", "--keep", "1d"]));
    let archiver = start();
    until("it can be restored", TIMEOUT, || run_in(dir, &["archive", "status", "a"]).0 == 0);
    write("INSERT INTO notes VALUES(1, 'tea'), (2, 'milk'), (3, hex(randomblob(8)))", "3 rows");
    let rows = [&me, "-g", "notes", "sql", "SELECT * FROM notes WHERE id < 4"];
    let original = json_of(dir, &rows);
    write("DELETE\n  FROM notes WHERE id > 0", "changed 3 rows");
    write("INSERT INTO notes VALUES(4, 'later')", "changed 1 row");

    // The next archiver stores a segment at once, and removes what the killed one has left.
    drop(archiver);
    std::fs::write(dir.join("a/archive.json#1"), "").unwrap();
    let _archiver = start();
    let find = ["archive", "log", "a", "--contains", "delete from"];
    until("the DELETE is archived", TIMEOUT, || json_of(dir, &find)["total"] == 1);
    let names = || std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names().filter(|name| name.to_string_lossy().contains("-work-")).count(), 1);
    assert!(!dir.join("a/archive.json#1").exists());

    let index = json_of(dir, &find)["entries"][0]["index"].to_string();
    expect(
        dir,
        &find,
        0,
        &format!("{index}     3  DELETE FROM notes WHERE id > 0\n(1 command from"),
    );
    expect(dir, &["archive", "log", "a", "--limit", "1"], 0, "'later')\n(1 of 3 commands");
    expect(
        dir,
        &["archive", "extract", "a", "before", "--before", &index],
        0,
        "extracted group notes",
    );
    expect(dir, &["copy-backup", "before", "copy"], 0, "copied group notes");
    expect(dir, &["backup-to-sqlite", "copy", "before.sqlite"], 0, "application version 1");
    let db = Connection::open(dir.join("before.sqlite")).unwrap();
    let inserts =
        "SELECT group_concat(format('INSERT INTO notes VALUES(%d, %Q);', id, text), '') FROM notes";
    write(&db.query_row::<String, _, _>(inserts, [], |row| row.get(0)).unwrap(), "changed 3 rows");
    assert_eq!(json_of(dir, &rows), original);

    check_refusals(dir, &me);
    block_on(member.shutdown()).unwrap();
}

fn check_refusals(dir: &Path, me: &str) {
    let status = json_of(dir, &["archive", "status", "a"]);
    assert_eq!(
        (&status["stale"], &status["bases"], &status["gaps"]),
        (&json!(false), &json!(1), &json!([]))
    );
    expect(dir, &["archive", "status", "a", "--max-age", "1ms"], 1, "Stale: ");
    expect(dir, &["archive", "extract", "a", "old", "--until", "1h ago"], 1, "begins later");
    expect(
        dir,
        &["archive", "extract", "a", "old", "--until", "2999-01-01 00:00Z"],
        1,
        "ends earlier",
    );
    expect(
        dir,
        &["archive", "log", "a", "--around", "2999-01-01 00:00Z"],
        1,
        "the archive ends at",
    );
    assert!(!dir.join("old").exists());
    expect(dir, &["archive", "extract", "a", "before"], 1, "is not empty");
    expect(dir, &["archive", "extract", "a", "new", "-g", "3"], 1, "does not fit");
    expect(dir, &["archive", "status", "before"], 1, "is not an archive");
    expect(dir, &["archive", "status", "absent"], 1, "absent");
    expect(dir, &[me, "archive", "run", "before", "--keep", "1d"], 1, "is not empty");
    for words in [
        &["copy-backup", "a", "new"][..],
        &["verify-backup", "a"],
        &["backup-to-sqlite", "a", "new"],
        &[me, "cluster", "restore", "a"],
    ] {
        expect(dir, words, 1, "archive extract");
    }
    expect(dir, &["copy-backup", "data", "new"], 1, "is not a complete backup");
    assert!(!dir.join("new").exists());
    expect(dir, &["archive", "extract", "a", "new", "--before", "09:14"], 2, "`--until`");
    expect(dir, &["archive", "log", "a", "--around", "2h ago"], 1, "the archive begins at");
    expect(dir, &["archive", "log", "a", "--contains", "drop"], 0, "within 15 s");
    std::fs::write(dir.join("before/jraft.log"), "").unwrap();
    expect(dir, &["copy-backup", "before", "new"], 1, "before/jraft.log");
    expect(dir, &["verify-backup", "new"], 1, "not a complete backup");
}

#[test]
fn log_shows_and_searches_the_text_in_a_binary_value() {
    let mut site = Site::new(Kind::Rows, 1);
    let archiver = site.start_archiver(DAY);
    site.write_for(1);
    site.stop_archiver(archiver);
    let dir = tempfile::tempdir().unwrap();
    site.bucket.save(dir.path());
    expect(dir.path(), &["archive", "log", "archive", "--contains", "ZOË"], 0, r"\x00zo\xc3\xab]");

    for name in site.bucket.names("/log/") {
        std::fs::write(dir.path().join(name), "").unwrap();
    }
    expect(dir.path(), &["archive", "log", "archive"], 1, "Commands may be missing");
}

#[test]
fn arguments_are_checked_before_anything_is_contacted() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    for keep in ["14", "6m", "-1d", "forever"] {
        expect(dir, &["a:1", "archive", "run", "a", &format!("--keep={keep}")], 2, "with a unit");
    }
    for url in ["s3://", "s3:///a", "s3://host:9000/bucket", "s3://key@bucket"] {
        expect(dir, &["archive", "status", url], 2, "expected s3://BUCKET/PREFIX");
    }
    for url in ["gs://bucket/a", "s3:/bucket", "-"] {
        expect(dir, &["verify-backup", url], 2, "expected a local path");
    }
    for time in ["2027-01-05 09:14", "2027-01-05T09:14:00", "2027-01-05", "2027-01-05 09:14 CET"] {
        expect(dir, &["archive", "log", "a", "--around", time], 2, "a zone");
    }
    for time in ["09:14", "10m", "ago", "2027-13-05T09:14:00Z", "1969-01-01T00:00:00Z"] {
        expect(dir, &["archive", "log", "a", "--around", time], 2, "expected a time such as");
    }
}

#[test]
fn time_means_the_same_however_it_is_typed() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("a/0000000000000001/log");
    std::fs::create_dir_all(&log).unwrap();
    std::fs::write(dir.path().join("a/archive.json"), r#"{"format":1,"group":"notes"}"#).unwrap();
    std::fs::write(log.join("0000000000000001-0000000000000001-1000-1000-00000000"), "").unwrap();
    for time in [
        "2027-01-05T09:14:00Z",
        "2027-01-05t09:14z",
        " 2027-01-05 09:14:00.000 UTC ",
        "2027-01-05 09:14 utc",
        "2027-01-05 10:14 +01:00",
        "2027-01-05 10:14:00+01",
        "2027-01-05T03:44-0530",
        "2027-01-04 23:14:00 -10:00",
    ] {
        let words = ["archive", "log", "a", "--within", "0s", "--around", time];
        expect(dir.path(), &words, 1, "before 2027-01-05T09:14:00.000Z");
    }
    for time in ["10m ago", "2 hours ago", "1h 30min AGO"] {
        expect(
            dir.path(),
            &["archive", "log", "a", "--around", time],
            1,
            "the archive ends at 1970",
        );
    }
}
