//! Node status as seen from other threads, and node behavior while peers do not respond.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::transport::TestTransport;
use crate::support::{
    Cluster, PEERS, Sum, encode_number, in_real_time, in_virtual_time, poll_once, runtime,
    runtime_with_rpc, sleep_ms, test_options,
};
use jraft_core::internal::RuntimeExt;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{LogId, LogIndex, Node, PeerId, RaftGroupService, Term};
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, GetLeaderRequest, RaftRequest, RaftResponse,
    RequestVoteRequest,
};
use jraft_spi::rpc::RaftServerService;

/// Sends a request directly to the node, as a peer would.
async fn send_request(manager: &dyn RaftServerService, request: RaftRequest) -> RaftResponse {
    let response = manager.handle_async(request);
    within_millis(500, response).await.expect("the request must succeed")
}

#[allow(clippy::disallowed_methods, reason = "the test uses tokio's clock")]
async fn within_millis<T>(millis: u64, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_millis(millis), future)
        .await
        .expect("the future must complete in time")
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

const PRE_VOTE: bool = true;
const REAL_VOTE: bool = false;

/// Returns a RequestVote request from `b`, whose log is empty, to `a`.
fn vote_request(pre_vote: bool, term: u64) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        history_id: Default::default(),
        group: "test".try_into().unwrap(),
        server: peer("b:1"),
        peer: peer("a:1"),
        term: Term(term),
        last_log: LogId::NONE,
        pre_vote,
        // A candidate with an empty log can only win a unanimous election.
        needs_all_votes: true,
        initial_conf: None,
        voter_incarnation: None,
    })
}

fn heartbeat(term: u64) -> RaftRequest {
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: "test".try_into().unwrap(),
        server: peer("b:1"),
        peer: peer("a:1"),
        term: Term(term),
        prev: LogId::NONE,
        committed: LogIndex(0),
        kind: AppendKind::Heartbeat,
        entries: EntryBatch::default(),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    })
}

#[test]
fn node_responds_while_its_rpcs_hang() {
    in_virtual_time(async {
        let transport = TestTransport::default();
        transport.set_handler(|_, _| Box::pin(std::future::pending()));
        let runtime = runtime_with_rpc(transport);
        let mut options = test_options();
        options.election_timeout_ms = 250;
        options.raft.max_election_delay_ms = 10;
        let builder = RaftGroupService::builder("test", "a:1").initial_conf(PEERS.join(","));
        let builder = builder.runtime(&runtime).options(options);
        let builder = builder.in_memory();
        let service = builder.start(Sum::default()).await.unwrap();
        let node: &Node = service.node();
        let manager = runtime.node_manager();
        // During this delay, the node starts several rounds of pre-votes, whose requests all hang.
        sleep_ms(1000).await;
        assert_eq!(node.status().role, Role::Follower);
        // The node rejects other nodes' pre-votes while its own pre-vote round is in progress, so
        // retry until a request arrives between two rounds.
        while !matches!(send_request(manager, vote_request(PRE_VOTE, 1)).await, RaftResponse::RequestVote(response) if response.granted)
        {
            sleep_ms(1).await;
        }
        assert_eq!(node.status().term, Term(0));
        let RaftResponse::RequestVote(response) =
            send_request(manager, vote_request(REAL_VOTE, 7)).await
        else {
            panic!()
        };
        assert!(response.granted && response.term == Term(7), "{response:?}");
        let RaftResponse::AppendEntries(response) = send_request(manager, heartbeat(7)).await
        else {
            panic!()
        };
        assert!(response.success, "{response:?}");
        let request = GetLeaderRequest { group: node.group().clone(), peer: None };
        let RaftResponse::GetLeader(leader) =
            send_request(manager, RaftRequest::GetLeader(request)).await
        else {
            panic!()
        };
        assert_eq!((leader, node.status().term), (peer("b:1"), Term(7)));
        within_millis(2000, service.shutdown()).await.unwrap();
    });
}

/// Asserts the invariants that every status must satisfy.
fn assert_consistent(status: &NodeStatus) {
    let is_leader = status.role == Role::Leader;
    assert!(!is_leader || status.leader.as_ref() == Some(&status.id), "{status:?}");
    assert!(status.committed <= status.last_log.index, "{status:?}");
    assert!(status.last_log.term <= status.term, "{status:?}");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the test needs sixteen reader threads")]
fn concurrent_readers_see_consistent_status() {
    in_virtual_time(async {
        let mut cluster = Cluster::summing(test_options()).await;
        let leader = cluster.leader().await;
        let stop = Arc::new(AtomicBool::new(false));
        let nodes: Vec<Node> = cluster.nodes().cloned().collect();
        let reader_loop = |polls: Arc<AtomicU64>| {
            let (nodes, stop) = (nodes.clone(), Arc::clone(&stop));
            move || {
                let mut terms = vec![Term(0); nodes.len()];
                while !stop.load(Ordering::Relaxed) {
                    for (node, last_term) in nodes.iter().zip(&mut terms) {
                        let status = node.status();
                        assert_consistent(&status);
                        assert!(
                            status.term >= *last_term,
                            "the term must not decrease: {status:?}"
                        );
                        *last_term = status.term;
                        polls.fetch_add(1, Ordering::Relaxed);
                    }
                    // Yield the CPU to concurrent tests.
                    std::thread::sleep(Duration::from_micros(50));
                }
            }
        };
        let polls = [(); 16].map(|()| Arc::new(AtomicU64::new(0)));
        let readers = polls.clone().map(|polls| std::thread::spawn(reader_loop(polls)));
        for round in 0..200 {
            // The nodes run on virtual time and could finish before the reader threads run at all.
            // Wait for each reader to make progress before each proposal.
            for (reader, polls) in readers.iter().zip(&polls) {
                while polls.load(Ordering::Relaxed) <= round && !reader.is_finished() {
                    std::thread::sleep(Duration::from_micros(50));
                }
            }
            nodes[leader].propose::<i64>(encode_number(1)).await.unwrap();
        }
        cluster.stop(leader).await;
        cluster.leader().await;
        stop.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().expect("the reader must not panic");
        }
    });
}

#[test]
fn leader_watch_is_not_woken_by_appends() {
    in_virtual_time(async {
        let runtime = runtime();
        let service = RaftGroupService::builder("g", "a:1")
            .initial_conf("a:1")
            .runtime(&runtime)
            .options(test_options())
            .in_memory()
            .start(Sum::default())
            .await
            .unwrap();
        let node = service.node();
        let (mut leader_watch, mut full_watch) = (node.watch_leader(), node.watch());
        leader_watch.until(|status| status.role == Role::Leader).await.unwrap();
        full_watch.until(|status| status.role == Role::Leader).await.unwrap();
        let mut leader_change = Box::pin(leader_watch.changed());
        assert!(poll_once(leader_change.as_mut()).is_pending());
        node.propose::<i64>(encode_number(1)).await.unwrap();
        assert!(poll_once(pin!(full_watch.changed())).is_ready());
        assert!(poll_once(leader_change.as_mut()).is_pending());
        service.shutdown().await.unwrap();
        // Roles are ordered, so this means that the node is shutting down or has shut down.
        assert!(leader_change.await.unwrap().role >= Role::ShuttingDown);
    });
}

/// Collects log lines.
#[derive(Clone, Default)]
pub(crate) struct LogLines(Arc<Mutex<Vec<String>>>);

impl LogLines {
    /// Waits for a line that contains `text`.
    pub(crate) async fn wait_for(&self, text: &str) {
        let has_line =
            |lines: &Self| lines.0.lock().unwrap().iter().any(|line| line.contains(text));
        while !has_line(self) {
            sleep_ms(10).await;
        }
    }
}

impl slog::Drain for LogLines {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        struct KeyValues(String);
        impl slog::Serializer for KeyValues {
            fn emit_arguments(
                &mut self,
                key: slog::Key,
                value: &std::fmt::Arguments<'_>,
            ) -> slog::Result {
                self.0 += &format!(" {key}={value}");
                Ok(())
            }
        }
        let mut key_values = KeyValues(String::new());
        // This serializer cannot fail.
        drop(slog::KV::serialize(&record.kv(), record, &mut key_values));
        self.0.lock().unwrap().push(format!("{}{}", record.msg(), key_values.0));
        Ok(())
    }
}

#[test]
fn role_changes_are_logged_with_terms_and_reason() {
    in_virtual_time(async {
        let lines = LogLines::default();
        let logger = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let builder =
            RaftGroupService::builder("g", "a:1").initial_conf("a:1").options(test_options());
        let builder = builder.runtime(&runtime()).logger(logger).in_memory();
        let service = builder.start(Sum::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        service.shutdown().await.unwrap();
        let lines = lines.0.lock().unwrap().clone();
        for expected in [
            "not started (term 0) to follower (term 0) reason=started term=0",
            "follower (term 0) to candidate (term 1) reason=it is the only voter term=1",
            "candidate (term 1) to leader (term 1) reason=won the election term=1",
            "leader (term 1) to follower (term 1) reason=Raft node is going to quit. term=1",
            "follower (term 1) to shutting down (term 1) reason=Raft node is going to quit. term=1",
        ] {
            let expected = format!("role changed from {expected}");
            assert!(lines.contains(&expected), "{expected:?} in {lines:#?}");
        }
    });
}

/// A `slog` drain that blocks forever, as a write to a full pipe does.
struct HangingDrain;

impl slog::Drain for HangingDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, _: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        loop {
            std::thread::park();
        }
    }
}

#[test]
fn blocked_logger_stalls_neither_node_nor_shutdown() {
    // Uses real time, because only the production runtime has a logger thread.
    in_real_time(async {
        let logger = slog::Logger::root(HangingDrain, slog::o!());
        let builder =
            RaftGroupService::builder("g", "a:1").initial_conf("a:1").options(test_options());
        let runtime = jraft_core::Runtime::builder().logger(logger).in_memory(&Default::default());
        let builder = builder.runtime(&runtime.build().unwrap()).in_memory();
        let service = builder.start(Sum::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(service.node().propose::<i64>(encode_number(1)).await.unwrap(), 1);
        service.shutdown().await.unwrap();
    });
}

#[test]
fn queues_of_capacity_two_do_not_deadlock() {
    in_virtual_time(async {
        let mut options = test_options();
        options.raft.disruptor_buffer_size = 2;
        options.raft.max_entries_size = 1;
        options.raft.max_replicator_inflight_msgs = 1;
        options.raft.max_logs_in_memory_bytes = 2000;
        let cluster = Cluster::summing(options).await;
        let node = cluster.leader_node().await;
        let mut committed = 0;
        while committed < 200 {
            match node.propose::<i64>(encode_number(1)).await {
                Ok(_) => committed += 1,
                Err(error) => {
                    assert!(error.is_rejected(), "{error}");
                    sleep_ms(1).await;
                }
            }
        }
    });
}
