//! Creates a `TestApp` in a temporary directory.

use jraft_core::StoredApp;
use jraft_core::store::TestApp;

/// Runs `app` on a new database without a node, for a unit test.
///
/// The database is migrated to [`StoredApp::VERSION`]. It is in a temporary directory, which is
/// deleted with the result.
///
/// ```
/// # #[cfg(feature = "rows")] {
/// use jraft_core::{ApplyContext, ApplyError, StoredApp};
/// use jraft_db::rows::{Rows, Transaction};
///
/// struct Names;
///
/// impl StoredApp for Names {
///     type Store = Rows;
///     type Command = String;
///     type Reply = ();
///
///     fn apply(&self, db: &Transaction, _: &ApplyContext, name: String) -> Result<(), ApplyError> {
///         if db.get(&name)?.is_some() {
///             return Err("the name is taken".into());
///         }
///         db.put(name, "");
///         Ok(())
///     }
/// }
///
/// let mut names = jraft_db::test_app(Names);
/// names.apply("ann".to_owned()).unwrap();
/// let error = names.apply("ann".to_owned()).unwrap_err();
/// assert_eq!(error.to_string(), "the command failed: the name is taken");
/// assert_eq!(names.read(|db| db.prefix("").count()), 1);
/// # }
/// ```
///
/// # Panics
/// Panics if the database cannot be created, or with the error of a migration.
#[track_caller]
pub fn test_app<A: StoredApp>(app: A) -> TestApp<A> {
    test_app_at(app, A::VERSION)
}

/// Like [`test_app()`], but migrates only to `version`. At version 0, no migration has run.
///
/// To test a migration, apply commands at the version before it, and call [`TestApp::migrate`].
///
/// # Panics
/// Panics like [`test_app()`], or if `version` is above [`StoredApp::VERSION`].
#[track_caller]
pub fn test_app_at<A: StoredApp>(app: A, version: u32) -> TestApp<A> {
    let dir = tempfile::tempdir().expect("cannot create a temporary directory");
    let mut app = TestApp::in_dir(app, dir);
    if version > 0
        && let Err(error) = app.migrate(version)
    {
        panic!("{error}");
    }
    app
}
