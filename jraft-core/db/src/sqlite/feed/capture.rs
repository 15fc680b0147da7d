//! Starts and ends the capture of a table, and keeps its triggers in step with its schema.

use rusqlite::{OptionalExtension, Result};

use super::FIXED_COLUMNS;
use super::change::Kind;
use super::table::Table;
use super::triggers::{TRIM, Triggers, name_of};
use crate::sqlite::dump::quote;
use crate::sqlite::errors::sql_error;
use crate::sqlite::{Query, Transaction};

/// `jraft_feed` gains an old and a new column for each column of the widest table. They have no
/// type, so values stay as they are. A layout has a `definition` while its table is captured.
const TABLES: &str = "
    CREATE TABLE jraft_feed(sequence INTEGER PRIMARY KEY, token INT, layout INT, kind INT);
    CREATE TABLE jraft_feed_layouts(
        id INTEGER PRIMARY KEY, keep INT, name TEXT COLLATE NOCASE, definition TEXT);
    CREATE TABLE jraft_feed_columns(
        layout INT, position INT, name TEXT, PRIMARY KEY(layout, position));";

/// How many changes the feed keeps. A consumer that falls further behind has to start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep(i64);

impl Keep {
    /// Keeps the last `count` changes, and at least one. Each changed row is one change.
    ///
    /// All tables of a group share one feed, to which the highest of their limits applies.
    pub fn rows(count: u64) -> Self {
        Self(count.max(1).try_into().unwrap_or(i64::MAX))
    }
}

/// Adds all later changes of `table` to the feed. Call it in a migration.
///
/// Call it again after any change to the table's definition, its unique indexes or its triggers. A
/// migration that does not fails. If one of these has changed, consumers get a
/// [`Reset`](super::Change::Reset). Otherwise this only sets `keep`.
///
/// # Errors
/// Fails unless `table` is an ordinary table with at most 998 columns.
pub fn capture(db: &Transaction, table: &str, keep: Keep) -> Result<()> {
    let table = Table::describe(db, table)?;
    if !has_feed(db)? {
        db.execute_batch(TABLES)?;
    }
    let layout = match find_layout(db, &table.name)? {
        Some((layout, captured)) if captured == definition(db, &table.name)? => layout,
        outdated => {
            if let Some((layout, _)) = outdated {
                remove_triggers(db, layout)?;
            }
            start_layout(db, &table)?
        }
    };
    db.execute("UPDATE jraft_feed_layouts SET keep = ?2 WHERE id = ?1", (layout, keep.0))?;
    db.execute(TRIM, []).map(drop)
}

/// Stops capturing `table`. Its earlier changes stay in the feed, and consumers get a
/// [`Reset`](super::Change::Reset).
///
/// Call it before you drop or rename the table, or drop one of its columns.
///
/// # Errors
/// Fails if the table is not captured.
pub fn release(db: &Transaction, table: &str) -> Result<()> {
    let layout = if has_feed(db)? { find_layout(db, table)? } else { None };
    let Some((layout, _)) = layout else {
        return Err(sql_error(format!("the change feed does not capture `{table}`")));
    };
    remove_triggers(db, layout)?;
    add_reset(db, layout)
}

/// Fails if the triggers of a captured table may no longer see all its changes.
pub(in crate::sqlite) fn check_schema(db: &impl Query) -> Result<()> {
    if !has_feed(db)? {
        return Ok(());
    }
    let layouts = "SELECT name, definition FROM jraft_feed_layouts WHERE definition NOT NULL";
    let layouts: Vec<(String, String)> = db.query_all(layouts, [], |row| row.try_into())?;
    for (table, captured) in layouts {
        if captured != definition(db, &table)? {
            return Err(sql_error(format!(
                "the change feed captures `{table}`, whose definition, unique indexes or triggers \
                 have changed: do that in a migration, and end it with `feed::capture` or \
                 `feed::release` for that table"
            )));
        }
    }
    Ok(())
}

pub(super) fn has_feed(db: &impl Query) -> Result<bool> {
    let query = "SELECT count(*) FROM pragma_table_info('jraft_feed_layouts', 'main')";
    db.query_row(query, [], |row| row.get(0))
}

/// Returns the current layout of a captured table, with the definition for which it was made.
fn find_layout(db: &impl Query, table: &str) -> Result<Option<(i64, String)>> {
    let query =
        "SELECT id, definition FROM jraft_feed_layouts WHERE name = ?1 AND definition NOT NULL";
    db.query_row(query, [table], |row| row.try_into()).optional()
}

/// Returns all parts of the schema on which the triggers for `table` depend, including those.
fn definition(db: &impl Query, table: &str) -> Result<String> {
    let query = "SELECT sql FROM sqlite_schema
                 WHERE tbl_name = ?1 COLLATE NOCASE AND (type != 'index' OR sql GLOB 'CREATE UNIQUE*')
                 ORDER BY type, rowid";
    let parts: Vec<String> = db.query_all(query, [table], |row| row.get(0))?;
    Ok(parts.join(";\n"))
}

fn start_layout(db: &Transaction, table: &Table) -> Result<i64> {
    let insert = "INSERT INTO jraft_feed_layouts(name) VALUES(?1) RETURNING id";
    let layout: i64 = db.query_row(insert, [&table.name], |row| row.get(0))?;
    for (position, column) in (0_i64..).zip(&table.columns) {
        let insert = "INSERT INTO jraft_feed_columns VALUES(?1, ?2, ?3)";
        db.execute(insert, (layout, position, &column.name))?;
    }
    widen_feed(db, table.columns.len())?;
    create_triggers(db, table, layout)?;
    let update = "UPDATE jraft_feed_layouts SET definition = ?2 WHERE id = ?1";
    db.execute(update, (layout, definition(db, &table.name)?))?;
    add_reset(db, layout)?;
    Ok(layout)
}

fn widen_feed(db: &Transaction, columns: usize) -> Result<()> {
    let count = "SELECT count(*) FROM pragma_table_info('jraft_feed', 'main')";
    let count: u16 = db.query_row(count, [], |row| row.get(0))?;
    for position in (usize::from(count) - FIXED_COLUMNS) / 2..columns {
        db.execute(&format!("ALTER TABLE jraft_feed ADD COLUMN old_{position}"), [])?;
        db.execute(&format!("ALTER TABLE jraft_feed ADD COLUMN new_{position}"), [])?;
    }
    Ok(())
}

/// SQLite runs the newest trigger first. The application's triggers can write to the table too, so
/// they are created again, between those that run before and after a write.
fn create_triggers(db: &Transaction, table: &Table, layout: i64) -> Result<()> {
    let query = "SELECT name, sql FROM sqlite_schema
                 WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE ORDER BY rowid";
    let own: Vec<(String, String)> = db.query_all(query, [&table.name], |row| row.try_into())?;
    for (name, _) in &own {
        drop_trigger(db, name)?;
    }
    let triggers = Triggers::new(table, layout);
    let own = own.into_iter().map(|(_, sql)| sql);
    for statement in triggers.before_write().into_iter().chain(own).chain(triggers.after_write()) {
        db.execute(&statement, [])?;
    }
    Ok(())
}

fn remove_triggers(db: &Transaction, layout: i64) -> Result<()> {
    let prefix = name_of(layout);
    let query = "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND name GLOB ?1 || '_*'";
    for name in db.query_all(query, [&prefix], |row| row.get::<_, String>(0))? {
        drop_trigger(db, &name)?;
    }
    db.execute(&format!("DROP TABLE IF EXISTS {prefix}"), [])?;
    let update = "UPDATE jraft_feed_layouts SET keep = NULL, definition = NULL WHERE id = ?1";
    db.execute(update, [layout]).map(drop)
}

fn drop_trigger(db: &Transaction, name: &str) -> Result<()> {
    db.execute(&format!("DROP TRIGGER main.{}", quote(name)), []).map(drop)
}

fn add_reset(db: &Transaction, layout: i64) -> Result<()> {
    let insert = "INSERT INTO jraft_feed(token, layout, kind) VALUES(random(), ?1, ?2)";
    db.execute(insert, (layout, Kind::Reset as i64)).map(drop)
}
