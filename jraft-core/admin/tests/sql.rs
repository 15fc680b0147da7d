//! Runs `jraft-admin sql` against a member that uses TLS.

use std::path::Path;

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, StoredHandle, block_on};
use jraft_db::sqlite::{Sqlite, Transaction, rusqlite};
use jraft_test_support::files::{UTF8_BOM, utf16_with_bom};
use jraft_test_support::logs::Messages;
use jraft_test_support::process;
use jraft_tests::tls::{Certificates, runtime_in};
use jraft_tests::world::World;
use serde_json::{Value, json};

use crate::admin_command;

/// Starts the group `notes` with one member, which has its data below `dir`. Returns its address
/// too, once it has applied a command.
pub(crate) fn start_notes(
    world: &World,
    dir: &Path,
) -> (String, RaftGroupService<StoredHandle<Notes>>) {
    let [me] = world.addresses();
    let builder = RaftGroupService::builder("notes", &*me).initial_conf(&*me);
    let builder = builder.data_dir(dir.join("data")).runtime(&world.runtime().build().unwrap());
    let member = block_on(builder.start_stored(Notes)).unwrap();
    block_on(member.handle().propose(())).unwrap();
    (me, member)
}

pub(crate) struct Notes;

impl StoredApp for Notes {
    type Store = Sqlite;
    type Command = ();
    type Reply = ();

    fn migrate(&self, db: &Transaction, _: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE notes(id INTEGER PRIMARY KEY, text)")?)
    }

    fn apply(&self, _: &Transaction, _: &ApplyContext, (): ()) -> Result<(), ApplyError> {
        Ok(())
    }
}

#[test]
fn only_admin_runs_sql_and_writes_only_with_flag() {
    let world = World::with_tcp();
    let certificates = Certificates::default();
    let dir = tempfile::tempdir().unwrap();
    let [me] = world.addresses();
    let files = certificates.issue("member").members(["member"]).admins(["operator"]);
    drop(certificates.issue("operator"));
    let builder = RaftGroupService::builder("notes", &*me).initial_conf(&*me).data_dir(dir.path());
    let log = Messages::default();
    let builder = builder.runtime(&runtime_in(&world, files)).logger(log.logger());
    let member = block_on(builder.start_stored(Notes)).unwrap();
    block_on(member.handle().propose(())).unwrap();

    let run = |name: &str, arguments: &[&str]| {
        let mut command = admin_command();
        command.current_dir(certificates.path(name)).args([&me, "-g", "notes"]).args(arguments);
        command.args(["--cert", "own.pem", "--key", "own.key", "--ca", "ca.pem"]);
        let output = process::run(&mut command);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    };
    let insert = "INSERT INTO notes VALUES(9, 'a' || char(10, 27)), (10, x'00ff'), (11, NULL)";
    for (name, arguments, expected) in [
        ("member", &["sql", "SELECT 1"][..], "only admins"),
        ("member", &["sql", "--write", insert], "only admins"),
        ("operator", &["sql", insert], "needs `--write`"),
        ("operator", &["sql", " "], "there is no SQL"),
        ("operator", &["sql", "-- a comment\n", "--write"], "has no statement"),
        ("operator", &["sql", ".tables"], "FROM sqlite_schema"),
    ] {
        let (exit, text) = run(name, arguments);
        assert!(exit == 1 && text.contains(expected), "{arguments:?}: {exit} {text}");
    }

    assert_eq!(run("operator", &["sql", "--wrte"]).0, 2);

    let script = dir.path().join("script.sql");
    std::fs::write(&script, insert).unwrap();
    let write = run("operator", &["sql", "--write", "--file", script.to_str().unwrap()]);
    assert_eq!(write, (0, "changed 3 rows\n".to_owned()));

    log.wait_for("has changed 3 rows");
    let audit = log.containing("writes with SQL").pop().unwrap();
    assert!(audit.starts_with("127.0.0.1 (") && audit.contains("operator"), "{audit}");

    let table = "id  text\n 9  a\\n\\u{1b}\n10  x'00ff'\n11  NULL\n(3 rows)\n";
    assert_eq!(run("operator", &["sql", "SELECT * FROM notes"]), (0, table.to_owned()));
    let (_, text) = run("operator", &["sql", "--json", "SELECT * FROM notes"]);
    let rows = json!([[9, "a\n\u{1b}"], [10, { "hex": "00ff" }], [11, null]]);
    let expected = json!({ "changes": 0, "tables": [{ "columns": ["id", "text"], "rows": rows }] });
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), expected);

    let (_, status) = run("operator", &["status"]);
    assert!(status.contains(&format!("SQLite {}", rusqlite::version())), "{status}");
    block_on(member.shutdown()).unwrap();
}

#[test]
fn script_gives_the_same_result_however_it_was_saved() {
    let world = World::with_tcp();
    let dir = tempfile::tempdir().unwrap();
    let [me] = world.addresses();
    let builder = RaftGroupService::builder("notes", &*me).initial_conf(&*me).data_dir(dir.path());
    let runtime = world.runtime().build().unwrap();
    let member = block_on(builder.runtime(&runtime).start_stored(Notes)).unwrap();
    block_on(member.handle().propose(())).unwrap();

    let file = dir.path().join("my script.sql");
    let run = |bytes: &[u8], source: &str| {
        std::fs::write(&file, bytes).unwrap();
        let mut command = admin_command();
        command.args([&me, "-g", "notes", "sql", "--write", "--file", source]).current_dir(&dir);
        let output = command.stdin(std::fs::File::open(&file).unwrap()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let script = "-- A comment\nSELECT 'Zoë\n' AS name;\n";
    let windows = script.replace('\n', "\r\n");
    let latin1: Vec<u8> = script.chars().map(|character| character as u8).collect();
    for source in ["my script.sql", "-"] {
        for bytes in [[UTF8_BOM, windows.as_bytes()].concat(), utf16_with_bom(&windows)] {
            assert_eq!(run(&bytes, source), "name\nZoë\\n\n(1 row)\n\nchanged 0 rows\n");
        }
    }
    for (bytes, expected) in [
        (&latin1[..], "line 2 is not valid UTF-8"),
        (&utf16_with_bom(script)[..9], "not valid UTF-16LE"),
        (&utf16_with_bom("SELECT 1")[2..], "UTF-16 without a byte order mark"),
        (b"SELECT 1; -- A comment\rSELECT 2;\r", "line 1 has a carriage return"),
        ("é".repeat(500_001).as_bytes(), "load.sqlite < 'my script.sql'"),
        ("€".repeat(2 << 20).as_bytes(), "sqlite-to-backup"),
        (&utf16_with_bom(&"a".repeat(1_000_001)), "iconv"),
    ] {
        let text = run(bytes, "my script.sql");
        assert!(text.starts_with("rejected") && text.contains(expected), "{expected}: {text}");
    }
    block_on(member.shutdown()).unwrap();
}

#[test]
fn dry_run_counts_the_rows_of_each_statement_and_changes_nothing() {
    let world = World::with_tcp();
    let dir = tempfile::tempdir().unwrap();
    let (me, member) = start_notes(&world, dir.path());
    let run = |arguments: &[&str]| {
        let output =
            process::run(admin_command().args([&me, "-g", "notes", "sql"]).args(arguments));
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let dry_run = |script: &str| run(&["--write", "--dry-run", script]);
    let setup = "INSERT INTO notes VALUES(1, 'a'), (2, 'b');
                 CREATE TABLE tags(note REFERENCES notes DEFERRABLE INITIALLY DEFERRED)";
    assert_eq!(run(&["--write", setup]), "changed 2 rows\n");

    let script = "INSERT INTO notes VALUES(3, 'c'); CREATE TABLE other(a);
                  DELETE\n FROM notes WHERE id > 1; SELECT count(*) AS n FROM notes";
    let expected = "n\n1\n(1 row)\n\nNUMBER  ROWS  STATEMENT\n     \
                    1     1  INSERT INTO notes VALUES(3, 'c');\n     \
                    3     2  DELETE FROM notes WHERE id > 1;\n\n\
                    would change 3 rows; nothing changed\n";
    assert_eq!([dry_run(script), dry_run(script)], [expected; 2]);
    let many = dry_run(&"INSERT INTO notes(text) VALUES('a');".repeat(2000));
    assert!(many.contains("1800  (the later statements)\n\nwould change 2000 rows"), "{many}");
    assert!(dry_run("INSERT INTO tags VALUES(9)").contains("FOREIGN KEY"));
    let cascades =
        "CREATE TABLE links(a REFERENCES notes ON DELETE CASCADE, b PRIMARY KEY) WITHOUT ROWID;
        CREATE TABLE views(note REFERENCES notes ON DELETE SET NULL);
        CREATE VIRTUAL TABLE words USING fts5(text); INSERT INTO words VALUES('a'), ('b');
        INSERT INTO links VALUES(1, 1), (1, 2), (2, 3); INSERT INTO views VALUES(1), (2);
        DELETE FROM notes WHERE id = 1; DELETE FROM notes RETURNING id";
    let table = dry_run(cascades);
    for line in ["5     3         0  INS", "7     1         3  DEL", "8     1         2  DEL"] {
        assert!(table.contains(line), "{table}");
    }
    assert!(table.contains(" through foreign keys, triggers or virtual tables;"), "{table}");
    assert!(run(&["--dry-run", "DELETE FROM notes"]).contains("--write"));

    assert_eq!(run(&["SELECT group_concat(id) AS ids FROM notes"]), "ids\n1,2\n(1 row)\n");
    assert!(run(&["--write", script]).ends_with("changed 3 rows\n"));
    assert_eq!(run(&["SELECT group_concat(id) AS ids FROM notes"]), "ids\n1\n(1 row)\n");
    block_on(member.shutdown()).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn commands_in_the_error_of_a_large_script_run_it_in_parts() {
    let world = World::with_tcp();
    let dir = tempfile::tempdir().unwrap();
    let (me, member) = start_notes(&world, dir.path());
    let sql = || {
        let mut command = admin_command();
        command.args([&me, "-g", "notes", "sql"]);
        command
    };
    let file = dir.path().join("ann's rows.sql");
    let insert = format!("INSERT INTO notes(text) VALUES('{}');\n", "é".repeat(400));
    std::fs::write(&file, insert.repeat(3000)).unwrap();

    let error = process::run(sql().args(["--write", "--file"]).arg(&file)).stderr;
    let error = String::from_utf8(error).unwrap();
    let commands = error.split("\n\n").find(|part| part.contains("split -C")).unwrap();
    let commands = commands.replace("jraft-admin", env!("CARGO_BIN_EXE_jraft-admin"));
    let mut shell = std::process::Command::new("sh");
    let output = process::run(shell.env("TMPDIR", dir.path()).args(["-c", &commands]));
    assert!(output.status.success(), "{output:?}");
    let count = process::run(sql().arg("SELECT count(*) AS n FROM notes")).stdout;
    assert_eq!(String::from_utf8(count).unwrap(), "   n\n3000\n(1 row)\n");
    block_on(member.shutdown()).unwrap();
}
