//! Node status as seen from other threads, and node behavior while peers do not respond.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::faulty_transport::FaultyTransport;
use crate::support::{
    PEERS, Sum, TestCluster, in_real_time, number, poll_once, quick, runtime, tick, within,
};
use jraft_core::admin::NodeManager;
use jraft_core::rpc::RaftServerService;
use jraft_core::rpc::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, GetLeaderRequest, RaftRequest, RaftResponse,
    RequestVoteRequest,
};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::{LogId, LogIndex, Term};
use jraft_core::{Node, PeerId, RaftGroupService, memory};

/// Sends a request directly to the node, as a peer would.
async fn send_request(manager: &NodeManager, request: RaftRequest) -> RaftResponse {
    let response = manager.handle_async(request);
    within_millis(500, response).await.expect("a successful response")
}

#[allow(clippy::disallowed_methods, reason = "this is the clock of the test")]
async fn within_millis<T>(millis: u64, what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_millis(millis), what).await.expect("at once")
}

fn peer(text: &str) -> PeerId {
    text.parse().expect("an address")
}

fn vote(pre_vote: bool, term: u64) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        cluster_id: Default::default(),
        group: "test".try_into().expect("a name"),
        server: peer("b:1"),
        peer: peer("a:1"),
        term: Term(term),
        last_log: LogId::NONE,
        pre_vote,
        needs_all_votes: true,
    })
}

fn heartbeat(term: u64) -> RaftRequest {
    RaftRequest::AppendEntries(AppendEntriesRequest {
        cluster_id: Default::default(),
        group: "test".try_into().expect("a name"),
        server: peer("b:1"),
        peer: peer("a:1"),
        term: Term(term),
        prev: LogId::NONE,
        committed: LogIndex(0),
        kind: AppendKind::Heartbeat,
        entries: EntryBatch::default(),
        lease: None,
        versions: Default::default(),
    })
}

#[test]
fn node_responds_while_its_rpcs_hang() {
    within(async {
        let runtime = runtime();
        let mut options = quick();
        options.election_timeout_ms = 250;
        options.raft.max_election_delay_ms = 10;
        let builder = RaftGroupService::builder("test", "a:1").initial_conf(PEERS.join(","));
        let builder =
            builder.runtime(&runtime).options(options).rpc(Arc::new(FaultyTransport::Hanging));
        let builder = builder.in_memory(&memory::Network::new());
        let service = builder.start(Sum::default()).await.expect("a start");
        let node: &Node = service.node();
        let manager = runtime.node_manager();
        // By then several rounds of pre-votes are in flight.
        tick(1000).await;
        assert_eq!(node.status().role, Role::Follower);
        // The node rejects pre-votes while it is campaigning.
        while !matches!(send_request(manager, vote(true, 1)).await, RaftResponse::RequestVote(response) if response.granted)
        {
            tick(1).await;
        }
        assert_eq!(node.status().term, Term(0));
        let RaftResponse::RequestVote(response) = send_request(manager, vote(false, 7)).await
        else {
            panic!()
        };
        assert!(response.granted && response.term == Term(7), "{response:?}");
        let RaftResponse::AppendEntries(response) = send_request(manager, heartbeat(7)).await
        else {
            panic!()
        };
        assert!(response.success, "{response:?}");
        let who = GetLeaderRequest { group: node.group().clone(), peer: None };
        let RaftResponse::GetLeader(leader) =
            send_request(manager, RaftRequest::GetLeader(who)).await
        else {
            panic!()
        };
        assert_eq!((leader, node.status().term), (peer("b:1"), Term(7)));
        within_millis(2000, service.shutdown()).await;
    });
}

/// Asserts the invariants of every status.
fn check_view(status: &NodeStatus) {
    let leads = status.role == Role::Leader;
    assert!(!leads || status.leader.as_ref() == Some(&status.id), "{status:?}");
    assert!(status.committed <= status.last_log.index, "{status:?}");
    assert!(status.last_log.term <= status.term, "{status:?}");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "sixteen threads are what is tried")]
fn concurrent_readers_see_consistent_status() {
    within(async {
        let mut cluster = TestCluster::start(quick()).await;
        let leader = cluster.leader().await;
        let stop = Arc::new(AtomicBool::new(false));
        let nodes: Vec<Node> = cluster.services.iter().map(|one| one.node().clone()).collect();
        let read = |polls: Arc<AtomicU64>| {
            let (nodes, stop) = (nodes.clone(), Arc::clone(&stop));
            move || {
                let mut terms = vec![Term(0); nodes.len()];
                while !stop.load(Ordering::Relaxed) {
                    for (node, known) in nodes.iter().zip(&mut terms) {
                        let status = node.status();
                        check_view(&status);
                        assert!(status.term >= *known, "the term decreased: {status:?}");
                        *known = status.term;
                        polls.fetch_add(1, Ordering::Relaxed);
                    }
                    // Yield the CPU to concurrent tests.
                    std::thread::sleep(Duration::from_micros(50));
                }
            }
        };
        let polls = [(); 16].map(|()| Arc::new(AtomicU64::new(0)));
        let readers = polls.clone().map(|polls| std::thread::spawn(read(polls)));
        for round in 0..200 {
            // The nodes run on virtual time and the readers do not: keep them in step.
            for (reader, polls) in readers.iter().zip(&polls) {
                while polls.load(Ordering::Relaxed) <= round && !reader.is_finished() {
                    std::thread::sleep(Duration::from_micros(50));
                }
            }
            nodes[leader].propose::<i64>(number(1)).await.expect("a leader");
        }
        cluster.services.remove(leader).shutdown().await;
        cluster.leader().await;
        stop.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().expect("no assertion failed");
        }
    });
}

#[test]
fn leader_watch_is_not_woken_by_appends() {
    within(async {
        let runtime = runtime();
        let service = RaftGroupService::builder("g", "a:1")
            .initial_conf("a:1")
            .runtime(&runtime)
            .options(quick())
            .in_memory(&memory::Network::new())
            .start(Sum::default())
            .await
            .expect("a start");
        let node = service.node();
        let (mut leader, mut all) = (node.watch_leader(), node.watch());
        leader.until(|status| status.role == Role::Leader).await;
        all.until(|status| status.role == Role::Leader).await;
        let mut next = Box::pin(leader.changed());
        assert!(poll_once(next.as_mut()).is_pending());
        node.propose::<i64>(number(1)).await.expect("a leader");
        assert!(poll_once(pin!(all.changed())).is_ready());
        assert!(poll_once(next.as_mut()).is_pending());
        service.shutdown().await;
        assert!(next.await.role >= Role::Shutting);
    });
}

/// Collects log lines.
#[derive(Clone, Default)]
pub(crate) struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    /// Waits for a line that contains `part`.
    pub(crate) async fn until(&self, part: &str) {
        let has = |lines: &Self| lines.0.lock().unwrap().iter().any(|line| line.contains(part));
        while !has(self) {
            tick(10).await;
        }
    }
}

impl slog::Drain for Lines {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        struct Why(String);
        impl slog::Serializer for Why {
            fn emit_arguments(
                &mut self,
                key: slog::Key,
                value: &std::fmt::Arguments<'_>,
            ) -> slog::Result {
                self.0 += &format!(" {key}={value}");
                Ok(())
            }
        }
        let mut reason = Why(String::new());
        // This serializer cannot fail.
        drop(slog::KV::serialize(&record.kv(), record, &mut reason));
        self.0.lock().expect("no panic").push(format!("{}{}", record.msg(), reason.0));
        Ok(())
    }
}

#[test]
fn role_changes_are_logged_with_terms_and_reason() {
    within(async {
        let lines = Lines::default();
        let logger = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let builder =
            RaftGroupService::builder("alone", "a:1").initial_conf("a:1").options(quick());
        let builder = builder.runtime(&runtime()).logger(logger).in_memory(&memory::Network::new());
        let service = builder.start(Sum::default()).await.expect("a start");
        service.node().watch().until(|status| status.role == Role::Leader).await;
        service.shutdown().await;
        let lines = lines.0.lock().expect("no panic").clone();
        for expected in [
            "not started of term 0 becomes follower of term 0 reason=started",
            "follower of term 0 becomes candidate of term 1 reason=it is the only voter",
            "candidate of term 1 becomes leader of term 1 reason=won the election",
            "leader of term 1 becomes follower of term 1 reason=Raft node is going to quit.",
            "follower of term 1 becomes shutting down of term 1 reason=Raft node is going to quit.",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected:?} in {lines:#?}");
        }
    });
}

/// A log drain that blocks forever, like a full pipe.
struct Hangs;

impl slog::Drain for Hangs {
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
    // Only the production runtime has a logger thread.
    in_real_time(async {
        let logger = slog::Logger::root(Hangs, slog::o!());
        let builder =
            RaftGroupService::builder("alone", "a:1").initial_conf("a:1").options(quick());
        let builder = builder.logger(logger).in_memory(&memory::Network::new());
        let service = builder.start(Sum::default()).await.expect("a start");
        service.node().watch().until(|status| status.role == Role::Leader).await;
        assert_eq!(service.node().propose::<i64>(number(1)).await.expect("an answer"), 1);
        service.shutdown().await;
    });
}

#[test]
fn queues_of_capacity_two_do_not_deadlock() {
    within(async {
        let mut options = quick();
        options.raft.disruptor_buffer_size = 2;
        options.raft.max_entries_size = 1;
        options.raft.max_replicator_inflight_msgs = 1;
        options.raft.max_logs_in_memory_bytes = 2000;
        let cluster = TestCluster::start(options).await;
        let node = cluster.leader_node().await;
        let mut done = 0;
        while done < 200 {
            match node.propose::<i64>(number(1)).await {
                Ok(_) => done += 1,
                Err(error) => {
                    assert!(error.is_rejected(), "{error}");
                    tick(1).await;
                }
            }
        }
    });
}
