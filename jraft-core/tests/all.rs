//! All integration tests of this crate. They share one binary, so that they are linked only once
//! and run in parallel.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod admin_errors;
mod cli_service;
mod client;
mod commit_callbacks;
mod conformance;
mod corruption;
mod election_timeout;
mod errors;
mod flight_recorder;
mod fsm_stall;
mod group_time;
mod halt;
mod health;
mod histories;
mod lifetimes;
mod log_hash_check;
mod many_groups_admin;
mod membership;
mod on_disk;
mod plugin_panics;
mod process_limits;
mod proposals;
mod public_futures;
mod reads;
mod recovery;
mod removed_files;
mod restart;
mod seeds;
mod shared_directory;
mod slow_calls;
mod slow_disks;
mod snapshot_file_meta;
mod snapshot_install;
mod snapshot_links;
mod snapshot_validation;
mod snapshots;
mod sofajraft_snippets;
mod start_methods;
mod startup;
mod status_watch;
mod support;
mod upgrades;
mod user_log;
mod write_cost;
