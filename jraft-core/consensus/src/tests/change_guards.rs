//! Conditions of membership changes that no ordinary run depends on, each on its own.

use jraft_spi::message::ApplyProgress;
use jraft_spi::{Configuration, ConfigurationChange as Change, LogIndex, RaftError};

use super::membership::{ResponseReceiver, conf, error_code};
use super::support::{Group, peer};
use crate::effect::TimerKind;

/// Returns a group of three with ten committed entries, and a fourth node outside it.
fn with_spare() -> Group {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    group.propose(0, /* count */ 9);
    group.run_heartbeat_round(0);
    assert_eq!(group.state(0).committed(), LogIndex(10));
    group
}

/// Runs some heartbeats, in whose responses node `i` reports `progress`.
fn report_progress(group: &mut Group, i: usize, progress: &ApplyProgress) {
    group.run_rounds(/* rounds */ 3, |packet| {
        if let Some(response) = packet.append_response_of(i) {
            response.state_machine = progress.clone();
        }
        true
    });
}

fn halted() -> ApplyProgress {
    ApplyProgress::Halted("a bug".to_owned())
}

fn has_succeeded(response: &mut ResponseReceiver) -> bool {
    response.try_recv().is_ok_and(|result| result.is_ok())
}

#[test]
fn leader_lists_all_members_or_only_those_that_respond() {
    let mut group = with_spare();
    group.crash(2);
    group.run_heartbeat_rounds(0, /* count */ 3, /* interval_ms */ 400);
    let list = |only_alive| group.state(0).list_members(only_alive, group.now).unwrap();
    assert_eq!([list(false), list(true)], [conf(&[0, 1, 2]), conf(&[0, 1])]);
}

#[test]
fn failed_condition_has_code_of_its_own() {
    let change = Change::add_peers([peer(3)]).only_if(conf(&[0, 1]));
    assert_eq!(error_code(with_spare().change(0, &change)), RaftError::ESTALE);
}

#[test]
fn callers_that_wait_for_readmission_are_limited() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(2);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    let unchanged = Change::set_all(conf(&[0, 1, 2]));
    let mut waiting: Vec<_> = (0..64).map(|_| group.change(0, &unchanged)).collect();
    assert!(waiting.iter_mut().all(|response| response.try_recv().is_err()));
    assert_eq!(error_code(group.change(0, &unchanged)), RaftError::EBUSY);
}

#[test]
fn change_may_be_retried_only_while_first_entry_is_uncommitted() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle_except(|packet| packet.kind() == "Append");
    assert!(group.state(0).is_waiting_for_conf_commit());
    group.settle();
    assert!(!group.state(0).is_waiting_for_conf_commit());

    let _response = group.change(0, &Change::remove_peers([peer(2)]));
    assert!(!group.state(0).conf().is_stable() && !group.state(0).is_waiting_for_conf_commit());
}

#[test]
fn new_voter_may_be_silent_for_five_election_timeouts() {
    let mut group = with_spare();
    group.crash(3);
    let mut response = group.change(0, &Change::add_peers([peer(3)]));
    group.run_heartbeat_rounds(0, /* count */ 9, /* interval_ms */ 500);
    assert!(response.try_recv().is_err());
    group.run_heartbeat_rounds(0, /* count */ 2, /* interval_ms */ 500);
    assert_eq!(error_code(response), RaftError::ECATCHUP);
}

#[test]
fn new_voter_must_be_within_margin_of_log() {
    let mut group = with_spare();
    let margin = group.options.catchup_margin;
    group.propose(0, margin);
    assert_eq!(group.state(0).catch_up_index(), LogIndex(10));
}

#[test]
fn new_voter_must_have_applied_what_was_committed() {
    for (applied, is_added) in [(9, false), (10, true), (11, true)] {
        let mut group = with_spare();
        let mut response = group.change(0, &Change::add_peers([peer(3)]));
        report_progress(&mut group, 3, &ApplyProgress::Applied(LogIndex(applied)));
        assert_eq!(has_succeeded(&mut response), is_added, "{applied}");
    }
}

#[test]
fn halted_node_becomes_voter_only_by_force() {
    let mut group = with_spare();
    let response = group.change(0, &Change::add_peers([peer(3)]));
    report_progress(&mut group, 3, &halted());
    assert_eq!(error_code(response), RaftError::ECATCHUP);

    let mut response = group.change(0, &Change::add_peers([peer(3)]).force());
    report_progress(&mut group, 3, &halted());
    assert!(has_succeeded(&mut response));
}

#[test]
fn halted_voter_does_not_become_the_only_one() {
    let mut group = with_spare();
    report_progress(&mut group, 1, &halted());
    assert_eq!(error_code(group.change(0, &Change::set_peers([peer(1)]))), RaftError::ECATCHUP);
}

#[test]
#[should_panic(expected = "only a joint configuration may change voters")]
fn voter_cannot_be_added_in_one_step() {
    let voters = conf(&[0, 1, 2, 3]);
    with_spare().act(0, |state, step| state.append_conf(voters, Configuration::default(), step));
}

#[test]
fn repeated_reset_peers_has_no_effect() {
    let mut group = with_spare();
    group.restart(1);
    let terms = [(); 2].map(|()| {
        group.act(1, |state, step| state.on_reset_peers(conf(&[1, 2]), step)).unwrap();
        group.state(1).term()
    });
    assert_eq!(terms[0], terms[1]);
}
