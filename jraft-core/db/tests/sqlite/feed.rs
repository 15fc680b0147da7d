//! The change feed has every change of a captured table, in an order that a mirror can follow.

use std::collections::BTreeMap;

use jraft_core::store::{CallKind, Store};
use jraft_db::sqlite::feed::{self, Change, Cursor, FeedError, Keep, Page, Row};
use jraft_db::sqlite::rusqlite::ErrorCode;
use jraft_db::sqlite::rusqlite::types::Value;
use jraft_db::sqlite::{Query, Transaction, rusqlite};

use super::{Member, NUMBERS, call, command};
use crate::support::assert_contains;

const KEEP: u64 = 100_000;

impl Member {
    /// Creates a member whose table `t` is captured.
    fn with_feed(schema: &str, keep: u64) -> Self {
        let member = Self::with_schema(schema);
        member.migrate_with(|db| feed::capture(db, "t", Keep::rows(keep))).unwrap();
        member
    }

    fn migrate_with(
        &self,
        run: impl Fn(&Transaction) -> rusqlite::Result<()>,
    ) -> Result<Vec<u8>, String> {
        self.commit(&call(CallKind::Migration), |db| Ok(run(db)?))
    }

    fn end(&self) -> Cursor {
        feed::end(&self.store.view().unwrap()).unwrap()
    }

    fn after(&self, cursor: Cursor, limit: usize) -> Result<Option<Page>, FeedError> {
        feed::after(&self.store.view().unwrap(), cursor, limit)
    }

    /// Describes the changes after `cursor`, such as `+1,a` for an insert.
    fn describe_after(&self, cursor: Cursor) -> Vec<String> {
        let page = self.after(cursor, usize::MAX).unwrap();
        let describe = |change: &Change| match change {
            Change::Insert { new, .. } => format!("+{}", text(new)),
            Change::Update { old, new, .. } => format!("{}>{}", text(old), text(new)),
            Change::Delete { old, .. } => format!("-{}", text(old)),
            Change::Reset { table } => format!("reset {table}"),
        };
        page.iter().flat_map(|page| &page.changes).map(describe).collect()
    }

    fn changes_of(&self, sql: &str) -> Vec<String> {
        let cursor = self.end();
        self.execute(sql).unwrap();
        self.describe_after(cursor)
    }
}

fn values(row: &Row) -> Vec<Value> {
    row.iter().map(|(name, _)| row.get(name).unwrap()).collect()
}

fn text(row: &Row) -> String {
    let format = |value| match value {
        Value::Integer(number) => number.to_string(),
        Value::Text(text) => text,
        other => format!("{other:?}"),
    };
    values(row).into_iter().map(format).collect::<Vec<_>>().join(",")
}

const PAIRS: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE)";

#[test]
fn reports_old_and_new_rows_in_order() {
    let member = Member::with_feed(PAIRS, KEEP);
    let script = "INSERT INTO t(name) VALUES('a'), ('b');
                  UPDATE t SET id = 7, name = 'c' WHERE id = 1;
                  DELETE FROM t";
    assert_eq!(member.changes_of(script), ["+1,a", "+2,b", "1,a>7,c", "-2,b", "-7,c"]);
    assert_eq!(member.after(member.end(), 10).unwrap(), None);
}

#[test]
fn reports_rows_that_replace_deletes_but_no_other_conflict() {
    let member = Member::with_feed(PAIRS, KEEP);
    member.execute("INSERT INTO t VALUES(1, 'a'), (2, 'b'), (3, 'c')").unwrap();
    assert!(member.changes_of("INSERT OR IGNORE INTO t VALUES(1, 'b')").is_empty());
    assert_eq!(member.changes_of("INSERT INTO t VALUES(4, 'd')"), ["+4,d"]);
    assert_eq!(member.changes_of("REPLACE INTO t VALUES(1, 'b')"), ["-1,a", "-2,b", "+1,b"]);
    let update = "UPDATE OR REPLACE t SET name = 'c' WHERE id = 4";
    assert_eq!(member.changes_of(update), ["-3,c", "4,d>4,c"]);
    let upsert = "INSERT INTO t VALUES(4, 'e') ON CONFLICT(id) DO UPDATE SET id = 5";
    assert_eq!(member.changes_of(upsert), ["4,c>5,c"]);
}

#[test]
fn keeps_types_and_names_of_columns() {
    let schema = r#"CREATE TABLE t("a ""b" REAL, c, d TEXT, e BLOB, f AS (c + 1))"#;
    let member = Member::with_feed(schema, KEEP);
    let cursor = member.end();
    member.execute("INSERT INTO t VALUES(1, 0.1 + 0.2, '007', x'00ff')").unwrap();

    let page = member.after(cursor, 1).unwrap().unwrap();
    let [Change::Insert { new, .. }] = &page.changes[..] else { panic!("{page:?}") };
    let names: Vec<_> = new.iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["rowid", "a \"b", "c", "d", "e", "f"]);
    let sum = 0.1 + 0.2;
    let expected: [Value; 6] = [
        1.into(),
        1.0.into(),
        sum.into(),
        "007".to_owned().into(),
        vec![0, 255].into(),
        (sum + 1.0).into(),
    ];
    assert_eq!(values(new), expected);
    assert!(new.get::<i64>("d").is_err() && new.get::<i64>("missing").is_err());
}

/// Each has the columns `a`, `b` and `c`, with the columns that identify a row.
const SCHEMAS: [(&str, &str); 10] = [
    ("a", "CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE, c)"),
    ("rowid", "CREATE TABLE t(a UNIQUE ON CONFLICT REPLACE, b, c, UNIQUE(b, c))"),
    (
        "a,b",
        "CREATE TABLE t(a TEXT, b, c UNIQUE, PRIMARY KEY(a COLLATE NOCASE, b DESC)) WITHOUT ROWID",
    ),
    ("a", "CREATE TABLE t(a TEXT PRIMARY KEY NOT NULL, b INT NOT NULL DEFAULT 2 UNIQUE, c)"),
    (
        "rowid",
        "CREATE TABLE t(a, b, c, d AS (b % 2 + c) UNIQUE);
         CREATE UNIQUE INDEX i ON t(lower(a) DESC, max(b, 2)) WHERE t.c > 1 -- a comment",
    ),
    (
        "a",
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE,
                        c REFERENCES t ON UPDATE CASCADE ON DELETE SET NULL)",
    ),
    ("a", "CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE, c REFERENCES t ON DELETE CASCADE)"),
    (
        "a",
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE, c);
         CREATE TRIGGER x AFTER INSERT ON t BEGIN UPDATE t SET c = 9 WHERE a = new.a; END;
         CREATE TRIGGER y BEFORE INSERT ON T WHEN new.c = 1 BEGIN
             INSERT OR IGNORE INTO t VALUES(new.b + 10, new.b, 0); END;
         CREATE TRIGGER z AFTER UPDATE ON t WHEN new.c = 2 BEGIN SELECT RAISE(IGNORE); END",
    ),
    (
        "a",
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE, c);
         CREATE TABLE u(a REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE);
         CREATE TRIGGER x AFTER INSERT ON t BEGIN INSERT INTO u VALUES(new.a); END;
         CREATE TRIGGER y AFTER DELETE ON u BEGIN UPDATE t SET c = old.a WHERE a > old.a; END",
    ),
    ("rowid", "CREATE TABLE t(a, b, c); CREATE UNIQUE INDEX i ON t(json(a)) WHERE json_valid(a)"),
];

fn random_write(rng: &mut fastrand::Rng) -> String {
    let values = ["1", "2", "3", "4", "1", "2", "3", "4", "'x'", "'X'", "'2'", "NULL"];
    let [a, b, c, other] = [(); 4].map(|()| rng.choice(values).unwrap());
    let [set, filter] = [(); 2].map(|()| rng.choice(["a", "b", "c"]).unwrap());
    let or = rng.choice(["", "OR REPLACE", "OR REPLACE", "OR IGNORE", "OR FAIL"]).unwrap();
    let insert = format!("INSERT {or} INTO t(a, b, c) VALUES({a}, {b}, {c})");
    match rng.u8(..8) {
        0..=2 => insert,
        3 => format!("{insert}, ({b}, {other}, {a})"),
        4 => format!("{insert} ON CONFLICT DO UPDATE SET {set} = {other}"),
        5 | 6 => format!("UPDATE {or} t SET {set} = {a} WHERE {filter} >= {other}"),
        _ => format!("DELETE FROM t WHERE {filter} = {other}"),
    }
}

/// The rows of `t`, by their keys.
type Mirror = BTreeMap<String, Vec<Value>>;

fn follow(mirror: &mut Mirror, key: &str, change: &Change) {
    let key_of = |row: &Row| {
        format!("{:?}", Vec::from_iter(key.split(',').map(|name| row.get::<Value>(name).unwrap())))
    };
    match change {
        Change::Insert { new, .. } => assert_eq!(mirror.insert(key_of(new), values(new)), None),
        Change::Update { old, new, .. } => {
            mirror.remove(&key_of(old));
            mirror.insert(key_of(new), values(new));
        }
        Change::Delete { old, .. } => assert_eq!(mirror.remove(&key_of(old)), Some(values(old))),
        Change::Reset { .. } => panic!("the schema has not changed"),
    }
}

fn copy_table(member: &Member, key: &str) -> Mirror {
    let columns = if key == "rowid" { "rowid, *" } else { "*" };
    let key_len = key.split(',').count();
    let rows =
        member.store.view().unwrap().query_all(&format!("SELECT {columns} FROM t"), [], |row| {
            let statement: &rusqlite::Statement<'_> = row.as_ref();
            (0..statement.column_count()).map(|column| row.get(column)).collect()
        });
    let rows: Vec<Vec<Value>> = rows.unwrap();
    rows.into_iter().map(|row| (format!("{:?}", &row[..key_len]), row)).collect()
}

#[test]
fn mirror_stays_equal_under_random_writes() {
    for (seed, (key, schema)) in (0..).zip(SCHEMAS) {
        // A copy must run the triggers in the same order.
        let member = Member::with_feed(schema, KEEP).copy();
        let follower = member.copy();
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut mirror = Mirror::new();
        let mut cursor = member.end();
        let mut changes = 0;
        for _ in 0..500 {
            let write = random_write(&mut rng);
            // The application may ignore a violated constraint, after which `OR FAIL` keeps rows.
            let recording = member.commit(&command(), |db| {
                if let Err(error) = db.execute(&write, []) {
                    let expected =
                        [ErrorCode::ConstraintViolation, ErrorCode::TypeMismatch].map(Some);
                    assert!(expected.contains(&error.sqlite_error_code()), "{write}: {error}");
                }
                Ok(())
            });
            follower.replay(&Vec::from_iter(recording));

            while let Some(page) = member.after(cursor, 2).unwrap() {
                page.changes.iter().for_each(|change| follow(&mut mirror, key, change));
                changes += page.changes.len();
                cursor = page.cursor;
            }
            assert_eq!(mirror, copy_table(&member, key), "{schema}: {write}");
        }
        assert!(changes > 100, "{schema}: {changes} changes");
        assert!(follower.export() == member.export(), "{schema}");
    }
}

#[test]
fn conflicts_are_found_without_scan() {
    let schema = "CREATE TABLE t(a TEXT PRIMARY KEY, b, c, UNIQUE(b COLLATE NOCASE, c));
                  CREATE UNIQUE INDEX i ON t(lower(b)) WHERE c > 0";
    let member = Member::with_feed(schema, 100);
    let mut limited = command();
    // With a scan for each row, this would read 400 million.
    limited.timeout = Some(std::time::Duration::from_secs(60));
    let fill = format!("{NUMBERS} REPLACE INTO t SELECT i % 15000, 'x' || i, i FROM n LIMIT 20000");
    member.commit(&limited, |db| Ok(db.execute_batch(&fill)?)).unwrap();
    assert_eq!(member.text("SELECT count(*) FROM jraft_feed"), "101");
}

#[test]
fn page_ends_at_its_limit_or_size() {
    let member = Member::with_feed("CREATE TABLE t(a)", KEEP);
    let cursor = member.end();
    member
        .execute(&format!("{NUMBERS} INSERT INTO t SELECT zeroblob(400000) FROM n LIMIT 5"))
        .unwrap();
    let page = |cursor, limit| member.after(cursor, limit).unwrap().unwrap();
    let shape = |page: &Page| (page.changes.len(), page.is_last);
    assert_eq!(shape(&page(cursor, 0)), (1, false));
    assert_eq!(shape(&page(cursor, 2)), (2, false));
    let first = page(cursor, 100);
    assert_eq!(shape(&first), (3, false));
    assert_eq!(shape(&page(first.cursor, 2)), (2, true));
}

#[test]
fn cursor_expires_once_a_later_change_is_missing() {
    let is_expired =
        |member: &Member, cursor| matches!(member.after(cursor, 9), Err(FeedError::Expired(_)));
    let member = Member::with_feed("CREATE TABLE t(a)", 3);
    let cursor = member.end();
    member.execute("INSERT INTO t VALUES(1), (2), (3)").unwrap();
    assert_eq!(member.describe_after(cursor).len(), 3);
    member.execute("INSERT INTO t VALUES(4)").unwrap();
    assert!(is_expired(&member, cursor));

    let cursor = member.end();
    member.execute("INSERT INTO t VALUES(5), (6); DELETE FROM jraft_feed WHERE new_1 = 5").unwrap();
    assert!(is_expired(&member, cursor));
    assert!(is_expired(&Member::new(), cursor));
}

#[test]
fn cursor_round_trips_as_text() {
    let cursor = Member::with_feed(PAIRS, KEEP).end();
    let text = cursor.to_string();
    assert_eq!(text.parse::<Cursor>().unwrap(), cursor);
    for invalid in ["", "1", "x-0123456789abcdef", &text[..text.len() - 1]] {
        assert_contains(invalid.parse::<Cursor>().unwrap_err(), "such as 12-");
    }
}

#[test]
fn change_of_schema_fails_unless_table_is_captured_again() {
    let rebuild = format!("DROP TABLE t; {PAIRS}");
    for change in [
        "ALTER TABLE t ADD COLUMN c DEFAULT 1",
        "ALTER TABLE t RENAME COLUMN name TO c",
        "CREATE UNIQUE INDEX i ON t(lower(name))",
        "CREATE TRIGGER x AFTER INSERT ON T BEGIN SELECT 1; END",
        "DROP TRIGGER jraft_feed_1_delete",
        &rebuild,
    ] {
        let member = Member::with_feed(PAIRS, KEEP);
        let cursor = member.end();
        member.execute("INSERT INTO t VALUES(1, 'a')").unwrap();
        assert_contains(member.migrate(change).unwrap_err(), "`feed::capture`");
        assert_contains(member.execute(change).unwrap_err(), "`feed::capture`");

        let migration = |db: &Transaction| {
            db.execute_batch(change)?;
            feed::capture(db, "T", Keep::rows(KEEP))
        };
        member.migrate_with(migration).unwrap();
        assert_eq!(member.describe_after(cursor), ["+1,a", "reset t"], "{change}");
        assert_eq!(member.changes_of("INSERT INTO t(id) VALUES(2)").len(), 1, "{change}");
    }
}

#[test]
fn other_changes_of_schema_and_repeated_capture_cause_no_reset() {
    let member = Member::with_feed(PAIRS, KEEP).copy();
    let cursor = member.end();
    member
        .execute("CREATE INDEX i ON t(name, id); CREATE TABLE u(a); ALTER TABLE u RENAME TO v")
        .unwrap();
    member.migrate_with(|db| feed::capture(db, "t", Keep::rows(1))).unwrap();
    assert_eq!(member.end(), cursor);
}

#[test]
fn released_table_can_be_renamed_and_lose_columns() {
    let member = Member::with_feed("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)", KEEP);
    let cursor = member.end();
    member.execute("INSERT INTO t VALUES(1, 2, 3)").unwrap();
    assert_contains(member.migrate("ALTER TABLE t RENAME TO u").unwrap_err(), "`feed::release`");
    let migration = |db: &Transaction| {
        feed::release(db, "t")?;
        db.execute_batch("ALTER TABLE t DROP COLUMN a; ALTER TABLE t RENAME TO u")?;
        feed::capture(db, "u", Keep::rows(KEEP))
    };
    member.migrate_with(migration).unwrap();
    member.execute("DELETE FROM u").unwrap();
    assert_eq!(member.describe_after(cursor), ["+1,2,3", "reset t", "reset u", "-1,3"]);
}

#[test]
fn refuses_what_it_cannot_capture() {
    let member = Member::with_schema(
        "CREATE TABLE t(a); CREATE VIEW v AS SELECT 1; CREATE VIRTUAL TABLE f USING fts5(a)",
    );
    assert_contains(feed::end(&member.store.view().unwrap()).unwrap_err(), "no change feed");
    assert_contains(
        member.migrate_with(|db| feed::release(db, "t")).unwrap_err(),
        "does not capture",
    );
    member.migrate_with(|db| feed::capture(db, "t", Keep::rows(1))).unwrap();
    for (table, reason) in [
        ("missing", "no such table"),
        ("v", "a view"),
        ("f", "a virtual table"),
        ("f_data", "a part of one"),
        ("jraft_feed", "reserved"),
    ] {
        let result = member.migrate_with(|db| feed::capture(db, table, Keep::rows(1)));
        assert_contains(result.unwrap_err(), reason);
    }
}
