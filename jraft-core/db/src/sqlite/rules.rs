//! Refuses the statements whose effect could differ between members.
//!
//! The test `refuses_statements_that_could_differ_between_members` has examples.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::hooks::{self, AuthAction, AuthContext, Authorization};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Error, ErrorCode, Result, ffi, params_from_iter};

const USE_GROUP_TIME: &str = "use `ApplyContext::time`";
const USE_COMMAND: &str = "put the value into the command";

/// The functions whose result differs between members, each with the remedy.
const REFUSED_FUNCTIONS: [(&str, &str); 10] = [
    ("random", USE_COMMAND),
    ("randomblob", USE_COMMAND),
    ("current_date", USE_GROUP_TIME),
    ("current_time", USE_GROUP_TIME),
    ("current_timestamp", USE_GROUP_TIME),
    ("total_changes", "count in a table"),
    ("sqlite_version", USE_COMMAND),
    ("sqlite_source_id", USE_COMMAND),
    ("sqlite_compileoption_get", USE_COMMAND),
    ("sqlite_compileoption_used", USE_COMMAND),
];

const DATE_FUNCTIONS: [&str; 7] =
    ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];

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

/// The state that the hooks of one connection share with it.
#[derive(Debug, Default)]
pub(super) struct Rules {
    is_suspended: AtomicBool,
    has_written_max_row_id: AtomicBool,
    /// Why the last statement was refused. SQLite reports only "not authorized".
    refusal: Mutex<Option<&'static str>>,
}

impl Rules {
    pub(super) fn install(db: &mut Connection, is_writable: bool) -> Result<Arc<Self>> {
        let rules = Arc::new(Self::default());
        let for_statements = Arc::clone(&rules);
        db.authorizer(Some(move |context: AuthContext<'_>| for_statements.authorize(context)))?;
        // After a statement has rolled the transaction back, the next would commit by itself.
        let for_commits = Arc::clone(&rules);
        db.commit_hook(Some(move || !for_commits.is_suspended.load(Ordering::Relaxed)))?;
        if is_writable {
            replace_functions(db)?;
            let rules = Arc::clone(&rules);
            db.update_hook(Some(move |action, _: &str, _: &str, row_id| {
                if row_id == i64::MAX && action != hooks::Action::SQLITE_DELETE {
                    rules.has_written_max_row_id.store(true, Ordering::Relaxed);
                }
            }))?;
        }
        Ok(rules)
    }

    pub(super) fn suspended<T>(&self, f: impl FnOnce() -> T) -> T {
        let was_suspended = self.is_suspended.swap(true, Ordering::Relaxed);
        let result = f();
        self.is_suspended.store(was_suspended, Ordering::Relaxed);
        result
    }

    /// Runs `f`, and fails if it has written the row ID after which SQLite chooses IDs at random.
    pub(super) fn reject_max_row_id<T>(&self, f: impl FnOnce() -> Result<T>) -> Result<T> {
        let outer = self.has_written_max_row_id.swap(false, Ordering::Relaxed);
        let result = f();
        let has_written = self.has_written_max_row_id.swap(outer, Ordering::Relaxed);
        match result {
            Err(error) if !is_deterministic(&error) => Err(error),
            _ if has_written => Err(reject(format!("the row ID {} is not allowed", i64::MAX))),
            result => result,
        }
    }

    /// Runs `prepare`, and adds the reason to the error of a refused statement.
    pub(super) fn explain<T>(&self, prepare: impl FnOnce() -> Result<T>) -> Result<T> {
        *self.refusal.lock() = None;
        prepare().map_err(|error| {
            let Some(reason) = self.refusal.lock().take() else { return error };
            let message = format!("not allowed in a replicated database: {reason}");
            Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_AUTH), Some(message))
        })
    }

    fn authorize(&self, context: AuthContext<'_>) -> Authorization {
        if self.is_suspended.load(Ordering::Relaxed) {
            return Authorization::Allow;
        }
        let Some(reason) = refusal(context) else { return Authorization::Allow };
        *self.refusal.lock() = Some(reason);
        Authorization::Deny
    }
}

fn refusal(context: AuthContext<'_>) -> Option<&'static str> {
    use AuthAction as Action;
    Some(match context.action {
        Action::Transaction { .. } | Action::Savepoint { .. } => {
            "control of the transaction; use `attempt` to undo writes"
        }
        Action::Attach { .. } | Action::Detach { .. } => "ATTACH, whose file is not replicated",
        Action::Analyze { .. } => "ANALYZE, whose statistics are not in a snapshot",
        Action::CreateVtable { .. } => "a virtual table, whose storage differs between members",
        Action::Pragma { pragma_name, .. } if !is_any_of(pragma_name, &ALLOWED_PRAGMAS) => {
            "a PRAGMA that does not merely describe the schema; the store sets the journal mode, \
             and enforces foreign keys"
        }
        // Creating any temporary object inserts into that schema.
        Action::Insert { .. } if context.database_name == Some("temp") => {
            "a temporary object, which a restart would lose"
        }
        Action::Read { table_name, .. }
        | Action::Insert { table_name }
        | Action::Update { table_name, .. }
        | Action::Delete { table_name }
        | Action::DropTable { table_name }
        | Action::AlterTable { table_name, .. }
        | Action::CreateIndex { table_name, .. }
        | Action::CreateTrigger { table_name, .. }
            if is_any_of(table_name, &["jraft_metadata", "dbstat"]) =>
        {
            "an internal table, which differs between members"
        }
        _ => return None,
    })
}

/// The authorizer sees neither the arguments of a function, nor the defaults of columns.
fn replace_functions(db: &Connection) -> Result<()> {
    for (name, remedy) in REFUSED_FUNCTIONS {
        let refuse = move |_: &mut Context<'_>| refuse(&format!("{name}()"), remedy);
        db.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, refuse)?;
    }
    for name in DATE_FUNCTIONS {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        let original = OnceCell::new();
        db.create_scalar_function(name, -1, flags, move |call| call_date(name, call, &original))?;
    }
    Ok(())
}

/// Checks the arguments of a date function, and calls it on a connection that has the `original`.
fn call_date(name: &str, call: &Context<'_>, original: &OnceCell<Connection>) -> Result<Value> {
    let arguments: Vec<_> = (0..call.len()).map(|index| call.get_raw(index)).collect();
    let format_count = usize::from(name == "strftime");
    let time_count = if name == "timediff" { 2 } else { 1 };
    let after_format = arguments.get(format_count..).unwrap_or_default();
    let (times, modifiers) = after_format.split_at(after_format.len().min(time_count));
    if times.is_empty() || has_any(times, &["now", "subsec", "subsecond"]) {
        return refuse(&format!("{name}() of the current time"), USE_GROUP_TIME);
    }
    if has_any(modifiers, &["localtime", "utc"]) {
        return refuse(&format!("{name}() in the local time zone"), "add a fixed offset");
    }

    let db = match original.get() {
        Some(db) => db,
        None => {
            let db = Connection::open_in_memory()?;
            original.get_or_init(|| db)
        }
    };
    let sql = format!("SELECT {name}({})", vec!["?"; arguments.len()].join(","));
    db.prepare_cached(&sql)?.query_row(params_from_iter(arguments), |row| row.get(0))
}

/// Returns whether SQLite would read one of `values` as one of `words`.
fn has_any(values: &[ValueRef<'_>], words: &[&str]) -> bool {
    values.iter().any(|value| {
        let Ok(bytes) = value.as_bytes() else { return false };
        // SQLite reads a text or a blob up to its first zero byte.
        let len = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
        str::from_utf8(&bytes[..len]).is_ok_and(|text| is_any_of(text, words))
    })
}

fn refuse(what: &str, remedy: &str) -> Result<Value> {
    let message = format!("not allowed in a replicated database: {what}; {remedy}");
    Err(Error::UserFunctionError(message.into()))
}

fn is_any_of(word: &str, words: &[&str]) -> bool {
    words.iter().any(|candidate| candidate.eq_ignore_ascii_case(word))
}

/// Returns the error with which a closure of [`attempt`](super::Connection::attempt) rejects its
/// command.
pub fn reject(reason: impl Into<String>) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CONSTRAINT), Some(reason.into()))
}

pub(super) fn is_deterministic(error: &Error) -> bool {
    use ErrorCode::{AuthorizationForStatementDenied as Denied, ConstraintViolation as Constraint};
    use ErrorCode::{TooBig, TypeMismatch, Unknown};
    // `Unknown` is SQLite's generic error, as for an integer overflow or malformed JSON.
    matches!(
        error.sqlite_error_code(),
        None | Some(Constraint | Denied | TooBig | TypeMismatch | Unknown)
    )
}
