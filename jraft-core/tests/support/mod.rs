//! Test support. The unit tests also include this module.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]
#![allow(dead_code, reason = "not every test binary uses every helper")]

pub(crate) mod cluster;
pub(crate) mod counter;
pub(crate) mod disk;
#[cfg(feature = "wal")]
pub(crate) mod follower;
mod harness;
mod lockstep;
pub(crate) mod recorder;
pub(crate) mod remote_snapshot;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use jraft_core::memory::Network;
use jraft_core::rpc::{Access, Replier, UserProcessor, UserRequest};
use jraft_core::status::LeaderChange;
use jraft_core::{
    ApplyError, Entries, Node, NodeOptions, RaftGroupService, Runtime, RuntimeBuilder,
    StateMachine, Status, Term,
};

pub(crate) use cluster::Cluster;
#[allow(unused_imports, reason = "the helpers in use depend on the features")]
pub(crate) use harness::{
    TEST_TIMEOUT, blocking_runtime, blocking_runtime_with_log, in_memory_runtime, in_real_time,
    in_virtual_time, network, runtime, runtime_builder, runtime_options, runtime_with_log,
    runtime_with_rpc, sleep_ms, wait_until,
};
#[allow(unused_imports, reason = "not every test binary uses every helper")]
pub(crate) use jraft_test_support::{ports, transport};
#[allow(unused_imports, reason = "not every test binary uses every helper")]
pub(crate) use lockstep::block;

/// A state machine that sums the proposed numbers, and records its other callbacks in `events`.
#[derive(Clone, Default)]
pub(crate) struct Sum {
    pub(crate) total: i64,
    pub(crate) events: Arc<Mutex<Vec<String>>>,
}

impl Sum {
    fn record(&self, event: impl Into<String>) {
        self.events.lock().unwrap().push(event.into());
    }
}

/// The payload that makes [`Sum`] panic.
pub(crate) const PANIC: i64 = -1;
/// The payload that makes [`Sum`] return an error.
pub(crate) const FAIL: i64 = -2;
/// The payload that makes [`Sum`] reply with a string instead of a number.
pub(crate) const TEXT: i64 = -3;

impl StateMachine for Sum {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let amount = i64::from_be_bytes(entry.data()[..].try_into()?);
            match amount {
                PANIC => panic!("injected panic"),
                FAIL => return Err(ApplyError::new("injected failure")),
                TEXT => entry.reply("a text"),
                _ => {
                    self.total += amount;
                    entry.reply(self.total);
                }
            }
        }
        Ok(())
    }

    fn on_leader_start(&mut self, term: Term) {
        self.record(format!("leader of {term}, total {}", self.total));
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        self.record(format!("stopped leading: {}", reason.error()));
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        self.record(format!("following {}", change.leader));
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        self.record(format!("stopped following {}", change.leader));
    }

    fn on_error(&mut self, reason: &Status) {
        self.record(format!("error: {}", reason.error()));
    }

    fn on_shutdown(&mut self) {
        self.record("shutdown");
    }
}

/// A placeholder processor for tests that send it no request. It never responds.
pub(crate) struct UnusedProcessor;

impl UserProcessor for UnusedProcessor {
    fn request_name(&self) -> &str {
        "unused"
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, _: UserRequest, _: Replier) {}
}

#[cfg(feature = "wal")]
pub(crate) fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (path, target) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            std::fs::copy(path, target).unwrap();
        }
    }
}

pub(crate) fn encode_number(value: i64) -> Vec<u8> {
    value.to_be_bytes().to_vec()
}

pub(crate) const PEERS: [&str; 3] = ["a:1", "b:1", "c:1"];

/// Transfers leadership to member `i`. `node` returns the node for an index into [`PEERS`].
pub(crate) async fn make_leader<'a>(i: usize, node: impl Fn(usize) -> &'a Node) {
    let leader = node(i).wait_for_leader(TEST_TIMEOUT).await.unwrap();
    let leader = PEERS.iter().position(|peer| *peer == leader.to_string()).unwrap();
    node(leader).transfer_leadership(Some(node(i).id().clone()), TEST_TIMEOUT).await.unwrap();
    wait_until(|| node(i).is_leader()).await;
}

/// Returns options with a short election delay.
pub(crate) fn test_options() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.election_timeout_ms = 2000;
    options.raft.max_election_delay_ms = 200;
    options
}

/// Starts a group with one voter and waits until it is leader. Unlike a larger group, it cannot
/// lose its leader when the test machine is overloaded.
pub(crate) async fn start_single_voter(
    runtime: &Runtime,
    options: NodeOptions,
) -> RaftGroupService {
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(runtime);
    let builder = builder.in_memory().options(options);
    let service = builder.start(Sum::default()).await.unwrap();
    service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
    service
}

impl Cluster<Sum> {
    /// Starts three nodes.
    pub(crate) async fn summing(options: NodeOptions) -> Self {
        let mut cluster = Self::new();
        cluster.options = options;
        cluster.start(&cluster::ALL).await;
        cluster
    }
}

/// Polls a future once with a no-op waker.
pub(crate) fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Returns the details of the faults of one kind that `node` reports, one per line.
pub(crate) fn faults(node: &Node, kind: jraft_core::status::ProblemKind) -> String {
    node.report().faults_of(kind).map(|fault| format!("{fault}\n")).collect()
}
