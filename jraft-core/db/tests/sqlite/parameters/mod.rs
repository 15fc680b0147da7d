//! A write with parameters does what it does on plain SQLite, or fails.

use std::rc::Rc;

use jraft_core::store::{CallKind, Store};
use jraft_db::sqlite::rusqlite::blob::ZeroBlob;
use jraft_db::sqlite::rusqlite::types::{Null, Value, ValueRef};
use jraft_db::sqlite::rusqlite::vtab::array::{self, Array};
use jraft_db::sqlite::rusqlite::{Connection, Result, ToSql, named_params, params_from_iter};
use jraft_db::sqlite::{Sqlite, Transaction};

use super::bindable::bindable;
use super::{Member, call, command, location};
use crate::support::assert_contains;

const SCHEMA: &str = "
    CREATE TABLE t(untyped, as_text TEXT, as_number NUMERIC, description);
    INSERT INTO t(untyped) VALUES(1), (2), (3), (4)";
const INSERT: &str = "INSERT INTO t VALUES(?1, ?1, ?1, typeof(?1) || subtype(?1) || hex(?1))";
const DELETE: &str = "DELETE FROM t WHERE untyped NOT IN rarray(?1)";
/// More parameters than SQLite allows columns in a result.
const MANY: usize = 2500;

/// Runs the same code on a connection and on a transaction, which have no trait in common.
macro_rules! assert_like_plain_sqlite {
    (|$db:ident| $body:expr) => {
        compare(|$db| $body, |$db| $body)
    };
}

mod newest_rusqlite;

/// Asserts that plain SQLite, the leader and a follower have the same rows afterwards.
#[track_caller]
fn compare(
    on_plain: impl Fn(&Connection) -> Result<usize>,
    on_leader: impl Fn(&Transaction) -> Result<usize>,
) {
    let plain = Connection::open_in_memory().unwrap();
    array::load_module(&plain).unwrap();
    plain.execute_batch(SCHEMA).unwrap();
    let changes = on_plain(&plain).unwrap();

    let leader = member();
    let writes = leader.commit(&command(), |db| {
        assert_eq!(on_leader(db)?, changes);
        Ok(())
    });
    let follower = member();
    follower.replay(&[writes.unwrap()]);
    assert_eq!(values(&leader.store.view().unwrap()), values(&plain));
    assert_eq!(values(&follower.store.view().unwrap()), values(&plain));
}

fn member() -> Member {
    let member = Member::prepared(array::load_module);
    member.migrate(SCHEMA).unwrap();
    member
}

/// Formats each value of the table. Unlike `==`, this distinguishes -0.0 from 0.0.
fn values(db: &Connection) -> Vec<String> {
    let mut statement = db.prepare("SELECT * FROM t ORDER BY rowid").unwrap();
    let columns = statement.column_count();
    let mut rows = statement.query([]).unwrap();
    let mut values = Vec::new();
    while let Some(row) = rows.next().unwrap() {
        values.extend((0..columns).map(|column| format!("{:?}", row.get_ref_unwrap(column))));
    }
    values
}

fn one_to_three() -> Array {
    Rc::new((1..=3).map(Value::Integer).collect())
}

fn insert_many() -> String {
    format!("INSERT INTO t(untyped) VALUES{}", ["(?)"; MANY].join(","))
}

#[test]
fn values_are_stored_as_on_plain_sqlite() {
    let values: &[&dyn ToSql] = &[
        &Null,
        &i64::MIN,
        &i64::MAX,
        &1.0,
        &(0.1 + 0.2),
        &-0.0,
        &5e-324,
        &f64::MAX,
        &f64::NAN,
        &f64::INFINITY,
        &f64::NEG_INFINITY,
        &"",
        &" 1e3 ",
        &"[1]",
        &"\0",
        &"a\0b",
        &"\u{feff}after a byte order mark",
        &bindable(ValueRef::Text(b"\xff\xfe\xed\xa0\x80\xc3")),
        b"",
        b"\0\xff",
        &ZeroBlob(0),
        &ZeroBlob(5),
    ];
    assert_like_plain_sqlite!(|db| {
        for value in values {
            db.execute(INSERT, [value])?;
        }
        db.execute(&insert_many(), params_from_iter(values.iter().cycle().take(MANY)))
    });
}

#[test]
fn parameters_are_numbered_as_on_plain_sqlite() {
    assert_like_plain_sqlite!(|db| {
        db.execute("INSERT INTO t VALUES(?3, ?, ?1, ?03)", [1, 2, 3, 4])?;
        db.execute("INSERT INTO t VALUES(:a, ?1, ?, ?2)", [1, 2])?;
        db.execute("INSERT INTO t VALUES(?2, :a, ?1, :a)", &[("?1", &1), (":a", &2), ("?2", &3)])?;
        db.execute("INSERT INTO t VALUES(?, ?, ?, ?)", &[(4, "last"), (1, "first")])?;
        let names = named_params! {"$a::b(c)": 1, "@a": 2, ":A": 3, ":a": 4};
        db.execute("INSERT INTO t VALUES(:a, :A, @a, $a::b(c))", names)
    });
}

#[test]
fn omitted_parameter_keeps_its_value_only_until_statement_is_dropped() {
    let insert = "INSERT INTO t(untyped, as_text) VALUES(:a, :b)";
    assert_like_plain_sqlite!(|db| {
        let mut statement = db.prepare_cached(insert)?;
        statement.execute(&[(":a", &1)])?;
        statement.execute(&[(":b", &2)])?;
        db.execute(insert, &[(":a", &3)])?;
        // Both calls bind the first parameter before they fail.
        statement.execute([4]).unwrap_err();
        statement.execute(&[(":b", &5)])?;
        statement.execute(&[(":a", &6), (":unknown", &7)]).unwrap_err();
        statement.execute(&[(":b", &8)])?;
        drop(statement);
        db.prepare_cached(insert)?.execute(&[(":b", &9)])
    });
}

#[test]
fn write_with_pointer_fails_its_call() {
    let returning = format!("{DELETE} RETURNING untyped");
    assert_pointers_fail_their_calls(&[
        &|db| db.execute(DELETE, [one_to_three()]).map(drop),
        &|db| db.query_row(&returning, (one_to_three(),), |_| Ok(())),
        &|db| db.prepare_cached(DELETE)?.execute(params_from_iter([one_to_three()])).map(drop),
        &|db| db.prepare(&returning)?.query([one_to_three()]).map(drop),
        &|db| db.prepare(&returning)?.query_map([one_to_three()], |_| Ok(())).map(drop),
        &|db| db.prepare(&returning)?.exists([one_to_three()]).map(drop),
        &|db| db.savepoint(|| db.execute(INSERT, [one_to_three()])).map(drop),
        &|db| db.execute("CREATE TABLE u AS SELECT * FROM rarray(?)", [one_to_three()]).map(drop),
    ]);
}

type Write<'a> = &'a dyn Fn(&Transaction) -> Result<()>;

fn assert_pointers_fail_their_calls(writes: &[Write<'_>]) {
    let member = member();
    let before = member.export();
    for kind in [CallKind::Command, CallKind::Migration, CallKind::Conversion] {
        for write in writes {
            let ignores_error = member.commit(&call(kind), |db| {
                assert_contains(write(db).unwrap_err(), "a pointer as a parameter of a write");
                Ok(())
            });
            assert_contains(ignores_error.unwrap_err(), "json_each(?1)");
        }
    }
    assert!(member.export() == before);
}

#[test]
fn query_accepts_pointer_and_write_accepts_json_array() {
    assert_like_plain_sqlite!(|db| {
        let to_json = "SELECT json_group_array(value) FROM rarray(?1)";
        let json: String = db.query_row(to_json, [one_to_three()], |row| row.get(0))?;
        assert_eq!(json, "[1,2,3]");
        db.execute("DELETE FROM t WHERE untyped NOT IN (SELECT value FROM json_each(?1))", [json])
    });
}

#[test]
fn zero_blob_counts_toward_size_limit_unless_sql_computes_it() {
    let member = member();
    let mut call = command();
    call.max_bytes = 1000;
    let bound = member.commit(&call, |db| Ok(db.execute(INSERT, [ZeroBlob(2000)]).map(drop)?));
    assert_contains(bound.unwrap_err(), "compute the rows in SQL");
    let computed = "INSERT INTO t(untyped) VALUES(zeroblob(?1))";
    member.commit(&call, |db| Ok(db.execute(computed, [2000]).map(drop)?)).unwrap();
}

#[test]
fn migration_rejects_parameters_that_plain_sqlite_rejects() {
    let plain = Connection::open_in_memory().unwrap();
    let member = member();
    for sql in
        ["BEGIN", "VACUUM", "PRAGMA user_version = 1", "SAVEPOINT ?", "PRAGMA cache_size = ?"]
    {
        let expected = plain.execute(sql, [1]).unwrap_err();
        let migration = call(CallKind::Migration);
        let result = member.commit(&migration, |db| Ok(db.execute(sql, [1]).map(drop)?));
        assert_contains(result.expect_err(sql), &expected.to_string());
    }
}

#[test]
fn database_in_utf_16_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let opened =
        Sqlite::open_with(&location(&dir), |db| db.execute_batch("PRAGMA encoding = 'UTF-16le'"));
    assert_contains(opened.unwrap_err(), "the encoding UTF-16le");
    let store = Sqlite::open(&location(&dir)).unwrap();
    assert_eq!(super::text(&store.view().unwrap(), "SELECT * FROM pragma_encoding"), "UTF-8");
}
