//! The limits on the size of values and statements.

use std::io::ErrorKind;

use jraft_core::store::Store;
use jraft_db::sqlite::Sqlite;

use super::conversion::{old_member, upgrade};
use super::{Member, NUMBERS, command};
use crate::support::assert_contains;

const LARGE_BYTES: usize = 70 << 20;

/// Runs `query` as the application's read, and returns its number or its error.
fn read(member: &Member, query: &str) -> Result<i64, String> {
    let view = member.store.view().unwrap();
    let _interrupt = Sqlite::start_read(&view);
    view.query_row(query, [], |row| row.get(0)).map_err(|error| error.to_string())
}

#[test]
fn value_above_limit_fails_command_and_read() {
    let member = Member::with_schema("CREATE TABLE t(a, b)");
    for value in [
        "randomblob(900000000)",
        "zeroblob(900000000)",
        "hex(zeroblob(40000000))",
        "printf('%.*c', 900000000, 'x')",
        "replace(hex(zeroblob(1000)), '0', hex(zeroblob(100000)))",
        &format!(
            "({NUMBERS} SELECT group_concat(hex(zeroblob(500000))) FROM (SELECT * FROM n LIMIT 99))"
        ),
    ] {
        let error = member.execute(&format!("INSERT INTO t(a) VALUES({value})")).unwrap_err();
        assert_contains(error, "a value or a row may have 67108864 bytes");
        assert_contains(read(&member, &format!("SELECT length({value})")).unwrap_err(), "too big");
    }
    let large_row = "INSERT INTO t VALUES(zeroblob(40000000), zeroblob(40000000))";
    assert_contains(member.execute(large_row).unwrap_err(), "too big");
    member.execute("INSERT INTO t(a) VALUES(zeroblob(67000000))").unwrap();
}

#[test]
fn stored_value_above_limit_stays_readable() {
    let member =
        old_member(&format!("CREATE TABLE t AS SELECT zeroblob({LARGE_BYTES}) a"), |_| Ok(()));
    let assert_readable = |member: &Member| {
        assert_eq!(read(member, "SELECT length(substr(a, 1)) FROM t"), Ok(LARGE_BYTES as i64));
    };
    assert_readable(&member);
    upgrade(&member);
    assert_readable(&member.copy());
    let member = member.restart(|_| Ok(()));
    assert_readable(&member);
    member.execute("UPDATE t SET a = substr(a, 2)").unwrap();
}

#[test]
fn replay_adopts_higher_limit_of_leader() {
    let [leader, follower] = [(); 2].map(|()| Member::with_schema("CREATE TABLE t(a)"));
    let mut call = command();
    call.max_bytes = LARGE_BYTES;
    let sql = format!("INSERT INTO t VALUES(length(printf('%.*c', {LARGE_BYTES}, 'x') || 'x'))");
    let writes = leader.commit(&call, |db| Ok(db.execute_batch(&sql)?)).unwrap();

    let db = follower.store.begin().unwrap();
    assert_eq!(follower.store.replay(&db, &writes).unwrap_err().kind(), ErrorKind::ResourceBusy);
    drop(db);
    follower.replay(&[writes]);
    assert_eq!(read(&follower, "SELECT a FROM t"), Ok(LARGE_BYTES as i64 + 1));
}

#[test]
fn statement_above_limit_is_refused() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let many_tokens = format!("SELECT 1 IN ({}1)", "1,".repeat(500_000));
    let many_bytes = format!("SELECT 1 /*{}*/", " ".repeat(64 << 20));
    for query in [many_tokens, many_bytes] {
        assert_contains(read(&member, &query).unwrap_err(), "statement too long");
        let insert = format!("INSERT INTO t {query}");
        assert_contains(member.execute(&insert).unwrap_err(), "statement too long");
    }
    member.execute(&format!("INSERT INTO t VALUES('{}')", "1,".repeat(1_000_000))).unwrap();
}
