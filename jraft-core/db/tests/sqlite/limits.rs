//! What fails a call: refused statements, its limits, and faults of the database.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jraft_core::store::{Call, Store};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::{self, Error, ffi};

use super::{Member, NUMBERS, command, text, writes};
use crate::support::assert_contains;

/// Runs `sql` as a command that ignores its error, and returns why the command fails anyway.
fn failure_despite_ignoring(member: &Member, call: &Call, sql: &str) -> String {
    let result = member.commit(call, |db| {
        db.execute_batch(sql).expect_err(sql);
        Ok(())
    });
    result.expect_err(sql)
}

fn failure(code: i32) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), None)
}

#[test]
fn refuses_statements_that_could_differ_between_members() {
    let member = Member::with_schema("CREATE TABLE t(a); CREATE TEMP TABLE u(a);");
    member.store.maintain().unwrap();
    for (reason, statements) in [
        ("total_changes()", "SELECT total_changes()"),
        ("time zone", "INSERT INTO t VALUES(datetime('now', 'localtime'))"),
        ("time zone", "INSERT INTO t VALUES(time('12:00', 'utc'))"),
        ("json_array_insert", "INSERT INTO t VALUES(json_array_insert('[]', '$[0]', 1))"),
        ("3.51", "CREATE TABLE u(a DEFAULT (jsonb_array_insert('[]', '$[0]', 1)))"),
        ("fts5_source_id()", "INSERT INTO t VALUES(fts5_source_id())"),
        ("ATTACH", "ATTACH ':memory:' AS other"),
        ("transaction", "BEGIN IMMEDIATE; /* jraft */COMMIT; END; ROLLBACK; RELEASE jraft_call"),
        ("PRAGMA", "PRAGMA synchronous = OFF; PRAGMA user_version = 2; PRAGMA page_count"),
        ("PRAGMA", "PRAGMA foreign_keys = OFF; EXPLAIN PRAGMA defer_foreign_keys = ON"),
        ("temporary", "CREATE TEMP TABLE u(a); CREATE TABLE temp.u(a)"),
        ("use fts5", "CREATE VIRTUAL TABLE u USING fts4(a); CREATE VIRTUAL TABLE u USING dbstat"),
        ("internal", "INSERT INTO t SELECT * FROM pragma_data_version"),
        ("internal", "CREATE TABLE jraft_extensions(key); CREATE INDEX jraft_extensions ON t(a)"),
        ("internal", "ALTER TABLE t RENAME TO [JRAFT_extensions]"),
        ("fts5_locale()", "INSERT INTO t VALUES(fts5_locale('en', 'text'))"),
        ("internal", "SELECT count(*) FROM JRAFT_HEADER; DROP TABLE jraft_header"),
        ("VACUUM", "VACUUM"),
        ("row ID", "INSERT INTO t(rowid) VALUES(9223372036854775807)"),
    ] {
        for sql in statements.split("; ") {
            assert_contains(member.execute(sql).expect_err(sql), reason);
        }
    }
    let db = member.store.begin().unwrap();
    assert_contains(db.execute("DELETE FROM t", []).unwrap_err(), "only within");
}

/// A new version of SQLite must not add such a function unnoticed.
#[test]
fn every_function_that_is_not_deterministic_is_known() {
    let replaced = "current_date current_time current_timestamp random randomblob";
    let refused = "total_changes sqlite_version sqlite_source_id sqlite_compileoption_get \
                   sqlite_compileoption_used fts5_locale fts3_tokenizer";
    let same_on_all_members = "changes last_insert_rowid sqlite_log load_extension fts5 \
        fts5_insttoken fts5_get_locale match bm25 highlight snippet offsets matchinfo optimize \
        rtreecheck rtreedepth rtreenode";
    let known = [replaced, refused, same_on_all_members].join(" ");

    let plain = rusqlite::Connection::open_in_memory().unwrap();
    let query = "SELECT group_concat(DISTINCT name) FROM pragma_function_list
                 WHERE type = 's' AND NOT flags & 0x800";
    for name in text(&plain, query).split(',') {
        assert!(known.split(' ').any(|known| known == name), "{name}");
    }
}

#[test]
fn current_time_cannot_enter_index_or_generated_column() {
    let member = Member::with_schema(
        "CREATE TABLE t(a, b, c AS (coalesce(time(b), 0))); CREATE INDEX days ON t(date(a))",
    );
    for sql in ["INSERT INTO t(a) VALUES('now')", "INSERT INTO t(b) VALUES('now')"] {
        assert_contains(failure_despite_ignoring(&member, &command(), sql), "CURRENT_TIMESTAMP");
    }
    member.execute("INSERT INTO t(a, b) VALUES(datetime('now'), time(CURRENT_TIMESTAMP))").unwrap();
    let add_column = "ALTER TABLE t ADD COLUMN d AS (julianday())";
    assert_contains(member.migrate(add_column).unwrap_err(), "julianday()");
}

#[test]
fn deletion_may_use_current_time_and_query_local_time() {
    let member = Member::with_schema(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, at); CREATE INDEX days ON t(date(at));
         CREATE TABLE child(id REFERENCES t ON DELETE CASCADE);
         CREATE TABLE u(at PRIMARY KEY) WITHOUT ROWID;
         INSERT INTO t VALUES(1, '2029-01-01'), (2, '2029-12-31'); INSERT INTO child VALUES(1);
         INSERT INTO u SELECT at FROM t",
    );
    for table in ["t", "u"] {
        let delete = format!("DELETE FROM {table} WHERE date(at) < date('now', '-30 days')");
        member.execute(&delete).unwrap();
        assert_eq!(member.text(&format!("SELECT group_concat(at) FROM {table}")), "2029-12-31");
    }
    assert_eq!(member.execute("SELECT datetime('now', 'localtime')"), Ok(Vec::new()));

    let trigger =
        "CREATE TRIGGER keep AFTER DELETE ON u BEGIN INSERT INTO t(at) VALUES('now'); END";
    member.migrate(trigger).unwrap();
    assert_contains(member.execute("DELETE FROM u").unwrap_err(), "CURRENT_TIMESTAMP");
}

#[test]
fn unknown_table_or_column_suggests_a_new_migration() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    for sql in ["DELETE FROM u", "SELECT b FROM t", "INSERT INTO t(b) VALUES(1)"] {
        assert_contains(member.execute(sql).unwrap_err(), "raise `VERSION`");
        assert_contains(
            member.store.view().unwrap().prepare(sql).err().unwrap(),
            "raise `VERSION`",
        );
    }
}

#[test]
fn endless_statement_fails_at_time_limit() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let mut call = command();
    call.timeout = Some(Duration::from_millis(20));
    for sql in [
        format!("INSERT INTO t VALUES(1); {NUMBERS} SELECT count(*) FROM n"),
        format!("{NUMBERS} INSERT INTO t SELECT i FROM n"),
    ] {
        assert_contains(failure_despite_ignoring(&member, &call, &sql), "time limit of 20ms");
    }
    member.execute(&format!("{NUMBERS} INSERT INTO t SELECT i FROM n LIMIT 1000")).unwrap();
    assert_eq!(member.text("SELECT count(*) FROM t"), "1000");
}

#[test]
fn write_that_cannot_be_interrupted_fails_after_time_limit() {
    const TIMEOUT: Duration = Duration::from_millis(100);
    let member = Member::prepared(|db| {
        db.create_scalar_function("slow", 0, FunctionFlags::SQLITE_DETERMINISTIC, |_| {
            std::thread::sleep(TIMEOUT);
            Ok(0)
        })
    });
    member.migrate("CREATE TABLE t(a)").unwrap();
    let mut call = command();
    call.timeout = Some(TIMEOUT);
    let error = failure_despite_ignoring(&member, &call, "INSERT INTO t VALUES(slow())");
    assert_contains(error, "time limit of 100ms");
}

#[test]
fn recording_stops_at_size_limit() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let mut call = command();
    call.max_bytes = 10_000;
    let mut count = 0;
    let result = member.commit(&call, |db| {
        while count < 100 && db.execute("INSERT INTO t VALUES(?1)", [[0_u8; 1000]]).is_ok() {
            count += 1;
        }
        Ok(())
    });
    assert_contains(result.unwrap_err(), "limit of 10000 bytes");
    assert_eq!(count, 9);
}

#[test]
fn space_of_failed_call_returns_without_checkpoint() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    // This view prevents a checkpoint, as a full disk would.
    let _view = member.store.view().unwrap();
    member.execute("INSERT INTO t VALUES(1)").unwrap();
    let committed_bytes = member.wal_bytes();
    member.execute("INSERT INTO t VALUES(zeroblob(30000000)); DROP TABLE missing").unwrap_err();
    assert!(member.wal_bytes() > 20_000_000);

    member.store.maintain().unwrap();
    assert_eq!(member.wal_bytes(), committed_bytes);

    // An aborted call does not wait for the maintenance.
    member.migrate("INSERT INTO t VALUES(zeroblob(30000000)); DROP TABLE missing").unwrap_err();
    assert_eq!(member.wal_bytes(), committed_bytes);
    member.execute("INSERT INTO t VALUES(2)").unwrap();

    // SQLite recovers a copy of the files from the log alone, as after a crash.
    let copy = tempfile::tempdir().unwrap();
    for name in ["state.sqlite", "state.sqlite-wal"] {
        std::fs::copy(member.file(name), copy.path().join(name)).unwrap();
    }
    let db = rusqlite::Connection::open(copy.path().join("state.sqlite")).unwrap();
    assert_eq!(text(&db, "SELECT group_concat(a) FROM t"), "1,2");
}

#[test]
fn statement_that_rolls_back_aborts_transaction() {
    let member = Member::with_schema(
        "CREATE TABLE t(a UNIQUE ON CONFLICT ROLLBACK);
         CREATE TRIGGER zero AFTER INSERT ON t WHEN new.a = 0
         BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
    );
    for sql in ["INSERT INTO t VALUES(1), (1)", "INSERT INTO t VALUES(0)"] {
        let db = member.store.begin().unwrap();
        let recording = member.record(&db, &command(), |db| {
            db.savepoint(|| db.execute(sql, [])).unwrap_err();
            db.execute("INSERT INTO t VALUES(2)", []).unwrap_err();
            Ok(())
        });
        assert_contains(writes(recording).unwrap_err(), "aborted: ");
        member.store.commit(db, b"header").unwrap_err();
    }
    member.execute("INSERT INTO t VALUES(3)").unwrap();
    assert_eq!(member.text("SELECT group_concat(a) FROM t"), "3");
}

#[test]
fn leaked_write_aborts_transaction() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let insert = "INSERT INTO t VALUES(1), (2) RETURNING a";
    let result = member.commit(&command(), |db| {
        std::mem::forget(db.prepare(insert)?.query([])?);
        Ok(())
    });
    assert_contains(result.unwrap_err(), "aborted: ");
    member.execute(insert).unwrap();
    assert_eq!(member.text("SELECT group_concat(a) FROM t"), "1,2");
}

#[test]
fn fault_is_reported_even_if_application_ignores_it() {
    let member = Member::prepared(|db| {
        db.create_scalar_function("fault", 1, FunctionFlags::SQLITE_DETERMINISTIC, |call| {
            rusqlite::Result::<i64>::Err(failure(call.get(0)?))
        })
    });
    for (code, kind, explanation) in [
        (ffi::SQLITE_IOERR_FSYNC, ErrorKind::Other, "code 1034"),
        (ffi::SQLITE_CORRUPT, ErrorKind::InvalidData, "malformed"),
        (ffi::SQLITE_FULL, ErrorKind::StorageFull, "no storage space"),
    ] {
        let db = member.store.begin().unwrap();
        let result = member.store.record(&db, &command(), &mut || {
            db.query_row("SELECT fault(?1)", [code], |_| Ok(())).unwrap_err();
            Ok(())
        });
        let error = result.unwrap_err();
        assert_eq!(error.kind(), kind);
        assert_contains(error, explanation);
    }
}

#[test]
fn lack_of_file_descriptors_does_not_stop_member() {
    let is_exhausted = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_exhausted);
    let member = Member::prepared(move |_| {
        if shared.load(Ordering::Relaxed) { Err(failure(ffi::SQLITE_CANTOPEN)) } else { Ok(()) }
    });

    is_exhausted.store(true, Ordering::Relaxed);
    member.migrate("CREATE TABLE t(a)").unwrap();
    member.store.view().unwrap_err();
    // After this kind of error, the library retries.
    if let Err(error) = member.store.maintain() {
        assert_eq!(error.kind(), ErrorKind::ResourceBusy);
    }
    assert_eq!(member.store.clear().unwrap_err().kind(), ErrorKind::ResourceBusy);

    is_exhausted.store(false, Ordering::Relaxed);
    member.store.clear().unwrap();
    member.migrate("CREATE TABLE t(a); INSERT INTO t VALUES(1)").unwrap();
    assert_eq!(member.text("SELECT a FROM t"), "1");
}
