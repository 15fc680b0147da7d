//! The application's own SQL functions and collations, and the function that adds them.

use jraft_core::store::Store;
use jraft_db::sqlite::Sqlite;
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::{self, Connection};

use super::{Member, NUMBERS, command, location, with_function};
use crate::support::assert_contains;

fn add_uuid(db: &Connection) -> rusqlite::Result<()> {
    db.create_scalar_function("uuid", 0, FunctionFlags::SQLITE_UTF8, |_| Ok(fastrand::i64(..)))
}

#[test]
fn function_that_is_not_deterministic_cannot_write() {
    let member = Member::prepared(add_uuid);
    member.migrate("CREATE TABLE t(a); CREATE TABLE uuid(a); CREATE INDEX i ON uuid(a)").unwrap();
    for sql in [
        "CREATE TABLE u(id DEFAULT (uuid()))",
        "CREATE TRIGGER stamp AFTER INSERT ON t BEGIN UPDATE t SET a = UUID(); END",
        "INSERT INTO t VALUES(\"uuid\" ())",
    ] {
        for result in [member.migrate(sql), member.execute(sql)] {
            assert_contains(result.expect_err(sql), "uuid(), which is not registered with");
        }
    }
    member.execute("INSERT INTO uuid(a) VALUES('uuid()')").unwrap();
    member.text("SELECT uuid()");
}

#[test]
fn default_cannot_call_function_that_was_added_later() {
    let member = Member::with_schema("CREATE TABLE t(id DEFAULT (uuid()), a)").restart(add_uuid);
    assert_contains(member.execute("INSERT INTO t(a) VALUES(1)").unwrap_err(), "uuid(), which");
    member.execute("INSERT INTO t VALUES(1, 1)").unwrap();
}

fn second_release(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    with_function("half", |number| number / 2)(db)?;
    with_function("twice", |number| number * 2)(db)?;
    db.create_scalar_function("half", 2, flags, |_| Ok(0))?;
    db.create_scalar_function("regexp", 2, flags, |_| Ok(true))?;
    db.create_scalar_function("like", 3, flags, |_| Ok(true))?;
    db.create_scalar_function("->>", 2, flags, |_| Ok(true))?;
    rusqlite::vtab::array::load_module(db)?;
    db.create_collation("reverse", |left, right| right.cmp(left))
}

#[test]
fn new_function_or_collation_cannot_write_before_next_migration() {
    const NEW_WRITES: [(&str, &str); 10] = [
        ("twice()", "INSERT INTO t VALUES(twice(1))"),
        ("twice()", "DELETE FROM t WHERE 0 AND twice(a)"),
        ("twice()", "CREATE TABLE u(a CHECK(twice(a) > 0))"),
        ("half()", "INSERT INTO t VALUES(half(max(1, 2), 3))"),
        ("regexp()", "DELETE FROM t WHERE a REGEXP 'x'"),
        ("like()", "DELETE FROM t WHERE a LIKE 'x' ESCAPE '!'"),
        ("->>()", "DELETE FROM t WHERE '{}' ->> 'a'"),
        ("rarray()", "INSERT INTO t SELECT value FROM t, rarray"),
        ("rarray()", "INSERT INTO t SELECT value FROM main.rarray"),
        ("collation reverse", "INSERT INTO t SELECT a FROM t ORDER BY a COLLATE reverse"),
    ];
    let leader = Member::prepared(with_function("half", |number| number / 2));
    let mut log = vec![leader.migrate("CREATE TABLE t(a)").unwrap()];
    let leader = leader.restart(second_release);
    log.push(leader.execute("SELECT twice(1); INSERT INTO t VALUES(half(max(4, 2)))").unwrap());

    // A migration that fails records nothing.
    leader.migrate("INSERT INTO t VALUES(twice(1)); DROP TABLE missing").unwrap_err();
    for (name, sql) in NEW_WRITES {
        let error = leader.execute(sql).expect_err(sql);
        assert_contains(&error, name);
        assert_contains(&error, "raise `VERSION`");
    }

    log.push(leader.migrate("").unwrap());
    let follower = Member::prepared(second_release);
    follower.replay(&log);
    let repaired = Member::prepared(second_release);
    repaired.store.import(&mut follower.export().as_slice()).unwrap();
    assert!(repaired.export() == leader.export());
    for member in [leader, follower, repaired] {
        for (_, sql) in NEW_WRITES {
            member.execute(sql).expect(sql);
        }
    }
}

#[test]
fn database_without_recorded_extensions_keeps_all_in_first_protocol_version() {
    let write = |member: &Member, protocol_version, sql: &str| {
        let mut call = command();
        call.protocol_version = protocol_version;
        member.commit(&call, |db| Ok(db.execute_batch(sql)?))
    };
    let half = with_function("half", |number| number / 2);
    let member = Member::with_schema("CREATE TABLE t(a)").restart(half);
    write(&member, 1, "INSERT INTO t VALUES(half(2))").unwrap();
    assert_contains(write(&member, 2, "INSERT INTO t VALUES(half(2))").unwrap_err(), "half()");

    member.migrate("").unwrap();
    let member = member.restart(second_release);
    for protocol_version in [1, 2] {
        write(&member, protocol_version, "INSERT INTO t VALUES(half(2))").unwrap();
        let result = write(&member, protocol_version, "INSERT INTO t VALUES(twice(2))");
        assert_contains(result.unwrap_err(), "twice()");
    }
}

#[test]
fn replay_may_call_function_that_oldest_sqlite_lacks() {
    let plain = Connection::open_in_memory().unwrap();
    let has_function = plain.prepare("SELECT json_array_insert('[]', '$[0]', 1)").is_ok();
    let statement = |name| format!("INSERT INTO t VALUES({name:17}('[1]', '$[0]', json('[]')))");
    let leader = Member::with_schema("CREATE TABLE t(a)");
    // No current build records this function, so put it in the place of another.
    let mut writes = leader.execute(&statement("json_set")).unwrap();
    let start = writes.windows(6).position(|bytes| bytes == b"INSERT").unwrap();
    let old_statement = statement("json_array_insert");
    writes[start..][..old_statement.len()].copy_from_slice(old_statement.as_bytes());

    let follower = Member::with_schema("CREATE TABLE t(a)");
    let db = follower.store.begin().unwrap();
    assert_eq!(follower.store.replay(&db, &writes).is_ok(), has_function);
    if has_function {
        follower.store.commit(db, b"header").unwrap();
        assert_eq!(follower.text("SELECT a FROM t"), "[[],1]");
    }
}

#[test]
fn prepare_cannot_write() {
    let schema = format!(
        "CREATE TABLE t AS {NUMBERS} SELECT i AS a FROM n LIMIT 1000; CREATE INDEX i ON t(a)"
    );
    let mut member = Member::with_schema(&schema);
    let export = member.export();
    member =
        member.restart(|db| db.execute_batch("PRAGMA cache_size = 10; PRAGMA optimize = 0x10002"));
    assert!(member.export() == export);

    for sql in [
        "ANALYZE",
        "DELETE FROM t",
        "PRAGMA user_version = 1",
        "CREATE TEMP TRIGGER clear AFTER INSERT ON t BEGIN DELETE FROM t; END",
        "ATTACH ':memory:' AS other",
        "PRAGMA case_sensitive_like = ON",
    ] {
        member = member.restart(move |db| db.execute_batch(sql).or(Ok(())));
        assert!(member.export() == export, "{sql}");
        let Member { store, dir } = member;
        drop(store);
        let error =
            Sqlite::open_with(&location(&dir), move |db| db.execute_batch(sql)).unwrap_err();
        assert_contains(error, "write in a migration instead");
        member = Member { store: Sqlite::open(&location(&dir)).unwrap(), dir };
    }
}

#[test]
fn pragmas_of_prepare_keep_database_readable() {
    for pragma in [
        "auto_vacuum = FULL",
        "journal_mode = DELETE",
        "locking_mode = EXCLUSIVE",
        "query_only = 1",
    ] {
        let member = Member::prepared(move |db| db.execute_batch(&format!("PRAGMA {pragma}")));
        member.migrate("CREATE TABLE t(a); INSERT INTO t VALUES(1)").expect(pragma);
        assert_eq!(member.text("SELECT a FROM t"), "1", "{pragma}");
    }
}
