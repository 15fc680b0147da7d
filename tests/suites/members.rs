//! Membership changes through the public API, with file storage, on virtual time.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::env::{Rng, SeededRng};
use jraft_core::members::{Configuration, ConfigurationChange};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{AdminError, Node, NodeOptions, PeerId, RaftGroupService, Rejection, StartError};
use jraft_tests::cluster::{self, History, TestCluster};
use jraft_tests::world::World;

/// `N` members, whose nodes may be stopped.
struct TestGroup<const N: usize> {
    addresses: [String; N],
    running: Vec<Option<(RaftGroupService, History)>>,
    options: NodeOptions,
    world: World,
    folder: tempfile::TempDir,
    /// All acknowledged numbers, in order.
    added: Vec<i64>,
}

impl<const N: usize> TestGroup<N> {
    /// Starts a single-node group. The other nodes start without a configuration and wait to be
    /// added.
    fn start() -> Self {
        let mut crowd = Self::empty(cluster::options(1000));
        let first = crowd.addresses[0].clone();
        crowd.run(0, &first);
        (1..N).for_each(|at| crowd.run(at, ""));
        crowd
    }

    fn empty(options: NodeOptions) -> Self {
        let running = (0..N).map(|_| None).collect();
        let folder = tempfile::tempdir().unwrap();
        let world = World::with_virtual_time();
        Self { addresses: world.addresses(), running, options, world, folder, added: Vec::new() }
    }

    fn run(&mut self, at: usize, peers: &str) {
        let data = self.folder.path().join(at.to_string());
        let started =
            cluster::start(&self.world, "crowd", &self.addresses[at], peers, &data, &self.options);
        self.running[at] = Some(started.unwrap());
    }

    fn stop(&mut self, at: usize) {
        self.world.block_on(self.running[at].take().unwrap().0.shutdown());
    }

    fn node(&self, at: usize) -> &Node {
        self.running[at].as_ref().unwrap().0.node()
    }

    fn peer(&self, at: usize) -> PeerId {
        self.addresses[at].parse().unwrap()
    }

    fn conf(&self, members: &[usize]) -> Configuration {
        Configuration::new(members.iter().map(|&at| self.peer(at)).collect(), Vec::new())
    }

    /// Returns the numbers that a node has applied since it started.
    fn numbers(&self, at: usize) -> Vec<i64> {
        self.running[at].as_ref().unwrap().1.numbers()
    }

    /// Returns how many voters and learners recently responded to the leader, or zeros if there is
    /// no leader.
    fn alive(&self) -> [usize; 2] {
        let alive = self.leader().list_members(true).unwrap_or_default();
        [alive.peers().len(), alive.learners().len()]
    }

    /// Waits for a leader and returns its index.
    fn leading(&self) -> usize {
        let leads =
            |at: &usize| self.running[*at].as_ref().is_some_and(|(s, _)| s.node().is_leader());
        self.world.until_some("a leader", || (0..N).find(leads))
    }

    fn leader(&self) -> &Node {
        self.node(self.leading())
    }

    /// Applies a membership change through the current leader.
    fn change(&self, change: &ConfigurationChange) {
        self.world.until("the change is made", || {
            match self.world.block_on(self.leader().change_members(change.clone())) {
                Ok(_) => true,
                Err(AdminError::Rejected(Rejection::Invalid(status))) => panic!("{status}"),
                Err(_) => false,
            }
        });
    }

    fn add(&mut self, numbers: std::ops::Range<i64>) {
        for number in numbers {
            self.added.push(number);
            self.world.until("an acknowledgement", || {
                let data = number.to_be_bytes().to_vec();
                match self.world.block_on(self.leader().propose::<usize>(data)) {
                    Ok(count) => count == self.added.len() || panic!("{count} were added"),
                    Err(error) => !error.is_rejected() && panic!("{error}"),
                }
            });
        }
    }

    /// Waits until these nodes have applied everything.
    fn agree(&self, members: &[usize]) {
        for &at in members {
            self.world.until("the same history", || self.numbers(at) == self.added);
        }
    }
}

/// SOFAJRaft tests this with replicator listeners, which have no equivalent here.
#[test]
fn the_leader_alone_replicates_to_both_others() {
    let crowd = TestGroup::<3>::start();
    crowd.change(&ConfigurationChange::set_peers(crowd.conf(&[0, 1, 2]).peers().to_vec()));
    crowd.world.until("both others answer", || crowd.alive() == [3, 0]);
    let replicates = |at: &usize| crowd.node(*at).list_members(true).is_ok();
    crowd.world.until("one leads", || (0..3).filter(replicates).count() == 1);
}

#[test]
fn learners_can_be_reset() {
    let mut crowd = TestGroup::<6>::start();
    let learners = crowd.conf(&[3, 4, 5]).peers().to_vec();
    crowd.change(&ConfigurationChange::set_peers(crowd.conf(&[0, 1, 2]).peers().to_vec()));
    crowd.change(&ConfigurationChange::set_learners(learners));
    crowd.add(0..10);
    crowd.agree(&[0, 1, 2, 3, 4, 5]);
    crowd.world.until("all answer", || crowd.alive() == [3, 3]);

    crowd.change(&ConfigurationChange::set_learners([crowd.peer(3), crowd.peer(4)]));
    crowd.add(10..20);
    crowd.agree(&[0, 1, 2, 3, 4]);
    crowd.world.until("two learners answer", || crowd.alive() == [3, 2]);

    crowd.change(&ConfigurationChange::remove_learners([crowd.peer(3)]));
    crowd.add(20..30);
    crowd.agree(&[0, 1, 2, 4]);
    crowd.world.until("one learner answers", || crowd.alive() == [3, 1]);
    assert_eq!((crowd.numbers(5).len(), crowd.numbers(3).len()), (10, 20));
}

#[test]
fn static_learner_joins_three_voters() {
    let mut crowd = TestGroup::<4>::empty(cluster::options(1000));
    let conf = Configuration::new(crowd.conf(&[0, 1, 2]).peers().to_vec(), vec![crowd.peer(3)]);
    (0..3).for_each(|at| crowd.run(at, &conf.to_string()));
    crowd.add(0..10);
    assert_eq!(crowd.leader().list_members(false).unwrap(), conf);
    crowd.world.until("the voters answer", || crowd.alive() == [3, 0]);
    crowd.run(3, &conf.to_string());
    crowd.world.until("the learner answers", || crowd.alive() == [3, 1]);
    crowd.agree(&[0, 1, 2, 3]);
}

#[test]
fn learners_replicate_but_do_not_form_a_quorum() {
    let mut crowd = TestGroup::<5>::start();
    crowd.change(&ConfigurationChange::set_peers(crowd.conf(&[0, 1, 2]).peers().to_vec()));
    crowd.add(0..10);
    for learner in [3, 4] {
        crowd.change(&ConfigurationChange::add_learners([crowd.peer(learner)]));
        crowd.agree(&[learner]);
    }
    crowd.world.until("all answer", || crowd.alive() == [3, 2]);

    let leader = crowd.leading();
    (0..3).filter(|&at| at != leader).for_each(|at| crowd.stop(at));
    let committed = crowd.node(leader).status().committed;
    // The proposal is already queued. Its response would take seconds, while the node waits for a
    // new leader.
    drop(crowd.node(leader).propose::<usize>(vec![0; 8]));
    crowd.world.until("nobody leads", || !crowd.node(leader).is_leader());
    let status = crowd.node(leader).status();
    assert!(status.last_log.index > committed, "it is in the log");
    assert_eq!(status.committed, committed, "learners do not count toward the quorum");
    crowd.agree(&[leader, 3, 4]);
}

#[test]
fn removing_the_leader_lowers_the_target_priority() {
    let mut crowd = TestGroup::<3>::empty(cluster::options(1000));
    let [a, b, c] = &crowd.addresses;
    let conf = format!("{a}::100,{b}::60,{c}::10");
    (0..3).for_each(|at| crowd.run(at, &conf));
    crowd.world.until("the first one leads", || crowd.node(0).is_leader());
    crowd.add(0..10);
    crowd.change(&ConfigurationChange::remove_peers([crowd.peer(0)]));
    crowd.world.until("another one leads", || (1..3).any(|at| crowd.node(at).is_leader()));
    crowd.world.until("the target follows", || crowd.node(0).status().target_priority == 60);
    crowd.add(10..20);
    crowd.agree(&[1, 2]);
}

#[test]
fn nodes_join_and_the_leader_is_removed() {
    let mut crowd = TestGroup::<3>::start();
    crowd.add(0..10);
    crowd.change(&ConfigurationChange::add_peers([crowd.peer(1)]));
    crowd.change(&ConfigurationChange::add_peers([crowd.peer(2)]));
    crowd.add(10..20);
    crowd.agree(&[0, 1, 2]);
    let first = crowd.peer(0);
    assert_eq!(
        crowd.world.block_on(crowd.leader().remove_peer(first)).unwrap(),
        crowd.conf(&[1, 2])
    );
    crowd.world.until("it follows", || crowd.node(0).status().role == Role::Follower);
    crowd.add(20..30);
    crowd.agree(&[1, 2]);
}

#[test]
fn removed_follower_rejoins_after_wipe() {
    let mut crowd = TestGroup::<3>::start();
    crowd.change(&ConfigurationChange::set_peers(crowd.conf(&[0, 1, 2]).peers().to_vec()));
    crowd.add(0..10);
    let lost = (0..3).find(|&at| !crowd.node(at).is_leader()).unwrap();
    crowd.stop(lost);
    crowd.change(&ConfigurationChange::remove_peers([crowd.peer(lost)]));
    fs::remove_dir_all(crowd.folder.path().join(lost.to_string())).unwrap();
    crowd.add(10..20);
    crowd.run(lost, "");
    crowd.change(&ConfigurationChange::add_peers([crowd.peer(lost)]));
    crowd.agree(&[0, 1, 2]);
}

#[test]
fn removed_member_does_not_increase_the_term() {
    let crowd = TestGroup::<3>::start();
    crowd.change(&ConfigurationChange::set_peers(crowd.conf(&[0, 1, 2]).peers().to_vec()));
    let (leader, term) = (crowd.leader(), crowd.leader().status().term);
    let other = (0..3).map(|at| crowd.peer(at)).find(|peer| peer != leader.id()).unwrap();
    crowd.change(&ConfigurationChange::remove_peers([other.clone()]));
    crowd.world.wait(Duration::from_millis(2500));
    crowd.change(&ConfigurationChange::add_peers([other]));
    assert_eq!((crowd.leader().id(), crowd.leader().status().term), (leader.id(), term));
}

#[test]
fn reset_peers_bootstraps_an_unconfigured_node() {
    let mut crowd = TestGroup::<1>::empty(cluster::options(1000));
    crowd.run(0, "");
    crowd.world.wait(Duration::from_millis(1500));
    assert_eq!(crowd.node(0).status().role, Role::Follower, "it waits to be added");
    crowd.world.block_on(crowd.node(0).reset_peers(crowd.conf(&[0]))).unwrap();
    crowd.add(0..3);
}

#[test]
fn change_peers_moves_the_group_between_nodes() {
    let mut crowd = TestGroup::<4>::start();
    for next in 1..4 {
        crowd.add(next..next + 1);
        let next = next as usize;
        crowd.change(&ConfigurationChange::set_peers([crowd.peer(next)]));
        crowd.world.until("the next one leads", || crowd.node(next).is_leader());
    }
    crowd.agree(&[3]);
}

#[test]
fn random_membership_changes_under_load() {
    let crowd = TestGroup::<5>::start();
    let acked = Arc::new(AtomicU64::new(0));
    let mut chance = SeededRng::new(7).stream("members");
    let random = (0..25).map(|_| (0..5).filter(|_| chance() % 6 > 1).collect::<Vec<usize>>());
    let all = random.filter(|members| !members.is_empty()).chain([vec![0, 1, 2, 3, 4]]);
    for (round, members) in (0_i64..).zip(all) {
        // The clients run while the test waits for the change.
        for client in 0..3 {
            let (leader, acked) = (crowd.leader().clone(), Arc::clone(&acked));
            crowd.world.env().spawn_on_loop("client", async move {
                for number in 0..3 {
                    let data = (round << 32 | client << 16 | number).to_be_bytes().to_vec();
                    let added = leader.propose::<usize>(data).await;
                    acked.fetch_add(added.is_ok().into(), Ordering::SeqCst);
                }
            });
        }
        crowd.change(&ConfigurationChange::set_peers(crowd.conf(&members).peers().to_vec()));
    }
    crowd.world.wait(Duration::from_secs(1));
    assert!(acked.load(Ordering::SeqCst) >= 100, "{acked:?}");
    let end = crowd.leader().status().last_log.index;
    crowd.world.until("all have applied everything", || {
        (0..5).all(|at| crowd.node(at).status().applied >= end)
    });
    let numbers = |at: usize| crowd.numbers(at);
    assert!(numbers(0).len() as u64 >= acked.load(Ordering::SeqCst));
    assert!((1..5).all(|at| numbers(at) == numbers(0)), "histories differ");
}

#[test]
fn a_node_outside_of_its_own_group_does_not_start() {
    let crowd = TestGroup::<2>::empty(NodeOptions::default());
    let [me, other] = &crowd.addresses;
    let started =
        cluster::start(&crowd.world, "crowd", me, other, crowd.folder.path(), &crowd.options);
    let Err(error @ StartError::Identity { .. }) = started else { panic!("it started") };
    assert!(error.to_string().contains("localhost is not 127.0.0.1"), "{error}");
}

/// Models a rolling restart without persistent volumes, in which each member starts with an empty
/// disk.
#[test]
fn rolling_disk_loss_preserves_all_data() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, "unit", &cluster::options(1000));
    for at in [0, 1, 2, 0] {
        (0..20).for_each(|number| cluster.add(number));
        cluster.stop(at);
        cluster.wipe(at);
        cluster.add(20);
        cluster.start_one(at, &cluster::options(1000));
        let restores = |wanted: bool| {
            let leads = |one: &&NodeStatus| one.role == Role::Leader;
            cluster
                .status()
                .iter()
                .find(leads)
                .is_some_and(|one| one.awaiting_readmission.is_empty() != wanted)
        };
        world.until("the leader starts to readmit the member", || restores(true));
        world.until("the member is readmitted", || restores(false));
    }
    cluster.agree();
    cluster.shutdown();
}
