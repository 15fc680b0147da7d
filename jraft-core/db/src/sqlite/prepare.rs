//! Lets the application prepare each connection, but not change the database.

use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, Error, ErrorCode, Result};

use super::errors::refused;
use super::sql::{FILE_SETTINGS, is_any_of};

/// The pragmas that have no effect while a connection is prepared. They would write statistics,
/// keep the store's connections from sharing the file, or omit fsyncs.
const PRAGMAS_OF_STORE: [&str; 8] = [
    "optimize",
    "auto_vacuum",
    "incremental_vacuum",
    "journal_mode",
    "locking_mode",
    "query_only",
    "synchronous",
    "wal_checkpoint",
];

/// The function with which the application prepares each connection.
pub(super) type Prepare = dyn Fn(&Connection) -> Result<()> + Send + Sync;

/// Runs the application's function that prepares `db`. It runs whenever one member opens a
/// connection, so anything that it wrote would exist only there.
#[allow(unused_mut, reason = "only newer versions of rusqlite need it")]
pub(super) fn prepare_without_writes(mut db: Connection, prepare: &Prepare) -> Result<Connection> {
    db.authorizer(Some(authorize_preparation))?;
    let result = prepare(&db);
    db.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    match result {
        Ok(()) => Ok(db),
        Err(error) if is_denial(&error) => Err(refused(
            "a write, a transaction, ATTACH or `PRAGMA case_sensitive_like` in the function of \
             `Sqlite::open_with`; write in a migration instead, and use GLOB to match case",
        )),
        Err(error) => Err(error),
    }
}

fn is_denial(error: &Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::AuthorizationForStatementDenied)
}

fn authorize_preparation(context: AuthContext<'_>) -> Authorization {
    use AuthAction as Action;
    let is_allowed = match context.action {
        // Programs often check the result of this one.
        Action::Pragma { pragma_name, pragma_value }
            if is_any_of(pragma_name, &["journal_mode"])
                && pragma_value.is_none_or(|mode| is_any_of(mode, &["wal"])) =>
        {
            true
        }
        Action::Pragma { pragma_name, .. } if is_any_of(pragma_name, &PRAGMAS_OF_STORE) => {
            return Authorization::Ignore;
        }
        Action::Pragma { pragma_name, pragma_value } => {
            let others = ["schema_version", "writable_schema", "case_sensitive_like"];
            let is_refused =
                is_any_of(pragma_name, &FILE_SETTINGS) || is_any_of(pragma_name, &others);
            !is_refused || pragma_value.is_none()
        }
        Action::Select | Action::Read { .. } | Action::Function { .. } | Action::Recursive => true,
        // The first use of a virtual table asks for this, without writing.
        Action::Update { table_name: "sqlite_master", .. } => true,
        _ => false,
    };
    if is_allowed { Authorization::Allow } else { Authorization::Deny }
}
