//! Membership changes through the public API, with file storage, on virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::env::{Rng, SeededRng};
use jraft_core::members::ConfigurationChange;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{Configuration, Error, Node, NodeOptions, PeerId, Rejection, StartError};
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::world::World;

const GROUP: &str = "unit";
const ELECTION_TIMEOUT_MS: u64 = 1000;

/// Creates `N` members on virtual time, without starting their nodes.
fn unstarted<const N: usize>() -> TestCluster {
    TestCluster::with_size::<N>(&World::with_virtual_time(), GROUP)
}

/// Starts a single-node group. The other nodes start without a configuration and wait to be added.
fn start<const N: usize>() -> TestCluster {
    let mut group = unstarted::<N>();
    let first = group.address(0).to_owned();
    start_node(&mut group, 0, &first);
    (1..N).for_each(|index| start_node(&mut group, index, ""));
    group
}

/// Starts node `index` with the initial configuration `conf`, which may be empty.
fn start_node(group: &mut TestCluster, index: usize, conf: &str) {
    let runtime = group.world().runtime().build().unwrap();
    group.start_with_conf(&runtime, index, conf, &cluster::options(ELECTION_TIMEOUT_MS));
}

fn peer_id(group: &TestCluster, index: usize) -> PeerId {
    group.address(index).parse().unwrap()
}

/// Returns a configuration whose voters are the nodes with these indexes.
fn conf_of(group: &TestCluster, members: &[usize]) -> Configuration {
    Configuration::new(members.iter().map(|&index| peer_id(group, index)).collect(), Vec::new())
}

fn leader_node(group: &TestCluster) -> &Node {
    group.node(group.await_leader())
}

/// Waits for a leader, and returns how many voters (including the leader) and learners it considers
/// alive. Returns zeros if the node has stopped being the leader.
fn alive_counts(group: &TestCluster) -> [usize; 2] {
    let alive = leader_node(group).alive_members().unwrap_or_default();
    [alive.peers().len(), alive.learners().len()]
}

/// Applies a membership change through the current leader.
fn change_members(group: &TestCluster, change: &ConfigurationChange) {
    group.world().until("the membership change succeeds", || {
        match group.world().block_on(leader_node(group).change_members(change.clone())) {
            Ok(_) => true,
            Err(Error::Rejected(Rejection::Invalid(status))) => panic!("{status}"),
            Err(_) => false,
        }
    });
}

/// SOFAJRaft's version of this test uses replicator listeners. This library has no such listeners,
/// so the test uses `alive_members`, which succeeds only on the leader.
#[test]
fn only_leader_replicates_to_peers() {
    let group = start::<3>();
    change_members(
        &group,
        &ConfigurationChange::set_peers(conf_of(&group, &[0, 1, 2]).peers().to_vec()),
    );
    group.world().until("both followers respond", || alive_counts(&group) == [3, 0]);
    let replicates = |index: &usize| group.node(*index).alive_members().is_ok();
    group.world().until("exactly one node replicates", || (0..3).filter(replicates).count() == 1);
}

#[test]
fn learners_can_be_reset() {
    let mut group = start::<6>();
    let learners = conf_of(&group, &[3, 4, 5]).peers().to_vec();
    change_members(
        &group,
        &ConfigurationChange::set_peers(conf_of(&group, &[0, 1, 2]).peers().to_vec()),
    );
    change_members(&group, &ConfigurationChange::set_learners(learners));
    (0..10).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[0, 1, 2, 3, 4, 5]);
    group.world().until("all members respond", || alive_counts(&group) == [3, 3]);

    change_members(
        &group,
        &ConfigurationChange::set_learners([peer_id(&group, 3), peer_id(&group, 4)]),
    );
    (10..20).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[0, 1, 2, 3, 4]);
    group.world().until("two learners respond", || alive_counts(&group) == [3, 2]);

    change_members(&group, &ConfigurationChange::remove_learners([peer_id(&group, 3)]));
    (20..30).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[0, 1, 2, 4]);
    group.world().until("one learner responds", || alive_counts(&group) == [3, 1]);
    assert_eq!((group.applied_numbers(5).len(), group.applied_numbers(3).len()), (10, 20));
}

// SOFAJRaft: NodeTest.testTripleNodesWithStaticLearners
#[test]
fn learner_in_initial_configuration_catches_up_after_late_start() {
    let mut group = unstarted::<4>();
    let conf =
        Configuration::new(conf_of(&group, &[0, 1, 2]).peers().to_vec(), vec![peer_id(&group, 3)]);
    (0..3).for_each(|index| start_node(&mut group, index, &conf.to_string()));
    (0..10).for_each(|number| group.commit_value(number));
    assert_eq!(leader_node(&group).members(), conf);
    group.world().until("the voters respond", || alive_counts(&group) == [3, 0]);
    start_node(&mut group, 3, &conf.to_string());
    group.world().until("the learner responds", || alive_counts(&group) == [3, 1]);
    group.await_convergence_of(&[0, 1, 2, 3]);
}

#[test]
fn learners_receive_entries_but_do_not_count_toward_quorum() {
    let mut group = start::<5>();
    change_members(
        &group,
        &ConfigurationChange::set_peers(conf_of(&group, &[0, 1, 2]).peers().to_vec()),
    );
    (0..10).for_each(|number| group.commit_value(number));
    for learner in [3, 4] {
        change_members(&group, &ConfigurationChange::add_learners([peer_id(&group, learner)]));
        group.await_convergence_of(&[learner]);
    }
    group.world().until("all members respond", || alive_counts(&group) == [3, 2]);

    let leader = group.await_leader();
    (0..3).filter(|&index| index != leader).for_each(|index| group.stop(index));
    let committed = group.node(leader).status().committed;
    // `propose` queues the proposal even if its future is dropped. Awaiting the result would take
    // seconds, because after stepping down, the node can learn the outcome only from a new leader.
    drop(group.node(leader).propose::<usize>(vec![0; 8]));
    group.world().until("the leader steps down", || !group.node(leader).is_leader());
    let status = group.node(leader).status();
    assert!(status.last_log.index > committed, "the proposal must be in the log");
    assert_eq!(status.committed, committed, "learners must not count toward the quorum");
    group.await_convergence_of(&[leader, 3, 4]);
}

// SOFAJRaft: NodeTest.testRemoveLeaderWithPriority
#[test]
fn removing_leader_lowers_target_priority() {
    let mut group = unstarted::<3>();
    let [a, b, c] = [0, 1, 2].map(|index| group.address(index));
    // The number after `::` is the election priority.
    let conf = format!("{a}::100,{b}::60,{c}::10");
    (0..3).for_each(|index| start_node(&mut group, index, &conf));
    group
        .world()
        .until("the member with the highest priority is leader", || group.node(0).is_leader());
    (0..10).for_each(|number| group.commit_value(number));
    change_members(&group, &ConfigurationChange::remove_peers([peer_id(&group, 0)]));
    group
        .world()
        .until("another member is leader", || (1..3).any(|index| group.node(index).is_leader()));
    // The target priority is the minimum priority that a member needs to campaign.
    group
        .world()
        .until("the target priority is lowered", || group.node(0).status().target_priority == 60);
    (10..20).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[1, 2]);
}

#[test]
fn nodes_join_and_leader_is_removed() {
    let mut group = start::<3>();
    (0..10).for_each(|number| group.commit_value(number));
    change_members(&group, &ConfigurationChange::add_peers([peer_id(&group, 1)]));
    change_members(&group, &ConfigurationChange::add_peers([peer_id(&group, 2)]));
    (10..20).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[0, 1, 2]);
    let first = peer_id(&group, 0);
    assert_eq!(
        group.world().block_on(leader_node(&group).remove_peer(first)).unwrap(),
        conf_of(&group, &[1, 2])
    );
    group
        .world()
        .until("the removed leader steps down", || group.node(0).status().role == Role::Follower);
    (20..30).for_each(|number| group.commit_value(number));
    group.await_convergence_of(&[1, 2]);
}

#[test]
fn removed_follower_rejoins_after_wipe() {
    let mut group = start::<3>();
    change_members(
        &group,
        &ConfigurationChange::set_peers(conf_of(&group, &[0, 1, 2]).peers().to_vec()),
    );
    (0..10).for_each(|number| group.commit_value(number));
    let wiped = (0..3).find(|&index| !group.node(index).is_leader()).unwrap();
    group.stop(wiped);
    change_members(&group, &ConfigurationChange::remove_peers([peer_id(&group, wiped)]));
    group.wipe(wiped);
    (10..20).for_each(|number| group.commit_value(number));
    start_node(&mut group, wiped, "");
    change_members(&group, &ConfigurationChange::add_peers([peer_id(&group, wiped)]));
    group.await_convergence_of(&[0, 1, 2]);
}

// SOFAJRaft: NodeTest.testPreVote
#[test]
fn removed_member_does_not_increase_term() {
    let group = start::<3>();
    change_members(
        &group,
        &ConfigurationChange::set_peers(conf_of(&group, &[0, 1, 2]).peers().to_vec()),
    );
    let (leader, term) = (leader_node(&group), leader_node(&group).status().term);
    let other =
        (0..3).map(|index| peer_id(&group, index)).find(|peer| peer != leader.id()).unwrap();
    change_members(&group, &ConfigurationChange::remove_peers([other.clone()]));
    // Wait for more than two election timeouts, so that the removed member could campaign.
    group.world().wait(Duration::from_millis(2500));
    change_members(&group, &ConfigurationChange::add_peers([other]));
    assert_eq!((leader_node(&group).id(), leader_node(&group).status().term), (leader.id(), term));
}

#[test]
fn reset_peers_bootstraps_unconfigured_node() {
    let mut group = unstarted::<1>();
    start_node(&mut group, 0, "");
    group.world().wait(Duration::from_millis(1500));
    assert_eq!(group.node(0).status().role, Role::Follower, "the node must wait to be added");
    group.world().block_on(group.node(0).reset_peers(conf_of(&group, &[0]))).unwrap();
    (0..3).for_each(|number| group.commit_value(number));
}

#[test]
fn change_peers_moves_group_between_nodes() {
    let mut group = start::<4>();
    for next in 1..4 {
        (next..next + 1).for_each(|number| group.commit_value(number));
        let next = next as usize;
        change_members(&group, &ConfigurationChange::set_peers([peer_id(&group, next)]));
        group.world().until("the new member is leader", || group.node(next).is_leader());
    }
    group.await_convergence_of(&[3]);
}

// SOFAJRaft: NodeTest.testChangePeersChaosWithoutSnapshot, NodeTest.testChangePeersChaosApplyTasks
#[test]
fn random_membership_changes_under_load() {
    let group = start::<5>();
    let acked = Arc::new(AtomicU64::new(0));
    let mut rng = SeededRng::new(7).stream("members");
    let random = (0..25).map(|_| (0..5).filter(|_| rng() % 6 > 1).collect::<Vec<usize>>());
    let member_sets = random.filter(|members| !members.is_empty()).chain([vec![0, 1, 2, 3, 4]]);
    for (round, members) in (0_i64..).zip(member_sets) {
        // These client tasks run concurrently with the membership change below, while the test
        // waits for it.
        for client in 0..3 {
            let (leader, acked) = (leader_node(&group).clone(), Arc::clone(&acked));
            group.world().env().spawn_on_loop("client", async move {
                for number in 0..3 {
                    let data = (round << 32 | client << 16 | number).to_be_bytes().to_vec();
                    let added = leader.propose::<usize>(data).await;
                    acked.fetch_add(added.is_ok().into(), Ordering::SeqCst);
                }
            });
        }
        change_members(
            &group,
            &ConfigurationChange::set_peers(conf_of(&group, &members).peers().to_vec()),
        );
    }
    group.world().wait(Duration::from_secs(1));
    assert!(acked.load(Ordering::SeqCst) >= 100, "{acked:?}");
    let last_index = leader_node(&group).status().last_log.index;
    group.world().until("all nodes have applied all entries", || {
        (0..5).all(|index| group.node(index).status().applied >= last_index)
    });
    let numbers = |index: usize| group.applied_numbers(index);
    assert!(numbers(0).len() as u64 >= acked.load(Ordering::SeqCst));
    assert!((1..5).all(|index| numbers(index) == numbers(0)), "all histories must be equal");
}

#[test]
fn node_outside_initial_configuration_fails_to_start() {
    let group = unstarted::<2>();
    let [me, other] = [0, 1].map(|index| group.address(index));
    let started =
        cluster::start(group.world(), GROUP, me, other, group.data_dir(0), &NodeOptions::default());
    let Err(error @ StartError::Identity { .. }) = started else {
        panic!("the start must fail with an identity error")
    };
    // The error message includes this example of two addresses that do not match.
    assert!(error.to_string().contains("localhost is not 127.0.0.1"), "{error}");
}

/// Models a rolling restart without persistent volumes, in which each member starts with an empty
/// disk. Such a member counts toward the quorum again only after the leader has readmitted it.
#[test]
fn rolling_disk_loss_preserves_all_data() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &cluster::options(ELECTION_TIMEOUT_MS));
    for index in [0, 1, 2, 0] {
        (0..20).for_each(|number| cluster.commit_value(number));
        cluster.stop(index);
        cluster.wipe(index);
        cluster.commit_value(20);
        cluster.start_node(index, &cluster::options(ELECTION_TIMEOUT_MS));
        let is_readmitting = || {
            let is_leader = |status: &&NodeStatus| status.role == Role::Leader;
            cluster
                .status()
                .iter()
                .find(is_leader)
                .map(|status| !status.awaiting_readmission.is_empty())
        };
        world.until("the leader starts to readmit the member", || is_readmitting() == Some(true));
        world.until("the member is readmitted", || is_readmitting() == Some(false));
    }
    cluster.await_convergence();
    cluster.shutdown();
}
