//! The databases in which a `StoredApp` of `jraft-core` keeps its replicated state.
//!
//! | store | feature | for | databases |
//! | - | - | - | - |
//! | `sqlite::Sqlite` | `sqlite`; needs a C compiler | SQL | one per group |
//! | `rows::Rows` | `rows` (default); pure Rust | many groups or writes | one per data directory |
//!
//! `docs/develop/database.md` in the repository has a complete program.
//! [`test_app()`] runs an application in a unit test, without a node.
//!
//! For another database, implement `jraft_core::store::Store`, and test it with the module
//! [`contract`].
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod contract;
#[cfg(any(feature = "rows", feature = "sqlite"))]
mod deadline;
#[doc(hidden)]
pub mod describe;
#[cfg(any(feature = "rows", feature = "sqlite"))]
mod files;
#[cfg(feature = "rows")]
pub mod rows;
#[cfg(feature = "sqlite")]
pub mod sqlite;
mod test_app;

pub use self::test_app::{test_app, test_app_at};

/// Opens the database of a stopped member for `jraft-admin backup`, with the store whose files it
/// finds. Not a stable API.
///
/// # Errors
/// Fails if there are no files of a store that is enabled, or if they cannot be opened.
#[doc(hidden)]
pub fn open_stopped(
    location: &jraft_core::store::Location,
) -> std::io::Result<jraft_core::internal::StoppedDatabase> {
    #[cfg(feature = "sqlite")]
    if location.has_file(sqlite::DATABASE_FILE) {
        return jraft_core::internal::StoppedDatabase::open::<sqlite::Sqlite>(location);
    }
    #[cfg(feature = "rows")]
    if rows::has_files(location) {
        return jraft_core::internal::StoppedDatabase::open::<rows::Rows>(location);
    }
    Err(std::io::Error::other(format!(
        "found no SQLite or rows database for {location:?}; that of a custom `Store` can be \
         backed up only by the application, with `store::Backup::create`"
    )))
}
