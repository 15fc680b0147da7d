//! A replay has the effect of the call that was recorded.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_core::ApplyError;
use jraft_core::store::{CallKind, Store};
use jraft_db::sqlite::Transaction;
use jraft_db::sqlite::rusqlite::types::ValueRef;
use jraft_db::sqlite::rusqlite::{self, named_params, params_from_iter};

use super::bindable::bindable;
use super::{Member, call, command, writes};
use crate::support::assert_contains;

type Command<'a> = &'a dyn Fn(&Transaction) -> Result<(), ApplyError>;

/// Evaluates `commands` in one transaction, and checks that replaying the successful ones, together
/// or one by one, gives the same data. Returns the leader, and the errors.
fn check(schema: &str, commands: &[Command<'_>]) -> (Member, Vec<String>) {
    let leader = Member::with_schema(schema);
    let together = leader.copy();
    let one_by_one = leader.copy();
    let db = leader.store.begin().unwrap();
    let mut recordings = Vec::new();
    let mut errors = Vec::new();
    for run in commands {
        match writes(leader.record(&db, &command(), run)) {
            Ok(writes) => recordings.push(writes),
            Err(error) => errors.push(error),
        }
    }
    leader.store.commit(db, b"header").unwrap();

    together.replay(&recordings);
    for writes in recordings {
        one_by_one.replay(&[writes]);
    }
    assert!(together.export() == leader.export());
    assert!(one_by_one.export() == leader.export());
    (leader, errors)
}

fn run(db: &Transaction, sql: &str) -> Result<(), ApplyError> {
    Ok(db.execute_batch(sql)?)
}

fn ignore_error(db: &Transaction, sql: &str) -> Result<(), ApplyError> {
    db.execute_batch(sql).expect_err(sql);
    Ok(())
}

#[test]
fn parameters_are_exact() {
    let many = format!("INSERT INTO many VALUES{}", ["(?)"; 2500].join(","));
    let insert = |db: &Transaction| -> Result<(), ApplyError> {
        let mut statement = db.prepare("INSERT INTO t VALUES(?2, ?1)")?;
        statement.execute((0.1 + 0.2, i64::MIN))?;
        statement.execute([ValueRef::Text(b"\xff\0a"), ValueRef::Blob(b"")].map(bindable))?;
        statement.execute([1]).unwrap_err();
        db.execute("INSERT INTO t VALUES(:a, @b || :a)", named_params! {"@b": "x", ":a": "y"})?;
        db.execute(&many, params_from_iter(1..=2500))?;
        Ok(())
    };
    let (leader, errors) = check("CREATE TABLE t(a, b); CREATE TABLE many(a)", &[&insert]);
    assert!(errors.is_empty(), "{errors:?}");
    assert_eq!(leader.text("SELECT a || (b = 0.1 + 0.2) FROM t"), format!("{}1", i64::MIN));
    assert_eq!(leader.text("SELECT typeof(a) || hex(b) FROM t WHERE rowid = 2"), "blobFF0061");
    assert_eq!(leader.text("SELECT a || b FROM t WHERE rowid = 3"), "yxy");
    assert_eq!(leader.text("SELECT sum(a = rowid) FROM many"), "2500");
}

#[test]
fn time_and_random_numbers_come_from_entry() {
    let schema = "CREATE TABLE t(at DEFAULT CURRENT_TIMESTAMP, id DEFAULT (randomblob(16)), n);
        CREATE TRIGGER stamp AFTER INSERT ON t BEGIN
            UPDATE t SET n = datetime('NOW', 'utc', '+1 day') || ' ' || time('subsec');
        END";
    let insert = |db: &Transaction| {
        // Reads are not replayed, so they must not consume the numbers of writes.
        run(db, "SELECT random(); INSERT INTO t DEFAULT VALUES; SELECT randomblob(3)")?;
        run(db, "INSERT INTO t DEFAULT VALUES")
    };
    let (leader, _) = check(schema, &[&insert]);
    let times = leader.text("SELECT at || ' ' || n FROM t");
    assert_eq!(times, "2030-01-01 00:00:00 2030-01-02 00:00:00 00:00:00.123");
    assert_eq!(leader.text("SELECT count(DISTINCT id) FROM t WHERE length(id) = 16"), "2");
}

#[test]
fn command_observes_its_own_undone_writes_but_no_other_command() {
    let observe = "INSERT INTO log VALUES(last_insert_rowid() || '/' || changes())";
    let fail = |db: &Transaction| run(db, "INSERT INTO t VALUES(7), (8); SELECT * FROM missing");
    let undo_and_observe = |db: &Transaction| {
        let undone = db.savepoint(|| run(db, "INSERT INTO t VALUES(4), (5); SELECT missing"));
        undone.unwrap_err();
        run(db, observe)
    };
    let (leader, errors) = check(
        "CREATE TABLE t(id INTEGER PRIMARY KEY); CREATE TABLE log(seen)",
        &[&fail, &|db| run(db, observe), &undo_and_observe, &|db| run(db, observe)],
    );
    assert_eq!(errors.len(), 1);
    assert_eq!(leader.text("SELECT group_concat(seen) FROM log"), "-1/1,5/2,-1/1");
    assert_eq!(leader.text("SELECT count(*) FROM t"), "0");
}

#[test]
fn savepoint_undoes_only_its_own_writes() {
    let nested = |db: &Transaction| {
        db.savepoint(|| {
            run(db, "INSERT INTO t VALUES(1)")?;
            let outer = db.savepoint(|| {
                db.savepoint(|| run(db, "INSERT INTO t VALUES(2)"))?;
                db.savepoint(|| run(db, "INSERT INTO t VALUES(3); INSERT INTO t VALUES(1)"))
            });
            assert_contains(outer.unwrap_err(), "UNIQUE");
            let panics = || -> Result<(), ApplyError> {
                run(db, "INSERT INTO t VALUES(4)")?;
                panic!("a bug")
            };
            catch_unwind(AssertUnwindSafe(|| db.savepoint(panics))).unwrap_err();
            run(db, "INSERT INTO t VALUES(5)")
        })
    };
    let (leader, _) = check("CREATE TABLE t(a UNIQUE)", &[&nested]);
    assert_eq!(leader.text("SELECT group_concat(a) FROM t"), "1,5");
}

#[test]
fn ignored_error_of_write_fails_command_unless_it_is_from_constraint() {
    let (leader, errors) = check(
        "CREATE TABLE t(a UNIQUE)",
        &[
            &|db| ignore_error(db, "INSERT OR FAIL INTO t VALUES(1), (2), (1), (3)"),
            &|db| ignore_error(db, "INSERT INTO t VALUES(4); INSERT INTO t VALUES(5), (1)"),
            &|db| ignore_error(db, "INSERT INTO t VALUES(6); INSERT INTO t VALUES(json('{'))"),
            &|db| ignore_error(db, "CREATE TABLE u(a); CREATE TABLE v(a); CREATE TABLE u(a);"),
        ],
    );
    assert_eq!(errors.len(), 1);
    assert_contains(&errors[0], "malformed JSON");
    assert_eq!(leader.text("SELECT group_concat(a) FROM t"), "1,2,4");
}

#[test]
fn write_with_returning_runs_to_its_end() {
    let insert = "INSERT INTO t VALUES(?1), (?1 + 1), (?1 + 2) RETURNING a";
    let half_read = |db: &Transaction| -> Result<(), ApplyError> {
        assert_eq!(db.query_row(insert, [10], |row| row.get::<_, i64>(0))?, 10);
        drop(db.prepare(insert)?.query([20])?);
        let panics = || db.query_row(insert, [30], |_| -> rusqlite::Result<()> { panic!("a bug") });
        catch_unwind(AssertUnwindSafe(panics)).unwrap_err();
        Ok(())
    };
    let overlapping = |db: &Transaction| {
        let mut statement = db.prepare(insert)?;
        let _rows = statement.query([40])?;
        ignore_error(db, "DELETE FROM t")
    };
    let (leader, errors) = check("CREATE TABLE t(a)", &[&half_read, &overlapping]);
    assert_contains(&errors[0], "RETURNING");
    assert_eq!(leader.text("SELECT group_concat(a) FROM t"), "10,11,12,20,21,22,30,31,32");
}

#[test]
fn deferred_foreign_key_fails_only_command_that_leaves_it_violated() {
    let (leader, errors) = check(
        "CREATE TABLE p(a PRIMARY KEY);
         CREATE TABLE c(a REFERENCES p DEFERRABLE INITIALLY DEFERRED)",
        &[
            &|db| run(db, "INSERT INTO c VALUES(1); INSERT INTO p VALUES(1)"),
            &|db| run(db, "INSERT INTO c VALUES(2)"),
            &|db| run(db, "INSERT INTO p VALUES(2)"),
            &|db| run(db, "DELETE FROM p WHERE a = 1"),
        ],
    );
    assert_eq!(errors, ["failed: FOREIGN KEY constraint failed: a deferred key is violated"; 2]);
    assert_eq!(leader.text("SELECT group_concat(a) FROM c"), "1");
    assert_eq!(leader.text("SELECT group_concat(a) FROM p"), "1,2");
}

#[test]
fn replay_with_other_result_names_statement() {
    let update = "UPDATE t SET a = a + 10 WHERE a = 1";
    let leader = Member::with_schema("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1), (2)");
    let writes = leader.execute(update).unwrap();
    for rows in ["(3)", "(2), (1)", "(1), (11)"] {
        let member =
            Member::with_schema(&format!("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES{rows}"));
        let db = member.store.begin().unwrap();
        let error = member.store.replay(&db, &writes).unwrap_err();
        assert_contains(error, "`UPDATE t SET a = a + ? WHERE a = ?`");
        member.store.commit(db, b"header").unwrap_err();
    }
}

#[test]
fn call_without_writes_and_conversion_have_no_recording() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    assert_eq!(member.execute("SELECT random(), date(), count(*) FROM t"), Ok(Vec::new()));
    let convert = |db: &Transaction| run(db, "INSERT INTO t VALUES(1)");
    assert_eq!(member.commit(&call(CallKind::Conversion), convert), Ok(Vec::new()));
    assert_eq!(member.text("SELECT a FROM t"), "1");
}

/// An upgraded member replays its old log, so never change these bytes.
#[test]
fn format_1_is_stable() {
    let migration: &[&[u8]] = &[
        b"\x01\x04",
        b"\x01\0\0\0\x15CREATE TABLE t(a, b);\x01\0\0\0\x01\0\0\0\0",
        b"\x05\0\0\0\x18PRAGMA user_version = 7;",
        b"\x06\x01",
    ];
    let command_steps: &[&[u8]] = &[
        b"\x01\x03\0\0\x01\xb8\xda\xc5\xb4\x7b\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02",
        b"\x01\0\0\0\x2bINSERT INTO t VALUES(?, date() || random())",
        b"\x03\0\0\0\x01x\x01\0\0\0\x01\x7c\x1b\xbd\x64",
        b"\x03\x02\0\0\0\0\x01\0\0\0\0\0\0\0\x05\x01\0\0\0\x01\x84\x5d\x54\xb5\x04",
    ];
    let expected = [migration.concat(), command_steps.concat()];

    let leader = Member::new();
    let script = "CREATE TABLE t(a, b); PRAGMA user_version = 7; PRAGMA foreign_keys = ON";
    let [migration, command] = [CallKind::Migration, CallKind::Command].map(|kind| {
        let mut call = call(kind);
        call.protocol_version = 2;
        call.has_mixed_engines = true;
        call
    });
    assert_eq!(leader.commit(&migration, |db| run(db, script)).unwrap(), expected[0]);
    let recorded = leader.commit(&command, |db| {
        let mut insert = db.prepare("INSERT INTO t VALUES(?, date() || random())")?;
        insert.execute(["x"])?;
        db.savepoint(|| insert.execute([5]).and_then(|_| insert.execute([]))).unwrap_err();
        Ok(())
    });
    assert_eq!(recorded.unwrap(), expected[1]);

    let member = Member::new();
    member.replay(&expected);
    assert_eq!(
        member.text("SELECT group_concat(a || ' ' || b) FROM t"),
        "x 2030-01-01-972091869234291113"
    );
    let db = member.store.begin().unwrap();
    assert_contains(member.store.replay(&db, b"\x03\0").unwrap_err(), "has format 3");
}

#[test]
fn leader_executes_statement_again_only_after_other_use_of_its_connection() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    let leader = Member::prepared(move |db| {
        let counter = Arc::clone(&counter);
        let flags = rusqlite::functions::FunctionFlags::SQLITE_DETERMINISTIC;
        db.create_scalar_function("counted", 0, flags, move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(1)
        })
    });
    leader.migrate("CREATE TABLE t(x)").unwrap();

    for (is_maintained, expected_calls) in [(false, 1), (true, 2)] {
        let db = leader.store.begin().unwrap();
        let insert = |db: &Transaction| Ok(db.execute_batch("INSERT INTO t VALUES(counted())")?);
        let recording = writes(leader.record(&db, &command(), insert)).unwrap();
        drop(db);
        if is_maintained {
            leader.store.maintain().unwrap();
        }
        leader.replay(&[recording]);
        assert_eq!(calls.swap(0, Ordering::Relaxed), expected_calls);
    }
    assert_eq!(leader.text("SELECT count(*) FROM t"), "2");
}
