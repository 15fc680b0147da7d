//! Guarantees of the public API on in-memory nodes: outcomes, ordering, rejections and failures.
//!
//! Most tests use the state machine `Sum`, which adds each proposed number to a total and replies
//! with that total. It logs all other callbacks, such as `on_leader_start`, in `events`. The option
//! `disruptor_buffer_size` (SOFAJRaft's name) is the capacity of a node's proposal queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::support::{
    Cluster, FAIL, PANIC, PEERS, Sum, TEXT, block, blocking_runtime, encode_number, in_real_time,
    in_virtual_time, network, runtime, sleep_ms, start_single_voter, test_options,
};
use jraft_core::memory::MemoryLogEngine;
use jraft_core::option::ApplyTaskMode;
use jraft_core::status::{Halted, Role};
use jraft_core::storage::SharedLogEngine;
use jraft_core::task::{Outcome, RejectedTask, Task};
use jraft_core::{
    ApplyError, Entries, Error, LogIndex, Node, NodeOptions, RaftError, RaftGroupService,
    Rejection, Runtime, StartError, StateMachine, Term,
};
use tokio::sync::mpsc;

#[test]
fn proposals_and_tasks_keep_submission_order() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let node = cluster.leader_node().await;
        let (sender, mut completions) = mpsc::unbounded_channel();
        let mut proposals = Vec::new();
        for round in 0..50 {
            proposals.push(node.propose::<i64>(encode_number(1)));
            let sender = sender.clone();
            let task = Task::new(encode_number(1)).done(move |outcome| {
                let Outcome::Committed(mut committed) = outcome else { panic!("{outcome:?}") };
                sender.send((round, committed.reply.take::<i64>())).unwrap();
            });
            node.apply(task).unwrap();
        }
        for (round, proposal) in (0..).zip(proposals) {
            assert_eq!(proposal.await.unwrap(), 2 * round + 1);
            assert_eq!(completions.recv().await.unwrap(), (round, Some(2 * round + 2)));
        }
    });
}

#[test]
fn proposal_is_counted_only_by_node_that_accepted_it() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let leader = cluster.leader_node().await;
        leader.propose::<i64>(encode_number(1)).await.unwrap();
        for node in cluster.nodes() {
            assert_eq!(node.metrics().proposals.committed, u64::from(node.id() == leader.id()));
        }
    });
}

#[test]
fn partially_committed_batch_completes_incrementally() {
    in_virtual_time(async {
        let mut options = test_options();
        options.raft.max_entries_size = 1;
        let cluster = Cluster::summing(options).await;
        let node = cluster.leader_node().await;
        // These proposals are accepted as one batch, but replicated one entry at a time, because
        // `max_entries_size` limits the number of entries per AppendEntries request.
        let proposals: Vec<_> = (0..200).map(|_| node.propose::<i64>(encode_number(1))).collect();
        for (total, proposal) in (1..).zip(proposals) {
            assert_eq!(proposal.await.unwrap(), total);
        }
    });
}

#[test]
fn quorum_loss_leaves_outcome_unknown() {
    in_virtual_time(async {
        let mut options = test_options();
        // Bounds how long the node waits for a task's outcome after losing leadership.
        options.request_timeout_ms = 500;
        let mut cluster = Cluster::summing(options).await;
        let leader = cluster.leader().await;
        let service = cluster.take(leader);
        let events = cluster.machine(leader).events.clone();
        for other in [1, 2].map(|offset| cluster.take((leader + offset) % 3)) {
            other.shutdown().await.unwrap();
        }
        let error = service.node().propose::<i64>(encode_number(1)).await.unwrap_err();
        assert!(
            !error.is_rejected(),
            "the outcome must be unknown, because the entry may still commit"
        );
        let Error::Unknown(status) = error else { panic!("{error}") };
        assert!(status.is(RaftError::EPERM), "{status}");
        assert_eq!(service.node().status().role, Role::Follower);
        let error = service.node().propose::<i64>(encode_number(1)).await.unwrap_err();
        assert!(error.is_rejected(), "{error}");
        service.shutdown().await.unwrap();
        let events = events.lock().unwrap().clone();
        let step_down = events.iter().position(|event| event == "stopped leading: ERAFTTIMEDOUT");
        assert!(step_down.is_some() && events.last().unwrap() == "shutdown", "{events:?}");
    });
}

#[test]
fn rejections_have_reason_and_no_effect() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let leader = cluster.leader().await;
        let node = cluster.node(leader).clone();
        let follower = cluster.node((leader + 1) % 3).clone();

        let error = follower.propose::<i64>(encode_number(1)).await.unwrap_err();
        let Error::Rejected(reason) = error else { panic!() };
        let expected = format!("{} is not the leader; the leader is {}", follower.id(), node.id());
        assert_eq!(reason.to_string(), expected);
        let Rejection::NotLeader { status, leader: Some(known_leader), .. } = reason else {
            panic!("{reason}")
        };
        assert!(status.is(RaftError::EPERM) && known_leader == *node.id(), "{status}");

        let (sender, mut completions) = mpsc::unbounded_channel();
        let task = Task::new(encode_number(1)).expected_term(Term(999));
        let task = task.done(move |outcome| sender.send(outcome.status().clone()).unwrap());
        node.apply(task).unwrap();
        let status = completions.recv().await.unwrap();
        assert!(status.is(RaftError::EPERM) && status.message().contains("999"), "{status}");

        let oversized = vec![0; NodeOptions::default().runtime.frame_limit()];
        let rejected = node.apply(Task::new(oversized)).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::TooLarge(_)), "{rejected}");
        assert_eq!(
            node.propose::<i64>(encode_number(7)).await.unwrap(),
            7,
            "rejected tasks must not change the total"
        );
    });
}

#[test]
fn reply_type_mismatch_reports_log_id() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let node = cluster.leader_node().await;
        let error = node.propose::<i64>(encode_number(TEXT)).await.unwrap_err();
        // The state machine replies to the command `TEXT` with a string, not the requested `i64`.
        let Error::ReplyUnavailable { index, .. } = error else { panic!("{error}") };
        assert_eq!(index, node.status().committed);
        node.propose::<()>(encode_number(TEXT)).await.unwrap();
        assert_eq!(node.propose::<&str>(encode_number(TEXT)).await.unwrap(), "a text");
    });
}

#[test]
fn state_machine_failure_halts_applying_but_node_stays_active() {
    // These commands make the state machine return an error and panic, respectively.
    for command in [FAIL, PANIC] {
        in_virtual_time(async {
            let mut cluster = Cluster::summing(test_options()).await;
            let leader = cluster.leader().await;
            let node = cluster.node(leader).clone();
            assert_eq!(node.propose::<i64>(encode_number(5)).await.unwrap(), 5);
            let error = node.propose::<i64>(encode_number(command)).await.unwrap_err();
            let Error::Unknown(status) = error else { panic!("{error}") };
            assert!(status.is(RaftError::ESTATEMACHINE), "{status}");
            let node_status = node.watch().until(|status| status.halted.is_some()).await.unwrap();
            assert!(node_status.role.is_active() && node_status.error.is_none(), "{node_status:?}");
            assert_eq!(node_status.halted, Some(Halted::new(LogIndex(3), status)));
            assert_eq!(node_status.applied.0, 2, "the failed entry must not count as applied");
            cluster.stop(leader).await;
            let events = cluster.machine(leader).events.lock().unwrap().clone();
            let last_events = ["stopped leading: EBADNODE", "error: ESTATEMACHINE", "shutdown"];
            assert!(
                events.ends_with(&last_events.map(str::to_owned)),
                "unexpected callbacks: {events:?}"
            );
        });
    }
}

#[test]
fn callback_panic_is_isolated() {
    in_virtual_time(async {
        let cluster = Cluster::summing(test_options()).await;
        let node = cluster.leader_node().await;
        node.apply(Task::new(encode_number(1)).done(|_| panic!("injected panic"))).unwrap();
        assert_eq!(node.propose::<i64>(encode_number(1)).await.unwrap(), 2);
    });
}

// SOFAJRaft: NodeTest.testNodeTaskOverload
#[test]
fn every_callback_runs_once_under_overload() {
    in_virtual_time(async {
        let mut options = test_options();
        options.raft.disruptor_buffer_size = 2;
        let cluster = Cluster::summing(options).await;
        let node = cluster.leader_node().await;
        let runs = Arc::new(AtomicUsize::new(0));
        let mut rejected_count = 0;
        for task in 0..2000 {
            // Yield now and then, so that the node can drain its queue and accept more tasks.
            if task % 7 == 0 {
                tokio::task::yield_now().await;
            }
            let runs = Arc::clone(&runs);
            let count = move |_| {
                runs.fetch_add(1, Ordering::SeqCst);
            };
            if let Err(rejected) = node.apply(Task::new(encode_number(1)).done(count)) {
                assert!(matches!(rejected.reason, Rejection::Busy(_)), "{rejected}");
                rejected.run_callback();
                rejected_count += 1;
            }
        }
        while node.propose::<i64>(encode_number(0)).await.is_err() {
            sleep_ms(1).await;
        }
        assert!(
            rejected_count > 0 && rejected_count < 1990,
            "{rejected_count} tasks were rejected"
        );
        assert_eq!(runs.load(Ordering::SeqCst), 2000, "{rejected_count} tasks were rejected");
    });
}

#[test]
fn blocking_apply_waits_for_capacity() {
    in_virtual_time(async {
        let mut options = test_options();
        options.raft.disruptor_buffer_size = 2;
        options.apply_task_mode = ApplyTaskMode::Blocking;
        let cluster = Cluster::summing(options).await;
        let node = cluster.leader_node().await;
        let caller = node.clone();
        let apply_all =
            move || (0..500).for_each(|_| caller.apply(Task::new(encode_number(1))).unwrap());
        // Virtual time does not advance while a blocking task runs, so no timeout can expire here.
        #[allow(clippy::disallowed_methods, reason = "the caller needs a thread of its own")]
        tokio::task::spawn_blocking(apply_all).await.unwrap();
        let proposals: Vec<_> = (0..100).map(|_| node.propose::<i64>(encode_number(1))).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        assert_eq!(node.propose::<i64>(encode_number(0)).await.unwrap(), 600);
    });
}

#[test]
fn proposals_wait_for_capacity_while_progress_is_possible() {
    in_virtual_time(async {
        let mut options = test_options();
        options.raft.disruptor_buffer_size = 2;
        options.apply_task_mode = ApplyTaskMode::Blocking;
        let mut cluster = Cluster::summing(options).await;
        let leader = cluster.leader().await;
        let service = cluster.take(leader);
        let propose = || (0..100).map(|_| service.node().propose::<i64>(encode_number(1)));
        // When capacity becomes available, all waiting proposals wake up, and most must wait again.
        #[allow(clippy::disallowed_methods, reason = "the test spawns its own tasks")]
        let tasks: Vec<_> = propose().map(tokio::spawn).collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        let waiting: Vec<_> = propose().collect();
        service.shutdown().await.unwrap();
        let mut rejected_count = 0;
        for proposal in waiting {
            rejected_count += usize::from(proposal.await.is_err_and(|error| error.is_rejected()));
        }
        assert!(rejected_count > 50, "only {rejected_count} proposals were rejected");
    });
}

#[test]
#[ignore = "takes several seconds"]
fn busy_callers_do_not_starve_event_loop() {
    // Uses real time, so that callers on other threads compete with the event loop thread.
    in_real_time(async {
        let mut options = test_options();
        options.raft.max_logs_in_memory_bytes = 1 << 20;
        let service = start_single_voter(&crate::support::in_memory_runtime(), options).await;
        let node = service.node();
        let stop = Arc::new(AtomicBool::new(false));
        let load_loop = |node: Node, stop: Arc<AtomicBool>| {
            move || {
                while !stop.load(Ordering::Relaxed) {
                    node.apply(Task::new(encode_number(1)))
                        .unwrap_or_else(RejectedTask::run_callback);
                }
            }
        };
        #[allow(clippy::disallowed_methods, reason = "simulates the threads of an application")]
        let callers: Vec<_> = (0..2)
            .map(|_| std::thread::spawn(load_loop(node.clone(), Arc::clone(&stop))))
            .collect();
        // The commit index must keep advancing, which shows that the callers do not monopolize the
        // event loop.
        for _ in 0..3 {
            sleep_ms(100).await;
            let committed = node.status().committed;
            node.watch().until(|status| status.committed > committed).await.unwrap();
        }
        stop.store(true, Ordering::Relaxed);
        callers.into_iter().for_each(|caller| caller.join().unwrap());
    });
}

/// Blocks in `on_apply` until the test releases it.
struct BlockedMachine(mpsc::UnboundedReceiver<()>);

impl StateMachine for BlockedMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        block(self.0.recv());
        entries.for_each(drop);
        Ok(())
    }
}

#[test]
fn busy_state_machine_does_not_accumulate_rejections() {
    in_virtual_time(async {
        let runtime = blocking_runtime();
        let (resume, resume_rx) = mpsc::unbounded_channel();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
        let builder = builder.runtime(&runtime).in_memory().options(test_options());
        let builder = builder.configure(|options| options.raft.disruptor_buffer_size = 8);
        let service = builder.start(BlockedMachine(resume_rx)).await.unwrap();
        let node = service.node();
        node.watch().until(|status| status.role == Role::Leader).await.unwrap();
        node.apply(Task::new(encode_number(1))).unwrap();
        let completions = Arc::new(AtomicUsize::new(0));
        let mut accepted = 0;
        let apply_stale_task = || {
            let completions = Arc::clone(&completions);
            let count = move |_| {
                completions.fetch_add(1, Ordering::SeqCst);
            };
            // The node accepts the task into its queue, and then rejects it because of the wrong
            // term. The rejection is delivered by the state machine (FSM) worker. That worker is
            // blocked, so the task keeps using queue capacity.
            node.apply(Task::new(encode_number(1)).expected_term(Term(999)).done(count))
        };
        while apply_stale_task().is_ok() {
            accepted += 1;
            assert!(accepted < 500, "the node must apply backpressure");
            sleep_ms(1).await;
        }
        // Unblock the FSM worker. Capacity must become available, and every callback must run.
        drop(resume);
        node.watch().until(|status| status.applied == status.committed).await.unwrap();
        while apply_stale_task().is_err() {
            sleep_ms(1).await;
        }
        service.shutdown().await.unwrap();
        assert_eq!(completions.load(Ordering::SeqCst), accepted + 1);
    });
}

#[test]
fn failed_replay_suppresses_on_leader_start() {
    in_virtual_time(async {
        let runtime = runtime();
        let engine = SharedLogEngine::new(MemoryLogEngine::new());
        let start = |machine: Sum| {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            builder.log_engine(&engine).start(machine)
        };
        for term in 1..3 {
            let machine = Sum::default();
            let events = Arc::clone(&machine.events);
            let service = start(machine).await.unwrap();
            if term == 1 {
                service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
                service.node().propose::<i64>(encode_number(FAIL)).await.unwrap_err();
            }
            service.node().watch().until(|status| status.halted.is_some()).await.unwrap();
            service.shutdown().await.unwrap();
            let events = events.lock().unwrap().clone();
            let has_started = events.iter().any(|event| event.starts_with("leader of"));
            assert_eq!(has_started, term == 1, "{events:?}");
            let has_stopped = events.iter().any(|event| event.starts_with("stopped leading"));
            assert_eq!(
                has_stopped, has_started,
                "`on_leader_start` and `on_leader_stop` must be called in pairs: {events:?}"
            );
        }
    });
}

#[test]
fn start_and_stop_following_callbacks_are_paired() {
    in_virtual_time(async {
        let mut cluster = Cluster::summing(test_options()).await;
        let leader = cluster.leader().await;
        cluster.node(leader).propose::<i64>(encode_number(1)).await.unwrap();
        cluster.stop(leader).await;
        let events = cluster.machine(leader).events.lock().unwrap().clone();
        assert_eq!(
            events.iter().filter(|event| event.starts_with("leader of")).count(),
            1,
            "{events:?}"
        );
        assert_eq!(events.last().unwrap(), "shutdown");
        let new_leader = cluster.leader().await;
        cluster.node(new_leader).propose::<i64>(encode_number(1)).await.unwrap();
        let follower_events =
            cluster.machine(3 - leader - new_leader).events.lock().unwrap().clone();
        assert_eq!(
            (follower_events[0].as_str(), follower_events[1].as_str(), follower_events.len()),
            (
                &*format!("following {}", PEERS[leader]),
                &*format!("stopped following {}", PEERS[leader]),
                3
            ),
            "{follower_events:?}"
        );
    });
}

#[test]
fn start_reports_missing_or_duplicate_settings() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = |address: &str| RaftGroupService::builder("test", address).runtime(&runtime);
        let error = builder("a:1").start(Sum::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Missing { call: "data_dir", .. }), "{error}");
        let error = builder("nonsense").in_memory().start(Sum::default()).await;
        assert!(matches!(error, Err(StartError::Parse(_))));
        for port in ["a:0", "a:65536"] {
            let error = builder(port).in_memory().start(Sum::default()).await;
            assert!(error.unwrap_err().to_string().ends_with("port must be between 1 and 65535"));
        }
        let error = builder("0.0.0.0:1").in_memory().start(Sum::default()).await;
        assert!(matches!(error, Err(StartError::Identity { .. })));
        let invalid_builder =
            builder("a:1").in_memory().configure(|options| options.election_timeout_ms = 0);
        assert!(matches!(invalid_builder.start(Sum::default()).await, Err(StartError::Options(_))));

        let first = builder("a:1").in_memory().start(Sum::default()).await.unwrap();
        let duplicate = builder("a:1").in_memory().start(Sum::default()).await;
        assert!(matches!(duplicate, Err(StartError::Duplicate(_))));
        first.shutdown().await.unwrap();
        let restarted = builder("a:1").in_memory().start(Sum::default()).await;
        restarted.expect("shutdown must release the address").shutdown().await.unwrap();
    });
}

#[test]
fn groups_on_one_address_are_independent() {
    in_virtual_time(async { share_addresses(runtime(), &PEERS).await });
}

#[test]
fn groups_on_different_loops_share_address() {
    // Uses real time, because each event loop is a thread.
    in_real_time(share_addresses(
        Runtime::builder().in_memory(&network()).loops(2).build().unwrap(),
        &["a:1"],
    ));
}

async fn share_addresses(runtime: Runtime, peers: &[&str]) {
    let mut services = Vec::new();
    for group in ["left", "right"] {
        for &address in peers {
            let builder = RaftGroupService::builder(group, address).initial_conf(peers.join(","));
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            services.push(builder.start(Sum::default()).await.unwrap());
        }
    }
    for (group, amount) in [("left", 3), ("right", 4)] {
        let nodes = runtime.nodes_of(&group.try_into().unwrap());
        assert_eq!(nodes.len(), peers.len());
        let status = nodes[0].watch().until(|status| status.leader.is_some()).await.unwrap();
        let leader = nodes.iter().find(|node| Some(node.id()) == status.leader.as_ref());
        let leader = leader.expect("the leader must be a member");
        leader.watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(leader.propose::<i64>(encode_number(amount)).await.unwrap(), amount, "{group}");
    }
    // One group shuts down, and the other continues to use the port.
    for service in services.drain(..peers.len()) {
        service.shutdown().await.unwrap();
    }
    let remaining_nodes = runtime.nodes();
    assert_eq!(remaining_nodes.len(), peers.len());
    let leader = remaining_nodes
        .iter()
        .find(|node| node.is_leader())
        .expect("the remaining group must keep its leader");
    assert_eq!(leader.propose::<i64>(encode_number(1)).await.unwrap(), 5);
    runtime.shutdown().await.unwrap();
    assert!(runtime.nodes().is_empty());
}

#[test]
fn shutdown_rejects_requests_and_wakes_all_waiters() {
    in_virtual_time(async {
        let mut cluster = Cluster::summing(test_options()).await;
        let leader = cluster.leader().await;
        let node = cluster.node(leader).clone();
        let pending_proposal = node.propose::<i64>(encode_number(1));
        let service = cluster.take(leader);
        let (second_handle, third_handle) = (node.clone(), node.clone());
        tokio::try_join!(service.shutdown(), second_handle.shutdown(), third_handle.shutdown())
            .unwrap();
        // The proposal must complete, although it may fail because of the shutdown.
        assert!(matches!(pending_proposal.await, Ok(1) | Err(_)));
        assert_eq!(node.status().role, Role::Shutdown);
        let rejected = node.apply(Task::new(encode_number(1))).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::ShuttingDown(_)), "{rejected}");
        let error = node.propose::<i64>(encode_number(1)).await.unwrap_err();
        assert!(error.is_rejected(), "{error}");
        cluster.runtime.shutdown().await.unwrap();
    });
}

/// Blocks in its first batch until released, and counts applied entries.
struct PausedMachine {
    paused_tx: mpsc::UnboundedSender<()>,
    resume: mpsc::UnboundedReceiver<()>,
    applied: Arc<AtomicUsize>,
}

impl StateMachine for PausedMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        if self.paused_tx.send(()).is_ok() {
            block(self.resume.recv());
        }
        self.applied.fetch_add(entries.count(), Ordering::SeqCst);
        Ok(())
    }
}

#[test]
fn shutdown_does_not_wait_for_log_replay() {
    const TASKS: u64 = 5000;
    in_virtual_time(async {
        let runtime = blocking_runtime();
        let engine = SharedLogEngine::new(MemoryLogEngine::new());
        let builder = || {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            builder.log_engine(&engine)
        };
        let service = builder().start(Sum::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        let propose = |_| service.node().propose::<i64>(encode_number(1));
        let proposals: Vec<_> = (0..TASKS).map(propose).collect();
        for proposal in proposals {
            proposal.await.unwrap();
        }
        service.shutdown().await.unwrap();

        let ((paused_tx, mut paused_rx), (resume_tx, resume)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let applied = Arc::new(AtomicUsize::new(0));
        let machine = PausedMachine { paused_tx, resume, applied: Arc::clone(&applied) };
        let service = builder().start(machine).await.unwrap();
        paused_rx.recv().await.unwrap();
        drop(paused_rx);
        let node = service.node().clone();
        let release = async {
            node.watch().until(|status| status.role == Role::ShuttingDown).await.unwrap();
            resume_tx.send(()).unwrap();
        };
        tokio::join!(service.shutdown(), release).0.unwrap();
        let applied = applied.load(Ordering::SeqCst);
        assert!(applied > 0 && applied < TASKS as usize, "{applied}");
    });
}
