//! Start and shutdown of a single-node group, concurrent with other calls. `explore` runs each test
//! under many thread schedules.

use std::sync::Arc;

use jraft_consensus::Role;
use jraft_spi::message::{RaftRequest, RequestVoteRequest};
use jraft_spi::rpc::Replier;
use jraft_spi::{LogId, NodeOptions, Term};
use shuttle::future::block_on;

use super::{id, unreachable_client};
use crate::memory::MemoryLogEngine;
use crate::node::{EventLoop, LimitSettings, Node, NodeImpl, NodeParts, ProcessLimits};
use crate::state_machine::{ApplyError, Entries, PlainHost, StateMachine};
use crate::sync::tests::support::{Call, SharedCounter, env, explore, run_concurrently};
use crate::tasks::Task;
use crate::worker::log::LogThread;
use crate::worker::log::reader::{self, ReadThread};

struct Machine {
    shutdowns: SharedCounter,
}

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_shutdown(&mut self) {
        self.shutdowns.add(1);
    }
}

/// A node that is opened but not yet started, and its workers.
struct Fixture {
    node: Node,
    log: Arc<LogThread>,
    read_thread: Arc<ReadThread>,
    shutdowns: SharedCounter,
    /// The number of tasks that `Node::apply` accepted.
    accepted: SharedCounter,
    /// The number of task callbacks that ran.
    completed: SharedCounter,
}

/// The methods `start`, `shutdown`, `apply`, `propose` and `request_vote` do not call the node.
/// Each returns a closure that makes the call, for a test thread to run.
impl Fixture {
    fn open() -> Self {
        let (env, _clock) = env();
        let log = LogThread::start(&env, "test", Box::new(MemoryLogEngine::new()), ());
        let read_thread = reader::start(&env, "test", /* log_worker */ None);
        let shutdowns = SharedCounter::default();
        let parts = NodeParts {
            restored_export: None,
            app_version: 1,
            extract_command: None,
            id: id(),
            options: NodeOptions::default(),
            initial_conf: "a:1".parse().unwrap(),
            seeds: None,
            is_bootstrap_requested: false,
            event_loop: EventLoop::new(env.clone(), ProcessLimits::new(LimitSettings::default())),
            env,
            client: unreachable_client(),
            log: Arc::clone(&log),
            reader: Arc::clone(&read_thread),
            file_reader: Arc::clone(&read_thread),
            machine: PlainHost::boxed(Machine { shutdowns: shutdowns.clone() }),
            snapshots: None,
            are_snapshots_volatile: false,
            files: Arc::default(),
        };
        let node = Node::new(block_on(NodeImpl::open(parts)).unwrap());
        Self {
            node,
            log,
            read_thread,
            shutdowns,
            accepted: SharedCounter::default(),
            completed: SharedCounter::default(),
        }
    }

    fn start(&self) -> Call {
        let node = self.node.clone();
        Box::new(move || block_on(node.inner().start()))
    }

    fn shutdown(&self) -> Call {
        let node = self.node.clone();
        Box::new(move || {
            block_on(node.shutdown()).unwrap();
            assert_eq!(node.status().role, Role::Shutdown);
        })
    }

    fn apply(&self) -> Call {
        let (node, completed) = (self.node.clone(), self.completed.clone());
        let accepted = self.accepted.clone();
        Box::new(move || {
            let task = Task::new("x").done(move |_| completed.add(1));
            match node.apply(task) {
                Ok(()) => accepted.add(1),
                // The callback of a task that `apply` rejects does not run.
                Err(rejected) => drop(rejected),
            }
        })
    }

    fn propose(&self) -> Call {
        let node = self.node.clone();
        Box::new(move || drop(block_on(node.propose::<()>("y"))))
    }

    /// Sends a RequestVote with a higher term, which the node must persist before it responds.
    fn request_vote(&self) -> Call {
        let node = self.node.clone();
        let request = RequestVoteRequest {
            group: id().group,
            server: "b:1".parse().unwrap(),
            peer: id().peer,
            term: Term(9),
            last_log: LogId::default(),
            pre_vote: false,
            needs_all_votes: true,
            initial_conf: None,
            voter_incarnation: None,
            history_id: Default::default(),
        };
        Box::new(move || {
            let (reply, response) = Replier::channel();
            node.handle(RaftRequest::RequestVote(request), reply);
            drop(block_on(response));
        })
    }

    /// Checks the final state after all threads, including a shutdown, have finished.
    fn assert_shut_down(self) {
        assert_eq!(self.node.status().role, Role::Shutdown);
        assert_eq!(self.shutdowns.get(), 1);
        assert_eq!(
            self.completed.get(),
            self.accepted.get(),
            "each accepted task must complete exactly once"
        );
        assert!(self.node.apply(Task::new("late")).is_err());
        self.read_thread.close();
        self.log.thread.close();
        block_on(self.log.thread.wait_stopped());
    }
}

#[test]
fn concurrent_shutdowns_all_wait_for_completion() {
    explore(/* schedules */ 300, || {
        let fixture = Fixture::open();
        let start = fixture.start();
        start();
        run_concurrently([
            fixture.apply(),
            fixture.propose(),
            fixture.request_vote(),
            fixture.shutdown(),
            fixture.apply(),
            fixture.shutdown(),
        ]);
        fixture.assert_shut_down();
    });
}

#[test]
fn shutdown_during_start_leaves_node_down() {
    explore(/* schedules */ 300, || {
        let fixture = Fixture::open();
        run_concurrently([fixture.start(), fixture.shutdown(), fixture.apply(), fixture.propose()]);
        fixture.assert_shut_down();
    });
}

#[test]
fn shutdown_before_start_completes_accepted_tasks() {
    explore(/* schedules */ 300, || {
        let fixture = Fixture::open();
        run_concurrently([
            fixture.apply(),
            fixture.shutdown(),
            fixture.propose(),
            fixture.shutdown(),
        ]);
        fixture.assert_shut_down();
    });
}
