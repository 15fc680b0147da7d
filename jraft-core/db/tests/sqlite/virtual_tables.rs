//! Full-text and R*Tree indexes. `equality` combines them with restarts and repairs.

use jraft_core::store::Store;
use jraft_db::sqlite::Sqlite;

use super::Member;
use crate::support::assert_contains;

const SCHEMA: &str = "
    CREATE VIRTUAL TABLE search USING fts5(text);
    CREATE VIRTUAL TABLE words USING fts5vocab(search, row);
    CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1, +label);
    CREATE VIEW found AS SELECT rowid AS id FROM search('two');
    INSERT INTO search VALUES('one two'), ('two three');
    INSERT INTO boxes VALUES(1, 0, 1, 'low'), (2, 5, 6, 'high')";

#[test]
fn indexes_answer_queries_after_replay_and_import() {
    let leader = Member::new();
    let follower = Member::new();
    follower.replay(&[leader.migrate(SCHEMA).unwrap()]);
    for member in [&leader, &follower, &follower.copy()] {
        assert!(member.export() == leader.export());
        assert_eq!(member.text("SELECT group_concat(id) FROM found"), "1,2");
        assert_eq!(member.text("SELECT cnt FROM words WHERE term = 'two'"), "2");
        assert_eq!(member.text("SELECT label FROM boxes WHERE x0 > 3"), "high");
    }

    let copy = leader.copy();
    let change = "DROP VIEW found; DROP TABLE words; ALTER TABLE search RENAME TO texts;
                  INSERT INTO texts VALUES('four'); DROP TABLE boxes";
    copy.replay(&[leader.migrate(change).unwrap()]);
    assert!(copy.copy().export() == leader.export());
    assert_eq!(copy.text("SELECT rowid FROM texts('four')"), "3");
}

#[test]
fn verify_finds_nothing_after_read_and_later_writes() {
    let member = Member::with_schema(SCHEMA);
    for _ in 0..20 {
        member.text("SELECT count(*) FROM search('two')");
        member.execute("INSERT INTO search VALUES('two more')").unwrap();
        Sqlite::verify(&member.store.view().unwrap()).unwrap();
        assert_eq!(member.store.problems(), [""; 0]);
    }
}

#[test]
fn hash_compares_content_of_indexes_instead_of_their_layout() {
    let hashed_after = |sql: &str| {
        let member = Member::with_schema(SCHEMA);
        member.migrate("CREATE VIRTUAL TABLE \"no text\" USING fts5(text, content = '')").unwrap();
        member.execute("INSERT INTO \"no text\"(rowid, text) VALUES(1, 'a b')").unwrap();
        member.execute(sql).unwrap();
        // The second view reuses the connection of the first.
        let [first, second] = [(); 2].map(|()| {
            let mut bytes = Vec::new();
            Sqlite::export_for_hash(&member.store.view().unwrap(), &mut bytes).unwrap();
            bytes
        });
        assert!(first == second);
        (first, member.export())
    };
    let add = |text: &str| format!("INSERT INTO \"no text\"(rowid, text) VALUES(2, '{text}')");
    let (hashed, export) = hashed_after(&add("c d"));

    let optimize = "INSERT INTO \"no text\"(\"no text\") VALUES('optimize')";
    let (optimized_hashed, optimized_export) = hashed_after(&format!("{}; {optimize}", add("c d")));
    assert!(optimized_hashed == hashed && optimized_export != export);
    for other in [add("d c"), format!("{}; UPDATE boxes SET label = ''", add("c d"))] {
        assert!(hashed_after(&other).0 != hashed, "{other}");
    }
}

/// SQLite up to 3.54 would keep it.
#[test]
fn setting_of_failed_command_has_no_effect() {
    let member = Member::with_schema(&format!("{SCHEMA}; CREATE TABLE log(n)"));
    let set_rank = "INSERT INTO search(search, rank) VALUES('rank', 'bm25(0.0)'); SELECT missing";
    for _ in 0..2 {
        member.execute(set_rank).unwrap_err();
        let count = "INSERT INTO log SELECT count(*) FROM search('two') WHERE rank < 0";
        member.execute(count).unwrap();
    }
    assert_eq!(member.text("SELECT group_concat(n) FROM log"), "2,2");
}

#[test]
fn next_statement_sees_changes_of_write_to_full_text_index() {
    let member = Member::with_schema(&format!("{SCHEMA}; CREATE TABLE log(seen)"));
    let sql = "INSERT INTO search VALUES('x'), ('y'), ('z');
               INSERT INTO log VALUES(changes() || ' ' || last_insert_rowid())";
    member.execute(sql).unwrap();
    assert_eq!(member.text("SELECT seen FROM log"), "3 5");
}

#[test]
fn only_the_module_writes_to_its_tables() {
    let member = Member::with_schema(SCHEMA);
    for sql in [
        "DELETE FROM search_data",
        "DELETE FROM boxes_node",
        "DROP TABLE search_idx",
        "CREATE INDEX i ON search_docsize(sz)",
    ] {
        assert_contains(member.execute(sql).unwrap_err(), "may not be");
    }
    let temporary = "CREATE VIRTUAL TABLE temp.other USING fts5(text)";
    assert_contains(member.migrate(temporary).unwrap_err(), "a temporary virtual table");
}
