//! Refuses the statements whose effect could differ between members.
//!
//! The test `refuses_statements_that_could_differ_between_members` has examples.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, Error, Result};

use super::errors::{refused, sql_error};
use super::sql::{self, is_any_of, is_setting};
use super::virtual_tables::MODULES;

/// Starts the text of the statements that [`internal`] returns.
pub(super) const INTERNAL_PREFIX: &str = "/* jraft */";
/// Follows the error about an unknown table or column.
pub(super) const MIGRATION_HINT: &str = "; a migration runs only once, so if you have edited one, \
    raise `VERSION` and add another instead";
/// The tables that the application may not use.
const INTERNAL_TABLES: [&str; 6] = [
    "jraft_header",
    "jraft_probe",
    "jraft_extensions",
    "dbstat",
    "pragma_data_version",
    "pragma_page_size",
];

/// The functions that the oldest supported SQLite lacks. The log of an older build can call them,
/// so they are refused only when a call is recorded.
const NEW_FUNCTIONS: [&str; 2] = ["json_array_insert", "jsonb_array_insert"];
const NEW_FUNCTION: &str = "json_array_insert() or jsonb_array_insert(); a member with SQLite 3.51 \
    lacks them, so compute the value in Rust";

/// The pragmas that only describe the schema or the rows. `ALTER TABLE` runs `quick_check`.
const ALLOWED_PRAGMAS: [&str; 10] = [
    "table_list",
    "table_info",
    "table_xinfo",
    "index_list",
    "index_info",
    "index_xinfo",
    "foreign_key_list",
    "foreign_key_check",
    "quick_check",
    "integrity_check",
];

/// The state that the authorizer of one connection shares with it.
#[derive(Debug, Default)]
pub(super) struct Rules {
    is_suspended: AtomicBool,
    is_migration: AtomicBool,
    is_replay: AtomicBool,
    /// Set while the store runs the application's `ANALYZE`, to which only the time limit applies.
    is_analyzing: AtomicBool,
    /// The tables that may hold the settings of a full-text index, and for which an insertion has
    /// been prepared. The update hook does not see them, because they have no row IDs.
    config_tables: Mutex<BTreeSet<String>>,
    /// Why the last statement was refused. SQLite reports only "not authorized".
    refusal: Mutex<Option<&'static str>>,
}

impl Rules {
    pub(super) fn install(db: &mut Connection) -> Result<Arc<Self>> {
        let rules = Arc::new(Self::default());
        let shared = Arc::clone(&rules);
        db.authorizer(Some(move |context: AuthContext<'_>| shared.authorize(context)))?;
        Ok(rules)
    }

    /// Runs a frequent statement of the store, such as one that controls the transaction.
    pub(super) fn control(&self, db: &Connection, sql: &str) -> Result<()> {
        self.suspended(|| db.prepare_cached(&internal(sql))?.execute([]).map(|_| ()))
    }

    /// Runs statements of the store itself, to which the rules do not apply.
    pub(super) fn suspended<T>(&self, f: impl FnOnce() -> T) -> T {
        let was_suspended = self.is_suspended.swap(true, Ordering::Relaxed);
        let result = f();
        self.is_suspended.store(was_suspended, Ordering::Relaxed);
        result
    }

    /// Runs the statements of a recording, which a leader has accepted.
    pub(super) fn replaying<T>(&self, f: impl FnOnce() -> T) -> T {
        self.is_replay.store(true, Ordering::Relaxed);
        let result = f();
        self.is_replay.store(false, Ordering::Relaxed);
        result
    }

    pub(super) fn analyze(&self, db: &Connection, sql: &str) -> Result<()> {
        self.is_analyzing.store(true, Ordering::Relaxed);
        let result = db.execute_batch(sql);
        self.is_analyzing.store(false, Ordering::Relaxed);
        result
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// Allows or refuses temporary objects. Statements in the cache are not authorized again.
    pub(super) fn set_migration(&self, is_migration: bool) {
        self.is_migration.store(is_migration, Ordering::Relaxed);
    }

    /// Adds the reason to `error`, if a statement has been refused since the last call. Adds a hint
    /// if it is about an unknown table or column.
    pub(super) fn explain(&self, error: Error) -> Error {
        if let Some(reason) = self.take_refusal() {
            return refused(reason);
        }
        let message = error.to_string();
        let is_unknown_name = message.starts_with("no such table")
            || message.starts_with("no such column")
            || (message.starts_with("table ") && message.contains(" has no column named "));
        if is_unknown_name && !message.ends_with(MIGRATION_HINT) {
            return sql_error(message + MIGRATION_HINT);
        }
        error
    }

    pub(super) fn take_config_tables(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.config_tables.lock())
    }

    pub(super) fn take_refusal(&self) -> Option<&'static str> {
        self.refusal.lock().take()
    }

    fn authorize(&self, context: AuthContext<'_>) -> Authorization {
        if self.is_suspended() || self.is_analyzing.load(Ordering::Relaxed) {
            return Authorization::Allow;
        }
        if let AuthAction::Insert { table_name } = context.action
            && table_name.ends_with("_config")
        {
            self.config_tables.lock().insert(table_name.to_owned());
        }
        // This result makes SQLite delete the rows one by one, so that the update hook sees them.
        if let AuthAction::Delete { table_name: "sqlite_stat1" } = context.action {
            return Authorization::Ignore;
        }
        if matches!(context.action, AuthAction::Function { .. })
            && self.is_replay.load(Ordering::Relaxed)
        {
            return Authorization::Allow;
        }
        let is_migration = self.is_migration.load(Ordering::Relaxed);
        let Some(reason) = refusal(context, is_migration) else { return Authorization::Allow };
        *self.refusal.lock() = Some(reason);
        Authorization::Deny
    }
}

/// Fails if `statement`, which changes the schema, could give an object the name of a table that
/// the store creates on demand, or calls a new function. The authorizer sees neither the new name
/// in `ALTER TABLE`, nor a default value.
pub(super) fn check_names(statement: &str) -> Result<()> {
    let is_reserved = |name| sql::has_name(statement, name);
    if ["jraft_extensions", "jraft_sequence"].into_iter().any(is_reserved) {
        return Err(refused("the name of an internal table; choose one without `jraft_`"));
    }
    if NEW_FUNCTIONS.into_iter().any(is_reserved) {
        return Err(refused(NEW_FUNCTION));
    }
    Ok(())
}

/// Marks a statement of the store, so that the application does not find it already authorized in
/// the cache. The leading comments of the application's statements are removed.
pub(super) fn internal(sql: &str) -> String {
    [INTERNAL_PREFIX, sql].concat()
}

fn refusal(context: AuthContext<'_>, is_migration: bool) -> Option<&'static str> {
    use AuthAction as Action;
    let is_temporary = context.database_name == Some("temp");
    Some(match context.action {
        Action::Transaction { .. } | Action::Savepoint { .. } => {
            "control of the transaction; use `Transaction::savepoint` to undo writes"
        }
        Action::Attach { .. } | Action::Detach { .. } => "ATTACH, whose file is not replicated",
        Action::Function { function_name } if is_any_of(function_name, &NEW_FUNCTIONS) => {
            NEW_FUNCTION
        }
        Action::Analyze { .. } => "this ANALYZE; run a plain `ANALYZE` in a command or a migration",
        Action::DropTable { table_name: "sqlite_stat1" } => "DROP TABLE sqlite_stat1; use DELETE",
        Action::CreateVtable { .. } if is_temporary => {
            "a temporary virtual table; create it in the main database"
        }
        Action::CreateVtable { module_name, .. } if !is_any_of(module_name, &MODULES) => {
            "a virtual table of this module, whose storage may differ between members; use fts5, \
             fts5vocab, rtree or rtree_i32"
        }
        Action::Pragma { pragma_name, .. } if is_any_of(pragma_name, &["optimize"]) => {
            "PRAGMA optimize; run `ANALYZE` in a write instead"
        }
        Action::Pragma { pragma_name, pragma_value } if !is_allowed(pragma_name, pragma_value) => {
            "this PRAGMA; the documentation of `jraft_db::sqlite` lists those that a migration may \
             use, and `Sqlite::open_with` configures connections"
        }
        // Creating any temporary object inserts into that schema.
        Action::Insert { .. } if is_temporary && !is_migration => {
            "a temporary object outside of a migration, which a restart would lose"
        }
        // This table cannot be dropped, and would hide the one of the main database.
        Action::CreateTable { table_name: "sqlite_sequence" } if is_temporary => {
            "AUTOINCREMENT in a temporary table"
        }
        // This table is replicated, so an export reads it.
        Action::Read { table_name: "jraft_extensions", .. } => return None,
        Action::Read { table_name, .. }
        | Action::Insert { table_name }
        | Action::Update { table_name, .. }
        | Action::Delete { table_name }
        | Action::CreateTable { table_name }
        | Action::CreateView { view_name: table_name }
        | Action::DropTable { table_name }
        | Action::AlterTable { table_name, .. }
        | Action::CreateIndex { table_name, .. }
        | Action::CreateTrigger { table_name, .. }
        | Action::CreateTempTrigger { table_name, .. }
            if is_any_of(table_name, &INTERNAL_TABLES) =>
        {
            "an internal table, which is not the application's or differs between members"
        }
        _ => return None,
    })
}

fn is_allowed(pragma: &str, value: Option<&str>) -> bool {
    // Virtual tables read the last two. A write could get them only from a table-valued pragma.
    let readable = ["encoding", "foreign_keys", "data_version", "page_size"];
    let is_readable = is_setting(pragma) || is_any_of(pragma, &readable);
    is_any_of(pragma, &ALLOWED_PRAGMAS) || (is_readable && value.is_none())
}
