//! Runs SOFAJRaft's node scenarios through the public API, with file storage and the Bolt
//! transport, on virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::admin::{Cause, CliService, Record, explain};
use jraft_core::internal::CliServiceExt;
use jraft_core::status::Role;
use jraft_core::task::{Outcome, RejectedTask, Task};
use jraft_core::{Error, LogIndex, NodeOptions, Rejection};
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::world::World;

const GROUP: &str = "unit";
const TIMEOUT: Duration = Duration::from_secs(60);

fn test_options() -> NodeOptions {
    let election_timeout_ms = 1000;
    cluster::options(election_timeout_ms)
}

// SOFAJRaft: NodeTest.testInitShutdown
#[test]
fn node_starts_and_shuts_down() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let [me] = world.addresses();
    let no_members = "";
    for _ in 0..2 {
        let (service, _) =
            cluster::start(&world, GROUP, &me, no_members, dir.path(), &test_options()).unwrap();
        let status = service.node().status();
        assert_eq!((status.role, status.leader), (Role::Follower, None));
        let node = service.node().clone();
        world.block_on(service.shutdown()).unwrap();
        assert_eq!(node.status().role, Role::Shutdown);
        let rejected = node.apply(Task::new(vec![0; 8])).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::ShuttingDown(_)), "{rejected}");
    }
}

#[test]
fn overloaded_node_completes_every_task() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let [me] = world.addresses();
    let mut options = test_options();
    // The capacity of each of the node's queues.
    options.raft.disruptor_buffer_size = 2;
    // `me` is both the node's address and the whole initial configuration.
    let (service, history) = cluster::start(&world, GROUP, &me, &me, dir.path(), &options).unwrap();
    let node = service.node();
    world.block_on(node.watch().until(|status| status.role == Role::Leader)).unwrap();
    let (completed, committed) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    for number in 0..10_i64 {
        let (completed, committed) = (Arc::clone(&completed), Arc::clone(&committed));
        let task = Task::new(number.to_be_bytes().to_vec()).done(move |outcome| {
            completed.fetch_add(1, Ordering::SeqCst);
            match outcome {
                Outcome::Committed(_) => {
                    committed.fetch_add(1, Ordering::SeqCst);
                }
                Outcome::Rejected(reason) => {
                    let expected =
                        matches!(reason, Rejection::Busy(_) | Rejection::NotLeader { .. });
                    assert!(expected, "{reason}");
                }
                Outcome::Unknown(reason) => panic!("{reason}"),
            }
        });
        node.apply(task).unwrap_or_else(RejectedTask::run_callback);
    }
    world.until("every callback has run", || completed.load(Ordering::SeqCst) == 10);
    world.wait(Duration::from_millis(50));
    assert_eq!(completed.load(Ordering::SeqCst), 10, "each callback must run exactly once");
    assert_eq!(history.numbers().len() as u64, committed.load(Ordering::SeqCst));
    world.block_on(service.shutdown()).unwrap();
}

// SOFAJRaft: NodeTest.testSingleNode, NodeTest.testBootStrapWithoutSnapshot
#[test]
fn single_node_group_commits() {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let [me] = world.addresses();
    // `me` is both the node's address and the whole initial configuration.
    let (service, history) =
        cluster::start(&world, GROUP, &me, &me, dir.path(), &test_options()).unwrap();
    world.block_on(service.node().watch().until(|status| status.role == Role::Leader)).unwrap();
    for number in 0..10_i64 {
        let reply = service.node().propose::<usize>(number.to_be_bytes().to_vec());
        // The state machine replies with the number of commands that it has applied.
        assert_eq!(world.block_on(reply).unwrap() as i64, number + 1);
    }
    assert_eq!(history.numbers(), (0..10).collect::<Vec<_>>());
    world.block_on(service.shutdown()).unwrap();
}

#[test]
fn node_without_quorum_has_no_leader() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::unstarted_in(&world, GROUP);
    cluster.start_node(0, &test_options());
    world.wait(Duration::from_secs(1));
    for number in 0..10 {
        match cluster.propose(0, number) {
            Err(Error::Rejected(Rejection::NotLeader { leader: None, .. })) => {}
            other => panic!("{other:?}"),
        }
    }
    cluster.shutdown();
}

#[test]
fn isolated_leader_steps_down_and_keeps_its_term() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    cluster.commit_value(1);
    let leader = cluster.await_leader();
    let term = cluster.node(leader).status().term;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.iter().for_each(|&index| cluster.stop(index));
    world.until("the leader steps down", || cluster.leader().is_none());
    // Wait for two more election timeouts.
    world.wait(Duration::from_millis(2500));
    let status = cluster.node(leader).status();
    assert_eq!(
        (status.role, status.term),
        (Role::Follower, term),
        "an isolated node must not increase its term"
    );
    followers.iter().for_each(|&index| cluster.start_node(index, &test_options()));
    cluster.await_leader();
    cluster.commit_value(2);
    cluster.await_convergence();
    cluster.shutdown();
}

#[test]
fn three_nodes_replicate_tasks() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    // Waits until the last log, commit and applied indexes are equal on all nodes.
    cluster.await_equal_indexes_at_least(1);
    for number in 0..10 {
        cluster.commit_value(number);
    }
    cluster.await_equal_indexes_at_least(11);
    cluster.await_convergence();
    // One task without a callback, and one with a callback.
    let leader = cluster.await_leader();
    let (tx, rx) = std::sync::mpsc::channel();
    let with_callback = Task::new(vec![0; 8]).done(move |outcome| tx.send(outcome).unwrap());
    cluster.node(leader).apply(Task::new(vec![0; 8])).unwrap();
    cluster.node(leader).apply(with_callback).unwrap();
    let outcome = world.until_some("the callback runs", || rx.try_recv().ok());
    let Outcome::Committed(committed) = outcome else { panic!("{outcome:?}") };
    // The index may exceed 13, because the leader may also have appended an entry that records the
    // members' incarnations (the IDs of their data directories).
    assert!(committed.id.index >= LogIndex(13), "{committed:?}");
    cluster.await_equal_indexes_at_least(committed.id.index.0);
    cluster.shutdown();
}

#[test]
fn three_nodes_replicate_with_soft_memory_limit() {
    let world = World::with_virtual_time();
    let mut options = test_options();
    options.raft.max_logs_in_memory_bytes = 100;
    let mut cluster = TestCluster::start_in(&world, GROUP, &options);
    for number in 0..10 {
        cluster.commit_value(number);
    }
    cluster.await_equal_indexes_at_least(11);
    cluster.await_convergence();
    cluster.shutdown();
}

// SOFAJRaft: NodeTest.testChecksum
#[test]
fn group_replicates_with_checksums() {
    let world = World::with_virtual_time();
    let with_checksums = |enabled: bool| {
        let mut options = test_options();
        options.raft.enable_log_entry_checksum = enabled;
        options
    };
    let mut cluster = TestCluster::unstarted_in(&world, GROUP);
    for enabled in [[true; 3], [false, true, true], [false; 3], [true; 3]] {
        (0..3).for_each(|index| cluster.start_node(index, &with_checksums(enabled[index])));
        cluster.await_leader();
        cluster.commit_value(5);
        cluster.await_convergence();
        (0..3).for_each(|index| cluster.stop(index));
    }
    cluster.shutdown();
}

// SOFAJRaft: NodeTest.testLeaderFail
#[test]
fn group_survives_leader_failure() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    (0..10).for_each(|number| cluster.commit_value(number));
    let old = cluster.await_leader();
    cluster.stop(old);
    (10..20).for_each(|number| cluster.commit_value(number));
    cluster.wipe(old);
    cluster.start_node(old, &test_options());
    // A member that has lost its data counts toward the quorum only after it is readmitted.
    cluster.readmit(old);
    (20..30).for_each(|number| cluster.commit_value(number));
    cluster.await_convergence();
    cluster.shutdown();
}

// SOFAJRaft: NodeTest.testLeaderShouldNotChange
#[test]
fn leader_remains_stable() {
    let world = World::with_virtual_time();
    let cluster = TestCluster::start_in(&world, GROUP, &test_options());
    cluster.await_equal_indexes_at_least(1);
    let before: Vec<_> =
        cluster.status().into_iter().map(|status| (status.term, status.leader)).collect();
    world.wait(Duration::from_millis(2500));
    let after: Vec<_> =
        cluster.status().into_iter().map(|status| (status.term, status.leader)).collect();
    assert_eq!(before, after);
    cluster.shutdown();
}

// SOFAJRaft: NodeTest.testRecoverFollower
#[test]
fn restarted_follower_recovers() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    let follower = (cluster.await_leader() + 1) % 3;
    cluster.stop(follower);
    (0..30).for_each(|number| cluster.commit_value(number));
    cluster.start_node(follower, &test_options());
    cluster.await_convergence();
    cluster.shutdown();
}

/// Proposals continue while each member restarts in turn. The leader transfers leadership before it
/// stops.
#[test]
fn group_stays_available_during_rolling_restart() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    for round in 0..3_i64 {
        cluster.commit_value(round);
        let old = cluster.await_leader();
        let term = cluster.node(old).status().term;
        cluster.stop(old);
        let next =
            cluster.leader().expect("the successor must be leader once the old leader has stopped");
        assert_eq!(
            cluster.node(next).status().term,
            term.next(),
            "the transfer must take exactly one term"
        );
        cluster.commit_value(round + 100);
        cluster.start_node(old, &test_options());
    }
    cluster.shutdown();
}

/// The leader has two connections to each member: one for entries, and one that carries TimeoutNow.
/// The transfer must succeed even if the first has reconnected while the second is still in its
/// reconnect backoff.
#[test]
fn leadership_transfers_to_just_restarted_member() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    let old = cluster.await_leader();
    let next = (old + 1) % 3;
    // Let the connection for entries become idle. After a second of idleness, it reconnects on
    // demand and without backoff.
    world.wait(Duration::from_secs(3));
    cluster.stop(next);
    world.wait(Duration::from_millis(1));
    cluster.start_node(next, &test_options());
    cluster.commit_value(1);
    let peer = cluster.node(next).id().clone();
    let transfer = cluster.node(old).transfer_leadership(Some(peer.clone()), TIMEOUT);
    assert_eq!(world.block_on(transfer).unwrap(), peer);
    cluster.await_convergence();
    cluster.shutdown();
}

/// A member is hung if the kernel accepts connections to it but the member never responds. Hung
/// members must not delay an admin call by more than two seconds.
#[test]
fn hung_members_delay_admin_client_only_briefly() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    let (group, conf) = (cluster.group().parse().unwrap(), cluster.node(0).status().conf);
    let cli = CliService::new(&world.runtime().build().unwrap());
    let hang = |cluster: &mut TestCluster, index: usize| {
        cluster.stop(index);
        world.block_on(world.net().listen(&cluster.address(index).parse().unwrap())).unwrap()
    };
    let limit = Duration::from_millis(2010);
    let count_responding = || {
        let discover = cli.discover(Default::default(), conf.peers(), Duration::from_secs(2));
        world.timeout(limit, discover).unwrap().groups[&group].nodes.len()
    };

    let _first_listener = hang(&mut cluster, 0);
    let leader = cluster.node(cluster.await_leader()).id().clone();
    assert_eq!(world.timeout(limit, cli.get_leader(&group, &conf)), Some(Ok(leader.clone())));
    let peers = world.timeout(limit, cli.get_peers(&group, &conf));
    assert_eq!(peers, Some(Ok(conf.peers().to_vec())));
    let transfer = cli.transfer_leader(&group, &conf, Some(&leader));
    assert_eq!(world.timeout(limit, transfer), Some(Ok(())));
    assert_eq!(count_responding(), 2);

    let _second_listener = hang(&mut cluster, 1);
    world.until("the leader steps down", || cluster.leader().is_none());
    assert_eq!(count_responding(), 1);
    world.timeout(limit, cli.get_leader(&group, &conf)).unwrap().unwrap_err();
    cluster.shutdown();
}

#[test]
fn leadership_transfers_to_requested_peer() {
    let world = World::with_virtual_time();
    let cluster = TestCluster::start_in(&world, GROUP, &test_options());
    let group = cluster.group().parse().unwrap();
    let cli = CliService::new(&world.runtime().build().unwrap());
    for _ in 0..3 {
        let old = cluster.await_leader();
        let (conf, target) = (cluster.node(old).status().conf, (old + 1) % 3);
        let peer = cluster.node(target).id().clone();
        world.block_on(cli.transfer_leader(&group, &conf, Some(&peer))).unwrap();
        assert!(cluster.node(target).is_leader());
        let old_peer = cluster.node(old).id().clone();
        let transfer = cluster.node(target).transfer_leadership(Some(old_peer.clone()), TIMEOUT);
        assert_eq!(world.block_on(transfer).unwrap(), old_peer);
    }
    let outsider = "127.0.0.1:1".parse().unwrap();
    let leader = cluster.node(cluster.await_leader());
    let rejected = world.block_on(leader.transfer_leadership(Some(outsider), TIMEOUT)).unwrap_err();
    assert!(matches!(rejected, Error::Rejected(Rejection::Invalid(_))), "{rejected}");
    cluster.shutdown();
}

/// The leader saves its recent events (the flight recorder) to a file, so that the cause of the
/// step-down can be diagnosed even after the process exits.
#[test]
fn leader_saves_its_records_on_step_down() {
    let world = World::with_virtual_time();
    let mut cluster = TestCluster::start_in(&world, GROUP, &test_options());
    let leader = cluster.await_leader();
    (0..3).filter(|index| *index != leader).for_each(|index| cluster.stop(index));
    let dir = cluster.data_dir(leader).join("recorder");
    let records: Vec<Record> = world.until_some("the records are saved", || {
        let file = std::fs::read_dir(&dir).ok()?.next()?.unwrap().path();
        assert!(file.to_str().unwrap().ends_with("-quorum_lost.jsonl"), "{}", file.display());
        let text = std::fs::read_to_string(file).unwrap();
        // The file may be partially written.
        text.lines().map(serde_json::from_str).collect::<Result<Vec<_>, _>>().ok()
    });
    assert!(records[0].text.starts_with("jraft "), "{}", records[0]);
    let last = explain(&records).pop().unwrap();
    assert_eq!(last.code, Cause::QuorumLost, "{}", last.text);
    cluster.shutdown();
}
