//! The checks with which the leader fails a call that the authorizer could not refuse.

use jraft_core::store::{Call, CallKind};
use rusqlite::{Result, StatementStatus};

use super::Writer;
use crate::sqlite::dump;
use crate::sqlite::errors::{refused, sql_error};
use crate::sqlite::extensions::RECORDED_SINCE;
use crate::sqlite::integrity::overfull_partial_indexes;
use crate::sqlite::rules::internal;

impl Writer {
    /// Fails if the write `statement` names a function or a collation that it may not use.
    pub(in crate::sqlite) fn check_extensions(&self, statement: &str, call: &Call) -> Result<()> {
        if self.extensions.is_empty() {
            return Ok(());
        }
        if call.kind == CallKind::Command {
            let schema = self.schema()?;
            if schema.has_recorded_extensions || call.protocol_version >= RECORDED_SINCE {
                return schema.forbidden.check(statement);
            }
        }
        self.extensions.forbidden(&self.extensions.keys()).check(statement)
    }

    /// Fails if the last write has stored something that the authorizer could not refuse.
    pub(in crate::sqlite) fn check_write(&self) -> Result<()> {
        if self.changed_rows.lock().has_max_row_id {
            let max = i64::MAX;
            return Err(refused(&format!("the row ID {max}, after which IDs are random")));
        }
        if self.has_only_deleted() { Ok(()) } else { self.check_derived_dates() }
    }

    /// Computes all virtual columns, as an import does. `ADD COLUMN` accepts an expression that
    /// fails for an existing row.
    pub(in crate::sqlite) fn check_virtual_columns(&self) -> Result<()> {
        self.inputs.lock().start_write();
        let result = self.unrestricted(dump::compute_virtual_columns);
        self.inputs.lock().end_write();
        result?;
        self.check_derived_dates()
    }

    /// Fails if a new column has changed the meaning of an index, which every member would later
    /// report as stale. SQLite reads `"word"` as a string only while no column has that name.
    pub(in crate::sqlite) fn check_indexes_with_quotes(&self) -> Result<()> {
        // These are the partial indexes, and those on an expression, whose column number is -2.
        let tables = r#"
            SELECT DISTINCT tbl_name FROM sqlite_schema AS s WHERE type = 'index' AND sql LIKE '%"%'
            AND (sql LIKE '%where%' OR -2 IN (SELECT cid FROM pragma_index_xinfo(s.name)))"#;
        let problems =
            "SELECT * FROM pragma_integrity_check(?1) WHERE integrity_check LIKE '% index %'";
        for table in self.unrestricted(|db| dump::strings(db, tables, []))? {
            let mut found = self.unrestricted(|db| overfull_partial_indexes(db, Some(&table)))?;
            found.extend(self.unrestricted(|db| dump::strings(db, problems, [table]))?);
            if let Some(problem) = found.pop() {
                return Err(sql_error(format!(
                    "an index no longer matches its table ({problem}); if it has a string in \
                     double quotes, create it again with single quotes"
                )));
            }
        }
        Ok(())
    }

    /// Fails if a table of a virtual table has an index, which newer versions of SQLite refuse.
    pub(in crate::sqlite) fn check_indexes_on_virtual_tables(&self) -> Result<()> {
        if !self.has_changed_schema.get() || self.schema()?.virtual_tables.is_empty() {
            return Ok(());
        }
        let query = "SELECT tbl_name FROM sqlite_schema WHERE type = 'index' AND sql NOT NULL
                     AND tbl_name IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')";
        match self.unrestricted(|db| dump::strings(db, query, []))?.pop() {
            Some(table) => Err(refused(&format!("table {table} may not be indexed"))),
            None => Ok(()),
        }
    }

    /// Checks all rows, because a migration runs without enforcement. A key whose parent table does
    /// not exist is skipped: histories often drop a table in one migration, and its keys later.
    pub(in crate::sqlite) fn check_foreign_keys(&self) -> Result<()> {
        let query = "SELECT * FROM pragma_foreign_key_check
                     WHERE lower(parent) IN (SELECT lower(name) FROM sqlite_schema) LIMIT 1";
        let Some(table) = self.unrestricted(|db| dump::strings(db, query, []))?.pop() else {
            return Ok(());
        };
        Err(sql_error(format!(
            "a row of table {table} violates a foreign key; a migration enforces them, and runs \
             their actions, only after `PRAGMA foreign_keys = ON`"
        )))
    }

    /// Fails if a commit would, because of a deferred foreign key.
    ///
    /// SQLite counts those violations, but only unsafe code can read the counter. An insertion into
    /// a parent table reveals it: SQLite scans for orphans only if the counter is not zero.
    pub(in crate::sqlite) fn check_deferred_keys(&self) -> Result<()> {
        if !self.has_changed_schema.get() && !self.schema()?.has_deferred_keys {
            return Ok(());
        }
        let scanned_rows = self.unrestricted(|db| -> Result<i32> {
            let mut insert =
                db.prepare_cached(&internal("INSERT INTO jraft_probe(id) VALUES(3)"))?;
            insert.execute([])?;
            Ok(insert.reset_status(StatementStatus::FullscanStep))
        })?;
        self.control("DELETE FROM jraft_probe WHERE id = 3")?;
        if scanned_rows > 0 {
            return Err(sql_error("FOREIGN KEY constraint failed: a deferred key is violated"));
        }
        Ok(())
    }

    /// Returns whether the last write was a `DELETE` whose triggers and foreign keys stored no row.
    /// The update hook does not see a table without row IDs, but `total_changes()` counts it.
    fn has_only_deleted(&self) -> bool {
        let total = self.total_changes_of_write();
        let rows = self.changed_rows.lock();
        rows.is_deletion && [self.db.changes(), rows.deleted_count].contains(&total)
    }

    /// SQLite's own date functions refuse `'now'` in an index or a generated column, whose values
    /// must never change. The replacements cannot see their caller, so this check is stricter.
    fn check_derived_dates(&self) -> Result<()> {
        let functions = self.inputs.lock().functions_with_now();
        if functions.is_empty() {
            return Ok(());
        }
        functions.check_not_in(self.schema()?.derived_dates)
    }
}
