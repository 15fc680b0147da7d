//! The store on SQLite.

use std::time::{Duration, Instant};

use jraft_core::store::{MetadataChange, Store};
use jraft_db::sqlite::{Connection, Sqlite, reject};

use crate::stores::{OnSqlite, fill};
use crate::support::{assert_contains, commit, create};

fn text(db: &Connection, sql: &str) -> String {
    db.query_row(sql, [], |row| row.get(0)).unwrap()
}

#[test]
fn refuses_statements_that_could_differ_between_members() {
    let (_dir, store) = create::<Sqlite>();
    let schema = "CREATE TABLE t(a DEFAULT CURRENT_TIMESTAMP, b DEFAULT (random()))";
    commit(&store, |db| db.attempt(|| db.execute_batch(schema)).unwrap().unwrap());
    store.maintain().unwrap();
    let db = store.begin().unwrap();
    for (reason, statements) in [
        ("random()", "SELECT RANDOM(); INSERT INTO t(a) VALUES(1)"),
        ("randomblob()", "SELECT randomblob(4)"),
        (
            "ApplyContext::time",
            "SELECT CURRENT_DATE; SELECT CURRENT_TIME; INSERT INTO t(b) VALUES(1)",
        ),
        (
            "current time",
            "SELECT date(); SELECT time('NOW'); SELECT datetime('n' || 'ow', '+1 day')",
        ),
        ("current time", "SELECT strftime('%s'); SELECT unixepoch('subsec')"),
        ("current time", "SELECT julianday(x'6e6f770041'); SELECT timediff('2020-01-01', 'now')"),
        ("time zone", "SELECT datetime(0, 'unixepoch', 'localtime'); SELECT time('12:00', 'utc')"),
        ("ATTACH", "ATTACH ':memory:' AS other"),
        (
            "transaction",
            "BEGIN IMMEDIATE; COMMIT; END; ROLLBACK; SAVEPOINT attempt; RELEASE attempt",
        ),
        ("PRAGMA", "PRAGMA synchronous = OFF; PRAGMA user_version = 2; PRAGMA page_count"),
        (
            "temporary",
            "CREATE TEMP TABLE u(a); CREATE TABLE temp.u(a); CREATE TEMP VIEW u AS SELECT 1",
        ),
        ("virtual", "CREATE VIRTUAL TABLE u USING fts5(a)"),
        ("internal", "SELECT count(*) FROM JRAFT_METADATA; DROP TABLE jraft_metadata"),
        ("ANALYZE", "ANALYZE"),
        ("VACUUM", "VACUUM"),
    ] {
        for sql in statements.split("; ") {
            assert_contains(db.execute(sql, []).expect_err(sql), reason);
            assert_contains(db.execute_batch(sql).expect_err(sql), reason);
        }
    }
    assert_eq!(text(&db, "SELECT date(86400, 'unixepoch', '+1 day')"), "1970-01-03");
    store.commit(db, &MetadataChange::default()).unwrap();
}

#[test]
fn view_cannot_write_or_end_its_transaction() {
    let (_dir, store) = create::<Sqlite>();
    commit(&store, |db| db.execute_batch("CREATE TABLE t(a)").unwrap());
    let view = store.view().unwrap();
    for sql in ["INSERT INTO t VALUES(1)", "DROP TABLE t", "CREATE TEMP TABLE t(a)", "COMMIT"] {
        view.execute(sql, []).expect_err(sql);
    }
    text(&view, "SELECT date('now') || random()");
}

#[test]
fn attempt_undoes_only_its_own_writes() {
    let (_dir, store) = create::<Sqlite>();
    let db = store.begin().unwrap();
    db.execute_batch("CREATE TABLE t(a UNIQUE, b REFERENCES t(a))").unwrap();
    let insert = |a: i32| db.execute("INSERT INTO t(a) VALUES(?1)", [a]);
    assert_eq!(db.attempt(|| insert(1)).unwrap(), Ok(1));
    assert_contains(
        db.attempt(|| insert(2).and_then(|_| insert(1))).unwrap().unwrap_err(),
        "UNIQUE",
    );
    assert_eq!(
        db.attempt::<()>(|| insert(3).and_then(|_| Err(reject("no")))).unwrap(),
        Err("no".into())
    );
    let max_row_id = || db.execute("INSERT INTO t(rowid, a) VALUES(?1, 5)", [i64::MAX]);
    assert_contains(db.attempt(max_row_id).unwrap().unwrap_err(), "row ID");
    let dangling = || db.query_row("INSERT INTO t VALUES(4, 9) RETURNING a", [], |_| Ok(()));
    assert_contains(db.attempt(dangling).unwrap().unwrap_err(), "FOREIGN KEY");
    assert_eq!(text(&db, "SELECT group_concat(a) FROM t"), "1");
}

#[test]
fn nothing_is_committed_after_statement_has_rolled_back() {
    let (_dir, store) = create::<Sqlite>();
    commit(&store, |db| db.execute_batch("CREATE TABLE t(a UNIQUE)").unwrap());
    let db = store.begin().unwrap();
    db.execute("INSERT OR ROLLBACK INTO t VALUES(1), (1)", []).unwrap_err();
    db.execute("INSERT INTO t VALUES(2)", []).unwrap_err();
    db.attempt(|| db.execute("INSERT INTO t VALUES(3)", [])).unwrap_err();
    assert_contains(store.commit(db, &MetadataChange::default()).unwrap_err(), "rolled");
    assert_eq!(text(&store.view().unwrap(), "SELECT '' || count(*) FROM t"), "0");
}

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
        CREATE VIEW everything AS SELECT oid || ':' || twice AS it FROM "a ""b"
            UNION ALL SELECT id || typeof(value) || hex(value) FROM z
            UNION ALL SELECT a || b || c FROM pairs;
        INSERT INTO z(value) VALUES(NULL), (0.1), (x'00'), (CAST(x'ff' AS TEXT)), (''), (x''), (7);
        DELETE FROM "a ""b" WHERE parent IN (1, 7);
        DELETE FROM z WHERE id = 7;"#;
    assert_import_is_equal(schema);
    assert_import_is_equal(&format!("{schema} DELETE FROM sqlite_sequence"));
}

fn assert_import_is_equal(schema: &str) {
    let ((_a, original), (_b, copy)) = (create::<Sqlite>(), create::<Sqlite>());
    let export = |store: &Sqlite| {
        let mut bytes = Vec::new();
        Sqlite::export(&store.view().unwrap(), &mut bytes).map(|()| bytes).unwrap()
    };
    commit(&original, |db| db.execute_batch(schema).unwrap());
    copy.import(&mut &export(&original)[..]).unwrap();
    assert_eq!(export(&original), export(&copy));
    let [original, copy] = [original, copy].map(|store| {
        commit(&store, |db| db.execute_batch("INSERT INTO z(value) VALUES(1)").unwrap());
        (text(&store.view().unwrap(), "SELECT group_concat(it) FROM everything"), export(&store))
    });
    assert_eq!(original, copy);
}

#[test]
fn conversion_needs_row_ids_that_come_from_state() {
    let (_dir, store) = create::<Sqlite>();
    for (columns, is_valid) in [
        ("(a INTEGER PRIMARY KEY)", true),
        ("(a TEXT PRIMARY KEY) WITHOUT ROWID", true),
        ("(a TEXT PRIMARY KEY)", false),
        ("(a)", false),
    ] {
        let db = store.begin().unwrap();
        db.execute_batch(&format!("CREATE TABLE t{columns}")).unwrap();
        assert_eq!(store.check_conversion(&db).is_ok(), is_valid, "{columns}");
    }
}

#[test]
fn migration_rebuilds_table_without_cascade_and_is_checked() {
    let (_dir, store) = create::<Sqlite>();
    let db = store.begin().unwrap();
    let migrate = |sql| store.run_migration(&db, &|| Ok(db.execute_batch(sql)?));
    let schema = "CREATE TABLE p(a PRIMARY KEY); INSERT INTO p VALUES(1), (2);
                  CREATE TABLE c(a REFERENCES p ON DELETE CASCADE); INSERT INTO c SELECT a FROM p";
    let rebuild = "CREATE TABLE n(a INT PRIMARY KEY); INSERT INTO n SELECT a FROM p;
                   DROP TABLE p; ALTER TABLE n RENAME TO p";
    migrate(schema).and_then(|()| migrate(rebuild)).unwrap();
    db.execute("DELETE FROM p WHERE a = 1", []).unwrap();
    assert_eq!(text(&db, "SELECT group_concat(a) FROM c"), "2");
    assert_contains(migrate("DELETE FROM p").unwrap_err(), "table c violates");
    let deferred = "CREATE TABLE d(a REFERENCES p deferrable initially\n deferred)";
    assert_contains(migrate(deferred).unwrap_err(), "INITIALLY DEFERRED");
}

#[test]
fn maintenance_waits_for_read_that_keeps_log_large() {
    let (dir, store) = create::<Sqlite>();
    let view = store.view().unwrap();
    fill::<OnSqlite>(&store);
    let started_at = Instant::now();
    store.maintain().unwrap();
    assert!(started_at.elapsed() >= Duration::from_millis(900));
    drop(view);
    store.maintain().unwrap();
    assert_eq!(dir.path().join("groups/g/state.sqlite-wal").metadata().unwrap().len(), 0);
}

#[test]
fn migration_fails_if_import_could_not_compute_column() {
    let (_dir, store) = create::<Sqlite>();
    let db = store.begin().unwrap();
    let sql = "CREATE TABLE t(doc); INSERT INTO t VALUES('');
               ALTER TABLE t ADD COLUMN k AS (json_extract(doc, '$.k'))";
    let result = store.run_migration(&db, &|| Ok(db.execute_batch(sql)?));
    assert_contains(result.unwrap_err(), "malformed JSON");
}
