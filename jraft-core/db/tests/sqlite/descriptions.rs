//! What `jraft-admin archive log` shows of a recording.

use jraft_core::admin::SqlValue;
use jraft_db::describe::{Write, describe_writes};
use jraft_db::sqlite::rusqlite::{Connection, params_from_iter};

use super::{Member, command};

const SCHEMA: &str = "CREATE TABLE t(a UNIQUE, b, c)";

fn describe(recording: &[u8]) -> Vec<Write> {
    describe_writes(Some("SQLite 3"), recording).unwrap()
}

#[test]
fn parameters_are_counted_as_sqlite_counts_them() {
    let plain = Connection::open_in_memory().unwrap();
    plain.execute_batch(SCHEMA).unwrap();
    for values in [
        "?, ?, ?",
        "?3, ?, ?1",
        "?2,?2,?2",
        ":a, @a, $a",
        ":a, :b, :a",
        ":a, ?1, ?",
        "'?' /* ? */, 'it''s :a' -- $b\n, ?",
        "(SELECT 1 AS [?]), (SELECT 2 AS a$b), (SELECT 3 AS \":c\")",
        ":1, :é, ?12",
    ] {
        let sql = format!("INSERT INTO t VALUES({values})");
        let numbers = 1..=plain.prepare(&sql).unwrap().parameter_count() as i64;
        let recording = Member::with_schema(SCHEMA).commit(&command(), |db| {
            db.execute(&sql, params_from_iter(numbers.clone()))?;
            Ok(db.execute_batch("DELETE FROM t")?)
        });
        let writes = describe(&recording.unwrap());
        let values = numbers.map(SqlValue::Integer).collect();
        assert_eq!(writes[0], Write { text: sql, values, rows: Some(1) });
        assert_eq!((&*writes[1].text, writes[1].rows), ("DELETE FROM t", Some(1)));
    }
}

#[test]
fn statements_without_an_effect_are_omitted() {
    let member = Member::with_schema(SCHEMA);
    let recording = member.commit(&command(), |db| {
        db.execute("INSERT INTO t(a) VALUES(?)", ["x".repeat(5000)])?;
        db.execute("INSERT INTO t(a) SELECT a FROM t", []).unwrap_err();
        let undone =
            db.savepoint(|| db.execute_batch("DELETE FROM t; INSERT INTO absent VALUES(1)"));
        undone.unwrap_err();
        Ok(db.execute_batch("CREATE INDEX i ON t(b)")?)
    });
    let recording = recording.unwrap();
    let [insert, create] = &describe(&recording)[..] else { panic!("{:?}", describe(&recording)) };
    assert_eq!(insert.values, [SqlValue::Text("x".repeat(Write::MAX_VALUE_BYTES))]);
    assert_eq!((&*create.text, create.rows), ("CREATE INDEX i ON t(b)", None));
    assert_eq!(describe_writes(Some("SQLite 3"), &recording[..recording.len() - 1]), None);
    assert_eq!(describe_writes(Some("another store"), &recording), None);
}

#[test]
fn changes_of_rows_show_their_keys() {
    let recording = b"\x01\0\0\0\x01k\0\0\0\x01\0\x02\0\0\0\x01k\x04\0\0\0\x01k";
    let writes = describe_writes(/* engine */ None, recording).unwrap();
    let key = || SqlValue::Text("k".into());
    let shown: Vec<_> = writes.iter().map(|write| (&*write.text, write.values.clone())).collect();
    let put = ("put", vec![key(), SqlValue::Blob(vec![0])]);
    assert_eq!(shown, [put, ("delete", vec![key()]), ("delete range", vec![key()])]);
}
