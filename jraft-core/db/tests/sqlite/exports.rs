//! Exports, imports, and the files of the store.

use std::fs;

use jraft_core::store::Store;
use jraft_db::sqlite::Sqlite;
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::{self, Connection};

use super::{Member, NUMBERS, location};
use crate::support::assert_contains;

#[test]
fn imported_database_continues_like_original() {
    let schema = r#"
        CREATE TABLE "a ""b"(rowid TEXT, parent REFERENCES z(id), twice AS (parent * 2) STORED);
        CREATE TABLE z(id INTEGER PRIMARY KEY AUTOINCREMENT, value);
        CREATE TRIGGER copy AFTER INSERT ON z BEGIN INSERT INTO "a ""b" VALUES('r', new.id); END;
        CREATE TABLE old(a TEXT, b INT, PRIMARY KEY(b, a)) STRICT, WITHOUT ROWID;
        CREATE INDEX days ON old(date(b, 'unixepoch'));
        ALTER TABLE old RENAME TO pairs;
        INSERT INTO pairs VALUES('x', 2), ('y', 1);
        ALTER TABLE pairs ADD COLUMN c INT NOT NULL DEFAULT 7 CHECK(c > 0);
        CREATE VIEW everything AS SELECT oid || ':' || twice AS line FROM "a ""b"
            UNION ALL SELECT id || typeof(value) || hex(value) FROM z
            UNION ALL SELECT a || b || c FROM pairs
            UNION ALL SELECT application_id FROM pragma_application_id;
        INSERT INTO z(value) VALUES(NULL), (0.1), (x'00'), (CAST(x'ff' AS TEXT)), (''), (x''), (7);
        DELETE FROM "a ""b" WHERE parent IN (1, 7);
        DELETE FROM z WHERE id = 7;
        PRAGMA application_id = -5;"#;
    for script in [schema, &format!("{schema} DELETE FROM sqlite_sequence")] {
        let original = Member::with_schema(script);
        let copy = original.copy();
        assert_eq!(original.export(), copy.export());
        let [original, copy] = [original, copy].map(|member| {
            member.execute("INSERT INTO z(value) VALUES(1)").unwrap();
            (member.text("SELECT group_concat(line) FROM everything"), member.export())
        });
        assert_eq!(original, copy);
    }
}

#[test]
fn import_keeps_end_of_definition() {
    for end in ["\n;", " -- comment\n;", " -- comment;;", " /* comment */ "] {
        let original = Member::with_schema("CREATE TABLE t(a)");
        for definition in
            ["INDEX i ON t(a)", "VIEW v AS SELECT 1", "TABLE u(a PRIMARY KEY) WITHOUT ROWID"]
        {
            original.migrate(&format!("CREATE {definition}{end}")).unwrap();
        }
        assert_eq!(original.export(), original.copy().export(), "{end:?}");
    }
}

#[test]
fn every_connection_has_functions_of_application() {
    fn prepare(db: &Connection) -> rusqlite::Result<()> {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        db.create_scalar_function("half", 1, flags, |call| Ok(call.get::<i64>(0)? / 2))
    }
    let original = Member::prepared(prepare);
    let schema = "CREATE TABLE t(a); CREATE INDEX i ON t(half(a)); INSERT INTO t VALUES(4)";
    original.migrate(schema).unwrap();

    let copy = Member::prepared(prepare);
    copy.store.clear().unwrap();
    copy.store.import(&mut original.export().as_slice()).unwrap();
    copy.execute("INSERT INTO t VALUES(5)").unwrap();
    assert_eq!(copy.text("SELECT count(*) FROM t WHERE half(a) = 2"), "2");
    Sqlite::verify(&copy.store.view().unwrap()).unwrap();
}

#[test]
fn file_of_other_program_is_refused_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let path = location(&dir).dir().unwrap().join("state.sqlite");
    Connection::open(&path).unwrap().execute_batch("CREATE TABLE mine(a)").unwrap();
    let before = fs::read(&path).unwrap();
    assert_contains(Sqlite::open(&location(&dir)).unwrap_err(), "jraft_db::sqlite::file_to_backup");
    assert!(fs::read(&path).unwrap() == before);
}

#[test]
fn import_writes_pages_of_indexes_once() {
    let original = Member::with_schema(&format!(
        "CREATE TABLE t AS {NUMBERS} SELECT randomblob(200) AS a FROM n LIMIT 8000;
         CREATE INDEX first ON t(a); CREATE INDEX second ON t(substr(a, 9))"
    ));
    let export = original.export();
    let copy = Member::new();
    let Some(before) = bytes_written_by_thread() else { return };
    copy.store.import(&mut export.as_slice()).unwrap();
    let written = bytes_written_by_thread().unwrap() - before;
    let file_bytes = copy.file("state.sqlite").metadata().unwrap().len();
    assert!(written < file_bytes * 3 / 2, "wrote {written} bytes for a file of {file_bytes}");
}

/// Returns `None` if the kernel does not count them.
fn bytes_written_by_thread() -> Option<u64> {
    let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse().ok()
}
