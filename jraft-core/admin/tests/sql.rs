//! Runs `jraft-admin sql` against a member that uses TLS.

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, block_on};
use jraft_db::sqlite::{Sqlite, Transaction, rusqlite};
use jraft_test_support::process;
use jraft_tests::tls::{Certificates, runtime_in};
use jraft_tests::world::World;
use serde_json::{Value, json};

use crate::admin_command;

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
    let member = block_on(builder.runtime(&runtime_in(&world, files)).start_stored(Notes)).unwrap();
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
