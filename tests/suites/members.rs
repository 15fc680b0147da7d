//! Membership changes through the public API, with file storage, on virtual time.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::env::{Rng, SeededRng};
use jraft_core::members::ConfigurationChange;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{
    Configuration, Error, Node, NodeOptions, PeerId, RaftGroupService, Rejection, StartError,
};
use jraft_tests::cluster::{self, History, TestCluster};
use jraft_tests::world::World;

const GROUP: &str = "unit";
const ELECTION_TIMEOUT_MS: u64 = 1000;

/// A group of `N` members, whose nodes may be stopped.
struct TestGroup<const N: usize> {
    addresses: [String; N],
    running: Vec<Option<(RaftGroupService, History)>>,
    options: NodeOptions,
    world: World,
    dir: tempfile::TempDir,
    /// The numbers that `propose_numbers` has proposed, in order. All of them are acknowledged by
    /// the time that method returns.
    acknowledged: Vec<i64>,
}

impl<const N: usize> TestGroup<N> {
    /// Starts a single-node group. The other nodes start without a configuration and wait to be
    /// added.
    fn start() -> Self {
        let mut group = Self::without_running_nodes(cluster::options(ELECTION_TIMEOUT_MS));
        let first = group.addresses[0].clone();
        group.start_node(0, &first);
        (1..N).for_each(|index| group.start_node(index, ""));
        group
    }

    fn without_running_nodes(options: NodeOptions) -> Self {
        let running = (0..N).map(|_| None).collect();
        let dir = tempfile::tempdir().unwrap();
        let world = World::with_virtual_time();
        Self {
            addresses: world.addresses(),
            running,
            options,
            world,
            dir,
            acknowledged: Vec::new(),
        }
    }

    /// Starts node `index` with the initial configuration `peers`, which may be empty.
    fn start_node(&mut self, index: usize, peers: &str) {
        let data = self.dir.path().join(index.to_string());
        let started =
            cluster::start(&self.world, GROUP, &self.addresses[index], peers, &data, &self.options);
        self.running[index] = Some(started.unwrap());
    }

    fn stop(&mut self, index: usize) {
        self.world.block_on(self.running[index].take().unwrap().0.shutdown()).unwrap();
    }

    fn node(&self, index: usize) -> &Node {
        self.running[index].as_ref().unwrap().0.node()
    }

    fn peer(&self, index: usize) -> PeerId {
        self.addresses[index].parse().unwrap()
    }

    /// Returns a configuration whose voters are the nodes with these indexes.
    fn conf(&self, members: &[usize]) -> Configuration {
        Configuration::new(members.iter().map(|&index| self.peer(index)).collect(), Vec::new())
    }

    /// Returns the numbers that a node has applied since it started.
    fn applied_numbers(&self, index: usize) -> Vec<i64> {
        self.running[index].as_ref().unwrap().1.numbers()
    }

    /// Waits for a leader, and returns how many voters (including the leader) and learners it
    /// considers alive. Returns zeros if the node has stopped being the leader.
    fn alive_counts(&self) -> [usize; 2] {
        let alive = self.leader().alive_members().unwrap_or_default();
        [alive.peers().len(), alive.learners().len()]
    }

    /// Waits for a leader and returns its index.
    fn leader_index(&self) -> usize {
        let is_leader = |index: &usize| {
            self.running[*index].as_ref().is_some_and(|(s, _)| s.node().is_leader())
        };
        self.world.until_some("a leader", || (0..N).find(is_leader))
    }

    fn leader(&self) -> &Node {
        self.node(self.leader_index())
    }

    /// Applies a membership change through the current leader.
    fn change_members(&self, change: &ConfigurationChange) {
        self.world.until("the membership change succeeds", || {
            match self.world.block_on(self.leader().change_members(change.clone())) {
                Ok(_) => true,
                Err(Error::Rejected(Rejection::Invalid(status))) => panic!("{status}"),
                Err(_) => false,
            }
        });
    }

    /// Proposes each number in turn, and waits until it is acknowledged. Retries a rejected
    /// proposal, and panics on any other error.
    fn propose_numbers(&mut self, numbers: std::ops::Range<i64>) {
        for number in numbers {
            self.acknowledged.push(number);
            self.world.until("the proposal is acknowledged", || {
                let data = number.to_be_bytes().to_vec();
                match self.world.block_on(self.leader().propose::<usize>(data)) {
                    Ok(count) => {
                        count == self.acknowledged.len()
                            || panic!("unexpected count of applied numbers: {count}")
                    }
                    // Returns `false` to retry after a rejection, and panics on any other error.
                    Err(error) => !error.is_rejected() && panic!("{error}"),
                }
            });
        }
    }

    /// Waits until these nodes have applied everything.
    fn await_convergence(&self, members: &[usize]) {
        for &index in members {
            self.world.until("the member has applied all acknowledged numbers", || {
                self.applied_numbers(index) == self.acknowledged
            });
        }
    }
}

/// SOFAJRaft's version of this test uses replicator listeners. This library has no such listeners,
/// so the test uses `members`, which succeeds only on the leader.
#[test]
fn only_leader_replicates_to_peers() {
    let group = TestGroup::<3>::start();
    group.change_members(&ConfigurationChange::set_peers(group.conf(&[0, 1, 2]).peers().to_vec()));
    group.world.until("both followers respond", || group.alive_counts() == [3, 0]);
    let replicates = |index: &usize| group.node(*index).alive_members().is_ok();
    group.world.until("exactly one node replicates", || (0..3).filter(replicates).count() == 1);
}

#[test]
fn learners_can_be_reset() {
    let mut group = TestGroup::<6>::start();
    let learners = group.conf(&[3, 4, 5]).peers().to_vec();
    group.change_members(&ConfigurationChange::set_peers(group.conf(&[0, 1, 2]).peers().to_vec()));
    group.change_members(&ConfigurationChange::set_learners(learners));
    group.propose_numbers(0..10);
    group.await_convergence(&[0, 1, 2, 3, 4, 5]);
    group.world.until("all members respond", || group.alive_counts() == [3, 3]);

    group.change_members(&ConfigurationChange::set_learners([group.peer(3), group.peer(4)]));
    group.propose_numbers(10..20);
    group.await_convergence(&[0, 1, 2, 3, 4]);
    group.world.until("two learners respond", || group.alive_counts() == [3, 2]);

    group.change_members(&ConfigurationChange::remove_learners([group.peer(3)]));
    group.propose_numbers(20..30);
    group.await_convergence(&[0, 1, 2, 4]);
    group.world.until("one learner responds", || group.alive_counts() == [3, 1]);
    assert_eq!((group.applied_numbers(5).len(), group.applied_numbers(3).len()), (10, 20));
}

// SOFAJRaft: NodeTest.testTripleNodesWithStaticLearners
#[test]
fn learner_in_initial_configuration_catches_up_after_late_start() {
    let mut group = TestGroup::<4>::without_running_nodes(cluster::options(ELECTION_TIMEOUT_MS));
    let conf = Configuration::new(group.conf(&[0, 1, 2]).peers().to_vec(), vec![group.peer(3)]);
    (0..3).for_each(|index| group.start_node(index, &conf.to_string()));
    group.propose_numbers(0..10);
    assert_eq!(group.leader().members().unwrap(), conf);
    group.world.until("the voters respond", || group.alive_counts() == [3, 0]);
    group.start_node(3, &conf.to_string());
    group.world.until("the learner responds", || group.alive_counts() == [3, 1]);
    group.await_convergence(&[0, 1, 2, 3]);
}

#[test]
fn learners_receive_entries_but_do_not_count_toward_quorum() {
    let mut group = TestGroup::<5>::start();
    group.change_members(&ConfigurationChange::set_peers(group.conf(&[0, 1, 2]).peers().to_vec()));
    group.propose_numbers(0..10);
    for learner in [3, 4] {
        group.change_members(&ConfigurationChange::add_learners([group.peer(learner)]));
        group.await_convergence(&[learner]);
    }
    group.world.until("all members respond", || group.alive_counts() == [3, 2]);

    let leader = group.leader_index();
    (0..3).filter(|&index| index != leader).for_each(|index| group.stop(index));
    let committed = group.node(leader).status().committed;
    // `propose` queues the proposal even if its future is dropped. Awaiting the result would take
    // seconds, because after stepping down, the node can learn the outcome only from a new leader.
    drop(group.node(leader).propose::<usize>(vec![0; 8]));
    group.world.until("the leader steps down", || !group.node(leader).is_leader());
    let status = group.node(leader).status();
    assert!(status.last_log.index > committed, "the proposal must be in the log");
    assert_eq!(status.committed, committed, "learners must not count toward the quorum");
    group.await_convergence(&[leader, 3, 4]);
}

// SOFAJRaft: NodeTest.testRemoveLeaderWithPriority
#[test]
fn removing_leader_lowers_target_priority() {
    let mut group = TestGroup::<3>::without_running_nodes(cluster::options(ELECTION_TIMEOUT_MS));
    let [a, b, c] = &group.addresses;
    // The number after `::` is the election priority.
    let conf = format!("{a}::100,{b}::60,{c}::10");
    (0..3).for_each(|index| group.start_node(index, &conf));
    group
        .world
        .until("the member with the highest priority is leader", || group.node(0).is_leader());
    group.propose_numbers(0..10);
    group.change_members(&ConfigurationChange::remove_peers([group.peer(0)]));
    group
        .world
        .until("another member is leader", || (1..3).any(|index| group.node(index).is_leader()));
    // The target priority is the minimum priority that a member needs to campaign.
    group
        .world
        .until("the target priority is lowered", || group.node(0).status().target_priority == 60);
    group.propose_numbers(10..20);
    group.await_convergence(&[1, 2]);
}

#[test]
fn nodes_join_and_leader_is_removed() {
    let mut group = TestGroup::<3>::start();
    group.propose_numbers(0..10);
    group.change_members(&ConfigurationChange::add_peers([group.peer(1)]));
    group.change_members(&ConfigurationChange::add_peers([group.peer(2)]));
    group.propose_numbers(10..20);
    group.await_convergence(&[0, 1, 2]);
    let first = group.peer(0);
    assert_eq!(
        group.world.block_on(group.leader().remove_peer(first)).unwrap(),
        group.conf(&[1, 2])
    );
    group
        .world
        .until("the removed leader steps down", || group.node(0).status().role == Role::Follower);
    group.propose_numbers(20..30);
    group.await_convergence(&[1, 2]);
}

#[test]
fn removed_follower_rejoins_after_wipe() {
    let mut group = TestGroup::<3>::start();
    group.change_members(&ConfigurationChange::set_peers(group.conf(&[0, 1, 2]).peers().to_vec()));
    group.propose_numbers(0..10);
    let wiped = (0..3).find(|&index| !group.node(index).is_leader()).unwrap();
    group.stop(wiped);
    group.change_members(&ConfigurationChange::remove_peers([group.peer(wiped)]));
    fs::remove_dir_all(group.dir.path().join(wiped.to_string())).unwrap();
    group.propose_numbers(10..20);
    group.start_node(wiped, "");
    group.change_members(&ConfigurationChange::add_peers([group.peer(wiped)]));
    group.await_convergence(&[0, 1, 2]);
}

// SOFAJRaft: NodeTest.testPreVote
#[test]
fn removed_member_does_not_increase_term() {
    let group = TestGroup::<3>::start();
    group.change_members(&ConfigurationChange::set_peers(group.conf(&[0, 1, 2]).peers().to_vec()));
    let (leader, term) = (group.leader(), group.leader().status().term);
    let other = (0..3).map(|index| group.peer(index)).find(|peer| peer != leader.id()).unwrap();
    group.change_members(&ConfigurationChange::remove_peers([other.clone()]));
    // Wait for more than two election timeouts, so that the removed member could campaign.
    group.world.wait(Duration::from_millis(2500));
    group.change_members(&ConfigurationChange::add_peers([other]));
    assert_eq!((group.leader().id(), group.leader().status().term), (leader.id(), term));
}

#[test]
fn reset_peers_bootstraps_unconfigured_node() {
    let mut group = TestGroup::<1>::without_running_nodes(cluster::options(ELECTION_TIMEOUT_MS));
    group.start_node(0, "");
    group.world.wait(Duration::from_millis(1500));
    assert_eq!(group.node(0).status().role, Role::Follower, "the node must wait to be added");
    group.world.block_on(group.node(0).reset_peers(group.conf(&[0]))).unwrap();
    group.propose_numbers(0..3);
}

#[test]
fn change_peers_moves_group_between_nodes() {
    let mut group = TestGroup::<4>::start();
    for next in 1..4 {
        group.propose_numbers(next..next + 1);
        let next = next as usize;
        group.change_members(&ConfigurationChange::set_peers([group.peer(next)]));
        group.world.until("the new member is leader", || group.node(next).is_leader());
    }
    group.await_convergence(&[3]);
}

// SOFAJRaft: NodeTest.testChangePeersChaosWithoutSnapshot, NodeTest.testChangePeersChaosApplyTasks
#[test]
fn random_membership_changes_under_load() {
    let group = TestGroup::<5>::start();
    let acked = Arc::new(AtomicU64::new(0));
    let mut rng = SeededRng::new(7).stream("members");
    let random = (0..25).map(|_| (0..5).filter(|_| rng() % 6 > 1).collect::<Vec<usize>>());
    let member_sets = random.filter(|members| !members.is_empty()).chain([vec![0, 1, 2, 3, 4]]);
    for (round, members) in (0_i64..).zip(member_sets) {
        // These client tasks run concurrently with the membership change below, while the test
        // waits for it.
        for client in 0..3 {
            let (leader, acked) = (group.leader().clone(), Arc::clone(&acked));
            group.world.env().spawn_on_loop("client", async move {
                for number in 0..3 {
                    let data = (round << 32 | client << 16 | number).to_be_bytes().to_vec();
                    let added = leader.propose::<usize>(data).await;
                    acked.fetch_add(added.is_ok().into(), Ordering::SeqCst);
                }
            });
        }
        group
            .change_members(&ConfigurationChange::set_peers(group.conf(&members).peers().to_vec()));
    }
    group.world.wait(Duration::from_secs(1));
    assert!(acked.load(Ordering::SeqCst) >= 100, "{acked:?}");
    let last_index = group.leader().status().last_log.index;
    group.world.until("all nodes have applied all entries", || {
        (0..5).all(|index| group.node(index).status().applied >= last_index)
    });
    let numbers = |index: usize| group.applied_numbers(index);
    assert!(numbers(0).len() as u64 >= acked.load(Ordering::SeqCst));
    assert!((1..5).all(|index| numbers(index) == numbers(0)), "all histories must be equal");
}

#[test]
fn node_outside_initial_configuration_fails_to_start() {
    let group = TestGroup::<2>::without_running_nodes(NodeOptions::default());
    let [me, other] = &group.addresses;
    let started = cluster::start(&group.world, GROUP, me, other, group.dir.path(), &group.options);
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
