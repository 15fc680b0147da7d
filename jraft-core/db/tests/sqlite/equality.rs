//! Generates writes that depend on order and on query plans, and checks that members stay equal.
//!
//! Any member may lead next. Members replay in different transactions, restart, and are repaired.
//! Plain SQLite runs the statements whose result is defined, and must end with the same rows.
//!
//! `JRAFT_EQUALITY_SEEDS` sets the number of seeds.

use fastrand::Rng;
use jraft_core::ApplyError;
use jraft_core::store::{Recording, Store};
use jraft_db::sqlite::rusqlite::Connection;
use jraft_db::sqlite::{Sqlite, Transaction};

use super::{Member, command, text};

const DEFAULT_SEEDS: u64 = 4;
const ROUNDS: usize = 120;

/// Only `log` has rows that depend on a plan.
const SCHEMA: &str = "
    CREATE TABLE items(id INTEGER PRIMARY KEY, a INT, b INT, text TEXT);
    CREATE INDEX by_a ON items(a);
    CREATE INDEX by_b ON items(b DESC);
    CREATE TABLE tags(tag INT, item INT, UNIQUE(tag, item));
    CREATE VIRTUAL TABLE search USING fts5(text, content = items, content_rowid = id);
    CREATE VIRTUAL TABLE notes USING fts5(text, prefix = 2);
    CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1);
    CREATE TABLE log(seen);
    CREATE TRIGGER added AFTER INSERT ON items BEGIN
        INSERT INTO search(rowid, text) VALUES(new.id, new.text);
        INSERT INTO boxes VALUES(new.id, new.a, new.a + new.b);
    END;
    CREATE TRIGGER removed AFTER DELETE ON items BEGIN
        INSERT INTO search(search, rowid, text) VALUES('delete', old.id, old.text);
        DELETE FROM boxes WHERE id = old.id;
    END";

/// The queries whose results must equal those of plain SQLite.
const DEFINED_RESULTS: [&str; 5] = [
    "SELECT group_concat(concat_ws(':', id, a, b, text) ORDER BY id) FROM items",
    "SELECT group_concat(tag || ':' || item ORDER BY tag, item) FROM tags",
    "SELECT group_concat(rowid ORDER BY rowid) FROM search('red OR blue NOT green')",
    "SELECT group_concat(rowid || text ORDER BY rowid) FROM notes('gr*')",
    "SELECT group_concat(id ORDER BY id) FROM boxes WHERE x0 < 20 AND x1 > 10",
];

/// A part of a command.
#[derive(Debug)]
enum Step {
    /// A statement whose result does not depend on its plan.
    Defined(String),
    /// A statement that depends on a plan, or changes the plans.
    Planned(String),
    /// A savepoint, and whether it is kept.
    Savepoint(Vec<Self>, bool),
}

fn words(rng: &mut Rng) -> String {
    const WORDS: [&str; 6] = ["red", "green", "blue", "grey", "black", "white"];
    (0..rng.usize(1..5)).map(|_| WORDS[rng.usize(..WORDS.len())]).collect::<Vec<_>>().join(" ")
}

fn defined_statement(rng: &mut Rng) -> String {
    let number = rng.u32(..40);
    let text = words(rng);
    // These decide which index is the more selective.
    let [a_values, b_values] = [(); 2].map(|()| [1, 3, 40][rng.usize(..3)]);
    match rng.u32(..10) {
        0..=2 => format!(
            "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {number})
             INSERT INTO items(a, b, text)
             SELECT i * 7 % {a_values}, i * 11 % {b_values}, '{text}' FROM n ORDER BY i"
        ),
        3 => format!("DELETE FROM items WHERE a <= {number} AND b < {b_values} AND id % 3 = 0"),
        4 => format!("UPDATE items SET a = id % {a_values}, b = id * 3 % {b_values}"),
        5 => format!(
            "INSERT OR IGNORE INTO tags SELECT {a_values}, id FROM items WHERE b = {number}"
        ),
        6 | 7 => format!("INSERT INTO notes VALUES('{text}')"),
        8 => format!("UPDATE notes SET text = '{text}' WHERE rowid % 40 = {number}"),
        _ => format!("DELETE FROM notes WHERE notes MATCH '{text}' AND rowid % 2"),
    }
}

fn planned_statement(rng: &mut Rng) -> String {
    let number = rng.u32(..3);
    let log =
        |query: &str| format!("INSERT INTO log SELECT group_concat(id) FROM ({query} LIMIT 9)");
    match rng.u32(..21) {
        0..=3 => {
            log(&format!("SELECT id FROM items WHERE a IN (0, 1, 2) AND b IN (0, 1, {number})"))
        }
        4..=6 => log("SELECT id FROM items, tags WHERE item = id AND a < 5"),
        7 => log("SELECT id FROM items JOIN boxes USING(id) WHERE x1 > 2 AND b < 9"),
        8 => log("SELECT rowid AS id FROM search('red OR blue') ORDER BY rank"),
        9 => "INSERT INTO log VALUES(changes() || ' ' || last_insert_rowid())".to_owned(),
        10 => "SELECT count(*) FROM notes('red')".to_owned(),
        11 | 12 => "ANALYZE".to_owned(),
        13 => "ANALYZE by_a".to_owned(),
        14 => "DROP INDEX by_a; CREATE INDEX by_a ON items(a)".to_owned(),
        15 => "ALTER TABLE tags RENAME TO other; ALTER TABLE other RENAME TO tags".to_owned(),
        16 => "DELETE FROM sqlite_stat1".to_owned(),
        17 => format!("UPDATE sqlite_stat1 SET stat = '9999 9999' WHERE rowid % 3 = {number}"),
        18 => "INSERT INTO notes(notes, rank) VALUES('merge', 8)".to_owned(),
        19 => format!("INSERT INTO search(search, rank) VALUES('rank', 'bm25({number})')"),
        _ => "INSERT INTO search(search) VALUES('optimize')".to_owned(),
    }
}

fn steps(rng: &mut Rng, depth: u32) -> Vec<Step> {
    let count = rng.usize(1..4);
    let step = |_| match rng.u32(..10) {
        0..=3 => Step::Defined(defined_statement(rng)),
        4 | 5 if depth < 2 => Step::Savepoint(steps(rng, depth + 1), rng.bool()),
        _ => Step::Planned(planned_statement(rng)),
    };
    (0..count).map(step).collect()
}

fn run(db: &Transaction, steps: &[Step]) {
    for step in steps {
        match step {
            Step::Defined(sql) | Step::Planned(sql) => db.execute_batch(sql).expect(sql),
            Step::Savepoint(steps, is_kept) => drop(db.savepoint(|| {
                run(db, steps);
                if *is_kept { Ok(()) } else { Err(ApplyError::new("undone")) }
            })),
        }
    }
}

fn run_on_plain(db: &Connection, steps: &[Step]) {
    for step in steps {
        match step {
            Step::Defined(sql) => db.execute_batch(sql).expect(sql),
            Step::Savepoint(steps, true) => run_on_plain(db, steps),
            Step::Planned(_) | Step::Savepoint(_, false) => {}
        }
    }
}

/// Evaluates a few commands on `leader`, of which some fail. Returns the others, with their writes.
fn evaluate_round(leader: &Member, rng: &mut Rng) -> Vec<(Vec<Step>, Vec<u8>)> {
    let db = leader.store.begin().unwrap();
    let mut succeeded = Vec::new();
    for _ in 0..rng.usize(1..5) {
        let steps = steps(rng, /* depth */ 0);
        let fails = rng.u32(..6) == 0;
        let recording = leader.record(&db, &command(), |db| {
            run(db, &steps);
            if fails { Err("a mistake".into()) } else { Ok(()) }
        });
        match recording {
            Recording::Writes(writes) => succeeded.push((steps, writes)),
            failure => assert!(fails && matches!(failure, Recording::Failed(_)), "{failure:?}"),
        }
    }
    succeeded
}

fn check(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let plain = Connection::open_in_memory().unwrap();
    plain.execute_batch(SCHEMA).unwrap();
    let first = Member::with_schema(&format!("{SCHEMA}; ANALYZE"));
    let mut members = vec![first.copy(), first.copy(), first];

    for round in 0..ROUNDS {
        if rng.u32(..4) == 0 {
            rng.shuffle(&mut members);
        }
        // Only a prefix of a round may commit.
        let mut commands = evaluate_round(&members[0], &mut rng);
        if rng.u32(..4) == 0 {
            commands.truncate(rng.usize(..=commands.len()));
        }
        let (commands, mut log): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        commands.iter().for_each(|steps| run_on_plain(&plain, steps));
        log.retain(|writes| !writes.is_empty());
        for member in &members {
            log.chunks(rng.usize(1..5)).for_each(|batch| member.replay(batch));
        }

        let export = members[0].export();
        let are_equal = members[1..].iter().all(|member| member.export() == export);
        assert!(are_equal, "seed {seed}, round {round}: {commands:#?}");
        let last = members.pop().unwrap();
        members.push(match rng.u32(..6) {
            0 | 1 => last.restart(|_| Ok(())),
            2 => members[0].copy(),
            _ => last,
        });
    }

    for member in &members {
        for query in DEFINED_RESULTS {
            assert_eq!(member.text(query), text(&plain, query), "seed {seed}: {query}");
        }
        Sqlite::verify(&member.store.view().unwrap()).unwrap();
        assert_eq!(member.store.problems(), [""; 0], "seed {seed}");
    }
}

#[test]
fn members_stay_equal_and_match_plain_sqlite() {
    let seeds = std::env::var("JRAFT_EQUALITY_SEEDS").map(|seeds| seeds.parse().unwrap());
    (0..seeds.unwrap_or(DEFAULT_SEEDS)).for_each(check);
}
