//! An index whose function has changed is not a broken disk.

use std::io::ErrorKind;

use jraft_core::store::Store;
use jraft_db::sqlite::Sqlite;
use jraft_db::sqlite::rusqlite::OpenFlags;
use jraft_sqlite_vfs::{Fsyncs, Vfs, WalIndex};

use super::{Member, location, with_function};
use crate::support::assert_contains;

/// The indexes are partial, because newer versions of SQLite find a row under its old key.
const SCHEMA: &str = "
    CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
    CREATE INDEX by_bucket ON t(bucket(a)) WHERE bucket(a) = 1;
    CREATE TABLE u(id INTEGER PRIMARY KEY, a, b);
    CREATE INDEX \"only low\" ON u(a) WHERE bucket(a) = 0;
    INSERT INTO t VALUES(1, 5, 0), (2, 15, 0), (3, 25, 0);
    INSERT INTO u SELECT * FROM t";

fn first_release() -> Member {
    let member = Member::prepared(with_function("bucket", |number| number / 10));
    member.migrate(SCHEMA).unwrap();
    member
}

fn upgraded() -> Member {
    first_release().restart(with_function("bucket", |number| (number + 5) / 10))
}

#[test]
fn hash_check_reports_stale_indexes_until_they_are_rebuilt() {
    let member = upgraded();
    Sqlite::verify(&member.store.view().unwrap()).unwrap();
    member.store.maintain().unwrap();
    let reindex = r#"REINDEX "by_bucket"; REINDEX "only low";"#;
    assert_contains(member.store.problems().concat(), reindex);

    member.execute("ANALYZE; CREATE TABLE v(a); DROP TABLE v; REINDEX by_bucket").unwrap();
    assert_contains(member.store.problems().concat(), r#"-g g sql --write 'REINDEX "only low";'"#);
    member.execute(reindex).unwrap();
    assert!(member.store.problems().is_empty());
    Sqlite::verify(&member.store.view().unwrap()).unwrap();
    assert!(member.store.problems().is_empty());
}

#[test]
fn first_start_with_another_version_of_sqlite_rebuilds_indexes() {
    let member = first_release();
    member.migrate("ALTER TABLE t ADD c AS (bucket(a)); CREATE INDEX on_column ON t(c)").unwrap();
    member.migrate("CREATE INDEX on_expression ON t(bucket(a))").unwrap();
    let Member { store, dir } = member;
    drop(store);
    let path = location(&dir).dir().unwrap().join("state.sqlite");
    let vfs = Vfs::for_database(&path, Fsyncs::default(), WalIndex::File).unwrap();
    let set_version = "UPDATE jraft_header SET data = '3.0.0' WHERE data = sqlite_version()";
    assert_eq!(vfs.connect(&path, OpenFlags::default()).unwrap().execute(set_version, []), Ok(1));

    let changed = with_function("bucket", |number| (number + 5) / 10);
    let store = Sqlite::open_with(&location(&dir), changed).unwrap();
    Sqlite::verify(&store.view().unwrap()).unwrap();
    assert_eq!(store.problems(), [""; 0]);
}

#[test]
fn stale_index_fails_only_statements_that_meet_it() {
    let member = upgraded();
    assert_contains(member.execute("DELETE FROM t WHERE id = 1").unwrap_err(), "by_bucket");
    member.execute("UPDATE t SET b = 1; INSERT INTO t VALUES(4, 0, 0)").unwrap();
    member.store.maintain().unwrap();
    assert_eq!(member.text("SELECT count(*) FROM t NOT INDEXED"), "4");
}

/// SQLite reports such an entry with the same code as a malformed page.
#[test]
fn entry_without_row_stops_neither_command_nor_read() {
    let query = "SELECT max(b) FROM u INDEXED BY \"only low\" WHERE bucket(a) = 0";
    let [for_command, for_read] = [(); 2].map(|()| {
        let member = upgraded();
        member.execute("DELETE FROM u WHERE id = 1").unwrap();
        member
    });
    assert_contains(for_command.execute(query).unwrap_err(), "only low");

    let view = for_read.store.view().unwrap();
    assert_contains(view.query_row(query, [], |_| Ok(())).unwrap_err(), "malformed");
    drop(view);
    for_read.store.maintain().unwrap();
    assert_contains(for_read.store.problems().concat(), "only low");
}

#[test]
fn follower_rebuilds_stale_index_that_a_replay_meets() {
    let rebuilt = upgraded();
    rebuilt.execute("REINDEX").unwrap();
    // The first write does not find its entry, and the second finds another row.
    for (leader, sql) in [
        (first_release(), "DELETE FROM t WHERE id = 1"),
        (rebuilt, "UPDATE t SET b = 1 WHERE bucket(a) = 1"),
    ] {
        let writes = leader.execute(sql).unwrap();
        let follower = upgraded();
        let error = follower.store.replay(&follower.store.begin().unwrap(), &writes).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ResourceBusy, "{error}");
        follower.replay(&[writes]);
        assert!(follower.export() == leader.export());
        assert!(follower.store.problems().is_empty());
    }
}

#[test]
fn forgotten_trigger_fails_only_statements_on_full_text_index() {
    let member = Member::with_schema(
        "CREATE TABLE docs(id INTEGER PRIMARY KEY, text);
         CREATE VIRTUAL TABLE search USING fts5(text, content = docs, content_rowid = id);
         CREATE TRIGGER remove AFTER DELETE ON docs BEGIN
             INSERT INTO search(search, rowid, text) VALUES('delete', old.id, old.text);
         END;
         INSERT INTO docs VALUES(1, 'one'); INSERT INTO search(search) VALUES('rebuild');
         UPDATE docs SET text = 'many other words'",
    );
    assert_contains(member.execute("DELETE FROM docs").unwrap_err(), "(one of: search)");
    Sqlite::verify(&member.store.view().unwrap()).unwrap();
    member.store.maintain().unwrap();
    member.execute("INSERT INTO search(search) VALUES('rebuild'); DELETE FROM docs").unwrap();
}
