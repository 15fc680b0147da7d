//! Runs the scenario scripts in `scenarios`, with one test per file. Each script starts
//! with a description of its scenario. Some, such as `leader_fail` and `recover_follower`, keep the
//! name of the SOFAJRaft test that they port.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod script;
mod slow_members;

use std::fs;
use std::path::PathBuf;

use crate::script::{rewrite, run_script};

fn scripts_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

fn read_script(name: &str) -> String {
    fs::read_to_string(scripts_dir().join(name).with_extension("txt")).unwrap()
}

/// Runs a script. With `JRAFT_WRITE_SCRIPTS=1`, first rewrites its expected output.
#[track_caller]
fn check_script(name: &str) {
    let text = read_script(name);
    if std::env::var_os("JRAFT_WRITE_SCRIPTS").is_some() {
        let rewritten = rewrite(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        fs::write(scripts_dir().join(name).with_extension("txt"), rewritten).unwrap();
    }
    run_script(&read_script(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
}

/// Defines one test per script, with the name of the script.
macro_rules! scripts {
    ($(fn $name:ident() {})*) => {
        $(#[test]
        fn $name() {
            check_script(stringify!($name));
        })*

        const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

scripts! {
    fn add_and_remove_members() {}
    fn append_truncated_before_fsync() {}
    fn dead_peer_does_not_delay_commits() {}
    fn dead_peers_do_not_delay_election() {}
    fn duplicate_append_waits_for_fsync() {}
    fn duplicate_vote_is_rejected() {}
    fn figure_8() {}
    fn follower_in_error_state() {}
    fn isolated_candidate_stops_campaigning() {}
    fn isolated_leader_rejoins() {}
    fn isolated_node_keeps_its_term() {}
    fn leader_counts_itself_after_fsync() {}
    fn leader_fail() {}
    fn leader_should_not_change() {}
    fn longer_log_of_older_term_loses() {}
    // The `mit_` scripts follow the tests of the MIT 6.5840 Raft labs 3A to 3C.
    fn mit_3a_initial_election() {}
    fn mit_3a_many_elections() {}
    fn mit_3a_re_election() {}
    fn mit_3b_backup() {}
    fn mit_3b_basic_agree() {}
    fn mit_3b_concurrent_starts() {}
    fn mit_3b_count() {}
    fn mit_3b_fail_agree() {}
    fn mit_3b_fail_no_agree() {}
    fn mit_3b_follower_failure() {}
    fn mit_3b_leader_failure() {}
    fn mit_3b_rejoin() {}
    fn mit_3b_rpc_bytes() {}
    fn mit_3c_figure_8() {}
    fn mit_3c_figure_8_unreliable() {}
    fn mit_3c_persist_1() {}
    fn mit_3c_persist_2() {}
    fn mit_3c_persist_3() {}
    fn mit_3c_reliable_churn() {}
    fn mit_3c_unreliable_agree() {}
    fn mit_3c_unreliable_churn() {}
    fn one_pre_vote_per_timeout() {}
    fn partition_bridge() {}
    fn partition_chain() {}
    fn paused_follower() {}
    fn pre_vote_is_not_binding() {}
    fn priorities_do_not_delay_failover() {}
    fn priority_0_has_the_last_entry() {}
    fn priority_0_members_take_over() {}
    fn priority_transfer_retries_with_backoff() {}
    fn quorum_lost_and_restored() {}
    fn receive_only_leader_steps_down() {}
    fn recover_follower() {}
    fn recovered_log_is_fsynced() {}
    fn recovered_vote_is_fsynced() {}
    fn responses_wait_for_term_fsync() {}
    fn restarted_leader_uses_new_term() {}
    fn send_only_follower_does_not_disrupt() {}
    fn send_only_leader_steps_down() {}
    fn single_node_with_learner() {}
    fn slow_follower() {}
    fn slow_uplink() {}
    fn slow_uplink_with_real_transport() {}
    fn slow_uplink_with_shared_connection() {}
    fn small_queues_do_not_deadlock() {}
    fn snapshot_for_follower_behind_compacted_log() {}
    fn snapshot_install_across_leader_change() {}
    fn snapshot_published_before_crash() {}
    fn split_vote_resolves() {}
    fn stale_append_response_is_ignored() {}
    fn stale_vote_is_ignored() {}
    fn stalled_follower_disk() {}
    fn stalled_leader_disk() {}
    fn stalled_shared_storage() {}
    fn term_persists_before_entries() {}
    fn terms_persist_in_order() {}
    fn transfer_late_timeout_now() {}
    fn transfer_to_lagging_member() {}
    fn truncated_entries_are_not_replicated() {}
}

#[test]
fn every_script_has_test() {
    let files = fs::read_dir(scripts_dir()).unwrap().map(|file| file.unwrap().path());
    let scripts = files.filter(|path| path.extension().is_some_and(|kind| kind == "txt"));
    let mut found: Vec<String> =
        scripts.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect();
    found.sort();
    let mut listed = NAMES.to_vec();
    listed.sort_unstable();
    assert_eq!(found, listed);
}

#[test]
fn every_script_starts_with_description() {
    for name in NAMES {
        assert!(read_script(name).starts_with("# "), "{name}");
    }
}
