//! All integration tests of this crate, and those of `StoredApp`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod backups;
mod bank;
mod corruption;
mod damage;
mod descriptors;
mod diverged_processes;
mod failures;
mod feed;
mod groups;
mod notes;
mod operator;
mod outbox;
mod processes;
mod rows;
mod secrets;
mod shared_views;
mod simulation;
mod slow_calls;
mod sqlite;
mod sqlite_files;
mod sqlite_histories;
mod stores;
mod support;
mod test_app;
mod transfers;
mod versions;
