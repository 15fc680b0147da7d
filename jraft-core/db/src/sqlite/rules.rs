//! Refuses the statements whose effect could differ between members.
//!
//! The test `refuses_statements_that_could_differ_between_members` has examples.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, Error, Result, ffi};

use super::sql::{is_any_of, is_setting};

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

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// Allows or refuses temporary objects. Statements in the cache are not authorized again.
    pub(super) fn set_migration(&self, is_migration: bool) {
        self.is_migration.store(is_migration, Ordering::Relaxed);
    }

    /// Adds the reason to `error`, if a statement has been refused since the last call.
    pub(super) fn explain(&self, error: Error) -> Error {
        self.take_refusal().map_or(error, refused)
    }

    pub(super) fn take_refusal(&self) -> Option<&'static str> {
        self.refusal.lock().take()
    }

    fn authorize(&self, context: AuthContext<'_>) -> Authorization {
        if self.is_suspended() {
            return Authorization::Allow;
        }
        let is_migration = self.is_migration.load(Ordering::Relaxed);
        let Some(reason) = refusal(context, is_migration) else { return Authorization::Allow };
        *self.refusal.lock() = Some(reason);
        Authorization::Deny
    }
}

/// Marks a statement of the store, so that the application does not find it already authorized in
/// the cache. The leading comments of the application's statements are removed.
pub(super) fn internal(sql: &str) -> String {
    ["/* jraft */", sql].concat()
}

pub(super) fn refused(reason: &str) -> Error {
    let message = format!("not allowed in a replicated database: {reason}");
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_AUTH), Some(message))
}

fn refusal(context: AuthContext<'_>, is_migration: bool) -> Option<&'static str> {
    use AuthAction as Action;
    let is_temporary = context.database_name == Some("temp");
    Some(match context.action {
        Action::Transaction { .. } | Action::Savepoint { .. } => {
            "control of the transaction; use `Transaction::savepoint` to undo writes"
        }
        Action::Attach { .. } | Action::Detach { .. } => "ATTACH, whose file is not replicated",
        Action::Analyze { .. } => "ANALYZE, whose statistics are not in a snapshot",
        Action::CreateVtable { .. } => "a virtual table, whose storage differs between members",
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
        Action::Read { table_name, .. }
        | Action::Insert { table_name }
        | Action::Update { table_name, .. }
        | Action::Delete { table_name }
        | Action::DropTable { table_name }
        | Action::AlterTable { table_name, .. }
        | Action::CreateIndex { table_name, .. }
        | Action::CreateTrigger { table_name, .. }
        | Action::CreateTempTrigger { table_name, .. }
            if is_any_of(table_name, &["jraft_header", "jraft_probe", "dbstat"]) =>
        {
            "an internal table, which differs between members"
        }
        _ => return None,
    })
}

fn is_allowed(pragma: &str, value: Option<&str>) -> bool {
    let is_readable = is_setting(pragma) || is_any_of(pragma, &["encoding", "foreign_keys"]);
    is_any_of(pragma, &ALLOWED_PRAGMAS) || (is_readable && value.is_none())
}
