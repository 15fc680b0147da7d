//! Temporary triggers that report the changed rows of tables without row IDs, for a
//! [digest](super::digest).
//!
//! The update hook does not see those tables, and the pre-update hook would make every user's build
//! depend on libclang.
//!
//! A trigger can change the order in which a statement visits its rows. A recording therefore says
//! whether its call had the triggers, and its replay does the same. They cannot be limited to the
//! statements with a digest: creating one aborts the application's open queries, and makes SQLite
//! compile all statements again.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::Null;
use rusqlite::{Connection, Result};

use super::{ChangedRows, Writer};
use crate::sqlite::dump::{self, quote};

/// The SQL function to which a trigger passes the name of its table, and a key.
const FUNCTION: &str = "jraft_changed_key";
/// The events, each with the rows whose keys it changes.
const EVENTS: [(&str, &[&str]); 3] =
    [("INSERT", &["new"]), ("UPDATE", &["old", "new"]), ("DELETE", &["old"])];

/// What is known about the triggers of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyTriggers {
    NeverCreated,
    Absent,
    Present,
    /// The schema has changed, or a change to it may have been rolled back.
    Unknown,
}

pub(super) fn install_function(db: &Connection, rows: Arc<Mutex<ChangedRows>>) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    db.create_scalar_function(FUNCTION, -1, flags, move |call| {
        if let Some(keys) = &mut rows.lock().keys
            && !call.is_empty()
            && let Ok(table) = call.get_raw(0).as_str()
        {
            keys.add(table, (1..call.len()).map(|argument| call.get_raw(argument)));
        }
        Ok(Null)
    })
}

impl Writer {
    /// Creates and drops triggers, until the connection has those that the current call needs.
    pub(super) fn update_key_triggers(&self) -> Result<()> {
        let are_needed = self.needs_key_triggers.get();
        match (self.key_triggers.get(), are_needed) {
            (KeyTriggers::NeverCreated | KeyTriggers::Absent, false)
            | (KeyTriggers::Present, true) => return Ok(()),
            _ => self.key_triggers.set(KeyTriggers::Unknown),
        }
        let statements = self.unrestricted(|db| changes(db, are_needed))?;
        if !statements.is_empty() && !self.db.is_autocommit() {
            // A rollback undoes these statements.
            self.has_changed_schema.set(true);
        }
        self.execute_unrestricted(&statements)?;
        self.key_triggers.set(if are_needed { KeyTriggers::Present } else { KeyTriggers::Absent });
        Ok(())
    }

    pub(super) fn forget_key_triggers(&self) {
        if self.key_triggers.get() != KeyTriggers::NeverCreated {
            self.key_triggers.set(KeyTriggers::Unknown);
        }
    }
}

/// Returns the statements that drop the surplus triggers, and create the missing ones.
fn changes(db: &Connection, are_needed: bool) -> Result<String> {
    let mut missing = if are_needed { definitions(db)? } else { BTreeMap::new() };
    let mut statements = String::new();
    let mut existing = db.prepare(
        "SELECT name, sql FROM sqlite_temp_schema
         WHERE type = 'trigger' AND name GLOB 'jraft_key_*'",
    )?;
    for trigger in existing.query_map([], |row| row.try_into())? {
        let (name, sql): (String, String) = trigger?;
        if missing.get(&name).map(String::as_str) == sql.strip_prefix("CREATE TRIGGER ") {
            missing.remove(&name);
        } else {
            statements += &format!("DROP TRIGGER temp.{};", quote(&name));
        }
    }
    for definition in missing.values() {
        statements += &format!("CREATE TEMP TRIGGER {definition};");
    }
    Ok(statements)
}

/// Returns the name of each trigger that the schema needs, with its text after `CREATE TRIGGER`.
fn definitions(db: &Connection) -> Result<BTreeMap<String, String>> {
    let tables = "SELECT name FROM pragma_table_list
                  WHERE schema = 'main' AND type = 'table' AND wr AND name != 'jraft_extensions'";
    let key = "SELECT name FROM pragma_index_xinfo(?1, 'main') WHERE key ORDER BY seqno";
    let mut definitions = BTreeMap::new();
    for table in dump::strings(db, tables, [])? {
        let columns = dump::quoted_names(db, key, &table)?;
        let report = |row: &&str| {
            let values = columns.join(&format!(", {row}."));
            format!("{FUNCTION}('{}', {row}.{values})", table.replace('\'', "''"))
        };
        for (event, rows) in EVENTS {
            let name = format!("jraft_key_{event}_{table}");
            let reports = rows.iter().map(report).collect::<Vec<_>>().join(", ");
            let definition = format!(
                "{} AFTER {event} ON main.{} BEGIN SELECT {reports}; END",
                quote(&name),
                quote(&table)
            );
            definitions.insert(name, definition);
        }
    }
    Ok(definitions)
}
