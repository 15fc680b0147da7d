//! All integration tests of this package. One binary links once and lets waiting tests overlap.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod admin_errors;
mod beside_java;
mod conformance;
mod plugin_panics;
mod halt;
mod snapshot_validation;
mod snapshot_install;
mod lifetimes;
mod snapshot_links;
mod fsm_stall;
mod membership;
mod old_data;
mod log_hash_check;
mod proposals;
mod reads;
mod recovery;
mod flight_recorder;
mod removed_files;
mod restart;
mod send_futures;
mod snapshots;
mod startup;
mod support;
mod cli_service;
mod upgrades;
mod user_log;
mod status_watch;
