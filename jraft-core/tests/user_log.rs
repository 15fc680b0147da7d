//! Tests of `Node::read_committed_user_log`: reads from memory, from disk, and in groups whose
//! members forward commands to the leader. In such a *forwarding group*, a log entry wraps its
//! command in an envelope.

use std::pin::pin;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use jraft_core::{LogIndex, Node, RaftError, RaftGroupService, Rejection, Runtime};

use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::recorder::Recorder;
use crate::support::{
    PEERS, TEST_TIMEOUT, in_virtual_time, network, poll_once, runtime, runtime_options, sleep_ms,
    wait_until,
};

type ReadResult = Result<Option<(u64, Bytes)>, Rejection>;

async fn read(node: &Node, index: u64) -> ReadResult {
    Ok(node.read_committed_user_log(LogIndex(index)).await?.map(|log| (log.index.0, log.data)))
}

/// Returns the expected result of reading the command `hello{n}` at `index`.
#[expect(clippy::unnecessary_wraps, reason = "it is compared with a result")]
fn hello_entry(index: u64, n: u64) -> ReadResult {
    Ok(Some((index, format!("hello{n}").into())))
}

/// Returns all commands in the log, with their indexes.
async fn scan(node: &Node) -> Vec<(u64, Bytes)> {
    let mut commands: Vec<(u64, Bytes)> = Vec::new();
    loop {
        let next = LogIndex(commands.last().map_or(1, |(index, _)| index + 1));
        let range = node.read_committed_user_logs(next, 3).await.unwrap();
        if range.len() < 3 {
            let after = range.last().map_or(next, |log| log.index.next());
            assert_eq!(read(node, after.0).await, Ok(None), "a range must be as long as allowed");
        }
        if range.is_empty() {
            return commands;
        }
        assert!(range.len() <= 3);
        commands.extend(range.into_iter().map(|log| (log.index.0, log.data)));
    }
}

#[track_caller]
fn assert_failed(result: ReadResult, code: RaftError, message: &str) {
    let status = result.unwrap_err().status().clone();
    assert!(status.is(code) && status.message().contains(message), "{status}");
}

// SOFAJRaft: NodeTest.readCommittedUserLog
#[test]
fn reads_committed_user_log() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        let leader = cluster.node(0);
        // Commits the commands `hello0` to `hello9`, at indexes 2 to 11.
        cluster.commit(0..10).await;
        assert_eq!(
            read(leader, 1).await,
            hello_entry(2, 0),
            "the configuration at index 1 must be skipped"
        );
        assert_eq!(read(leader, 5).await, hello_entry(5, 3));
        assert_eq!(read(leader, 11).await, hello_entry(11, 9));
        assert_eq!(read(leader, 12).await, Ok(None));
        assert_failed(read(leader, 0).await, RaftError::EINVAL, "Request index is invalid: 0");

        cluster.compact(/* node */ 0).await;
        assert_failed(read(leader, 11).await, RaftError::ELOGDELETED, "deleted at index: 11");

        // Each change of voters writes two configuration entries, so these two changes occupy
        // indexes 12 to 15.
        leader.remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        leader.add_peer(PEERS[2].parse().unwrap()).await.unwrap();
        wait_until(|| leader.status().applied.0 == 15).await;
        assert_eq!(read(leader, 12).await, Ok(None));
        cluster.commit(10..20).await;
        assert_eq!(read(leader, 12).await, hello_entry(16, 10));
        assert_eq!(read(leader, 17).await, hello_entry(17, 11));
        cluster.wait_for_commands(20).await;
        assert_eq!(
            read(cluster.node(1), 5).await,
            hello_entry(5, 3),
            "a follower must serve reads from its own log"
        );
    });
}

// SOFAJRaft: NodeTest.testTripleNodesWithSoftMemLimit, LogManagerTest.testSetAppliedId,
// LogManagerTest.testSetAppliedId2
#[test]
fn evicted_entries_are_read_from_disk() {
    in_virtual_time(async {
        let cluster =
            Cluster::recording(|options| options.raft.max_logs_in_memory_bytes = 100).await;
        cluster.commit(0..10).await;
        cluster.wait_for_commands(10).await;
        let expected: Vec<_> = (0..10).map(|n| hello_entry(n + 2, n).unwrap().unwrap()).collect();
        for (i, disk) in cluster.hosts[..3].iter().map(|host| &host.disk).enumerate() {
            let node = cluster.node(i);
            wait_until(|| node.metrics().log.memory_bytes == 0).await;
            assert_eq!(node.status().last_log.index.0, 11);
            disk.faults.read_threads.lock().unwrap().clear();
            assert_eq!(scan(node).await, expected);
            // The 11 entries were read from disk in 5 ranges, none of them on this thread. The test
            // shares its thread with the event loop, which must not block on the disk.
            let read_threads = disk.faults.read_threads.lock().unwrap();
            assert!(
                read_threads.len() == 5 && !read_threads.contains(&std::thread::current().id()),
                "{read_threads:?}"
            );
        }
    });
}

#[test]
fn unpersisted_applied_entry_is_read_from_memory() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        let faults = &cluster.hosts[0].disk.faults;
        // `Some` stalls fsyncs on node 0. The other two nodes form the quorum.
        *faults.stalled_syncs.lock().unwrap() = Some(Vec::new());
        faults.fail_reads.store(true, Ordering::SeqCst);
        cluster.commit(0..2).await;
        assert_eq!(read(cluster.node(0), 3).await, hello_entry(3, 1));
    });
}

/// Beyond the durable index, the disk may still have the entries that a new leader has replaced.
#[test]
fn range_is_read_from_disk_only_up_to_durable_index() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        let (node, faults) = (cluster.node(0), &cluster.hosts[0].disk.faults);
        cluster.commit(0..2).await;
        cluster.wait_for_commands(2).await;
        wait_until(|| node.metrics().log.memory_bytes == 0).await;
        *faults.stalled_syncs.lock().unwrap() = Some(Vec::new());
        cluster.commit(2..4).await;
        cluster.wait_for_commands(4).await;
        assert_eq!(node.read_committed_user_logs(LogIndex(1), 100).await.unwrap().len(), 4);
        assert_eq!(*faults.highest_read.lock().unwrap(), LogIndex(3));
    });
}

#[test]
fn uncommitted_entry_is_not_returned() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.stop(1).await;
        cluster.stop(2).await;
        let leader = cluster.node(0);
        drop(leader.propose::<Bytes>("uncommitted"));
        wait_until(|| leader.status().last_log.index.0 == 2).await;
        assert_eq!(read(leader, 1).await, Ok(None));
        assert_eq!(read(leader, 2).await, Ok(None));
    });
}

/// Returns a cluster whose leader has entries 2 and 3 only on disk.
async fn cluster_with_entries_on_disk() -> Cluster<Recorder> {
    let cluster = Cluster::recording(|_| {}).await;
    cluster.commit(0..2).await;
    wait_until(|| cluster.node(0).metrics().log.memory_bytes == 0).await;
    cluster
}

#[test]
fn read_error_does_not_fail_node() {
    in_virtual_time(async {
        let mut cluster = cluster_with_entries_on_disk().await;
        let (leader, faults) = (cluster.node(0).clone(), &cluster.hosts[0].disk.faults);
        faults.fail_reads.store(true, Ordering::SeqCst);
        assert_failed(read(&leader, 2).await, RaftError::EIO, "entry 2: injected read error");
        faults.fail_reads.store(false, Ordering::SeqCst);
        cluster.commit(2..3).await;
        assert_eq!(read(&leader, 2).await, hello_entry(2, 0));
        cluster.stop(0).await;
        assert_failed(read(&leader, 2).await, RaftError::ENODESHUTDOWN, "shut down");
    });
}

#[test]
fn slow_read_blocks_neither_writes_nor_compaction() {
    in_virtual_time(async {
        let cluster = cluster_with_entries_on_disk().await;
        let faults = &cluster.hosts[0].disk.faults;
        faults.block_reads.send_replace(true);
        let mut slow_read = pin!(read(cluster.node(0), 2));
        assert!(poll_once(slow_read.as_mut()).is_pending());
        cluster.commit(2..4).await;
        cluster.compact(/* node */ 0).await;
        sleep_ms(10).await;
        faults.block_reads.send_replace(false);
        assert_failed(slow_read.await, RaftError::ELOGDELETED, "deleted at index: 2");
    });
}

#[test]
fn cancelled_reads_do_not_accumulate() {
    in_virtual_time(async {
        let cluster = cluster_with_entries_on_disk().await;
        let faults = &cluster.hosts[0].disk.faults;
        faults.read_threads.lock().unwrap().clear();
        faults.block_reads.send_replace(true);
        for _ in 0..100 {
            assert!(poll_once(pin!(read(cluster.node(0), 2))).is_pending());
        }
        faults.block_reads.send_replace(false);
        assert_eq!(read(cluster.node(0), 3).await, hello_entry(3, 1));
        // A node runs at most 4 reads at a time. The other 96 were cancelled while they were
        // queued.
        assert_eq!(
            faults.read_threads.lock().unwrap().len(),
            4 + 1,
            "only the 4 admitted reads and the last one must reach the disk"
        );
    });
}

/// Uses the default `Runtime` with real threads instead of virtual time, because the caller must
/// run outside of any tokio runtime.
#[test]
#[cfg(feature = "wal")]
fn reads_wal_after_restart_without_tokio() {
    use jraft_core::block_on;

    let (dir, runtime) = (
        tempfile::tempdir().unwrap(),
        Runtime::builder().in_memory(&network()).options(runtime_options()).build().unwrap(),
    );
    for round in 0..2 {
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.options(crate::support::test_options()).data_dir(dir.path());
        let service = block_on(builder.start(Recorder::default())).unwrap();
        let node = service.node();
        block_on(node.wait_for_leader(TEST_TIMEOUT)).unwrap();
        block_on(node.propose::<Bytes>(format!("hello{round}"))).unwrap();
        let expected = [hello_entry(2, 0).unwrap().unwrap(), hello_entry(4, 1).unwrap().unwrap()];
        assert_eq!(block_on(scan(node)), expected[..=round]);
        block_on(service.shutdown()).unwrap();
    }
}

#[test]
fn forwarding_group_hides_envelopes_and_internal_entries() {
    in_virtual_time(async {
        let (runtime, disks) = (runtime(), <[Disk; 3]>::default());
        let mut services = Vec::new();
        for (address, disk) in PEERS.into_iter().zip(&disks) {
            let builder = RaftGroupService::builder("g", address).initial_conf(PEERS.join(","));
            let builder = disk.attach(builder.runtime(&runtime).in_memory());
            services.push(builder.start_raw(Box::new(Recorder::default())).await.unwrap());
        }
        let mut expected = Vec::new();
        // Each member proposes one command. The leader appends its own directly, and the followers
        // forward theirs.
        for (service, command) in services.iter().zip(["a", "b", "c"]) {
            let (_, index) = service.handle().propose(command).with_index().await.unwrap();
            expected.push((index.0, Bytes::from(command)));
        }
        // A state hash check writes a data entry that is not a command.
        let node = services[0].node();
        let cli = jraft_core::admin::CliService::new(&runtime);
        let check = cli.check_hash(node.group(), &node.status().conf).await.unwrap();
        assert!(check.is_consistent());

        let handle = services[0].handle();
        let id = handle.new_request_id();
        let (_, index) = handle.propose_once(id, "d").with_index().await.unwrap();
        assert!(index.0 > expected[2].0 + 1, "an internal entry must precede the command");
        handle.propose_once(id, "d").await.unwrap();
        // The retry is not applied again, but it has its own log entry, which the scan returns.
        expected.extend([(index.0, "d".into()), (index.0 + 1, "d".into())]);
        for service in &services {
            service.node().read_index().await.unwrap();
            assert_eq!(scan(service.node()).await, expected);
        }
    });
}

#[test]
fn app_commands_are_returned_as_messagepack() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let counter = crate::support::counter::Counter::default();
        let service = builder.in_memory().start_app(counter).await.unwrap();
        let (_, index) = service.handle().propose(300).with_index().await.unwrap();
        // `cd 01 2c` is the MessagePack encoding of 300.
        assert_eq!(scan(service.node()).await, [(index.0, Bytes::from_static(b"\xcd\x01\x2c"))]);
    });
}
