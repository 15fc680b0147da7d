//! The databases in which a `StoredApp` of `jraft-core` keeps its replicated state.
//!
//! | store | feature | for | databases |
//! | - | - | - | - |
//! | `sqlite::Sqlite` | `sqlite`; needs a C compiler | SQL | one per group |
//! | `rows::Rows` | `rows` (default); pure Rust | many groups or writes | one per data directory |
//!
//! The page "State in a database" in the guide of `jraft-core` has a complete program.
//! [`test_app()`] runs an application in a unit test, without a node.
//!
//! For another database, implement `jraft_core::store::Store`, and test it with the module
//! [`contract`].
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod contract;
#[cfg(any(feature = "rows", feature = "sqlite"))]
mod files;
#[cfg(feature = "rows")]
pub mod rows;
#[cfg(feature = "sqlite")]
pub mod sqlite;
mod test_app;

pub use self::test_app::{test_app, test_app_at};
