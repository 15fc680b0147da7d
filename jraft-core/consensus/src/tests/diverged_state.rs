//! When a member whose state has diverged is repaired. Node 0 leads, and the tests play the state
//! machines.

use jraft_spi::{LogIndex, NodeOptions, ProblemKind, RaftError, Status};

use super::handovers::report;
use super::support::Group;
use crate::effect::{RepairStep, SnapshotEvent};
use crate::event::Event;
use crate::node_status::Halted;
use crate::recovery::diverged_state::Evidence;

fn new_group() -> Group {
    let mut options = NodeOptions::default();
    options.snapshot_interval_secs = 0;
    let mut group = Group::with_options(3, options);
    group.enable_snapshots();
    group.elect(0);
    group.propose(0, /* count */ 3);
    run(&mut group, 1000);
    group
}

/// Runs the leader's timers and all snapshot jobs.
fn run(group: &mut Group, millis: u64) {
    for _ in 0..millis / 100 {
        super::handovers::run(group, 100);
        while (0..3).any(|i| group.is_up(i) && group.finish_snapshot_operation(i)) {
            group.settle();
        }
    }
}

fn send(group: &mut Group, i: usize, event: Event) {
    group.act(i, |state, step| state.handle_event(event, step));
    run(group, 1000);
}

fn diverge(group: &mut Group, i: usize, evidence: Evidence) {
    let reason = Status::new(RaftError::ESTATEMACHINE, "its state differs");
    send(group, i, Event::StateDiffers(Halted::new(LogIndex(3), reason), evidence));
}

fn end_copy(group: &mut Group, i: usize, result: Result<(), Status>) {
    let Some(RepairStep::SetAside(job_id)) = group.members[i].repair_steps.pop() else {
        panic!("a copy must be running");
    };
    send(group, i, Event::Snapshot(job_id, SnapshotEvent::SetAside(result)));
}

fn installed(group: &Group, i: usize) -> LogIndex {
    group.state(i).last_snapshot_id().index
}

fn detail(group: &Group, i: usize, kind: ProblemKind) -> String {
    report(group, i).faults_of(kind).map(|fault| fault.detail.clone()).collect()
}

#[test]
fn repair_waits_for_copy_of_old_state() {
    let mut group = new_group();
    let committed = group.state(1).committed();
    diverge(&mut group, 1, Evidence::StateHash);
    end_copy(&mut group, 1, Err(Status::new(RaftError::ENOSPC, "no room")));
    run(&mut group, 50_000);
    assert!(detail(&group, 1, ProblemKind::AwaitsRepair).ends_with("its state: no room"));
    assert_eq!(installed(&group, 1), LogIndex::ZERO);
    assert!(group.members[1].repair_steps.is_empty(), "the next copy must wait");

    run(&mut group, 11_000);
    end_copy(&mut group, 1, Ok(()));
    run(&mut group, 3000);
    assert!(installed(&group, 1) > committed, "an idle leader must append an entry to save");
    assert!(matches!(group.members[1].repair_steps[..], [RepairStep::AllowLoad]));
    send(&mut group, 1, Event::StateReplaced);
    assert!(report(&group, 1).is_ready());
    assert!(detail(&group, 1, ProblemKind::Repaired).ends_with("because its state differs"));
}

#[test]
fn each_repair_delays_the_next_for_longer() {
    let mut group = new_group();
    let mut delays = Vec::new();
    for _ in 0..3 {
        let before = installed(&group, 1);
        diverge(&mut group, 1, Evidence::StateHash);
        end_copy(&mut group, 1, Ok(()));
        let mut minutes = 0;
        run(&mut group, 10_000);
        while installed(&group, 1) == before && minutes < 10 {
            run(&mut group, 60_000);
            minutes += 1;
        }
        delays.push(minutes);
        send(&mut group, 1, Event::StateReplaced);
    }
    assert_eq!(delays, [0, 1, 4]);
}

#[test]
fn only_a_different_hash_outlasts_a_restart() {
    for (evidence, stays_halted) in [(Evidence::StateHash, true), (Evidence::Replay, false)] {
        let mut group = new_group();
        diverge(&mut group, 1, evidence);
        group.members[1].repair_steps.clear();
        group.restart(1);
        assert_eq!(group.state(1).halted().is_some(), stays_halted);
        assert_eq!(
            matches!(group.members[1].repair_steps[..], [RepairStep::Halt(_)]),
            stays_halted
        );
    }
}

#[test]
fn different_replay_is_remembered_until_entry_is_applied() {
    let mut group = new_group();
    let reason = Status::new(RaftError::ESTATEMACHINE, "other values");
    let index = group.state(1).committed().next();
    send(&mut group, 1, Event::StateDiffers(Halted::new(index, reason), Evidence::Replay));
    group.restart(1);
    assert_eq!(group.state(1).replay_differed_at(), index);
    group.propose(0, /* count */ 1);
    run(&mut group, 1000);
    assert_eq!(group.state(1).replay_differed_at(), LogIndex::ZERO);
}

#[test]
fn only_author_of_entry_keeps_its_own_values() {
    let mut group = new_group();
    let last = group.state(0).log.last();
    (0..3).for_each(|i| group.restart(i));
    group.elect(1);
    let owns = |i, id| group.state(i).own_entries().contains(id);
    assert_eq!([0, 1, 2].map(|i| owns(i, last)), [true, false, false]);
    assert_eq!([0, 1, 2].map(|i| owns(i, group.state(1).log.last())), [false, true, false]);
}

#[test]
fn forced_configuration_lets_last_member_serve_after_restart() {
    let mut group = new_group();
    diverge(&mut group, 1, Evidence::StateHash);
    [0, 2].into_iter().for_each(|i| group.crash(i));
    run(&mut group, 5000);
    let conf = "b:1".parse().unwrap();
    group.act(1, |state, step| state.on_reset_peers(conf, step)).unwrap();
    group.restart(1);
    assert_eq!(group.state(1).halted(), None);
}

#[test]
fn diverged_leader_repairs_nobody() {
    let mut group = new_group();
    for i in [1, 2, 0] {
        diverge(&mut group, i, Evidence::StateHash);
    }
    for i in [1, 2, 0] {
        end_copy(&mut group, i, Ok(()));
    }
    run(&mut group, 10_000);
    assert!((0..3).all(|i| installed(&group, i) == LogIndex::ZERO));
    assert!((0..3).all(|i| !group.state(i).awaits_database()));
}
