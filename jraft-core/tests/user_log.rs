//! `Node::read_committed_user_log`: from memory, from disk, and in groups with envelopes.

use std::pin::pin;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use jraft_core::memory::Network;
use jraft_core::storage::{LogIndex, UserLogError};
use jraft_core::{Node, RaftError, RaftGroupService, Runtime};

use crate::support::cluster::{Cluster, Disk, Recorder};
use crate::support::{LIMIT, PEERS, poll_once, runtime, tick, until, within};

async fn read(node: &Node, index: u64) -> Result<(u64, Bytes), UserLogError> {
    node.read_committed_user_log(LogIndex(index)).await.map(|log| (log.index.0, log.data))
}

fn hello(index: u64, n: u64) -> Result<(u64, Bytes), UserLogError> {
    Ok((index, format!("hello{n}").into()))
}

/// All commands in the log, with their indexes.
async fn scan(node: &Node) -> Vec<(u64, Bytes)> {
    let mut found: Vec<(u64, Bytes)> = Vec::new();
    loop {
        match read(node, found.last().map_or(1, |(index, _)| index + 1)).await {
            Ok(command) => found.push(command),
            Err(UserLogError::NotApplied { .. } | UserLogError::NoUserLog { .. }) => return found,
            Err(error) => panic!("{error}"),
        }
    }
}

#[track_caller]
fn assert_failed(result: Result<(u64, Bytes), UserLogError>, code: RaftError, text: &str) {
    let Err(UserLogError::Failed(status)) = result else { panic!("{result:?}") };
    assert!(status.is(code) && status.message().contains(text), "{status}");
}

#[test]
fn reads_committed_user_log() {
    within(async {
        let cluster = Cluster::start(|_| {}).await;
        let leader = cluster.node(0);
        let message = async |index| read(leader, index).await.unwrap_err().to_string();
        cluster.commit(0..10).await;
        assert_eq!(read(leader, 1).await, hello(2, 0), "entry 1 is a configuration");
        assert_eq!(read(leader, 5).await, hello(5, 3));
        assert_eq!(read(leader, 11).await, hello(11, 9));
        let (index, applied) = (LogIndex(12), LogIndex(11));
        assert_eq!(read(leader, 12).await, Err(UserLogError::NotApplied { index, applied }));
        assert_eq!(message(15).await, "Request index 15 is greater than lastAppliedIndex: 11");
        assert_eq!(read(leader, 0).await, Err(UserLogError::InvalidIndex));
        assert_eq!(message(0).await, "Request index is invalid: 0");

        cluster.compact(0).await;
        assert_eq!(read(leader, 11).await, Err(UserLogError::Compacted { index: LogIndex(11) }));
        assert_eq!(message(5).await, "User log is deleted at index: 5");

        // Each change of voters writes two configuration entries: 12 to 15.
        leader.remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        leader.add_peer(PEERS[2].parse().unwrap()).await.unwrap();
        until(|| leader.status().applied.0 == 15).await;
        let applied = LogIndex(15);
        assert_eq!(read(leader, 12).await, Err(UserLogError::NoUserLog { index, applied }));
        assert_eq!(message(12).await, "No user log between index:12 and last_applied_index:15");
        cluster.commit(10..20).await;
        assert_eq!(read(leader, 12).await, hello(16, 10));
        assert_eq!(read(leader, 17).await, hello(17, 11));
        cluster.ensure_same(20).await;
        assert_eq!(read(cluster.node(1), 5).await, hello(5, 3), "a follower has its own log");
    });
}

#[test]
fn evicted_entries_are_read_from_disk() {
    within(async {
        let cluster = Cluster::start(|options| options.raft.max_logs_in_memory_bytes = 100).await;
        cluster.commit(0..10).await;
        cluster.ensure_same(10).await;
        let expected: Vec<_> = (0..10).map(|n| hello(n + 2, n).unwrap()).collect();
        for (i, disk) in cluster.disks.iter().enumerate() {
            let node = cluster.node(i);
            until(|| node.report().log.memory_bytes == 0).await;
            assert_eq!(node.status().last_log.index.0, 11);
            disk.faults.reads.lock().unwrap().clear();
            assert_eq!(scan(node).await, expected);
            // The test shares its thread with the event loop.
            let reads = disk.faults.reads.lock().unwrap();
            assert!(
                reads.len() == 11 && !reads.contains(&std::thread::current().id()),
                "{reads:?}"
            );
        }
    });
}

#[test]
fn an_entry_that_is_applied_before_the_leader_persists_it_is_read_from_memory() {
    within(async {
        let cluster = Cluster::start(|_| {}).await;
        let faults = &cluster.disks[0].faults;
        *faults.stalled_syncs.lock().unwrap() = Some(Vec::new());
        faults.fail_reads.store(true, Ordering::SeqCst);
        cluster.commit(0..2).await;
        assert_eq!(read(cluster.node(0), 3).await, hello(3, 1));
    });
}

#[test]
fn an_entry_that_is_not_committed_is_not_returned() {
    within(async {
        let mut cluster = Cluster::start(|_| {}).await;
        cluster.stop(1).await;
        cluster.stop(2).await;
        let leader = cluster.node(0);
        drop(leader.propose::<Bytes>("uncommitted"));
        until(|| leader.status().last_log.index.0 == 2).await;
        assert!(matches!(read(leader, 1).await, Err(UserLogError::NoUserLog { .. })));
        assert!(matches!(read(leader, 2).await, Err(UserLogError::NotApplied { .. })));
    });
}

/// Returns a cluster whose leader has entries 2 and 3 only on disk.
async fn on_disk() -> Cluster {
    let cluster = Cluster::start(|_| {}).await;
    cluster.commit(0..2).await;
    until(|| cluster.node(0).report().log.memory_bytes == 0).await;
    cluster
}

#[test]
fn a_read_error_is_reported_and_does_not_fail_the_node() {
    within(async {
        let mut cluster = on_disk().await;
        let (leader, faults) = (cluster.node(0).clone(), &cluster.disks[0].faults);
        faults.fail_reads.store(true, Ordering::SeqCst);
        assert_failed(read(&leader, 2).await, RaftError::EIO, "entry 2: injected read error");
        faults.fail_reads.store(false, Ordering::SeqCst);
        cluster.commit(2..3).await;
        assert_eq!(read(&leader, 2).await, hello(2, 0));
        cluster.stop(0).await;
        assert_failed(read(&leader, 2).await, RaftError::ENODESHUTDOWN, "shut down");
    });
}

#[test]
fn a_slow_read_blocks_neither_writes_nor_compaction() {
    within(async {
        let cluster = on_disk().await;
        let faults = &cluster.disks[0].faults;
        faults.block_reads.send_replace(true);
        let mut slow = pin!(read(cluster.node(0), 2));
        assert!(poll_once(slow.as_mut()).is_pending());
        cluster.commit(2..4).await;
        cluster.compact(0).await;
        tick(10).await;
        faults.block_reads.send_replace(false);
        assert_eq!(slow.await, Err(UserLogError::Compacted { index: LogIndex(2) }));
    });
}

#[test]
fn cancelled_reads_do_not_accumulate() {
    within(async {
        let cluster = on_disk().await;
        let faults = &cluster.disks[0].faults;
        faults.reads.lock().unwrap().clear();
        faults.block_reads.send_replace(true);
        for _ in 0..100 {
            assert!(poll_once(pin!(read(cluster.node(0), 2))).is_pending());
        }
        faults.block_reads.send_replace(false);
        assert_eq!(read(cluster.node(0), 3).await, hello(3, 1));
        assert_eq!(faults.reads.lock().unwrap().len(), 4 + 1, "the limit, and the last read");
    });
}

/// Uses production threads, because the caller must run outside of any tokio runtime.
#[test]
#[cfg(feature = "wal")]
fn the_write_ahead_log_is_read_after_a_restart_on_an_executor_without_tokio() {
    use jraft_core::block_on;

    let (dir, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    for round in 0..2 {
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.options(crate::support::quick()).data_dir(dir.path());
        let builder = builder
            .rpc(std::sync::Arc::new(crate::support::faulty_transport::FaultyTransport::Hanging));
        let service = block_on(builder.start(Recorder::default())).unwrap();
        let node = service.node();
        block_on(node.wait_for_leader(LIMIT)).unwrap();
        block_on(node.propose::<Bytes>(format!("hello{round}"))).unwrap();
        let expected = [hello(2, 0).unwrap(), hello(4, 1).unwrap()];
        assert_eq!(block_on(scan(node)), expected[..=round]);
        block_on(service.shutdown());
    }
}

#[test]
fn forwarding_group_hides_envelopes_and_internal_entries() {
    within(async {
        let (runtime, network, disks) = (runtime(), Network::new(), <[Disk; 3]>::default());
        let mut services = Vec::new();
        for (me, disk) in PEERS.into_iter().zip(&disks) {
            let builder = RaftGroupService::builder("g", me).initial_conf(PEERS.join(","));
            let builder = disk.attach(builder.runtime(&runtime).in_memory(&network));
            services.push(builder.start_forwarding(Recorder::default()).await.unwrap());
        }
        let mut expected = Vec::new();
        // The leader proposes one of these, and followers forward the others.
        for (service, command) in services.iter().zip(["a", "b", "c"]) {
            let (_, index) = service.handle().propose(command).with_index().await.unwrap();
            expected.push((index.0, Bytes::from(command)));
        }
        // A state hash check writes a data entry that is not a command.
        let node = services[0].node();
        let cli = jraft_core::admin::CliService::in_memory(&runtime, &network);
        let compared = cli.check_hash(node.group(), &node.status().conf).await.unwrap();
        assert!(compared.is_consistent());

        let handle = services[0].handle();
        let id = handle.new_request_id();
        let (_, index) = handle.propose_once(id, "d").with_index().await.unwrap();
        assert!(index.0 > expected[2].0 + 1, "an internal entry precedes it");
        handle.propose_once(id, "d").await.unwrap();
        expected.extend([(index.0, "d".into()), (index.0 + 1, "d".into())]);
        for service in &services {
            service.node().read_index().await.unwrap();
            assert_eq!(scan(service.node()).await, expected);
        }
    });
}

#[test]
#[cfg(feature = "app")]
fn an_app_returns_its_commands_as_messagepack() {
    within(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let counter = crate::support::counter::Counter::default();
        let service = builder.in_memory(&Network::new()).start_app(counter).await.unwrap();
        let (_, index) = service.handle().propose(300).with_index().await.unwrap();
        assert_eq!(scan(service.node()).await, [(index.0, Bytes::from_static(b"\xcd\x01\x2c"))]);
    });
}
