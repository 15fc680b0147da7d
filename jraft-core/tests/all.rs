//! All tests that use this package from outside, in one program: it is built once, and tests that wait, wait together.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod admin_errors;
mod beside_java;
mod conformance;
mod foreign;
mod halts;
mod hostile_snapshots;
mod installs;
mod lifetimes;
mod links;
mod long_calls;
mod members;
mod old_data;
mod other_entries;
mod promises;
mod reads;
mod recovery;
mod remembering;
mod removed_files;
mod reopening;
mod sends;
mod snapshots;
mod starting;
mod support;
mod tools;
mod upgrades;
mod user_log;
mod watching;
