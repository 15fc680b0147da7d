//! When a member gives up its corrupt database. Node 0 leads, and the tests play its check.

use jraft_spi::{LogIndex, RaftError, Status};

use super::handovers::{report, run};
use super::rounds::stored_group;
use super::support::Group;
use crate::event::Event;

fn group_with_corrupt(members: &[usize]) -> Group {
    let mut group = stored_group();
    group.step(0, |state, _| state.snapshots.supported = true);
    group.report_log_time(0, 0);
    run(&mut group, 1000);
    members.iter().for_each(|i| corrupt(&mut group, *i));
    run(&mut group, 1000);
    group
}

fn send(group: &mut Group, i: usize, event: Event) {
    group.act(i, |state, step| state.handle_event(event, step));
}

fn corrupt(group: &mut Group, i: usize) {
    send(group, i, Event::DatabaseCorrupt("page 7".to_owned()));
}

fn end_check(group: &mut Group, result: Result<(), Status>) {
    let [term] = std::mem::take(&mut group.members[0].database_checks)[..] else {
        panic!("exactly one check must be running");
    };
    send(group, 0, Event::DatabaseChecked(term, result));
    run(group, 300);
}

fn awaiting_members(group: &Group) -> Vec<usize> {
    (0..3).filter(|i| group.state(*i).awaits_database()).collect()
}

#[test]
fn follower_serves_until_leader_has_passed_check() {
    let mut group = group_with_corrupt(&[1]);
    let status = report(&group, 1);
    assert!(status.is_ready(), "{status:?}");
    let fault = status.faults_of(jraft_spi::ProblemKind::Database).next().unwrap();
    assert!(fault.detail.contains("b:1 is corrupt: page 7"));
    assert!(awaiting_members(&group).is_empty());

    let committed = group.state(1).committed();
    end_check(&mut group, Ok(()));
    assert_eq!(group.state(1).lost_checkpoint(), Some(committed));
    assert!(group.state(0).committed() > committed, "a snapshot must be newer");
    assert!(!report(&group, 1).is_ready() && !group.state(1).can_campaign(group.now));
}

#[test]
fn failed_check_offers_nothing_and_is_repeated_later() {
    let mut group = group_with_corrupt(&[1]);
    end_check(&mut group, Err(Status::new(RaftError::EIO, "no descriptor")));
    assert!(awaiting_members(&group).is_empty());
    assert!(group.members[0].database_checks.is_empty());
    run(&mut group, 10_000);
    end_check(&mut group, Ok(()));
    assert_eq!(awaiting_members(&group), [1]);
}

#[test]
fn peers_are_repaired_one_at_a_time() {
    let mut group = group_with_corrupt(&[1, 2]);
    end_check(&mut group, Ok(()));
    assert_eq!(awaiting_members(&group), [1]);
    assert!(group.members[0].database_checks.is_empty());

    send(&mut group, 1, Event::StateReplaced);
    run(&mut group, 1000);
    end_check(&mut group, Ok(()));
    assert_eq!(awaiting_members(&group), [2]);
}

#[test]
fn member_continues_from_its_database_if_no_other_is_intact() {
    let mut group = group_with_corrupt(&[1, 2]);
    end_check(&mut group, Ok(()));
    corrupt(&mut group, 0);
    run(&mut group, 5000);
    assert_eq!(group.leader(), Some(0));
    assert!(awaiting_members(&group).is_empty());
    assert!(group.members[0].database_checks.is_empty());
    assert!(group.state(1).committed() > LogIndex(1));
}

#[test]
fn check_that_ends_after_corruption_offers_nothing() {
    let mut group = group_with_corrupt(&[1, 2]);
    corrupt(&mut group, 0);
    end_check(&mut group, Ok(()));
    assert!(awaiting_members(&group).is_empty());
}

#[test]
fn offer_ends_with_its_leader() {
    let mut group = group_with_corrupt(&[1]);
    end_check(&mut group, Ok(()));
    group.crash(0);
    group.crash(2);
    group.advance_ms(5000);
    group.fire(1, crate::effect::TimerKind::Election);
    assert!(!group.state(1).awaits_database() && group.state(1).can_campaign(group.now));
}

#[test]
fn leader_hands_over_to_intact_voter() {
    for (corrupt_follower, intact) in [(1, 2), (2, 1)] {
        let mut group = group_with_corrupt(&[corrupt_follower]);
        corrupt(&mut group, 0);
        run(&mut group, 1000);
        assert_eq!(group.leader(), Some(intact));
    }
}
