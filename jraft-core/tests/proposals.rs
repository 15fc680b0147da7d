//! Guarantees of the public API on in-memory nodes: outcomes, ordering, rejections and failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::support::{
    FAIL, PANIC, PEERS, Sum, TEXT, TestCluster, block, blocking_runtime, in_real_time, number,
    quick, runtime, single_voter, tick, within,
};
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, Network};
use jraft_core::option::ApplyTaskMode;
use jraft_core::status::{Halted, Role};
use jraft_core::storage::{LogIndex, SharedLogEngine, Term};
use jraft_core::task::RejectedTask;
use jraft_core::{
    ApplyError, Entries, Node, NodeOptions, Outcome, ProposeError, RaftError, RaftGroupService,
    Rejection, Runtime, StartError, StateMachine, Task,
};
use tokio::sync::mpsc;

#[test]
fn proposals_and_tasks_of_one_thread_keep_their_order() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let node = cluster.leader_node().await;
        let (sender, mut ends) = mpsc::unbounded_channel();
        let mut proposals = Vec::new();
        for round in 0..50 {
            proposals.push(node.propose::<i64>(number(1)));
            let sender = sender.clone();
            let task = Task::new(number(1)).done(move |outcome| {
                let Outcome::Committed(mut committed) = outcome else { panic!("{outcome:?}") };
                sender.send((round, committed.reply.take::<i64>())).unwrap();
            });
            node.apply(task).unwrap();
        }
        for (round, proposal) in (0..).zip(proposals) {
            assert_eq!(proposal.await.unwrap(), 2 * round + 1);
            assert_eq!(ends.recv().await.unwrap(), (round, Some(2 * round + 2)));
        }
    });
}

#[test]
fn a_proposal_is_counted_by_the_node_that_took_it() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let leader = cluster.leader_node().await;
        leader.propose::<i64>(number(1)).await.unwrap();
        for node in cluster.services.iter().map(RaftGroupService::node) {
            assert_eq!(node.report().proposals.committed, u64::from(node.id() == leader.id()));
        }
    });
}

#[test]
fn partially_committed_batch_completes_incrementally() {
    within(async {
        let mut options = quick();
        options.raft.max_entries_size = 1;
        let cluster = TestCluster::start(options).await;
        let node = cluster.leader_node().await;
        // Accepted as one batch, but replicated one entry at a time.
        let proposals: Vec<_> = (0..200).map(|_| node.propose::<i64>(number(1))).collect();
        for (total, proposal) in (1..).zip(proposals) {
            assert_eq!(proposal.await.unwrap(), total);
        }
    });
}

#[test]
fn quorum_loss_leaves_the_outcome_unknown() {
    within(async {
        let mut options = quick();
        // Bounds how long the node waits for a task's outcome after losing leadership.
        options.rpc.rpc_default_timeout = 500;
        let mut cluster = TestCluster::start(options).await;
        let leader = cluster.leader().await;
        let service = cluster.services.swap_remove(leader);
        let events = cluster.events.swap_remove(leader);
        for other in cluster.services.drain(..) {
            other.shutdown().await;
        }
        let error = service.node().propose::<i64>(number(1)).await.unwrap_err();
        assert!(!error.is_rejected(), "the entry may still commit");
        let ProposeError::Unknown { status } = error else { panic!("{error}") };
        assert!(status.is(RaftError::EPERM), "{status}");
        assert_eq!(service.node().status().role, Role::Follower);
        let rejected = service.node().propose::<i64>(number(1)).await.unwrap_err();
        assert!(rejected.is_rejected(), "{rejected}");
        service.shutdown().await;
        let events = events.lock().unwrap().clone();
        let lost = events.iter().position(|what| what == "no leader: ERAFTTIMEDOUT");
        assert!(lost.is_some() && events.last().unwrap() == "shutdown", "{events:?}");
    });
}

#[test]
fn rejections_have_a_reason_and_no_effect() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let leader = cluster.leader().await;
        let node = cluster.services[leader].node().clone();
        let follower = cluster.services[(leader + 1) % 3].node().clone();

        let rejected = follower.propose::<i64>(number(1)).await.unwrap_err();
        let ProposeError::Rejected(reason) = rejected else { panic!() };
        let sentence =
            format!("{} is not the leader; the leader is {} (EPERM)", follower.id(), node.id());
        assert_eq!(reason.to_string(), sentence);
        let Rejection::NotLeader { status, leader: Some(known), .. } = reason else {
            panic!("{reason}")
        };
        assert!(status.is(RaftError::EPERM) && known == *node.id(), "{status}");

        let (sender, mut ends) = mpsc::unbounded_channel();
        let task = Task::new(number(1)).expected_term(Term(999));
        let task = task.done(move |outcome| sender.send(outcome.status().clone()).unwrap());
        node.apply(task).unwrap();
        let status = ends.recv().await.unwrap();
        assert!(status.is(RaftError::EPERM) && status.message().contains("999"), "{status}");

        let huge = vec![0; NodeOptions::default().rpc.max_frame_bytes as usize];
        let rejected = node.apply(Task::new(huge)).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::TooLarge(_)), "{rejected}");
        assert_eq!(node.propose::<i64>(number(7)).await.unwrap(), 7, "nothing was added");
    });
}

#[test]
fn reply_type_mismatch_reports_the_log_id() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let node = cluster.leader_node().await;
        let error = node.propose::<i64>(number(TEXT)).await.unwrap_err();
        let ProposeError::NoReply { at, .. } = error else { panic!("{error}") };
        assert_eq!(at.index, node.status().committed);
        node.propose::<()>(number(TEXT)).await.unwrap();
        assert_eq!(node.propose::<&str>(number(TEXT)).await.unwrap(), "a text");
    });
}

#[test]
fn state_machine_failure_halts_apply_but_not_the_node() {
    for what in [FAIL, PANIC] {
        within(async {
            let mut cluster = TestCluster::start(quick()).await;
            let leader = cluster.leader().await;
            let node = cluster.services[leader].node().clone();
            assert_eq!(node.propose::<i64>(number(5)).await.unwrap(), 5);
            let error = node.propose::<i64>(number(what)).await.unwrap_err();
            let ProposeError::Unknown { status } = error else { panic!("{error}") };
            assert!(status.is(RaftError::ESTATEMACHINE), "{status}");
            let seen = node.watch().until(|status| status.halted.is_some()).await;
            assert!(seen.role.is_active() && seen.error.is_none(), "{seen:?}");
            assert_eq!(seen.halted, Some(Halted::new(LogIndex(3), status)));
            assert_eq!(seen.applied.0, 2, "the failed entry is not applied");
            cluster.services.remove(leader).shutdown().await;
            let events = cluster.events[leader].lock().unwrap().clone();
            let end = ["no leader: EBADNODE", "error: ESTATEMACHINE", "shutdown"];
            assert!(events.ends_with(&end.map(str::to_owned)), "unexpected callbacks: {events:?}");
        });
    }
}

#[test]
fn closure_panic_is_isolated() {
    within(async {
        let cluster = TestCluster::start(quick()).await;
        let node = cluster.leader_node().await;
        node.apply(Task::new(number(1)).done(|_| panic!("of the user"))).unwrap();
        assert_eq!(node.propose::<i64>(number(1)).await.unwrap(), 2);
    });
}

#[test]
fn every_closure_runs_once_under_overload() {
    within(async {
        let mut options = quick();
        options.raft.disruptor_buffer_size = 2;
        let cluster = TestCluster::start(options).await;
        let node = cluster.leader_node().await;
        let runs = Arc::new(AtomicUsize::new(0));
        let mut returned = 0;
        for task in 0..2000 {
            // Lets the node drain the queue now and then.
            if task % 7 == 0 {
                tokio::task::yield_now().await;
            }
            let runs = Arc::clone(&runs);
            let count = move |_| {
                runs.fetch_add(1, Ordering::SeqCst);
            };
            if let Err(rejected) = node.apply(Task::new(number(1)).done(count)) {
                assert!(matches!(rejected.reason, Rejection::Busy(_)), "{rejected}");
                rejected.run_callback();
                returned += 1;
            }
        }
        while node.propose::<i64>(number(0)).await.is_err() {
            tick(1).await;
        }
        assert!(returned > 0 && returned < 1990, "{returned} tasks were returned");
        assert_eq!(runs.load(Ordering::SeqCst), 2000, "{returned} tasks were returned");
    });
}

#[test]
fn blocking_apply_waits_for_capacity() {
    within(async {
        let mut options = quick();
        options.raft.disruptor_buffer_size = 2;
        options.apply_task_mode = ApplyTaskMode::Blocking;
        let cluster = TestCluster::start(options).await;
        let node = cluster.leader_node().await;
        let caller = node.clone();
        let apply_all = move || (0..500).for_each(|_| caller.apply(Task::new(number(1))).unwrap());
        // Virtual time does not advance while a blocking task runs.
        #[allow(clippy::disallowed_methods, reason = "the caller needs a thread of its own")]
        tokio::task::spawn_blocking(apply_all).await.unwrap();
        let proposals: Vec<_> = (0..100).map(|_| node.propose::<i64>(number(1))).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        assert_eq!(node.propose::<i64>(number(0)).await.unwrap(), 600);
    });
}

#[test]
fn proposals_wait_for_capacity_while_progress_is_possible() {
    within(async {
        let mut options = quick();
        options.raft.disruptor_buffer_size = 2;
        options.apply_task_mode = ApplyTaskMode::Blocking;
        let mut cluster = TestCluster::start(options).await;
        let leader = cluster.leader().await;
        let service = cluster.services.swap_remove(leader);
        let propose = || (0..100).map(|_| service.node().propose::<i64>(number(1)));
        // Free capacity wakes all waiters, and most of them must wait again.
        #[allow(clippy::disallowed_methods, reason = "a test has tasks of its own")]
        let tasks: Vec<_> = propose().map(tokio::spawn).collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        let waiting: Vec<_> = propose().collect();
        service.shutdown().await;
        let mut rejected = 0;
        for proposal in waiting {
            rejected += usize::from(proposal.await.is_err_and(|error| error.is_rejected()));
        }
        assert!(rejected > 50, "only {rejected} proposals were rejected");
    });
}

#[test]
#[ignore = "takes some seconds"]
fn busy_callers_starve_no_other_caller() {
    // Callers on other threads compete with the loop thread.
    in_real_time(async {
        let mut options = quick();
        options.raft.max_logs_in_memory_bytes = 1 << 20;
        let service = single_voter(&runtime(), options).await;
        let node = service.node();
        let stop = Arc::new(AtomicBool::new(false));
        let push = |node: Node, stop: Arc<AtomicBool>| {
            move || {
                while !stop.load(Ordering::Relaxed) {
                    node.apply(Task::new(number(1))).unwrap_or_else(RejectedTask::run_callback);
                }
            }
        };
        #[allow(clippy::disallowed_methods, reason = "threads of an application")]
        let callers: Vec<_> =
            (0..2).map(|_| std::thread::spawn(push(node.clone(), Arc::clone(&stop)))).collect();
        // Entries keep committing, so the event loop does more than accept proposals.
        for _ in 0..3 {
            tick(100).await;
            let before = node.status().committed;
            node.watch().until(|status| status.committed > before).await;
        }
        stop.store(true, Ordering::Relaxed);
        callers.into_iter().for_each(|caller| caller.join().unwrap());
    });
}

/// Blocks in `on_apply` until the test releases it.
struct Stuck(mpsc::UnboundedReceiver<()>);

impl StateMachine for Stuck {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        block(self.0.recv());
        entries.for_each(drop);
        Ok(())
    }
}

#[test]
fn busy_state_machine_does_not_accumulate_rejections() {
    within(async {
        let (runtime, network) = (blocking_runtime(), Network::new());
        let (resume, told) = mpsc::unbounded_channel();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let builder = builder.runtime(&runtime).in_memory(&network).options(quick());
        let builder = builder.configure(|options| options.raft.disruptor_buffer_size = 8);
        let service = builder.start(Stuck(told)).await.unwrap();
        let node = service.node();
        node.watch().until(|status| status.role == Role::Leader).await;
        node.apply(Task::new(number(1))).unwrap();
        let ends = Arc::new(AtomicUsize::new(0));
        let mut accepted = 0;
        let refuse = || {
            let ends = Arc::clone(&ends);
            let count = move |_| {
                ends.fetch_add(1, Ordering::SeqCst);
            };
            // A stale term. The rejection is delivered by the FSM worker, which is busy.
            node.apply(Task::new(number(1)).expected_term(Term(999)).done(count))
        };
        while refuse().is_ok() {
            accepted += 1;
            assert!(accepted < 500, "no backpressure was applied");
            tick(1).await;
        }
        // The worker resumes: capacity is freed and every closure runs.
        drop(resume);
        node.watch().until(|status| status.applied == status.committed).await;
        while refuse().is_err() {
            tick(1).await;
        }
        service.shutdown().await;
        assert_eq!(ends.load(Ordering::SeqCst), accepted + 1);
    });
}

#[test]
fn failed_replay_suppresses_on_leader_start() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let (engine, meta) =
            (SharedLogEngine::new(MemoryLogEngine::new()), MemoryMetaStorage::new());
        let start = |machine: Sum| {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory(&network).options(quick());
            builder.log_engine(&engine).meta_storage(meta.clone()).start(machine)
        };
        for term in 1..3 {
            let machine = Sum::default();
            let events = Arc::clone(&machine.events);
            let service = start(machine).await.unwrap();
            if term == 1 {
                service.node().watch().until(|status| status.role == Role::Leader).await;
                service.node().propose::<i64>(number(FAIL)).await.unwrap_err();
            }
            service.node().watch().until(|status| status.halted.is_some()).await;
            service.shutdown().await;
            let events = events.lock().unwrap().clone();
            let led = events.iter().any(|what| what.starts_with("leader of"));
            assert_eq!(led, term == 1, "{events:?}");
            let fell = events.iter().any(|what| what.starts_with("no leader"));
            assert_eq!(fell, led, "leadership starts and stops in pairs: {events:?}");
        }
    });
}

#[test]
fn following_starts_and_stops_in_pairs() {
    within(async {
        let mut cluster = TestCluster::start(quick()).await;
        let leader = cluster.leader().await;
        cluster.services[leader].node().propose::<i64>(number(1)).await.unwrap();
        cluster.services.remove(leader).shutdown().await;
        let events = cluster.events.remove(leader).lock().unwrap().clone();
        assert_eq!(
            events.iter().filter(|what| what.starts_with("leader of")).count(),
            1,
            "{events:?}"
        );
        assert_eq!(events.last().unwrap(), "shutdown");
        let next = cluster.leader().await;
        cluster.services[next].node().propose::<i64>(number(1)).await.unwrap();
        let follower = cluster.events[1 - next].lock().unwrap().clone();
        assert_eq!(
            (follower[0].as_str(), follower[1].as_str(), follower.len()),
            (&*format!("following {}", PEERS[leader]), &*format!("lost {}", PEERS[leader]), 3),
            "{follower:?}"
        );
    });
}

#[test]
fn start_reports_missing_or_duplicate_settings() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let builder = |me: &str| RaftGroupService::builder("test", me).runtime(&runtime);
        let error = builder("a:1").start(Sum::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Missing { call: "data_dir", .. }), "{error}");
        let error = builder("nonsense").in_memory(&network).start(Sum::default()).await;
        assert!(matches!(error, Err(StartError::Parse(_))));
        for port in ["a:0", "a:65536"] {
            let error = builder(port).in_memory(&network).start(Sum::default()).await;
            assert!(error.unwrap_err().to_string().ends_with("port must be between 1 and 65535"));
        }
        let error = builder("0.0.0.0:1").in_memory(&network).start(Sum::default()).await;
        assert!(matches!(error, Err(StartError::Identity { .. })));
        let wrong = builder("a:1").in_memory(&network).configure(|o| o.election_timeout_ms = 0);
        assert!(matches!(wrong.start(Sum::default()).await, Err(StartError::Options(_))));

        let first = builder("a:1").in_memory(&network).start(Sum::default()).await.unwrap();
        let twice = builder("a:1").in_memory(&network).start(Sum::default()).await;
        assert!(matches!(twice, Err(StartError::Duplicate(_))));
        first.shutdown().await;
        let again = builder("a:1").in_memory(&network).start(Sum::default()).await;
        again.expect("the address is free again").shutdown().await;
    });
}

#[test]
fn several_groups_share_an_address_and_nothing_else() {
    within(async { share_addresses(runtime(), &PEERS).await });
}

#[test]
fn groups_on_different_loops_share_an_address() {
    // Each loop is a thread.
    in_real_time(share_addresses(Runtime::builder().loops(2).build().unwrap(), &["a:1"]));
}

async fn share_addresses(runtime: Runtime, peers: &[&str]) {
    let network = Network::new();
    let mut services = Vec::new();
    for group in ["left", "right"] {
        for &me in peers {
            let builder = RaftGroupService::builder(group, me).initial_conf(peers.join(","));
            let builder = builder.runtime(&runtime).in_memory(&network).options(quick());
            services.push(builder.start(Sum::default()).await.unwrap());
        }
    }
    for (group, by) in [("left", 3), ("right", 4)] {
        let nodes = runtime.node_manager().nodes_of(&group.try_into().unwrap());
        assert_eq!(nodes.len(), peers.len());
        let found = nodes[0].watch().until(|status| status.leader.is_some()).await;
        let leader = nodes.iter().find(|node| Some(node.id()) == found.leader.as_ref());
        let leader = leader.expect("the leader is a member");
        leader.watch().until(|status| status.role == Role::Leader).await;
        assert_eq!(leader.propose::<i64>(number(by)).await.unwrap(), by, "{group}");
    }
    // One group leaves, the other keeps the port.
    for left in services.drain(..peers.len()) {
        left.shutdown().await;
    }
    let right = runtime.node_manager().all();
    assert_eq!(right.len(), peers.len());
    let leader = right.iter().find(|node| node.is_leader()).expect("undisturbed");
    assert_eq!(leader.propose::<i64>(number(1)).await.unwrap(), 5);
    runtime.shutdown().await;
    assert!(runtime.node_manager().all().is_empty());
}

#[test]
fn shutdown_rejects_requests_and_wakes_all_waiters() {
    within(async {
        let mut cluster = TestCluster::start(quick()).await;
        let leader = cluster.leader().await;
        let node = cluster.services[leader].node().clone();
        let open = node.propose::<i64>(number(1));
        let service = cluster.services.remove(leader);
        let (other, third) = (node.clone(), node.clone());
        tokio::join!(service.shutdown(), other.shutdown(), third.shutdown());
        assert!(open.await.is_ok_and(|total| total == 1) || node.status().role == Role::Shutdown);
        let rejected = node.apply(Task::new(number(1))).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::ShuttingDown(_)), "{rejected}");
        let rejected = node.propose::<i64>(number(1)).await.unwrap_err();
        assert!(rejected.is_rejected(), "{rejected}");
        cluster.runtime.shutdown().await;
    });
}

/// Blocks in its first batch until released, and counts applied entries.
struct Gated {
    reached: mpsc::UnboundedSender<()>,
    resume: mpsc::UnboundedReceiver<()>,
    applied: Arc<AtomicUsize>,
}

impl StateMachine for Gated {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        if self.reached.send(()).is_ok() {
            block(self.resume.recv());
        }
        self.applied.fetch_add(entries.count(), Ordering::SeqCst);
        Ok(())
    }
}

#[test]
fn shutdown_does_not_wait_for_log_replay() {
    const TASKS: u64 = 5000;
    within(async {
        let (runtime, network) = (blocking_runtime(), Network::new());
        let (engine, meta) =
            (SharedLogEngine::new(MemoryLogEngine::new()), MemoryMetaStorage::new());
        let builder = || {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory(&network).options(quick());
            builder.log_engine(&engine).meta_storage(meta.clone())
        };
        let service = builder().start(Sum::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await;
        let propose = |_| service.node().propose::<i64>(number(1));
        let proposals: Vec<_> = (0..TASKS).map(propose).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        service.shutdown().await;

        let ((reached, mut is_there), (go, resume)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let applied = Arc::new(AtomicUsize::new(0));
        let machine = Gated { reached, resume, applied: Arc::clone(&applied) };
        let service = builder().start(machine).await.unwrap();
        is_there.recv().await.unwrap();
        drop(is_there);
        let node = service.node().clone();
        let release = async {
            node.watch().until(|status| status.role == Role::Shutting).await;
            go.send(()).unwrap();
        };
        tokio::join!(service.shutdown(), release);
        let applied = applied.load(Ordering::SeqCst);
        assert!(applied > 0 && applied < TASKS as usize, "{applied}");
    });
}
