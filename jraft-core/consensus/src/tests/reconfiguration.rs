//! Deterministic versions of the membership scenarios in SOFAJRaft's `NodeTest`, and tests of how
//! the membership affects reads.

use jraft_spi::{Configuration, ConfigurationChange as Change, NodeOptions, RaftError, Status};

use super::disk::DiskImage;
use super::membership::{ResponseReceiver, conf, error_code, rejection_status};
use super::support::{Group, peer};
use crate::effect::{ChangeError, TimerKind};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Commits `count` commands through `leader`.
#[track_caller]
fn commit(group: &mut Group, leader: usize, count: u64) {
    let first = group.propose(leader, count);
    group.settle();
    assert_eq!(group.outcome(first + count - 1), "committed");
}

/// Asserts that `members` have identical logs that contain `commands` data entries, and have
/// applied all entries.
#[track_caller]
fn assert_same_log(group: &mut Group, members: &[usize], commands: usize) {
    group.run_secs(1);
    let log = &group.disk(members[0]).durable.log;
    assert_eq!(log.iter().filter(|entry| entry.conf.is_none()).count(), commands);
    for &i in members {
        assert_eq!(&group.disk(i).durable.log, log, "node {i}");
        assert_eq!(group.members[i].applied.0, log.len() as u64, "node {i}");
    }
}

/// Runs the group long enough for a membership change to succeed or fail, and returns `response`
/// unread. If a new voter is down, the change fails only after five election timeouts.
fn wait_for_change(group: &mut Group, response: ResponseReceiver) -> ResponseReceiver {
    group.settle();
    group.run_secs(7);
    response
}

#[track_caller]
fn assert_changed(group: &mut Group, response: ResponseReceiver, voters: &[usize]) {
    assert_eq!(wait_for_change(group, response).try_recv().unwrap().unwrap(), conf(voters));
}

// SOFAJRaft: NodeTest.testNoLeader
#[test]
fn membership_change_without_leader_fails_with_eperm() {
    // Only the first of the three members exists. It starts with an empty disk image.
    let mut group =
        Group::from_images(NodeOptions::default(), vec![DiskImage::default()], "a:1,b:1,c:1");
    group.run_secs(5);
    for change in [Change::add_peers([peer(3)]), Change::remove_peers([peer(1)])] {
        assert_eq!(error_code(group.change(0, &change)), RaftError::EPERM);
    }
}

#[test]
fn peers_join_one_at_a_time_and_only_when_up() {
    // Four nodes, of which only node 0 is in the initial configuration.
    let mut group = Group::with_initial_members(4, &[0]);
    commit(&mut group, 0, 10);
    let add = |i| Change::add_peers([peer(i)]);
    group.complete_change(0, &add(1));
    assert_same_log(&mut group, &[0, 1], 10);

    group.crash(2);
    let response = group.change(0, &add(2));
    assert_eq!(error_code(wait_for_change(&mut group, response)), RaftError::ECATCHUP);

    let response = group.change(0, &add(2));
    assert_eq!(error_code(group.change(0, &add(3))), RaftError::EBUSY);
    group.start(2);
    assert_changed(&mut group, response, &[0, 1, 2]);
    let duplicate = Status::new(RaftError::EINVAL, "c:1 already exists in current configuration");
    assert_eq!(rejection_status(group.change(0, &add(2))), duplicate);
    assert_same_log(&mut group, &[0, 1, 2], 10);
}

#[test]
fn removed_leader_is_wiped_and_added_again() {
    let mut group = Group::new(3);
    group.elect(0);
    commit(&mut group, 0, 10);
    group.complete_change(0, &Change::remove_peers([peer(0)]));
    let leader = group.leader().expect("a successor must be elected");
    assert_ne!(leader, 0);
    commit(&mut group, leader, 10);
    group.wipe(0);
    assert_eq!(group.complete_change(leader, &Change::add_peers([peer(0)])).peers().len(), 3);
    assert_same_log(&mut group, &[0, 1, 2], 20);
}

#[test]
fn survivor_resets_group_and_adds_wiped_members() {
    let mut group = Group::new(3);
    let reset = |group: &mut Group, voters: &[usize]| {
        group.act(0, |state, step| state.on_reset_peers(conf(voters), step)).unwrap();
    };
    group.elect(0);
    commit(&mut group, 0, 10);
    reset(&mut group, &[0, 1, 2]);
    assert_eq!(
        (group.leader(), group.state(0).term().0),
        (Some(0), 1),
        "forcing the current configuration must change nothing"
    );
    group.crash(1);
    commit(&mut group, 0, 10);
    group.crash(2);
    group.run_secs(3);
    assert_eq!(group.leader(), None);

    reset(&mut group, &[0]);
    group.run_secs(3);
    assert_eq!(group.leader(), Some(0));
    for i in [1, 2] {
        group.wipe(i);
        group.complete_change(0, &Change::add_peers([peer(i)]));
    }
    assert_same_log(&mut group, &[0, 1, 2], 20);
}

#[test]
fn several_voters_are_added_only_when_all_are_up() {
    let mut group = Group::with_initial_members(3, &[0]);
    commit(&mut group, 0, 10);
    let set = |voters: &[usize]| Change::set_all(conf(voters));
    group.crash(1);
    group.crash(2);
    for (next_to_start, voters) in [(1, &[0, 1][..]), (2, &[0, 1, 2])] {
        let response = group.change(0, &set(voters));
        assert_eq!(error_code(wait_for_change(&mut group, response)), RaftError::ECATCHUP);
        assert_eq!(group.state(0).conf().conf, conf(&[0]));
        group.start(next_to_start);
    }
    let response = group.change(0, &set(&[0, 1, 2]));
    assert_changed(&mut group, response, &[0, 1, 2]);
    assert_same_log(&mut group, &[0, 1, 2], 10);
}

#[test]
fn joint_configuration_waits_for_new_quorum() {
    let mut group = Group::new(4);
    group.elect(0);
    group.crash(3);
    // `force` starts the change although only one of the two new voters is reachable.
    let response = group.change(0, &Change::set_all(conf(&[2, 3])).force());
    let outcome = wait_for_change(&mut group, response).try_recv();
    assert!(matches!(outcome, Ok(Err(ChangeError::Unknown(_)))), "{outcome:?}");
    // A configuration is stable if it is not joint.
    assert!(!group.state(0).conf().is_stable());
    assert_eq!(group.leader(), None);

    group.start(3);
    group.run_secs(10);
    let leader = group.leader().expect("a leader must be elected once both quorums are up");
    assert!(leader >= 2 && group.state(leader).conf().is_stable());
    assert_eq!(group.state(leader).conf().conf, conf(&[2, 3]));
}

/// The caller must get a response for every way in which a new member's catch-up can end. The test
/// need not check for a second response, because callers wait on a oneshot channel.
#[test]
fn every_catch_up_outcome_reaches_caller() {
    let start_change = || {
        let mut group = Group::with_initial_members(4, &[0, 1, 2]);
        group.elect(0);
        group.crash(3);
        let response = group.change(0, &Change::add_peers([peer(3)]));
        group.settle();
        (group, response)
    };
    let (mut group, response) = start_change();
    group.start(3);
    assert_changed(&mut group, response, &[0, 1, 2, 3]);

    let (mut group, response) = start_change();
    assert_eq!(error_code(wait_for_change(&mut group, response)), RaftError::ECATCHUP);

    let (mut group, response) = start_change();
    // A heartbeat from node 1 in term 2 makes the leader step down.
    group.heartbeat(1, 0, 2);
    assert_eq!(error_code(response), RaftError::EPERM);

    let (mut group, response) = start_change();
    group.act(0, NodeState::on_shutdown);
    assert_eq!(error_code(response), RaftError::EPERM);
}

// SOFAJRaft: NodeTest.testReadIndexFromLearner
#[test]
fn new_learner_reads_at_index_of_its_addition() {
    let mut group = Group::with_initial_members(4, &[0, 1, 2]);
    group.elect(0);
    commit(&mut group, 0, 10);
    let members: Configuration = "a:1,b:1,c:1,d:1/learner".parse().unwrap();
    assert_eq!(group.complete_change(0, &Change::add_learners([peer(3)])), members);
    let read = group.read_index(3);
    group.settle();
    // The leader's first entry, 10 commands, and the entry that adds the learner.
    assert_eq!(Group::read_result(&read), Some(Ok(12)));
}

// SOFAJRaft:
// NodeTest.testReadIndexHeartbeatResponseClosureFailsWhenFilteredRecipientsCannotReachQuorum
#[test]
fn read_fails_when_one_acknowledgement_short_of_quorum() {
    let mut group = Group::new(4);
    group.elect(0);
    commit(&mut group, 0, 10);
    group.isolate(2);
    group.isolate(3);
    let read = group.read_index(0);
    group.settle();
    assert_eq!(Group::read_result(&read), None, "two of four must not confirm the read");
    group.advance_ms(2001);
    group.fire(0, TimerKind::Heartbeat);
    let error = Group::read_result(&read).expect("the read must complete").unwrap_err();
    assert!(error.starts_with("read-index request timeout"), "{error}");
}

// SOFAJRaft: ReadOnlyServiceTest.testAddRequestOnResponseFailure
#[test]
fn follower_read_fails_with_leader_error() {
    let mut group = Group::new(3);
    group.elect(0);
    let read = group.read_index(1);
    // Intercept the request that the follower sends to the leader, and answer it with an error.
    let request = group.take(|packet| packet.kind() == "ReadIndex").remove(0);
    let status = Reason::NotLeader.status();
    group.respond(request, Err(jraft_spi::rpc::RpcError::Remote(status.clone())));
    group.settle();
    let error = Group::read_result(&read).expect("the read must complete").unwrap_err();
    assert!(error.contains(status.message()), "{error}");
    assert_eq!(group.state(1).role(), Role::Follower);
}
