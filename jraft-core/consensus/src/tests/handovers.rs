//! What a leader concludes from its members' reports, and what the members then report as their
//! status. The simulator's `degradations` check that the group serves again.

use std::time::Duration;

use jraft_spi::message::AppendKind;

use super::net::Packet;
use super::rounds::{stored_group, submit};
use super::support::{Group, peer};
use crate::effect::TimerKind;
use crate::event::Event;
use crate::health::report::new_report;
use crate::health::{Blocker, FsmMethod, SlowCall};
use crate::node_status::NodeStatus;
use crate::report::{Check, NodeReport};

/// A ping that has failed.
const FAILED: Option<u64> = None;

fn elected_group() -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    group
}

/// Gives node `i` the round trips to all nodes in milliseconds. That to itself is ignored.
fn report_pings(group: &mut Group, i: usize, millis: [Option<u64>; 3]) {
    let others = (0..3).filter(|other| *other != i);
    let round_trip = |other: usize| (peer(other), millis[other].map(Duration::from_millis));
    let round_trips = others.map(round_trip).collect();
    group.act(i, |state, step| state.handle_event(Event::Pings(round_trips), step));
}

/// Runs the timers of node 0 for `millis`. The packets that `is_lost` selects are lost.
fn run_losing(group: &mut Group, millis: u64, is_lost: impl Fn(&Packet) -> bool) {
    for _ in 0..millis / 100 {
        group.advance_ms(100);
        for timer in [TimerKind::Heartbeat, TimerKind::StepDown] {
            if group.leader() == Some(0) {
                group.fire(0, timer);
            }
        }
        group.settle_except(&is_lost);
        group.take(&is_lost);
    }
}

pub(super) fn run(group: &mut Group, millis: u64) {
    run_losing(group, millis, |_| false);
}

pub(super) fn report(group: &Group, i: usize) -> NodeReport {
    let mut report = new_report(NodeStatus::new("g".parse().unwrap(), peer(i)));
    group.state(i).add_to_report(group.now, group.members[i].applied, &mut report);
    report
}

fn report_call(group: &mut Group, i: usize, method: FsmMethod, secs: u64) {
    let call = SlowCall { method, elapsed: Duration::from_secs(secs), budget: Duration::ZERO };
    let event = Event::StuckCall(call, Blocker::Callback(method.name()));
    group.act(i, |state, step| state.handle_event(event, step));
    run(group, 200);
}

#[test]
fn fitter_member_takes_over_only_if_the_difference_lasts() {
    let mut group = elected_group();
    report_pings(&mut group, 1, [Some(300), None, Some(0)]);
    for (round_trip, millis) in [(300, 3500), (40, 200), (300, 3500)] {
        report_pings(&mut group, 0, [Some(round_trip); 3]);
        run(&mut group, millis);
        assert_eq!(group.leader(), Some(0));
    }
    run(&mut group, 1000);
    assert_eq!(group.leader(), Some(1));

    group.run_heartbeat_rounds(1, 5, 100);
    let objection = report(&group, 1).peers[&peer(0)].unfit_to_lead.clone();
    assert_eq!(objection.as_deref(), Some("has recently given up the leadership"));
}

#[test]
fn member_that_is_less_than_four_times_as_fast_does_not_take_over() {
    let mut group = elected_group();
    report_pings(&mut group, 0, [Some(300); 3]);
    report_pings(&mut group, 1, [Some(300), None, Some(80)]);
    run(&mut group, 10_000);
    assert_eq!(group.leader(), Some(0));
}

#[test]
fn member_without_measurements_is_neither_fitter_nor_unfit() {
    let mut group = elected_group();
    report_pings(&mut group, 0, [Some(300); 3]);
    run(&mut group, 10_000);
    assert_eq!(group.leader(), Some(0));

    report_pings(&mut group, 0, [Some(0); 3]);
    report_pings(&mut group, 2, [Some(300); 3]);
    run(&mut group, 200);
    assert!(report(&group, 0).peers_unfit_to_lead().eq([&peer(2)]));
}

#[test]
fn member_that_cannot_call_its_leader_is_not_ready() {
    let mut group = elected_group();
    run(&mut group, 500);
    for is_ready in [true, true, false] {
        report_pings(&mut group, 1, [FAILED, None, Some(0)]);
        assert_eq!(report(&group, 1).is_ready(), is_ready);
    }
    assert!(report(&group, 1).failed_checks[&Check::Leader].ends_with("but cannot call it"));

    report_pings(&mut group, 1, [Some(0); 3]);
    assert!(report(&group, 1).is_ready());
}

#[test]
fn leader_whose_entries_are_lost_says_so_and_steps_down() {
    let has_entries = |packet: &Packet| packet.append_kind() == Some(AppendKind::Entries);
    let has_own_entries = |packet: &Packet| packet.from == 0 && has_entries(packet);
    let mut group = elected_group();
    group.propose(0, 1);
    run_losing(&mut group, 2900, has_own_entries);
    assert!(!report(&group, 0).failed_checks.contains_key(&Check::Leader));

    run_losing(&mut group, 500, has_own_entries);
    let problem = &report(&group, 0).failed_checks[&Check::Leader];
    assert!(problem.ends_with("does not receive its entries"), "{problem}");
    run_losing(&mut group, 1000, has_own_entries);
    assert!(matches!(group.leader(), Some(1 | 2)));
}

#[test]
fn follower_whose_acknowledgement_was_lost_can_be_starved() {
    let has_own_entries =
        |packet: &Packet| packet.from == 0 && packet.append_kind() == Some(AppendKind::Entries);
    let mut group = elected_group();
    (0..3).for_each(|i| report_pings(&mut group, i, [Some(0); 3]));
    group.propose(0, 1);
    let is_response = |packet: &Packet| !packet.is_request();
    group.settle_except(is_response);
    group.take(is_response);

    group.propose(0, 1);
    run_losing(&mut group, 5000, has_own_entries);
    assert!(matches!(group.leader(), Some(1 | 2)));
}

#[test]
fn leader_whose_own_entries_can_explain_its_round_trips_stays() {
    let mut group = elected_group();
    report_pings(&mut group, 0, [Some(300); 3]);
    report_pings(&mut group, 1, [Some(300), None, Some(0)]);
    let has_entries = |packet: &Packet| packet.append_kind() == Some(AppendKind::Entries);
    for _ in 0..20 {
        group.propose(0, 500);
        group.advance_ms(500);
        group.fire(0, TimerKind::Heartbeat);
        group.settle_except(has_entries);
        group.fire(0, TimerKind::StepDown);
        group.settle();
    }
    assert_eq!(group.leader(), Some(0));
}

#[test]
fn followers_that_wait_for_their_disks_are_not_starved() {
    let mut group = elected_group();
    (1..3).for_each(|i| group.pause_disk(i));
    group.propose(0, 1);
    group.settle();
    group.propose(0, 1);
    run_losing(&mut group, 10_000, |packet| packet.append_kind() == Some(AppendKind::Entries));
    assert_eq!(group.leader(), Some(0));
    assert!(!report(&group, 0).failed_checks.contains_key(&Check::Leader));
}

#[test]
fn leader_hands_over_only_if_its_own_database_stalls_while_commands_wait() {
    let leader_after = |method, stalled: &[usize], has_commands| {
        let mut group = stored_group();
        (0..3).for_each(|i| report_pings(&mut group, i, [Some(0); 3]));
        run(&mut group, 200);
        if has_commands {
            submit(&mut group, (1, 0), &["a"]);
        }
        for i in stalled {
            report_call(&mut group, *i, method, 2);
        }
        group.leader()
    };
    assert_ne!(leader_after(FsmMethod::Apply, &[0], true), Some(0));
    assert_ne!(leader_after(FsmMethod::BeginRound, &[0], true), Some(0));
    assert_eq!(leader_after(FsmMethod::Apply, &[0], false), Some(0));
    assert_eq!(leader_after(FsmMethod::Apply, &[1, 2, 0], true), Some(0));
    assert_eq!(leader_after(FsmMethod::Evaluate, &[0], true), Some(0));
    assert_eq!(leader_after(FsmMethod::Migrate, &[0], true), Some(0));
}
