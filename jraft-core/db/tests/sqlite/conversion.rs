//! A database without checksums, which an older build has created, and its conversion.

use std::fs;
use std::io::ErrorKind;

use jraft_core::store::Store;
use jraft_db::sqlite::rusqlite::Connection;
use jraft_db::sqlite::{Sqlite, rusqlite};

use super::{Member, NUMBERS, location, with_function};
use crate::damage::{self, PAGE_BYTES};
use crate::support::assert_contains;

const DATABASE: &str = "state.sqlite";
/// What 00c3e06d has in every file.
const OLD_TABLES: &str = "
    PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL;
    CREATE TABLE jraft_sequence(id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE jraft_sequence;
    CREATE TABLE jraft_header(id INTEGER PRIMARY KEY, value BLOB);
    CREATE TABLE jraft_probe(
        id INTEGER PRIMARY KEY, parent REFERENCES jraft_probe DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO jraft_probe(id) VALUES(1), (2);
    INSERT INTO jraft_header VALUES(0, CAST('old header' AS BLOB)), (1, sqlite_version());";

type Prepare = fn(&Connection) -> rusqlite::Result<()>;

/// Returns a member that has opened, but not yet converted, an old file with the result of `sql`.
pub(super) fn old_member(sql: &str, prepare: Prepare) -> Member {
    let dir = tempfile::tempdir().unwrap();
    let db = Connection::open(location(&dir).dir().unwrap().join(DATABASE)).unwrap();
    prepare(&db).unwrap();
    db.execute_batch(&format!("{OLD_TABLES}{sql}")).unwrap();
    drop(db);
    Member { store: Sqlite::open_with(&location(&dir), prepare).unwrap(), dir }
}

fn with_rows() -> Member {
    let sql = format!(
        "CREATE TABLE t AS {NUMBERS} SELECT 'row ' || i || ' end' AS a FROM n LIMIT 2000;
         DELETE FROM t WHERE rowid % 3 = 0; CREATE INDEX i ON t(a)"
    );
    old_member(&sql, |_| Ok(()))
}

pub(super) fn upgrade(member: &Member) {
    member.store.upgrade(&slog::Logger::root(slog::Discard, slog::o!())).unwrap();
}

fn has_checksums(member: &Member) -> bool {
    fs::read(member.file(DATABASE)).unwrap()[20] != 0
}

#[test]
fn conversion_keeps_rows_their_ids_and_header() {
    let member = with_rows();
    // This commit is only in the write-ahead log.
    member.execute("INSERT INTO t(rowid, a) VALUES(9000, 'last')").unwrap();
    let expected = member.export();
    assert!(!has_checksums(&member));

    upgrade(&member);
    let member = member.restart(|_| Ok(()));
    assert!(has_checksums(&member) && member.export() == expected);
    assert_eq!(member.text("SELECT rowid FROM t WHERE a = 'row 700 end'"), "700");
    assert_eq!(member.store.header().unwrap().unwrap(), b"header");
    assert_eq!(member.store.problems(), [""; 0]);
}

#[test]
fn older_build_fails_before_it_writes_to_converted_file() {
    let member = with_rows();
    upgrade(&member);
    let db = Connection::open(member.file(DATABASE)).unwrap();
    let first_query = "SELECT 1 FROM jraft_header WHERE id = 1 AND value = sqlite_version()";
    assert_contains(db.prepare(first_query).unwrap_err(), "no such column: value");
}

#[test]
fn database_that_cannot_be_converted_serves_and_reports_that() {
    let sql = "CREATE TABLE t(a); CREATE UNIQUE INDEX i ON t(f(a)); INSERT INTO t VALUES(1), (2)";
    let member = old_member(sql, |db| with_function("f", |number| number)(db));
    let member = member.restart(with_function("f", |_| 0));
    upgrade(&member);
    let problem = member.store.problems().concat();
    assert_contains(&problem, "the database is unprotected");
    assert_contains(&problem, "UNIQUE constraint failed");
    assert!(!has_checksums(&member) && !member.file("state.sqlite-import").exists());

    member.execute("DROP INDEX i; INSERT INTO t VALUES(3)").unwrap();
    let member = member.restart(with_function("f", |_| 0));
    upgrade(&member);
    assert!(has_checksums(&member) && member.store.problems().is_empty());
    assert_eq!(member.text("SELECT sum(a) FROM t"), "6");
}

#[test]
fn conversion_waits_for_next_start_while_log_is_in_use() {
    let member = with_rows();
    let old_view = member.store.view().unwrap();
    member.execute("INSERT INTO t VALUES('last')").unwrap();
    upgrade(&member);
    assert_contains(member.store.problems().concat(), "another program is reading");
    drop(old_view);
    assert_eq!(member.text("SELECT count(*) FROM t WHERE a = 'last'"), "1");
}

#[test]
fn malformed_page_without_checksum_is_corruption_and_is_not_converted() {
    let member = with_rows();
    damage::edit(&member.file(DATABASE), |bytes| {
        bytes[damage::position_in(bytes, b"row 700 end") / PAGE_BYTES * PAGE_BYTES] = 0xff;
    });
    upgrade(&member);
    assert!(!has_checksums(&member));

    let view = member.store.view().unwrap();
    let result = view.query_row("SELECT a FROM t WHERE rowid = 700", [], |_| Ok(()));
    assert_contains(result.unwrap_err(), "malformed");
    drop(view);
    assert_eq!(member.store.maintain().unwrap_err().kind(), ErrorKind::InvalidData);
    let error = Sqlite::verify(&member.store.view().unwrap()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
}

#[test]
fn changed_bit_in_index_without_checksum_is_stale_index() {
    let member = with_rows();
    damage::edit(&member.file(DATABASE), |bytes| {
        let position = bytes.windows(11).rposition(|text| text == b"row 778 end").unwrap();
        bytes[position + 10] ^= 1;
    });
    Sqlite::verify(&member.store.view().unwrap()).unwrap();
    assert_contains(member.store.problems().concat(), "the index i does not match its table");
}

#[test]
fn file_whose_creation_was_interrupted_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let db = Connection::open(location(&dir).dir().unwrap().join(DATABASE)).unwrap();
    db.execute_batch("PRAGMA journal_mode = WAL").unwrap();
    drop(db);
    let member = Member { store: Sqlite::open(&location(&dir)).unwrap(), dir };
    assert!(has_checksums(&member) && member.store.header().unwrap().is_none());
}
