//! A replay whose effect differs from the leader's fails at once, and no other does.

use std::io::{self, ErrorKind};

use jraft_core::store::{Call, CallKind, Store};
use jraft_db::sqlite::Transaction;
use jraft_db::sqlite::rusqlite::functions::{Aggregate, Context, FunctionFlags};
use jraft_db::sqlite::rusqlite::{self, Connection};

use super::{Member, NUMBERS, call, command, with_function, writes};
use crate::support::assert_contains;

const TABLES: &str = "
    CREATE TABLE t(id INTEGER PRIMARY KEY, n);
    INSERT INTO t VALUES(1, 100), (2, 200);
    CREATE TABLE w(name TEXT PRIMARY KEY, n) WITHOUT ROWID;
    INSERT INTO w VALUES('a', 1), ('b', 2);";

/// The aggregate `total_fee`, which ignores its rows.
struct TotalFee(i64);

impl Aggregate<(), i64> for TotalFee {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<()> {
        Ok(())
    }

    fn step(&self, _: &mut Context<'_>, (): &mut ()) -> rusqlite::Result<()> {
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, _: Option<()>) -> rusqlite::Result<i64> {
        Ok(self.0)
    }
}

/// Prepares a release whose fee is 1 or 2 percent. The collation of the second is reversed.
fn release(percent: i64) -> impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync {
    move |db| {
        let flags = FunctionFlags::SQLITE_DETERMINISTIC;
        let fee = move |amount: i64| amount * percent / 100;
        db.create_scalar_function("Fee", 1, flags, move |call| call.get(0).map(fee))?;
        db.create_aggregate_function("total_fee", 1, flags, TotalFee(percent))?;
        let zero = if percent == 1 { 0.0 } else { -0.0 };
        db.create_scalar_function("zero", 0, flags, move |_| Ok(zero))?;
        db.create_scalar_function("nan", 0, flags, move |_| Ok(f64::NAN.copysign(zero)))?;
        db.create_collation("collation_of_this_release", move |left, right| {
            if percent == 1 { left.cmp(right) } else { right.cmp(left) }
        })
    }
}

fn member(percent: i64, schema: &str) -> Member {
    let member = Member::prepared(release(percent));
    member.migrate(&format!("{TABLES} {schema}")).unwrap();
    member
}

fn execute(member: &Member, call: &Call, sql: &str) -> Vec<u8> {
    member.commit(call, |db| Ok(db.execute_batch(sql)?)).expect(sql)
}

fn try_replay(member: &Member, writes: &[u8]) -> io::Result<()> {
    let db = member.store.begin()?;
    member.store.replay(&db, writes)?;
    member.store.commit(db, b"header")
}

#[track_caller]
fn assert_diverges(member: &Member, writes: &[u8], expected: &str) {
    let before = member.export();
    let error = try_replay(member, writes).expect_err(expected);
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
    assert_contains(error, expected);
    assert!(member.export() == before);
}

/// Checks that the replay of `sql` succeeds with the leader's release, and fails with another.
#[track_caller]
fn check(kind: CallKind, schema: &str, sql: &str, expected: &str) {
    let leader = member(1, schema);
    let writes = execute(&leader, &call(kind), sql);
    let follower = member(1, schema).restart(release(2));
    assert_diverges(&follower, &writes, expected);
    let follower = follower.restart(release(1));
    try_replay(&follower, &writes).expect(sql);
    assert!(follower.export() == leader.export(), "{sql}");
}

#[test]
fn statement_that_stores_other_values_fails_its_replay() {
    for sql in [
        "UPDATE t SET n = n - fee(n)",
        "INSERT INTO t(n) SELECT fee(n) FROM t RETURNING id",
        "INSERT INTO t(n) SELECT total_fee(n) FROM t",
        "REPLACE INTO t SELECT id, fee(n) FROM t",
        "INSERT INTO t SELECT * FROM t WHERE true ON CONFLICT DO UPDATE SET n = fee(n)",
        "INSERT INTO t(n) SELECT name FROM w ORDER BY name COLLATE collation_of_this_release",
        "UPDATE t SET n = (SELECT min(name) < max(name) COLLATE collation_of_this_release FROM w)",
        "INSERT INTO w SELECT id, fee(n) FROM t",
        "INSERT INTO w SELECT fee(n), id FROM t",
        "INSERT INTO w SELECT * FROM w WHERE true ON CONFLICT DO UPDATE SET n = (SELECT total_fee(n) FROM t)",
        "UPDATE w SET name = name || (SELECT total_fee(n) FROM t)",
        "DELETE FROM w WHERE n = (SELECT total_fee(n) FROM t)",
        "CREATE TABLE u AS SELECT fee(n) FROM t",
    ] {
        let expected = format!("`{sql}` has another result than on the leader (it stores other");
        check(CallKind::Command, "", sql, &expected);
    }
}

#[test]
fn call_through_schema_is_compared() {
    let trigger = "CREATE TRIGGER charge AFTER DELETE ON t BEGIN UPDATE w SET n = fee(old.n); END";
    let cascade = "
        CREATE TABLE u(parent REFERENCES t ON DELETE SET NULL, n, due AS (fee(n)) STORED);
        INSERT INTO u VALUES(1, 100)";
    for (schema, sql) in [
        (trigger, "DELETE FROM t"),
        (cascade, "DELETE FROM t"),
        (cascade, "DROP TABLE t"),
        ("CREATE VIEW v AS SELECT fee(n) FROM t", "INSERT INTO t(n) SELECT * FROM v"),
        ("CREATE TABLE u(n DEFAULT (fee(100)))", "INSERT INTO u DEFAULT VALUES"),
        ("CREATE TABLE u(n, due AS (fee(n)) STORED)", "INSERT INTO u SELECT n FROM t"),
        ("ALTER TABLE t ADD due AS (fee(n))", "UPDATE t SET n = due"),
        (
            "CREATE TABLE u(n PRIMARY KEY CHECK(fee(n) IN (2, 8))) WITHOUT ROWID",
            "INSERT OR IGNORE INTO u SELECT n FROM t",
        ),
        (
            "CREATE TABLE u(name COLLATE collation_of_this_release); INSERT INTO u VALUES('a'), ('b')",
            "UPDATE t SET n = (SELECT min(name) FROM u)",
        ),
        ("CREATE VIRTUAL TABLE u USING fts5(words)", "INSERT INTO u SELECT fee(n) FROM t"),
    ] {
        check(CallKind::Command, schema, sql, &format!("`{sql}` has another result"));
    }
}

#[test]
fn migration_is_compared() {
    for script in [
        "CREATE TEMP TABLE fees AS SELECT fee(n) FROM t; INSERT INTO t(n) SELECT * FROM fees",
        "CREATE TEMP TRIGGER charge AFTER DELETE ON t BEGIN UPDATE w SET n = fee(old.n); END;
         DELETE FROM t",
        r#"ALTER TABLE w RENAME TO "it's"; ALTER TABLE "it's" RENAME name TO "the key";
           ALTER TABLE "it's" ADD due; ALTER TABLE "it's" DROP n; UPDATE "it's" SET due = fee(100)"#,
        "CREATE TABLE u(a, b, PRIMARY KEY(b COLLATE nocase DESC, a)) WITHOUT ROWID;
         INSERT INTO u SELECT * FROM w; DROP TABLE w; ALTER TABLE u RENAME TO w;
         DELETE FROM w WHERE b = fee(100)",
        "SAVEPOINT s; DROP TABLE w; ROLLBACK TO s; UPDATE w SET n = fee(100)",
        "CREATE TABLE u(parent REFERENCES t ON UPDATE CASCADE, due AS (fee(parent)) STORED);
         UPDATE t SET id = id * 10; INSERT INTO u VALUES(10); PRAGMA foreign_keys = ON;
         UPDATE t SET id = id * 10",
    ] {
        check(CallKind::Migration, "", script, "it stores other values");
    }
}

#[test]
fn statement_with_too_many_keys_is_compared() {
    let sql = format!(
        "{NUMBERS} INSERT INTO w SELECT printf('%d%.*c', i, 900000, 'x'), iif(i = 1, fee(100), 0)
         FROM n LIMIT 40"
    );
    check(CallKind::Command, "", &sql, "it stores other values");
}

#[test]
fn only_statement_that_can_differ_has_digest() {
    let leader = member(1, "CREATE TABLE u(n, due DEFAULT (fee(100)))");
    let mut old = command();
    old.protocol_version = 2;
    let mut mixed = command();
    mixed.has_mixed_engines = true;
    for (sql, can_differ) in [
        ("UPDATE t SET n = abs(n)", false),
        ("UPDATE w SET n = 'fee(1)'", false),
        ("INSERT INTO u VALUES(1, 2)", false),
        ("INSERT INTO u(n) VALUES(1)", true),
    ] {
        let len = |call: &Call| execute(&leader, call, sql).len();
        let without_digest = len(&old);
        assert_eq!(len(&command()), without_digest + if can_differ { 8 } else { 0 }, "{sql}");
        assert_eq!(len(&mixed), without_digest + 8, "{sql}");
    }
}

#[test]
fn every_statement_is_compared_while_engines_differ() {
    let mut mixed = command();
    mixed.has_mixed_engines = true;
    for table in ["t", "w"] {
        let sql = format!("UPDATE {table} SET n = n + n");
        let writes = execute(&Member::with_schema(TABLES), &mixed, &sql);
        try_replay(&Member::with_schema(TABLES), &writes).unwrap();
        let other = Member::with_schema(&format!("{TABLES} UPDATE {table} SET n = 0"));
        assert_diverges(&other, &writes, "it stores other values");
    }
}

#[test]
fn equal_result_is_no_divergence() {
    // The order of the rows decides the values that the totals have in between.
    let schema = "
        CREATE VIEW payments AS SELECT 0 AS n;
        CREATE TRIGGER pay INSTEAD OF INSERT ON payments BEGIN
            UPDATE t SET n = n + new.n;
            REPLACE INTO w SELECT name, n + new.n FROM w;
        END;
        CREATE TABLE u(n, due AS (fee(n)) VIRTUAL)";
    for sql in [
        "INSERT INTO payments SELECT n FROM w ORDER BY name COLLATE collation_of_this_release",
        "INSERT INTO w SELECT name || 'x', n FROM w ORDER BY 1 COLLATE collation_of_this_release",
        "INSERT INTO t(n) VALUES(zero()), (nan()); INSERT INTO w VALUES('c', zero())",
        "INSERT INTO u VALUES(100)",
    ] {
        let writes = execute(&member(1, schema), &command(), sql);
        try_replay(&member(2, schema), &writes).expect(sql);
    }
}

#[test]
fn write_that_is_undone_is_no_divergence() {
    let writes = member(1, "").commit(&command(), |db| {
        db.execute_batch("INSERT INTO w VALUES(fee(100), 0), ('a', 0)").unwrap_err();
        Ok(())
    });
    try_replay(&member(2, ""), &writes.unwrap()).unwrap();
}

#[test]
fn write_does_not_abort_open_query() {
    let leader = member(1, "");
    let run = |db: &Transaction| {
        // The subquery opens its table only for the second row.
        let mut query = db.prepare("SELECT iif(id = 2, (SELECT count(*) FROM w), 0) FROM t")?;
        for count in query.query_map([], |row| row.get::<_, i64>(0))? {
            db.execute("UPDATE w SET n = fee(100) + ?1", [count?])?;
            db.savepoint(|| db.execute_batch("DELETE FROM w; SELECT missing")).unwrap_err();
        }
        Ok(())
    };
    leader.commit(&command(), run).unwrap();
    assert_eq!(leader.text("SELECT sum(n) FROM w"), "6");
}

/// With a trigger on `w`, SQLite updates its rows in another order than that of the index.
#[test]
fn replay_has_triggers_of_its_own_call() {
    let schema = "ALTER TABLE w ADD rank; CREATE INDEX by_n ON w(n DESC)";
    let sql = "UPDATE w INDEXED BY by_n SET rank = random() WHERE n > 0";
    let [leader, together, one_by_one] = [(); 3].map(|()| member(1, schema));
    let mut log = Vec::new();
    for protocol_version in [2, 3, 3, 2, 3] {
        let mut call = command();
        call.protocol_version = protocol_version;
        // A transaction that is rolled back has created or dropped the triggers.
        let db = leader.store.begin().unwrap();
        for protocol_version in [5 - protocol_version, protocol_version] {
            let mut call = call;
            call.protocol_version = protocol_version;
            writes(leader.record(&db, &call, |db| Ok(db.execute_batch(sql)?))).unwrap();
        }
        drop(db);
        log.push(execute(&leader, &call, &format!("{sql}; UPDATE w SET n = n + fee(100)")));
        one_by_one.replay(&log[log.len() - 1..]);
        assert!(one_by_one.export() == leader.export(), "{protocol_version}");
    }
    together.replay(&log);
    assert!(together.export() == leader.export());
}

#[test]
fn error_that_only_this_member_gets_is_divergence() {
    let schema = "CREATE TABLE u(n CHECK(fee(n) = 1)); CREATE INDEX by_fee ON u(fee(n))";
    let sql = "INSERT INTO u VALUES(100)";
    let writes = execute(&member(1, schema), &command(), sql);
    assert_diverges(&member(2, schema), &writes, "(CHECK constraint failed");
    assert_diverges(&member(1, schema).restart(|_| Ok(())), &writes, "function: fee");
    assert_diverges(&member(1, ""), &writes, "no such table: u");
    let panics = member(1, schema).restart(with_function("fee", |_| panic!("a bug")));
    assert_diverges(&panics, &writes, "`INSERT INTO u VALUES(?)`");

    let writes = member(2, schema).commit(&command(), |db| {
        db.execute_batch(sql).unwrap_err();
        Ok(())
    });
    assert_diverges(&member(1, schema), &writes.unwrap(), "it violates no constraint");
}

#[test]
fn unique_index_that_cannot_be_rebuilt_does_not_hide_divergence() {
    let schema = "CREATE UNIQUE INDEX by_fee ON t(fee(n))";
    let writes = execute(&member(1, schema), &command(), "UPDATE w SET n = fee(100)");
    let follower = member(1, schema).restart(with_function("fee", |_| 0));
    assert_diverges(&follower, &writes, "it stores other values");
}

#[test]
fn deferred_key_that_fails_only_here_is_divergence() {
    let schema = "CREATE TABLE u(parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);";
    let writes = execute(&member(1, schema), &command(), "INSERT INTO u VALUES(1)");
    let follower = member(1, &format!("{schema} DELETE FROM t"));
    assert_diverges(&follower, &writes, "a row of table u violates its foreign key to table t");
}

#[test]
fn malformed_recording_is_no_divergence() {
    let writes = execute(&member(1, ""), &command(), "UPDATE w SET n = fee(100)");
    let follower = member(1, "");
    for len in 3..writes.len() {
        let error = try_replay(&follower, &writes[..len]).unwrap_err();
        assert_ne!(error.kind(), ErrorKind::InvalidInput, "{error}");
    }
}

/// An upgraded member replays its old log, so never change these bytes.
#[test]
fn format_2_is_stable() {
    let expected: &[&[u8]] = &[
        b"\x02\x08",
        b"\x01\0\0\0\x23UPDATE t SET n = fee(n) + 0.5 * id;",
        b"\x03\0\0\0\x02\x68\x5f\x8e\xbe\xc1\x16\x22\x3e\xbf\x24\xea\x0c",
        b"\x01\0\0\0\x20DELETE FROM w WHERE n = fee(100)",
        b"\x03\0\0\0\x01\0\0\0\0\x0d\x86\x41\x12\x3f\x5f\xea\x3f",
    ];
    let sql = "UPDATE t SET n = fee(n) + 0.5 * id; DELETE FROM w WHERE n = fee(100)";
    assert_eq!(execute(&member(1, ""), &command(), sql), expected.concat());
    member(1, "").replay(&[expected.concat()]);
}
