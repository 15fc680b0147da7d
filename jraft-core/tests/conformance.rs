//! Scenarios of SOFAJRaft's test suite that need complete nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_core::admin::{CliService, RouteTable};
use jraft_core::env::ready;
use jraft_core::internal::RuntimeExt;
use jraft_core::status::Role;
use jraft_core::task::Task;
use jraft_core::{GroupId, LogId, LogIndex, Node, PeerId, RaftError, RaftGroupService, Term};
use jraft_spi::message::{
    AppendEntriesResponse, CliCommand, CliRequest, CliResponse, PeerListChange, RaftRequest,
    RaftResponse, RequestVoteRequest, RequestVoteResponse,
};
use jraft_spi::rpc::RaftServerService;

use crate::support::cluster::Cluster;
use crate::support::disk::Disk;
use crate::support::recorder::Recorder;
use crate::support::transport::{RpcResult, TestTransport};
use crate::support::{
    PEERS, TEST_TIMEOUT, in_virtual_time, runtime, runtime_with_rpc, sleep_ms, test_options,
    wait_until,
};

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

fn group() -> GroupId {
    "g".parse().unwrap()
}

/// Returns the applied, committed and last index.
fn indexes(node: &Node) -> [u64; 3] {
    let status = node.status();
    [status.applied.0, status.committed.0, status.last_log.index.0]
}

#[test]
fn node_returns_its_options() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|options| options.raft.max_entries_size = 7).await;
        let options = cluster.node(1).options();
        assert_eq!((options.election_timeout_ms, options.raft.max_entries_size), (2000, 7));
    });
}

// SOFAJRaft: NodeTest.testTripleNodes
#[test]
fn indexes_advance_by_one_per_task() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        // `Cluster::recording` makes node 0 the leader. Its first entry holds the configuration.
        let leader = cluster.node(0);
        assert_eq!(indexes(leader), [1; 3]);
        cluster.commit(0..10).await;
        assert_eq!(indexes(leader), [11; 3]);
        // `commit` proposes the command `hello{n}` for each `n` in the range. Submit the next one
        // as a task without a callback.
        leader.apply(Task::new("hello10")).unwrap();
        cluster.commit(11..12).await;
        cluster.wait_for_commands(12).await;
        assert!((0..3).all(|i| indexes(cluster.node(i)) == [13; 3]));
    });
}

// SOFAJRaft: NodeTest.testNodeMetrics, ReplicatorTest.testMetricRemoveOnDestroy
#[test]
fn report_counts_commands_and_lists_replicators() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        cluster.commit(0..10).await;
        cluster.wait_for_commands(10).await;
        let reports = [0, 1, 2].map(|i| cluster.node(i).report());
        let metrics = [0, 1, 2].map(|i| cluster.node(i).metrics());
        assert_eq!(reports.each_ref().map(|report| report.status.applied.0), [11; 3]);
        assert_eq!(metrics.each_ref().map(|it| it.log.written_entries), [11; 3]);
        assert_eq!(metrics.each_ref().map(|it| it.proposals.committed), [10, 0, 0]);
        assert_eq!(reports.each_ref().map(|report| report.peers.len()), [2, 0, 0]);
        cluster.node(0).transfer_leadership(Some(peer("b:1")), TEST_TIMEOUT).await.unwrap();
        assert_eq!([0, 1, 2].map(|i| cluster.node(i).report().peers.len()), [0, 2, 0]);
    });
}

// SOFAJRaft: FSMCallerTest.testOnSnapshotLoad, FSMCallerTest.testOnSnapshotSave
// SOFAJRaft: NodeTest.testRestoreSnasphot
#[test]
fn own_snapshot_is_loaded_only_on_restart() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.commit(0..10).await;
        assert_eq!(cluster.node(0).snapshot().await.unwrap(), LogId::new(LogIndex(11), Term(1)));
        // `calls` lists the state machine's callbacks. The number is the configuration's log index.
        assert_eq!(cluster.machine(0).calls(), ["configuration 1", "save"]);
        cluster.stop(0).await;
        cluster.start(0).await;
        assert_eq!(indexes(cluster.node(0))[..2], [11, 11]);
        assert_eq!(cluster.machine(0).calls(), ["load", "configuration 11"]);
        cluster.wait_for_commands(10).await;
        wait_until(|| cluster.node(0).status().applied.0 > 11).await;
        for machine in [cluster.machine(1), cluster.machine(2)] {
            assert!(!machine.calls().contains(&"load".to_owned()));
        }
    });
}

// SOFAJRaft: FSMCallerTest.testOnSnapshotSaveEmptyConf
#[test]
fn node_without_configuration_saves_no_snapshot() {
    in_virtual_time(async {
        let (runtime, machine) = (runtime(), Recorder::default());
        let builder = RaftGroupService::builder("g", "a:1").runtime(&runtime);
        let service = builder.in_memory().start(machine.clone()).await.unwrap();
        assert_eq!(service.node().snapshot().await, Ok(LogId::NONE));
        assert_eq!(machine.calls(), [""; 0]);
    });
}

/// Wipes a follower's disk and restores the follower from a snapshot of 200 commands, transferred
/// at `bytes_per_sec` (0 is unlimited). Returns how long the restore took.
async fn restore_wiped_follower(bytes_per_sec: u64) -> Duration {
    let mut cluster =
        Cluster::recording(|options| options.raft.snapshot_bytes_per_sec = bytes_per_sec).await;
    cluster.stop(2).await;
    cluster.hosts[2].disk = Disk::default();
    for numbers in [0..100, 100..200] {
        cluster.commit(numbers).await;
        cluster.compact(0).await;
    }
    let clock = cluster.runtime.env().clock;
    let started = clock.now();
    cluster.start(2).await;
    cluster.wait_for_commands(200).await;
    assert_eq!(cluster.machine(2).calls()[0], "load");
    clock.now().since(started)
}

// SOFAJRaft: NodeTest.testInstallSnapshotWithThrottle,
// NodeTest.testInstallLargeSnapshotWithThrottle, NodeTest.testInstallSnapshot,
// ThroughputSnapshotThrottleTest
#[test]
fn wiped_follower_installs_snapshot_at_throttled_rate() {
    assert!(in_virtual_time(restore_wiped_follower(0)) < Duration::from_secs(3));
    // The snapshot has 1,689 bytes, which take about 17 s at 100 bytes per second.
    let throttled = in_virtual_time(restore_wiped_follower(100));
    assert!((16..20).contains(&throttled.as_secs()), "{throttled:?}");
}

/// Returns a vote request from the candidate `b:1`.
fn vote_request(to: &str, term: u64) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        group: group(),
        server: peer("b:1"),
        peer: peer(to),
        term: Term(term),
        last_log: LogId::new(LogIndex(99), Term(term)),
        pre_vote: false,
        needs_all_votes: false,
        initial_conf: None,
        voter_incarnation: None,
        history_id: Default::default(),
    })
}

// SOFAJRaft: LocalRaftMetaStorageTest.testSaveFail
#[test]
fn failed_meta_write_denies_vote_and_calls_on_error_once() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        cluster.hosts[2].disk.faults.fail_meta_writes.store(true, Ordering::SeqCst);
        for term in [5, 6] {
            let response =
                cluster.runtime.node_manager().handle_async(vote_request("c:1", term)).await;
            assert!(response.is_err(), "{response:?}");
        }
        sleep_ms(10_000).await;
        assert_eq!(cluster.node(2).status().role, Role::Error);
        assert_eq!(cluster.machine(2).calls(), ["configuration 1", "error EIO"]);
    });
}

#[test]
fn runtime_reports_failed_node_but_not_stopped_one() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.stop(2).await;
        let runtime = cluster.runtime.clone();
        let fail_restarted_node = async {
            cluster.stop(1).await;
            cluster.start(2).await;
            cluster.hosts[2].disk.faults.fail_meta_writes.store(true, Ordering::SeqCst);
            drop(runtime.node_manager().handle_async(vote_request("c:1", 5)).await);
        };
        let ((node, error), ()) = tokio::join!(runtime.stopped(), fail_restarted_node);
        assert_eq!((node.peer, error.error()), (peer("c:1"), RaftError::EIO));
    });
}

/// Returns a name for the type of `request`, and the response of a healthy follower. There is no
/// response for TimeoutNow.
fn follower_response(request: &RaftRequest) -> (&'static str, Option<RpcResult>) {
    let report = Default::default();
    match request {
        RaftRequest::RequestVote(vote) => {
            let term = Term(vote.term.0 - u64::from(vote.pre_vote));
            let response = RequestVoteResponse {
                term,
                granted: true,
                incarnation: 0,
                rejection: None,
                report,
            };
            let name = if vote.pre_vote { "pre-vote" } else { "vote" };
            (name, Some(Ok(RaftResponse::RequestVote(response))))
        }
        RaftRequest::AppendEntries(append) => {
            let response = AppendEntriesResponse {
                term: append.term,
                success: true,
                last_log_index: Some(append.prev.index),
                incarnation: 0,
                lease: 0,
                report,
                state_machine: Default::default(),
            };
            ("append", Some(Ok(RaftResponse::AppendEntries(response))))
        }
        _ => ("timeout-now", None),
    }
}

#[test]
fn node_responds_while_its_own_requests_are_in_flight() {
    for (withheld_request, role) in [
        ("pre-vote", Role::Follower),
        ("vote", Role::Candidate),
        ("append", Role::Leader),
        ("timeout-now", Role::Transferring),
    ] {
        in_virtual_time(async {
            let peers = TestTransport::default();
            let runtime = runtime_with_rpc(peers.clone());
            let (sender, mut in_flight) = tokio::sync::mpsc::unbounded_channel();
            peers.set_handler(move |_, request| match follower_response(&request) {
                (name, Some(response)) if name != withheld_request => ready(response),
                _ => {
                    sender.send(()).ok();
                    Box::pin(std::future::pending())
                }
            });
            let builder = RaftGroupService::builder("g", "a:1").initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).options(test_options()).in_memory();
            let service = builder.start(Recorder::default()).await;
            let service = service.unwrap();
            let node = service.node().clone();
            if role == Role::Transferring {
                node.wait_for_leader(TEST_TIMEOUT).await.unwrap();
                #[allow(clippy::disallowed_methods, reason = "the test spawns its own tasks")]
                let transfer =
                    async move { drop(node.transfer_leadership(None, TEST_TIMEOUT).await) };
                runtime.env().spawn_on_loop("transfer", transfer);
            }
            in_flight.recv().await.unwrap();

            let clock = runtime.env().clock;
            let request_time = clock.now();
            assert_eq!(service.node().status().role, role);
            let response = peers.send_request(vote_request("a:1", 7)).await.unwrap();
            assert!(
                matches!(response, RaftResponse::RequestVote(vote) if vote.granted),
                "{withheld_request}"
            );
            assert_eq!(
                (service.node().report().status.term.0, clock.now()),
                (7, request_time),
                "{withheld_request}"
            );
        });
    }
}

// SOFAJRaft: the subclasses of AbstractCliRequestProcessorTest
#[test]
fn membership_commands_return_old_and_new_peers() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        let run_command = async |command| {
            let (peer, caller) = (Some(peer("a:1")), String::new());
            let request = RaftRequest::Cli(CliRequest { group: group(), peer, command, caller });
            match cluster.runtime.node_manager().handle_async(request).await.unwrap() {
                RaftResponse::Cli(response) => response,
                other => panic!("{other:?}"),
            }
        };
        let peer_list =
            |names: &str| names.chars().map(|c| peer(&format!("{c}:1"))).collect::<Vec<_>>();
        let peer_list_change =
            |old, new| PeerListChange { old: peer_list(old), new: peer_list(new) };
        for (command, expected) in [
            (
                CliCommand::RemovePeer(peer("c:1")),
                CliResponse::RemovePeer(peer_list_change("abc", "ab")),
            ),
            (CliCommand::AddPeer(peer("c:1")), CliResponse::AddPeer(peer_list_change("ab", "abc"))),
            (
                CliCommand::ChangePeers(peer_list("ac")),
                CliResponse::ChangePeers(peer_list_change("abc", "ac")),
            ),
            (
                CliCommand::AddLearners(peer_list("xy")),
                CliResponse::Learners(peer_list_change("", "xy")),
            ),
            (
                CliCommand::RemoveLearners(peer_list("x")),
                CliResponse::Learners(peer_list_change("xy", "y")),
            ),
            (
                CliCommand::ResetLearners(peer_list("z")),
                CliResponse::Learners(peer_list_change("y", "z")),
            ),
        ] {
            assert_eq!(run_command(command).await, expected);
        }
    });
}

#[test]
fn reset_peer_makes_survivor_sole_voter() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.stop(1).await;
        cluster.stop(2).await;
        wait_until(|| !cluster.node(0).is_leader()).await;
        let cli = CliService::new(&cluster.runtime);
        cli.reset_peer(&group(), &peer("a:1"), &[peer("a:1")]).await.unwrap();
        cluster.commit(0..1).await;
        assert_eq!(cluster.node(0).status().conf.peers(), [peer("a:1")]);
    });
}

// SOFAJRaft: RouteTableTest.testRefreshLeaderWhenFirstPeerDown, RouteTableTest.testRefreshFail
#[test]
fn route_table_skips_unreachable_peers() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        let cli = CliService::new(&cluster.runtime);
        let table = RouteTable::new();
        cluster.stop(2).await;
        table.update_configuration(&group(), "c:1,b:1,a:1".parse().unwrap());
        assert_eq!(table.refresh_leader(&cli, &group()).await, Ok(peer("a:1")));
        cluster.stop(1).await;
        cluster.stop(0).await;
        let error = table.refresh_leader(&cli, &group()).await.unwrap_err();
        assert!(error.status().is(RaftError::EAGAIN), "{error}");
        assert!(PEERS.iter().all(|peer| error.status().message().contains(peer)), "{error}");
    });
}

/// Tests of the requests with which a follower downloads a snapshot.
#[cfg(feature = "wal")]
mod snapshot_download {
    use std::sync::Mutex;

    use jraft_core::Status;
    use jraft_core::rpc::RpcError;
    use jraft_spi::snapshot::TABLE_NAME;

    use super::*;
    use crate::support::follower::{Follower, install_success};
    use crate::support::remote_snapshot::RemoteSnapshot;
    use crate::support::transport::not_connected;

    /// The file name, offset and byte count of a GetFile request, and the milliseconds since the
    /// download started.
    type LoggedRequest = (String, u64, u64, u128);

    /// Installs a snapshot with a file of 2,500 bytes. A GetFile request fails with `EIO` if
    /// `should_fail` returns `true` for its sequence number, counted from 0.
    async fn download(
        follower: &Follower,
        should_fail: fn(usize) -> bool,
    ) -> (Result<RaftResponse, Status>, Vec<LoggedRequest>) {
        let snapshot = RemoteSnapshot::new(/* last index */ 10, &"x".repeat(2500));
        let request = snapshot.request(/* leader */ PEERS[0], /* term */ 1);
        let requests = Arc::<Mutex<Vec<LoggedRequest>>>::default();
        let (log, clock) = (Arc::clone(&requests), runtime().env().clock);
        let started = clock.now();
        follower.transport.set_handler(move |to, request| {
            let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
            let mut log = log.lock().unwrap();
            let error = RpcError::Remote(Status::new(RaftError::EIO, "injected read error"));
            let response =
                if should_fail(log.len()) { Err(error) } else { snapshot.serve_chunk(&get) };
            log.push((get.name, get.offset, get.count, clock.now().since(started).as_millis()));
            ready(response)
        });
        let response = follower.transport.send_request(request).await;
        (response, requests.lock().unwrap().clone())
    }

    // SOFAJRaft: CopySessionTest.testSendNextRpc, CopySessionTest.testSendNextRpcWithBuffer,
    // CopySessionTest.testOnRpcReturnedEOF, CopySessionTest.testOnRpcReturnedOK,
    // CopySessionTest.testOnRpcReturnedRetry
    #[test]
    fn retries_failed_chunk_after_delay() {
        in_virtual_time(async {
            let dir = tempfile::tempdir().unwrap();
            let follower = Follower::start(dir.path()).await;
            let (response, requests) = download(&follower, |position| position == 1).await;
            assert_eq!((response, follower.text().len()), (install_success(/* term */ 1), 2500));
            let chunk = |offset, millis| ("state".to_owned(), offset, 1024, millis);
            // The first request fetches the snapshot's table: its metadata and list of files.
            let table = (TABLE_NAME.to_owned(), 0, i32::MAX as u64, 0);
            let chunks = [chunk(0, 0), chunk(0, 1000), chunk(1024, 1000), chunk(2048, 1000)];
            assert_eq!((&requests[0], &requests[1..]), (&table, &chunks[..]));
        });
    }

    // SOFAJRaft: LocalSnapshotCopierTest.testCancelByRemote
    #[test]
    fn read_error_on_leader_fails_download_but_not_follower() {
        in_virtual_time(async {
            let dir = tempfile::tempdir().unwrap();
            let follower = Follower::start(dir.path()).await;
            let error = download(&follower, |position| position > 1).await.0.unwrap_err();
            assert!(error.message().contains("injected read error"), "{error}");
            follower.assert_is_follower_with_snapshot_at(0);
            assert_eq!(download(&follower, |_| false).await.0, install_success(1));
            follower.assert_is_follower_with_snapshot_at(10);
        });
    }
}
