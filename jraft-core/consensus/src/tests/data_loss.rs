//! Members that lose their data and return with the same peer ID.
//!
//! The group detects the loss because the member's *incarnation*, the ID of its data directory, has
//! changed. The member counts toward the quorum again once the leader has *readmitted* it.
//!
//! Nodes 0, 1 and 2 have the peer IDs `a:1`, `b:1` and `c:1`, and the incarnations 1, 2 and 3.
//! `Group::wipe` restarts a node with an empty disk and multiplies its incarnation by 10.
//! `group.propose(i, count)` proposes `count` tasks on node `i`, and `group.settle()` delivers
//! packets until none is in flight. `Group::bootstrapped` starts each node with one log entry,
//! which stands in for the initial configuration.

use jraft_spi::message::{RaftResponse, VoteRejection};
use jraft_spi::{ConfigurationChange, NodeOptions};

use super::messages::vote_response;
use super::support::{Group, at, data, peer};
use crate::effect::TimerKind;
use crate::node_status::Role;
use crate::reason::Reason;

impl Group {
    /// Creates `size` nodes, each with a directory ID, which serves as its incarnation. Node 0 is
    /// the leader and has recorded all incarnations.
    pub(super) fn with_directory_ids_and_leader(size: usize) -> Self {
        Self::new(size).with_assigned_directory_ids_and_leader()
    }

    /// Gives each node a directory ID, elects node 0, and lets it record all incarnations.
    pub(super) fn with_assigned_directory_ids_and_leader(mut self) -> Self {
        for i in 0..self.members.len() {
            self.members[i].directory_id = i as u64 + 1;
            self.restart(i);
        }
        self.elect(0);
        self.run_heartbeat_round(0);
        self
    }

    /// Fires the heartbeat and step-down timers of leader `i`, and delivers all packets.
    pub(super) fn run_heartbeat_round(&mut self, i: usize) {
        self.fire(i, TimerKind::Heartbeat);
        self.settle();
        self.fire(i, TimerKind::StepDown);
        self.settle();
    }

    pub(super) fn run_heartbeat_rounds(&mut self, i: usize, count: usize, interval_ms: u64) {
        for _ in 0..count {
            self.advance_ms(interval_ms);
            self.run_heartbeat_round(i);
        }
    }

    /// Returns the incarnations in the latest configuration of node `i`.
    fn incarnations(&self, i: usize) -> Vec<u64> {
        let conf = self.state(i).conf();
        conf.list_peers().iter().filter_map(|peer| conf.incarnation(peer)).collect()
    }
}

#[test]
fn leader_records_incarnations_once() {
    let mut group =
        Group::bootstrapped(3, NodeOptions::default()).with_assigned_directory_ids_and_leader();
    assert_eq!(group.incarnations(0), [1, 2, 3]);
    assert_eq!(group.incarnations(2), [1, 2, 3]);
    let last = group.state(0).last_log();
    assert_eq!(
        last.index.0, 3,
        "the log must hold the initial configuration, the leader's first entry and the \
         incarnations"
    );
    group.run_heartbeat_round(0);
    assert_eq!(group.state(0).last_log(), last);
    // The next leader reads the incarnations from its log.
    group.crash(0);
    group.advance_ms(3000);
    group.elect(1);
    assert_eq!(group.incarnations(1), [1, 2, 3]);
}

#[test]
fn members_without_directories_have_no_incarnation() {
    let mut group = Group::new(3);
    group.elect(0);
    group.run_heartbeat_round(0);
    assert_eq!(group.state(0).last_log().index.0, 1);
    assert!(group.incarnations(0).is_empty());
    group.wipe(2);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.run_heartbeat_round(0);
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn vote_of_wiped_member_does_not_count() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed", "nodes 0 and 2 must commit the entry");
    group.crash(0);
    group.wipe(2);
    group.heal();
    group.advance_ms(3000);
    for _ in 0..3 {
        group.fire(1, TimerKind::Election);
        group.settle();
        assert_eq!(
            group.state(1).role(),
            Role::Follower,
            "node 1 must not win without the committed entry"
        );
    }
    group.start(0);
    group.elect(0);
    assert_eq!(group.state(1).last_log(), group.state(0).last_log());
}

/// Node 2 is down while node 3 replaces node 1, so it still regards node 1 as a voter. Node 1 is
/// then wiped. Its vote must not elect node 2, which lacks committed entries.
#[test]
fn wiped_node_does_not_elect_stale_candidate() {
    let mut group =
        Group::with_initial_members(4, &[0, 1, 2]).with_assigned_directory_ids_and_leader();
    group.crash(2);
    let change = ConfigurationChange::set_peers([peer(0), peer(2), peer(3)]);
    let mut response = group.change(0, &change);
    group.settle();
    response.try_recv().expect("the change must complete").expect("the change must succeed");
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    group.wipe(1);
    group.crash(0);
    group.start(2);
    for _ in 0..3 {
        group.advance_ms(3000);
        group.fire(2, TimerKind::Election);
        group.settle();
        assert_ne!(
            group.state(2).role(),
            Role::Leader,
            "node 2 must not win without the committed entry"
        );
    }
    group.start(0);
    group.elect(0);
    assert_eq!(group.state(2).last_log(), group.state(0).last_log());
}

#[test]
fn wiped_member_counts_toward_quorum_after_being_removed_and_re_added() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(2);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    group.run_heartbeat_round(0);
    assert_eq!(group.outcome(task), "pending");
    group.heal();
    group.advance_ms(200);
    group.run_heartbeat_round(0);
    assert_eq!(group.outcome(task), "committed");
    for change in
        [ConfigurationChange::remove_peers([peer(2)]), ConfigurationChange::add_peers([peer(2)])]
    {
        let mut response = group.change(0, &change);
        group.settle();
        response.try_recv().expect("the change must complete").expect("the change must succeed");
    }
    assert_eq!(group.incarnations(0), [1, 2, 30]);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn member_with_unrecorded_incarnation_does_not_campaign() {
    let mut group = Group::with_directory_ids_and_leader(3);
    // Give node 2 a new incarnation but a complete log. This happens if it is wiped and a SOFAJRaft
    // leader, which knows nothing of incarnations, replicates the log to it.
    group.members[2].directory_id = 30;
    group.restart(2);
    group.isolate(2);
    group.advance_ms(3000);
    group.fire(2, TimerKind::Election);
    assert!(group.take(|packet| packet.from == 2).is_empty());
}

#[test]
fn membership_change_is_accepted_while_incarnation_entry_is_uncommitted() {
    let mut group = Group::bootstrapped(4, NodeOptions::default());
    for i in 0..4 {
        group.members[i].directory_id = i as u64 + 1;
        group.restart(i);
    }
    group.elect(0);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    group.fire(0, TimerKind::StepDown);
    assert!(group.state(0).committed() < group.state(0).conf().id.index);
    let mut response = group.change(0, &ConfigurationChange::remove_peers([peer(3)]));
    group.settle();
    response.try_recv().expect("the change must complete").expect("the change must succeed");
    assert_eq!(group.incarnations(0), [1, 2, 3]);
}

#[test]
fn wiped_majority_does_not_bootstrap_second_group() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    group.crash(0);
    group.wipe(1);
    group.wipe(2);
    for round in 0..6 {
        group.advance_ms(3000);
        let candidate = 1 + round % 2;
        group.fire(candidate, TimerKind::Election);
        group.settle();
        assert_eq!(
            group.state(candidate).role(),
            Role::Follower,
            "bootstrap must need the vote of node 0"
        );
        if round == 3 {
            group.start(0);
        }
    }
    for _ in 0..6 {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        group.settle();
    }
    assert_eq!(group.state(0).role(), Role::Follower, "node 0 alone must not form a quorum");
    let message =
        group.state(0).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(
        message.contains("b:1 is excluded from the quorum because it lost its data"),
        "{message}"
    );
    group.fire(1, TimerKind::Election);
    group.fire(1, TimerKind::Election);
    group.fire(1, TimerKind::Election);
    let message =
        group.state(1).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(
        message.contains("it has no data, but another member does")
            && message.contains("reset-peers"),
        "{message}"
    );
}

#[test]
fn swapped_directories_are_reported_with_owner() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.propose(0, 1);
    group.settle();
    (0..3).for_each(|i| group.crash(i));
    group.swap_directories(1, 2);
    (0..3).for_each(|i| group.start(i));
    for _ in 0..3 {
        group.advance_ms(3000);
        group.fire(1, TimerKind::Election);
        group.settle();
    }
    let message =
        group.state(1).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(message.contains("node's data directory belongs to c:1. If the"), "{message}");
    for _ in 0..3 {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        group.settle();
    }
    let message =
        group.state(0).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(
        message
            .contains("b:1 is excluded from the quorum because it has the data directory of c:1"),
        "{message}"
    );
}

#[test]
fn initial_configuration_with_foreign_node_is_reported() {
    let mut group = Group::new(3);
    let mut rejection = vote_response(/* term */ 0, /* granted */ false);
    if let RaftResponse::RequestVote(response) = &mut rejection {
        response.rejection = Some(VoteRejection::NotMember);
    }
    for _ in 0..3 {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        for packet in group.take(|packet| packet.is_request() && packet.to == 2) {
            group.respond(packet, Ok(rejection.clone()));
        }
        group.settle();
    }
    let message =
        group.state(0).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(
        message.contains("c:1 rejected") && message.contains("correct the peer list"),
        "{message}"
    );
}

/// The removed member reports its removal even if, after a restart, it no longer knows that the
/// removal is committed.
#[test]
fn removed_member_reports_its_removal() {
    for knows_removal in [true, false] {
        let mut group = Group::with_directory_ids_and_leader(3);
        let _response = group.change(0, &ConfigurationChange::remove_peers([peer(2)]));
        group.settle();
        if !knows_removal {
            group.restart(2);
        }
        for _ in 0..3 {
            group.advance_ms(3000);
            group.fire(2, TimerKind::Election);
            group.settle();
            group.run_heartbeat_round(0);
        }
        let message =
            group.state(2).no_leader_diagnosis().expect("there must be a diagnosis").message();
        assert!(message.starts_with("c:1 was removed from the group; stop it"), "{message}");
    }
}

/// Nodes 1 and 2 lose their data. Before they reconnect, node 0 is forced to become the only
/// member.
#[test]
fn wiped_member_outside_forced_configuration_reports_remedy() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(1);
    group.wipe(2);
    group.isolate(0);
    group.advance_ms(3000);
    group.act(0, |state, step| state.on_reset_peers("a:1".parse().unwrap(), step)).unwrap();
    group.elect(0);
    group.heal();
    for _ in 0..4 {
        group.advance_ms(2000);
        // From node 0's pre-vote request, node 2 learns that another node has data. Node 2 reports
        // this in its response to node 1's pre-vote request.
        group.pre_vote(
            /* from */ 0,
            /* to */ 2,
            /* term */ 1,
            /* last_log */ at(1, 1),
        );
        group.fire(1, TimerKind::Election);
        group.settle();
    }
    let message =
        group.state(1).no_leader_diagnosis().expect("there must be a diagnosis").message();
    assert!(message.contains("add this node with `jraft-admin .. add`"), "{message}");
}

#[test]
fn bootstrap_waits_for_all_members_and_reports_missing_ones() {
    let mut group = Group::new(3);
    group.isolate(2);
    for _ in 0..3 {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        group.settle();
        assert_eq!(group.state(0).role(), Role::Follower);
    }
    let message = group
        .state(0)
        .no_leader_diagnosis()
        .expect("there must be a diagnosis")
        .message()
        .to_owned();
    assert!(message.contains("; c:1 is unreachable (") && !message.contains("b:1"), "{message}");
    assert!(message.contains("If a missing member has data, start it."), "{message}");
    group.heal();
    group.elect(0);
    assert_eq!(group.state(0).no_leader_diagnosis(), None);
}

#[test]
fn leader_readmits_member_after_data_loss() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    group.wipe(2);
    group.run_heartbeat_rounds(0, 40, 100);
    assert_eq!(group.incarnations(0), [1, 2, 30]);
    assert_eq!(group.incarnations(2), [1, 2, 30]);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed", "the member must count toward the quorum again");
    // Repeat with another member.
    group.heal();
    group.run_heartbeat_rounds(0, 10, 100);
    group.wipe(1);
    group.run_heartbeat_rounds(0, 40, 100);
    assert_eq!(group.incarnations(0), [1, 20, 30]);
    // Readmission uses a joint configuration. A stable configuration is one that is not joint.
    assert!(group.state(0).conf().is_stable());
}

#[test]
fn replacing_member_with_itself_waits_for_readmission() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(2);
    group.run_heartbeat_round(0);
    assert_eq!(group.incarnations(0), [1, 2, 3]);
    let mut response = group.change(0, &ConfigurationChange::replace(peer(2), peer(2)));
    group.settle();
    assert!(response.try_recv().is_err(), "the change must wait until the member is readmitted");
    group.run_heartbeat_rounds(0, 40, 100);
    assert_eq!(group.incarnations(0), [1, 2, 30]);
    response.try_recv().expect("the change must complete").expect("the change must succeed");
}

/// Node 1 votes for node 2 and is then wiped. The vote reaches node 2 only after the leader, node
/// 0, has replicated an entry to the new directory of node 1.
#[test]
fn delayed_vote_of_wiped_member_does_not_lose_committed_entries() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_rounds(0, 12, 100);
    group.cut_links.extend([(0, 2), (2, 0)]);
    group.act(2, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.deliver_if(|packet| packet.is_request() && packet.to == 1 && packet.from == 2);
    let vote = group.take(|packet| packet.to == 2 && packet.from == 1).pop();
    group.wipe(1);
    group.cut_links.extend([(1, 2), (2, 1)]);
    group.run_heartbeat_rounds(0, 8, 50);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.state(1).last_log(), group.state(0).last_log());
    assert!(group.state(0).conf().is_stable(), "the readmission must wait for node 2");
    assert_eq!(group.outcome(task), "pending", "the commit must need node 2");
    group.deliver_packet(vote.expect("node 1 must have voted"));
    assert_eq!(group.state(2).role(), Role::Leader);
    group.heal();
    group.settle();
}

/// The leader, node 0, starts to readmit node 1 with a new incarnation. Then the old directory of
/// node 1 returns, and votes for node 2.
#[test]
fn vote_from_old_incarnation_does_not_lose_committed_entries() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_rounds(0, 12, 100);
    let original = group.wipe(1);
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    group.cut_links.extend([(0, 2), (2, 0)]);
    group.run_heartbeat_rounds(0, 8, 50);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.state(0).role(), Role::Leader);
    assert!(!group.state(0).conf().is_stable(), "the readmission must have started");
    assert_eq!(group.outcome(task), "pending", "the commit must need node 2");
    group.isolate(0);
    group.replace_directory(1, original);
    group.start(1);
    group.act(2, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
    group.heal();
    group.settle();
}

#[test]
fn stale_directory_copy_does_not_count_until_readmitted() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let copy = group.disk(2).durable.clone();
    let task = group.propose(0, 1);
    group.settle();
    group.run_heartbeat_round(0);
    assert_eq!(group.outcome(task), "committed");
    group.restart_with_image(2, copy);
    group.pause_disk(2);
    // Node 2 detects that its directory is a stale copy, and generates a new incarnation. The
    // paused disk cannot persist that incarnation, so node 2 rejects the pre-vote request from node
    // 1 below.
    group.advance_ms(200);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    let mut response = group.pre_vote(
        /* from */ 1,
        /* to */ 2,
        /* term */ 9,
        /* last_log */ at(99, 9),
    );
    assert!(
        response
            .get()
            .expect("a response must have been sent")
            .unwrap_err()
            .message()
            .contains("lost data")
    );
    group.resume_disk(2);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "pending", "the stale copy must not count toward the quorum");
    group.heal();
    group.run_heartbeat_rounds(0, 40, 100);
    let incarnations = group.incarnations(0);
    assert!(incarnations[..2] == [1, 2] && incarnations[2] != 3, "{incarnations:?}");
    assert_eq!(group.disk(2).durable.meta.incarnation, incarnations[2]);
    group.restart(2);
    group.isolate(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed", "the member must count toward the quorum again");
}

#[test]
fn stale_copy_is_detected_by_append_before_heartbeat() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let copy = group.disk(2).durable.clone();
    for i in 0..5 {
        group.propose(0, i);
        group.settle();
    }
    group.restart_with_image(2, copy);
    group.propose(0, 9);
    group.settle();
    // The incarnation in the metadata is 0 until the node detects a stale copy.
    assert_ne!(group.disk(2).durable.meta.incarnation, 0, "the node must have a new incarnation");
    assert!(group.disk(2).durable.meta.lost_data);
}

#[test]
fn stale_copy_is_detected_despite_equal_log_length() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let mut copy = group.disk(2).durable.clone();
    let last = group.state(2).last_log();
    group.advance_ms(3000);
    group.elect(1);
    for i in 0..5 {
        group.propose(1, i);
        group.settle();
    }
    // Pad the copy to the current log length with entries of the old term. In the current log, the
    // entries at these indexes are from the new leader's term.
    let overwritten_indexes = last.index.0 + 1..=group.state(2).last_log().index.0;
    copy.log.extend(overwritten_indexes.map(|index| data(index, last.term.0)));
    group.restart_with_image(2, copy);
    group.propose(1, 9);
    group.settle();
    assert_ne!(group.disk(2).durable.meta.incarnation, 0, "the node must have a new incarnation");
}

/// Restarts node 2 with an empty directory, which the leader detects, and then with its own.
fn start_without_directory_once(group: &mut Group) {
    let original = group.wipe(2);
    group.run_heartbeat_round(0);
    assert_eq!(group.state(0).awaiting_readmission(), [peer(2)]);
    group.replace_directory(2, original);
    group.start(2);
}

#[test]
fn original_directory_that_returns_is_readmitted_instead_of_empty_one() {
    let mut group = Group::with_directory_ids_and_leader(3);
    start_without_directory_once(&mut group);
    for _ in 0..40 {
        group.advance_ms(100);
        group.run_heartbeat_round(0);
        assert_eq!(group.incarnations(0), [1, 2, 3]);
    }
    assert_eq!(group.state(0).awaiting_readmission(), []);
    group.crash(1);
    let task = group.propose(0, 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn original_directory_that_returns_forms_quorum_while_another_voter_is_down() {
    let mut group = Group::with_directory_ids_and_leader(3);
    // A readmission becomes possible after the directory has returned, but before node 1 times out.
    group.advance_ms(800);
    group.run_heartbeat_round(0);
    group.crash(1);
    start_without_directory_once(&mut group);
    group.run_secs(20);
    let task = group.propose(group.leader().expect("there must be a leader"), 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
}

/// Like `vote_from_old_incarnation_does_not_lose_committed_entries`, but the entry is older than
/// the readmission.
#[test]
fn readmitted_member_does_not_commit_older_entry() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_rounds(0, 12, 100);
    let original = group.wipe(1);
    group.advance_ms(100);
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    group.cut_links.extend([(0, 2), (2, 0)]);
    let task = group.propose(0, 1);
    group.settle();
    group.run_heartbeat_rounds(0, 8, 50);
    assert!(!group.state(0).conf().is_stable(), "the readmission must have started");
    assert_eq!(group.outcome(task), "pending", "the commit must need node 2");
    group.isolate(0);
    group.replace_directory(1, original);
    group.start(1);
    group.act(2, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
    group.heal();
    group.settle();
}
