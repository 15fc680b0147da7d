//! Health reports: the readiness of a node and the failure tolerance of its group.

use jraft_spi::message::{AppendKind, MemberReport, RaftRequest, RaftResponse};
use jraft_spi::{ConfigurationChange, HistoryId, RaftError};

use super::membership::error_code;
use super::net::{Packet, Payload};
use super::support::{Group, peer};
use crate::effect::TimerKind;
use crate::health::report::new_report;
use crate::node_status::NodeStatus;
use crate::report::NodeReport;

impl Group {
    pub(super) fn report(&self, i: usize) -> NodeReport {
        let mut report = new_report(NodeStatus::new("g".parse().unwrap(), "a:1".parse().unwrap()));
        self.state(i).add_to_report(self.now, self.members[i].applied, &mut report);
        report
    }

    /// Returns the failed readiness checks of node `i`.
    fn problems(&self, i: usize) -> Vec<String> {
        self.report(i).failed_checks.into_values().collect()
    }

    /// Runs for a second, firing the timers of the leader (node 0) every 100 ms.
    fn tick_for_a_second(&mut self) {
        for _ in 0..10 {
            self.advance_ms(100);
            self.run_heartbeat_round(0);
        }
    }

    /// Creates a group of three healthy members, whose leader is node 0.
    fn healthy() -> Self {
        let mut group = Self::with_directory_ids_and_leader(3);
        group.tick_for_a_second();
        assert_eq!(group.health(), (vec![0, 1, 2], 1));
        group
    }

    /// Returns the nodes that are ready, and the failure tolerance that the leader reports.
    fn health(&self) -> (Vec<usize>, u64) {
        let running = || (0..self.members.len()).filter(|&i| self.is_up(i));
        let tolerance = running().find_map(|i| self.report(i).failure_tolerance);
        (running().filter(|&i| self.problems(i).is_empty()).collect(), tolerance.unwrap())
    }

    /// Runs `rounds` heartbeat intervals of node 0. Calls `tamper` on each packet, and loses the
    /// packet if the call returns `false`.
    pub(super) fn run_rounds(&mut self, rounds: usize, tamper: impl Fn(&mut Packet) -> bool) {
        for _ in 0..rounds {
            self.advance_ms(100);
            self.fire(0, TimerKind::Heartbeat);
            while let Some(mut packet) = self.net.pop_front() {
                if tamper(&mut packet) { self.deliver_packet(packet) } else { self.lose(packet) }
            }
        }
    }
}

/// The number of heartbeat intervals after which a member that makes no progress is unhealthy.
const LAG_ROUNDS: usize = 32;

fn is_entries_for(node: usize, packet: &Packet) -> bool {
    packet.to == node && packet.append_kind() == Some(AppendKind::Entries)
}

/// Removes the health information that SOFAJRaft does not send.
fn strip_extensions(packet: &mut Packet) {
    match &mut packet.payload {
        Payload::Request(RaftRequest::AppendEntries(request)) => {
            request.is_peer_unhealthy = false;
        }
        Payload::Response(Ok(RaftResponse::AppendEntries(response))) => {
            response.report = MemberReport::default();
        }
        _ => {}
    }
}

#[test]
fn lagging_member_is_unhealthy_until_it_catches_up() {
    // Without the extensions, each side must detect the lag on its own, as it must if the other
    // side runs SOFAJRaft.
    for has_extensions in [true, false] {
        let mut group = Group::healthy();
        let tamper = |packet: &mut Packet| {
            if !has_extensions {
                strip_extensions(packet);
            }
            !is_entries_for(2, packet)
        };
        group.propose(0, 5);
        group.run_rounds(10, tamper);
        assert_eq!(group.health(), (vec![0, 1, 2], 1), "a brief lag must be tolerated");
        group.run_rounds(LAG_ROUNDS, tamper);
        assert_eq!(group.health(), (vec![0, 1], 0));
        group.tick_for_a_second();
        assert_eq!(group.health(), (vec![0, 1, 2], 1));
    }
}

#[test]
fn change_is_rejected_while_new_quorum_needs_a_voter_that_gets_no_entries() {
    let mut group = Group::healthy();
    group.propose(0, 5);
    group.run_rounds(LAG_ROUNDS, |packet| !is_entries_for(2, packet));
    let shrink = ConfigurationChange::remove_peers([peer(1)]);
    assert_eq!(error_code(group.change(0, &shrink)), RaftError::ECATCHUP);
    group.tick_for_a_second();
    group.complete_change(0, &shrink);
}

/// Restarts node `i` with the metadata that it persists after it has found a corrupt file. Its new
/// incarnation is 30.
fn restart_with_corrupt_file(group: &mut Group, i: usize) {
    let mut image = group.disk(i).durable.clone();
    image.meta.incarnation = 30;
    image.meta.lost_data = true;
    group.restart_with_image(i, image);
}

/// Returns a group that has committed the readmission of node 2, which has not received it.
fn group_with_undelivered_readmission() -> Group {
    let mut group = Group::healthy();
    restart_with_corrupt_file(&mut group, 2);
    group.run_rounds(15, |_| true);
    group.fire(0, TimerKind::StepDown);
    // This is less than `LAG_ROUNDS`, so the lag alone does not make the node unhealthy.
    group.run_rounds(5, |packet| !is_entries_for(2, packet));
    assert!(group.state(0).awaiting_readmission().is_empty());
    let recorded = [0, 2].map(|i| group.state(i).conf().incarnation(&peer(2)));
    assert_eq!(recorded, [Some(30), Some(3)]);
    group
}

#[test]
fn readmitted_member_is_unhealthy_until_it_receives_the_readmission() {
    let mut group = group_with_undelivered_readmission();
    assert_eq!(group.health(), (vec![0, 1], 0));
    group.tick_for_a_second();
    assert_eq!(group.health(), (vec![0, 1, 2], 1));
}

#[test]
fn survives_second_data_loss_before_a_readmission_is_delivered() {
    let mut group = group_with_undelivered_readmission();
    let last_committed = group.state(0).last_log();
    group.wipe(0);
    group.run_secs(20);
    assert_eq!(group.leader(), Some(1), "node 2 must vote for a log with its readmission");
    assert!(group.state(2).committed() > last_committed.index);
    assert_eq!(group.health(), (vec![0, 1, 2], 1));
}

#[test]
fn reset_peers_replaces_leader_that_fails_before_it_readmits_a_member() {
    let mut group = Group::healthy();
    let last_committed = group.state(0).last_log();
    group.crash(0);
    restart_with_corrupt_file(&mut group, 2);
    group.run_secs(20);
    assert_eq!(group.leader(), None, "node 2 must not vote yet");
    for i in [1, 2] {
        group.act(i, |state, step| state.on_reset_peers("b:1,c:1".parse().unwrap(), step)).unwrap();
    }
    group.run_secs(20);
    assert_eq!(group.leader(), Some(1));
    assert!(group.state(2).committed() > last_committed.index);
    assert_eq!(group.health(), (vec![1, 2], 0));
}

#[test]
fn member_that_trails_a_busy_leader_stays_healthy() {
    let mut group = Group::healthy();
    let mut delayed = Vec::new();
    for _ in 0..2 * LAG_ROUNDS {
        group.advance_ms(100);
        group.propose(0, 1);
        group.fire(0, TimerKind::Heartbeat);
        let newest = group.take(|packet| is_entries_for(2, packet));
        group.net.extend(std::mem::replace(&mut delayed, newest));
        group.settle();
        assert!(group.state(2).last_log() < group.state(0).last_log());
        assert_eq!(group.health(), (vec![0, 1, 2], 1));
    }
}

#[test]
fn member_with_stalled_disk_is_unhealthy() {
    for (stalled, expected_ready) in [(&[2][..], vec![0, 1]), (&[1, 2], vec![])] {
        let mut group = Group::healthy();
        stalled.iter().for_each(|&i| group.pause_disk(i));
        group.propose(0, 1);
        group.run_rounds(LAG_ROUNDS, |_| true);
        assert_eq!(group.health(), (expected_ready, 0));
    }
}

#[test]
fn leader_with_stalled_disk_does_not_count_itself() {
    let mut group = Group::healthy();
    group.pause_disk(0);
    group.propose(0, 1);
    group.run_rounds(LAG_ROUNDS, |_| true);
    assert_eq!(group.health(), (vec![1, 2], 0));
}

#[test]
fn member_with_full_disk_lowers_tolerance_at_once() {
    let mut group = Group::healthy();
    group.pause_disk(2);
    group.propose(0, 1);
    group.settle();
    let write_id = group.state(2).persist.writes.last_write_id();
    group.act(2, |state, step| state.on_full_disk(write_id, "no space left", step));
    group.run_rounds(1, |_| true);
    assert_eq!(group.health(), (vec![0, 1], 0));
}

#[test]
fn halted_member_lowers_tolerance() {
    let mut group = Group::healthy();
    group.halt(2, group.state(2).committed().next().0);
    group.run_rounds(1, |_| true);
    assert_eq!(group.health(), (vec![0, 1], 0));
}

/// The group is idle, so the member has every entry. Only the leader can detect the fault.
#[test]
fn member_whose_responses_are_lost_is_not_ready() {
    let mut group = Group::healthy();
    group.cut_links.push((2, 0));
    group.tick_for_a_second();
    assert_eq!(group.health(), (vec![0, 1], 0));
}

#[test]
fn member_with_other_history_id_lowers_tolerance_at_once() {
    let mut group = Group::healthy();
    group.act(2, |state, _| {
        // The member has been restored from a backup of another group.
        let fork = state.last_log();
        state.data.history_id = HistoryId { current: 99, parent: 98, fork };
        state.data.leader_history_id = HistoryId::UNKNOWN;
    });
    group.run_rounds(1, |_| true);
    assert_eq!(group.health().1, 0);
    group.tick_for_a_second();
    assert_eq!(group.health(), (vec![0, 1], 0));
}

#[test]
fn new_leader_does_not_count_member_that_has_not_responded() {
    let mut group = Group::healthy();
    group.propose(0, 20);
    group.settle();
    group.crash(0);
    group.elect(1);
    for _ in 0..3 {
        assert_eq!(group.health().1, 0);
        group.advance_ms(100);
        group.run_heartbeat_round(1);
    }
    assert_eq!(group.health(), (vec![1, 2], 0));
    let lags: Vec<_> = group.report(1).peers.values().map(|peer| peer.lag).collect();
    assert_eq!(lags, [None, Some(0)], "the leader does not know the log of the stopped member");
}

#[test]
fn members_stay_ready_throughout_leadership_transfers() {
    let mut group = Group::healthy();
    for (from, to) in [(0, 1), (1, 0), (0, 2)] {
        for _ in 0..LAG_ROUNDS {
            group.advance_ms(100);
            group.run_heartbeat_round(from);
        }
        let _response = group.transfer(from, Some(to));
        let mut has_sent_heartbeat = false;
        while let Some(packet) = group.net.pop_front() {
            group.deliver_packet(packet);
            if !has_sent_heartbeat && group.state(to).leader() == Some(&peer(to)) {
                group.fire(to, TimerKind::Heartbeat);
                has_sent_heartbeat = true;
            }
            (0..3).for_each(|i| assert_eq!(group.problems(i), [""; 0], "node {i}, leader {to}"));
        }
        assert!(has_sent_heartbeat);
    }
}

#[test]
fn leadership_transfer_does_not_hide_lost_responses() {
    for is_detected_before in [true, false] {
        let mut group = Group::healthy();
        group.cut_links.extend([(2, 0), (2, 1)]);
        if is_detected_before {
            group.tick_for_a_second();
        }
        let _response = group.transfer(0, Some(1));
        group.settle();
        for round in 1..=12 {
            group.advance_ms(100);
            group.run_heartbeat_round(1);
            let is_ready = !is_detected_before && round <= 10;
            assert_eq!(group.problems(2).is_empty(), is_ready, "round {round}");
            assert_eq!(group.health().1, 0);
        }
    }
}

#[test]
fn check_names_owner_of_foreign_directory() {
    let mut group = Group::healthy();
    group.swap_directories(1, 2);
    group.start(1);
    let problems = group.problems(1);
    let expected = "has the data directory of c:1; see docs/tasks/members.md#swapped-addresses";
    assert!(problems[0].ends_with(expected), "{problems:?}");
}

/// After a restart of all members, a leader's commit index is 0 until its first entry commits.
#[test]
fn no_member_is_ready_before_first_commit_of_term() {
    let mut group = Group::healthy();
    (0..3).for_each(|i| group.restart(i));
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.run_rounds(3, |packet| {
        strip_extensions(packet);
        packet.append_kind() != Some(AppendKind::Entries)
    });
    assert_eq!(group.state(2).leader(), Some(&peer(0)));
    assert_eq!(group.health(), (vec![], 0));
}

/// The joint configuration that readmits a member needs both other members.
#[test]
fn member_is_not_ready_while_its_readmission_is_uncommitted() {
    let mut group = Group::healthy();
    group.wipe(2);
    group.run_rounds(10, |_| true);
    group.fire(0, TimerKind::StepDown);
    group.run_rounds(5, |packet| !is_entries_for(1, packet));
    assert!(!group.state(2).conf().is_stable());
    assert_eq!(group.health(), (vec![0, 1], 0));
}

/// A member that lost its data is excluded from the quorum until it is readmitted. If it were
/// reported as ready before that, a rolling restart would go on to stop the next member, and the
/// group would lose its quorum.
#[test]
fn wiped_member_is_not_ready_until_readmitted() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.tick_for_a_second();
    assert_eq!(group.problems(2), [""; 0]);
    assert_eq!(group.report(0).failure_tolerance, Some(1));
    // After repeated losses, the leader delays the readmission.
    for _ in 0..4 {
        while !group.problems(2).is_empty() {
            group.tick_for_a_second();
        }
        group.wipe(2);
        group.tick_for_a_second();
    }
    assert_eq!(
        group.state(2).last_log(),
        group.state(0).last_log(),
        "the member must have caught up"
    );
    let problems = group.problems(2);
    assert!(
        problems.first().is_some_and(|problem| problem.contains("excluded from the quorum")),
        "{problems:?}"
    );
    assert_eq!(group.report(0).failure_tolerance, Some(0));

    // An operator requests readmission with a change that replaces the member with itself.
    let _response = group.change(0, &ConfigurationChange::replace(peer(2), peer(2)));
    group.tick_for_a_second();
    assert_eq!(group.problems(2), [""; 0]);
    assert_eq!(group.report(0).failure_tolerance, Some(1));
}
