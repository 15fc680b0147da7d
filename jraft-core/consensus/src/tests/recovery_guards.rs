//! Conditions of repairs and readmissions that no ordinary run depends on, each on its own.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_spi::message::{AppendEntriesRequest, AppendKind, ApplyProgress, StartMethod};
use jraft_spi::storage::RaftMeta;
use jraft_spi::{HistoryId, LogId, LogIndex, NodeOptions, RaftError, Status, Term};

use super::membership::conf;
use super::messages::append;
use super::net::{Packet, connection_lost};
use super::rounds::stored_group;
use super::support::{Group, at, peer};
use crate::effect::{RepairStep, TimerKind};
use crate::leadership::LeaderOnly;
use crate::node_status::{Halted, Role};
use crate::recovery::diverged_state::Evidence;
use crate::recovery::history_id::supersedes;
use crate::recovery::own_entries::OwnEntries;
use crate::recovery::readmission::IncarnationCheck;
use crate::replication::replicator::Replicator;
use crate::setup::Timing;

fn replicator(group: &Group, i: usize) -> &Replicator {
    group.state(0).leadership.required().replicators.get(&peer(i)).unwrap()
}

/// Sends the heartbeats of node 0, and removes the response of node `i` from the network.
fn take_heartbeat_response(group: &mut Group, i: usize) -> Packet {
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.deliver_if(Packet::is_request);
    let response = group.take(|packet| packet.from == i && packet.kind() == "Heartbeat").remove(0);
    group.settle();
    response
}

fn send_foreign_heartbeat(group: &mut Group, to: usize) {
    let request = append((4, to), /* term */ 7, at(9, 7), &[], /* committed */ 9);
    group.append(AppendEntriesRequest {
        kind: AppendKind::Heartbeat,
        history_id: HistoryId::new(1),
        is_voter_of_other_history: true,
        ..request
    });
}

fn diverge(group: &mut Group, evidence: Evidence) {
    let halted = Halted::new(LogIndex(9), Status::new(RaftError::ESTATEMACHINE, "it differs"));
    group.act(1, |state, step| state.on_state_differs(halted, evidence, step));
}

#[test]
fn late_response_of_previous_incarnation_does_not_replace_pending_one() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.propose(0, /* count */ 1);
    group.deliver_if(Packet::is_request);
    let late = group.take(|packet| packet.from == 2).remove(0);
    group.wipe(2);
    let first = take_heartbeat_response(&mut group, 2);
    group.deliver_packet(first);
    assert_eq!(replicator(&group, 2).pending_incarnation(), Some(30));
    group.deliver_packet(late);
    assert_eq!(replicator(&group, 2).pending_incarnation(), Some(30));
}

#[test]
fn failed_request_leaves_voter_included_or_excluded() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(2);
    let first = take_heartbeat_response(&mut group, 2);
    group.deliver_packet(first);
    let checks = [1, 2].map(|i| {
        let sent = take_heartbeat_response(&mut group, i).sent;
        group.act(0, |state, step| {
            state.check_incarnation(&sent, &Err(Some(connection_lost())), step)
        })
    });
    assert_eq!(checks, [IncarnationCheck::Current, IncarnationCheck::AwaitingReadmission]);
}

#[test]
fn readmissions_are_an_election_timeout_apart() {
    let mut group = Group::with_directory_ids_and_leader(5);
    group.wipe(3);
    group.wipe(4);
    while group.state(0).awaiting_readmission().len() != 1 {
        group.run_heartbeat_rounds(0, /* count */ 1, /* interval_ms */ 100);
    }
    group.run_heartbeat_rounds(0, /* count */ 9, /* interval_ms */ 100);
    assert_eq!(group.state(0).awaiting_readmission().len(), 1);
    group.run_heartbeat_rounds(0, /* count */ 1, /* interval_ms */ 100);
    assert_eq!(group.state(0).awaiting_readmission(), []);
}

#[test]
fn voter_with_database_is_readmitted_only_once_it_has_loaded_that() {
    for (method, progress, is_readmitted) in [
        (StartMethod::Stored, ApplyProgress::Applied(LogIndex(0)), false),
        (StartMethod::Stored, ApplyProgress::Halted("a bug".to_owned()), false),
        (StartMethod::Stored, ApplyProgress::Applied(LogIndex(1)), true),
        (StartMethod::App, ApplyProgress::Applied(LogIndex(0)), true),
    ] {
        let mut group = Group::new(3);
        group.start_method = method;
        let mut group = group.with_assigned_directory_ids_and_leader();
        group.wipe(2);
        group.run_rounds(/* rounds */ 10, |packet| {
            if let Some(response) = packet.append_response_of(2) {
                response.state_machine = progress.clone();
            }
            true
        });
        group.fire(0, TimerKind::StepDown);
        assert_eq!(replicator(&group, 2).is_awaiting_readmission(), !is_readmitted, "{progress:?}");
    }
}

#[test]
fn leader_records_no_incarnation_during_transfer() {
    let mut group = Group::new(3);
    group.elect(0);
    let _response = group.transfer(0, Some(1));
    let last = group.state(0).last_log();
    group.act(0, |state, step| {
        state.leadership.required_mut().incarnations.record(&peer(2), 3);
        state.append_conf_if_incarnations_changed(step);
    });
    assert_eq!(group.state(0).last_log(), last);
}

#[test]
fn leader_repairs_database_only_from_newer_snapshot_and_after_its_offer() {
    // The leader of a `StoredApp` first checks its own database, so there is no offer yet.
    for (behind, needs_repair, can_save, is_scheduled) in [
        (1, false, true, true),
        (0, false, true, false),
        (1, true, true, false),
        (1, false, false, false),
    ] {
        let mut group = stored_group();
        let checkpoint = LogIndex(group.state(0).committed().0 - behind);
        let mut packet = take_heartbeat_response(&mut group, 1);
        let sent = packet.sent.clone();
        let response = packet.append_response_of(1).unwrap();
        response.report.lost_checkpoint = Some(checkpoint);
        response.report.needs_repair = needs_repair;
        let scheduled = group.step(0, |state, step| {
            state.leadership.required_mut().outbound.can_save_snapshot = can_save;
            state.repair_database_of_peer(&sent, response, step);
            state.leadership.required().replicators.get(&peer(1)).unwrap().lost_checkpoint()
        });
        assert_eq!(scheduled, is_scheduled.then_some(checkpoint), "{behind} {needs_repair}");
    }
}

#[test]
fn first_corruption_and_lost_database_are_reported() {
    let mut group = stored_group();
    for page in ["page 7", "page 8"] {
        group.act(1, |state, step| state.on_database_corrupt(page.to_owned(), step));
    }
    assert!(group.state(1).corruption_problem().unwrap().contains("page 7"));

    group.restart(2);
    group.act(2, |state, step| {
        state.on_database_discarded();
        state.report_if_database_lost(step);
    });
    assert!(group.state(2).no_leader_diagnosis().unwrap().message().contains("until a leader"));
}

#[test]
fn mismatch_and_differing_hash_outlast_restart() {
    let mut group = stored_group();
    assert_eq!(group.state(1).state_mismatch(), None);
    assert!(!group.state(1).has_diverged_state());
    group.act(1, |state, _| state.on_states_compared(Some(LogIndex(4))));
    for (evidence, is_remembered) in [(Evidence::Replay, false), (Evidence::StateHash, true)] {
        diverge(&mut group, evidence);
        assert!(group.state(1).has_diverged_state());
        group.restart(1);
        assert_eq!(group.state(1).has_diverged_state(), is_remembered);
    }
    assert_eq!(group.state(1).state_mismatch(), Some(LogIndex(4)));
}

#[test]
fn next_repair_waits_a_minute_unless_database_has_new_leader() {
    for method in [StartMethod::Start, StartMethod::Stored] {
        let mut group = Group::new(3);
        group.start_method = method;
        (0..3).for_each(|i| group.restart(i));
        group.elect(0);
        group.step(1, |state, _| state.snapshots.supported = true);
        diverge(&mut group, Evidence::StateHash);
        let Some(RepairStep::SetAside(job_id)) = group.members[1].repair_steps.pop() else {
            panic!("a copy must be running");
        };
        group.act(1, |state, step| {
            state.on_state_set_aside(job_id, Ok(()), step);
            state.on_replacement_published(LogIndex(9), step.now);
        });
        assert_eq!(group.state(1).installed_at(), LogIndex(9));

        let after = |ms| group.state(1).needs_repair(group.now + Duration::from_millis(ms));
        assert_eq!([59_999, 60_000].map(after), [false, true]);
        group.vote(2, 1, /* term */ 2, LogId::NONE);
        assert_eq!(group.state(1).needs_repair(group.now), method == StartMethod::Stored);
    }
}

#[test]
fn own_entries_are_those_of_own_term_or_of_only_voter() {
    let own = OwnEntries::at_start(&peer(0), &RaftMeta::new(Term(3), Some(peer(0))), at(5, 3));
    assert_eq!([at(5, 3), at(6, 3), at(4, 2)].map(|id| own.contains(id)), [true, false, false]);
    assert!(Group::new(1).state(0).own_entries().contains(at(1, 7)));
}

#[test]
fn earlier_sibling_history_does_not_replace_stored_one() {
    let child = |current, fork| HistoryId { current, parent: 1, fork };
    assert!(!supersedes(child(6, at(3, 1)), child(5, at(9, 1))));
}

#[test]
fn foreign_leader_is_counted_and_displaces_only_silent_leader() {
    let mut group = Group::with_directory_ids_and_leader(3);
    send_foreign_heartbeat(&mut group, 0);
    assert_eq!(group.state(0).role(), Role::Leader, "only a lone founder steps down");
    send_foreign_heartbeat(&mut group, 1);
    assert_eq!(group.state(1).leader(), Some(&peer(0)));
    group.advance_ms(1000);
    send_foreign_heartbeat(&mut group, 1);
    assert_eq!(group.state(1).leader(), None);
    assert_eq!(group.state(1).data.history_id_mismatches, 2);
}

#[test]
fn recovery_with_absurd_clock_leaves_room_for_later_terms() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.restart(1);
    let term = group.act(1, |state, step| {
        state.on_reset_peers(conf(&[1, 2]), step).unwrap();
        step.wall_ms = u64::MAX;
        state.next_term(step)
    });
    assert_eq!(term, Term(Term::MAX.0 / 2));
}

#[test]
fn generated_ids_differ_by_incarnation_and_term() {
    let mut group = Group::new(3);
    let now = group.now;
    let state = group.members[0].state.as_mut().unwrap();
    let mut ids = BTreeSet::new();
    for (incarnation, term) in (1..=32).flat_map(|id| (1..=32).map(move |term| (id, term))) {
        state.data.incarnation = incarnation;
        state.term = Term(term);
        assert!(ids.insert(state.generate_id(now)));
    }
}

#[test]
fn founder_listens_for_one_and_a_half_short_timeouts() {
    let mut group = Group::with_initial_members(1, &[]);
    group.conf = conf(&[0]);
    group.members[0].directory_id = 1;
    group.restart(0);
    let mut options = NodeOptions::default();
    options.election_timeout_ms = 200;
    let time = group.act(0, |state, step| {
        state.set_timing(Timing::new(&options), step);
        state.listen_for_leader(step.now)
    });
    assert_eq!(time, Some(Duration::from_millis(300)));
}
