//! A migration has the result that it has on plain SQLite, or fails and says why.

use jraft_core::store::{CallKind, Store};
use jraft_db::sqlite::rusqlite::Connection;

use super::{Member, NUMBERS, call, text, writes};
use crate::support::assert_contains;

const SCHEMA: &str = "
    CREATE TABLE p(a PRIMARY KEY); INSERT INTO p VALUES(1), (2);
    CREATE TABLE c(a REFERENCES p ON DELETE CASCADE); INSERT INTO c SELECT a FROM p;";
const REBUILD: &str = "
    CREATE TABLE n(a INT PRIMARY KEY); INSERT INTO n SELECT a FROM p;
    DROP TABLE p; ALTER TABLE n RENAME TO p;";
/// Describes the schema, the rows and the settings.
const STATE: &str = "SELECT format('%s|%s|%s|%s',
    (SELECT group_concat(sql, ';' ORDER BY name) FROM sqlite_schema
        WHERE name NOT GLOB 'jraft_*' AND name NOT GLOB 'sqlite_*'),
    (SELECT group_concat(a) FROM p), (SELECT group_concat(a) FROM c),
    (SELECT user_version FROM pragma_user_version))";

#[test]
fn scripts_have_result_of_plain_sqlite() {
    for script in [
        REBUILD,
        &format!("PRAGMA foreign_keys=OFF; BEGIN; {REBUILD} COMMIT; PRAGMA foreign_keys=ON;"),
        &format!("BEGIN TRANSACTION; PRAGMA foreign_keys = 1; {REBUILD} END TRANSACTION"),
        r#"CREATE INDEX i ON c("a" + 1) WHERE "a" > 1; ALTER TABLE c ADD k"#,
        "PRAGMA foreign_keys = 'on'; DELETE FROM p WHERE a = 1",
        "PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; PRAGMA defer_foreign_keys = ON;
         INSERT INTO c VALUES(3); INSERT INTO p VALUES(3); PRAGMA foreign_key_check; COMMIT",
        "PRAGMA legacy_alter_table = ON; ALTER TABLE p RENAME TO old;
         CREATE TABLE p(a PRIMARY KEY, b); INSERT INTO p SELECT a, 0 FROM old; DROP TABLE old",
        "CREATE TEMPORARY TABLE saved AS SELECT a + 5 AS a FROM p; CREATE INDEX i ON saved(a);
         INSERT INTO p SELECT a FROM saved",
        "BEGIN; INSERT INTO p VALUES(3); SAVEPOINT \"One\"; INSERT INTO p VALUES(4); SAVEPOINT two;
         ROLLBACK TO one; INSERT INTO p VALUES(5); ROLLBACK TO SAVEPOINT one; RELEASE one; COMMIT;
         BEGIN; DELETE FROM c; ROLLBACK",
        "\u{feff}-- deploy or rollback; it's fine\n/* COMMIT; */ ;; INSERT INTO p VALUES('a;''--');
         CREATE TRIGGER [t;] AFTER INSERT ON p BEGIN
            INSERT INTO c VALUES(CASE WHEN 1 THEN new.a END); SELECT 'END;';
         END; INSERT INTO p VALUES(3) -- the end",
        "PRAGMA journal_mode = WAL; PRAGMA cache_size = -2000; PRAGMA main.user_version = 12;
         VACUUM; ANALYZE; REINDEX; PRAGMA optimize",
    ] {
        let plain = Connection::open_in_memory().unwrap();
        plain.execute_batch(&format!("PRAGMA foreign_keys = OFF; {SCHEMA}")).unwrap();
        plain.execute_batch(script).expect(script);

        let leader = Member::new();
        let recordings = [SCHEMA, script].map(|sql| leader.migrate(sql).expect(sql));
        let follower = Member::new();
        follower.replay(&recordings);
        let restored = leader.copy();
        for member in [leader, follower, restored] {
            assert_eq!(member.text(STATE), text(&plain, STATE), "{script}");
        }
    }
}

#[test]
fn script_may_end_transaction_of_its_tool() {
    let member = Member::with_schema(SCHEMA);
    member.migrate("COMMIT; PRAGMA foreign_keys = ON; BEGIN; DELETE FROM p WHERE a = 1").unwrap();
    assert_eq!(member.text("SELECT group_concat(a) FROM c"), "2");
}

#[test]
fn backfill_with_random_values_is_replayed() {
    let leader = Member::with_schema(SCHEMA);
    let follower = leader.copy();
    let backfill = "ALTER TABLE p ADD COLUMN id; UPDATE p SET id = hex(randomblob(16))";
    follower.replay(&[leader.migrate(backfill).unwrap()]);
    assert!(follower.export() == leader.export());
    assert_eq!(follower.text("SELECT count(DISTINCT id) FROM p"), "2");
}

#[test]
fn failed_migration_says_why_and_changes_nothing() {
    let member = Member::with_schema(SCHEMA);
    let before = member.export();
    for (reason, script) in [
        ("table c violates", "DELETE FROM p"),
        ("no such table", "BEGIN; DELETE FROM c; COMMIT; PRAGMA user_version = 1; DROP TABLE x"),
        ("within a transaction", "BEGIN; BEGIN"),
        ("no such savepoint", "RELEASE jraft_inner"),
        ("malformed JSON", "ALTER TABLE p ADD COLUMN k AS (json_extract('{' || a, '$.k'))"),
        (
            "single quotes",
            r#"CREATE INDEX i ON c(a) WHERE a != "k"; ALTER TABLE c ADD k DEFAULT 1"#,
        ),
        ("PRAGMA", "PRAGMA writable_schema = ON"),
        ("AUTOINCREMENT", "CREATE TEMP TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT)"),
        ("virtual", "CREATE VIRTUAL TABLE t USING fts4(a)"),
    ] {
        assert_contains(member.migrate(script).expect_err(script), reason);
        assert!(member.export() == before, "{script}");
    }
    assert_contains(member.execute("INSERT INTO c VALUES(9)").unwrap_err(), "FOREIGN KEY");
}

#[test]
fn migration_leaves_nothing_on_connection() {
    let script = "
        CREATE TABLE t(a CHECK(a > 0)); CREATE TEMP TABLE c(a);
        CREATE TEMP TRIGGER block BEFORE INSERT ON t BEGIN SELECT RAISE(IGNORE); END;
        PRAGMA ignore_check_constraints = ON; PRAGMA defer_foreign_keys = ON";
    let leader = Member::with_schema(SCHEMA);
    let follower = leader.copy();
    follower.replay(&[leader.migrate(script).unwrap()]);
    for member in [leader, follower] {
        assert_contains(member.execute("INSERT INTO t VALUES(0)").unwrap_err(), "CHECK");
        assert_contains(member.execute("INSERT INTO c VALUES(9)").unwrap_err(), "FOREIGN KEY");
    }
}

#[test]
fn next_migration_of_same_entry_sees_no_temporary_table() {
    let member = Member::new();
    let db = member.store.begin().unwrap();
    let migration = call(CallKind::Migration);
    for _ in 0..2 {
        let script = "CREATE TEMP TABLE saved(a)";
        writes(member.record(&db, &migration, |db| Ok(db.execute_batch(script)?))).unwrap();
    }
}

#[test]
fn large_migration_does_not_keep_its_pages_in_memory() {
    let member = Member::new();
    let script = format!("CREATE TABLE t AS {NUMBERS} SELECT zeroblob(100000) FROM n LIMIT 200");
    let db = member.store.begin().unwrap();
    let migration = call(CallKind::Migration);
    writes(member.record(&db, &migration, |db| Ok(db.execute_batch(&script)?))).unwrap();
    assert!(member.wal_bytes() > 10_000_000);
}
