//! Runs the migration histories of programs on a group, and compares the result with plain SQLite.
//!
//! The variable `JRAFT_MIGRATION_HISTORIES` names a directory with one subdirectory per history.
//! The default is `histories` beside this file. A history consists of these files:
//!
//! - `001.sql`, `002.sql` and so on: the migrations.
//! - `NNN.rows.sql`, optional: statements that run as one command after migration `NNN`.
//! - `functions.txt`, optional: the names of the program's own SQL functions, one per line. The
//!   test defines each to return its first argument.
//!
//! ```text
//! JRAFT_MIGRATION_HISTORIES=/path cargo test -p jraft-db --all-features histories -- --ignored
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::{env, fs, io, mem, thread};

use jraft_core::store::Location;
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::types::Value;
use jraft_db::sqlite::rusqlite::{self, Connection};
use jraft_db::sqlite::{FileOptions, Sqlite, Transaction, backup_to_file};
use tempfile::tempdir;

use crate::sqlite_files::{Group, Script, query};

/// The history that `Program` runs. The functions of a `StoredApp` have no `self`.
static CURRENT: RwLock<Option<Arc<History>>> = RwLock::new(None);

struct History {
    steps: Vec<Step>,
    functions: Vec<String>,
}

struct Step {
    migration: String,
    rows: String,
}

impl History {
    fn load(dir: &Path) -> Self {
        let read = |name: &str| match fs::read_to_string(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => Some(result.unwrap()),
        };
        let steps = (1..=Program::VERSION).map_while(|version| {
            let migration = read(&format!("{version:03}.sql"))?;
            let rows = read(&format!("{version:03}.rows.sql")).unwrap_or_default();
            Some(Step { migration, rows })
        });
        let functions = read("functions.txt").unwrap_or_default();
        Self { steps: steps.collect(), functions: functions.lines().map(str::to_owned).collect() }
    }

    fn current() -> Arc<Self> {
        CURRENT.read().unwrap().clone().unwrap()
    }
}

fn add_functions(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for name in &History::current().functions {
        db.create_scalar_function(name.as_str(), -1, flags, |call| call.get::<Value>(0))?;
    }
    Ok(())
}

#[derive(Default)]
struct Program;

impl StoredApp for Program {
    type Store = Sqlite;
    type Command = Script;
    type Reply = ();
    /// The group's version limit selects the migrations that run.
    const VERSION: u32 = 999;

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        Sqlite::open_with(location, add_functions)
    }

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(&History::current().steps[version as usize - 1].migration)?)
    }

    fn required_version((version, _): &Script) -> u32 {
        *version
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        (_, sql): Script,
    ) -> Result<(), ApplyError> {
        Ok(db.execute_batch(&sql)?)
    }
}

/// The rows of each table, of the schema, and of the counters of `AUTOINCREMENT`.
type Contents = BTreeMap<String, Vec<Vec<Value>>>;

fn contents(db: &Connection) -> Contents {
    // SQLite may keep the white space before the semicolon of a statement.
    let schema = "SELECT type, name, tbl_name, rtrim(sql, char(9, 10, 13, 32)) FROM sqlite_schema
                  WHERE name != 'sqlite_sequence' ORDER BY type, name";
    let mut contents = Contents::from([("sqlite_schema".to_owned(), query(db, schema))]);
    let tables = "SELECT name, wr FROM pragma_table_list
                  WHERE schema = 'main' AND type = 'table' AND name != 'sqlite_schema'";
    for table in query(db, tables) {
        let [Value::Text(name), Value::Integer(without_row_id)] = &table[..] else {
            panic!("unexpected description of a table: {table:?}");
        };
        let sql = match (name.as_str(), *without_row_id) {
            ("sqlite_sequence", _) => "SELECT * FROM sqlite_sequence ORDER BY name".to_owned(),
            (_, 0) => format!("SELECT _rowid_, * FROM \"{name}\" ORDER BY _rowid_"),
            _ => format!("SELECT * FROM \"{name}\" NOT INDEXED"),
        };
        contents.insert(name.clone(), query(db, &sql));
    }
    // The schema lists the empty tables, except that an empty `sqlite_sequence` may be absent.
    contents.retain(|_, rows| !rows.is_empty());
    contents
}

/// Runs `history` without replication. Foreign keys are off at the start of a migration, as is
/// SQLite's default, and on for the rows.
fn run_on_plain_sqlite(history: &History) -> Contents {
    let db = Connection::open_in_memory().unwrap();
    add_functions(&db).unwrap();
    for Step { migration, rows } in &history.steps {
        for sql in ["PRAGMA foreign_keys = OFF", migration, "PRAGMA foreign_keys = ON", rows] {
            db.execute_batch(sql).unwrap();
        }
    }
    contents(&db)
}

fn contents_of_member(group: &Group<Program>, member: usize) -> Contents {
    let dir = tempdir().unwrap();
    let file = dir.path().join("copy.sqlite");
    let options = FileOptions::default().prepare(add_functions);
    backup_to_file(group.backup(member), &file, &options).unwrap();
    let db = Connection::open(&file).unwrap();
    add_functions(&db).unwrap();
    contents(&db)
}

/// Checks that `actual` has each value on which `before` and `after` agree. Any other value comes
/// from the clock or from random numbers, and must only have the same type.
///
/// A time that is equal before and after the run that gave `actual` is also equal during that run.
fn assert_matches(what: &str, actual: &Contents, before: &Contents, after: &Contents) {
    assert_eq!(Vec::from_iter(actual.keys()), Vec::from_iter(before.keys()), "{what}");
    for (table, rows) in actual {
        assert_eq!(rows.len(), before[table].len(), "{what}: the rows of {table}");
        for ((row, before), after) in rows.iter().zip(&before[table]).zip(&after[table]) {
            let mut values = row.iter().zip(before).zip(after);
            let is_match = values.all(|((value, before), after)| {
                value == before
                    || before != after && mem::discriminant(value) == mem::discriminant(before)
            });
            assert!(is_match, "{what}: {table} has {row:?}, expected {before:?}");
        }
    }
}

fn check(dir: &Path) {
    let history = Arc::new(History::load(dir));
    assert!(!history.steps.is_empty(), "{} has no file 001.sql", dir.display());
    *CURRENT.write().unwrap() = Some(Arc::clone(&history));

    let before = run_on_plain_sqlite(&history);
    let mut group = Group::<Program>::start(1, None);
    for (version, step) in (1..).zip(&history.steps) {
        group.migrate_to(version);
        group.execute(&step.rows).unwrap_or_else(|error| panic!("{version:03}.rows.sql: {error}"));
    }
    let original = contents_of_member(&group, 0);
    assert_matches("the group", &original, &before, &run_on_plain_sqlite(&history));

    // All copies must also have the same times and random numbers.
    let assert_is_copy = |what: &str, group: &Group<Program>, member: usize| {
        assert_matches(what, &contents_of_member(group, member), &original, &original);
    };
    assert_is_copy("the second member", &group, 1);
    assert_is_copy("the third member", &group, 2);
    group.wipe(2);
    assert_is_copy("the repaired member", &group, 2);

    let version = u32::try_from(history.steps.len()).unwrap();
    let restored = Group::<Program>::start(version, Some(&group.backup(2)));
    assert_is_copy("the restored group", &restored, 1);
}

#[test]
#[ignore = "starts two groups per history, and waits for each migration"]
fn histories_match_plain_sqlite_after_repair_and_restore() {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories");
    let root = env::var_os("JRAFT_MIGRATION_HISTORIES").map_or(own, PathBuf::from);
    let entries = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path());
    let mut dirs: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    dirs.sort();
    assert!(!dirs.is_empty(), "{} has no history", root.display());

    let mut failed = Vec::new();
    for dir in dirs {
        // The thread names the history in a panic, and lets the others run after it.
        let name = dir.display().to_string();
        let thread = thread::Builder::new().name(name.clone()).spawn(move || check(&dir));
        if thread.unwrap().join().is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these histories have failed: {failed:?}");
}
