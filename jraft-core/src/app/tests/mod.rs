//! Tests of `App` groups in one process: rejections, replies and reentrant calls.

mod divergence;
mod errors;
mod hooks;
mod values;
mod waiters;

use std::future::{Future, poll_fn};
use std::task::Poll;

use jraft_spi::{PeerId, RaftError, Status};
use parking_lot::Mutex;
use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::oneshot;

use super::codec::MAX_DEPTH;
use super::{App, AppHandle};
use crate::command::tests::send_forward_request;
use crate::error::Error;
use crate::node::Node;
use crate::service::{RaftGroupBuilder, RaftGroupService, Runtime, block_on};
use crate::support::cluster::{Cluster, Machine};
pub(crate) use crate::support::counter::Counter;
pub(crate) use crate::support::in_virtual_time;
use crate::support::{
    block, blocking_runtime, in_real_time, network, runtime, runtime_builder, runtime_options,
};
use jraft_consensus::Rejection;
use jraft_consensus::Role;

/// A runtime that is shared by all members of a test.
pub(crate) struct TestHost {
    pub(crate) runtime: Runtime,
}

impl TestHost {
    pub(crate) fn new() -> Self {
        Self { runtime: runtime() }
    }

    pub(crate) fn builder(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder("g", address).initial_conf(conf);
        let builder = builder.runtime(&self.runtime).in_memory();
        builder.configure(|options| options.election_timeout_ms = 1000)
    }

    /// Returns a builder for a member that never campaigns and has a short request timeout.
    fn follower_builder(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        self.builder(address, conf).configure(|options| {
            // A member of a new group normally campaigns right after startup. This priority
            // prevents that.
            options.election_priority = PeerId::PRIORITY_NEVER;
            options.election_timeout_ms = 600_000;
            options.request_timeout_ms = 300;
        })
    }

    /// Sends `payload` to `service` as a forwarded request. Any peer that can reach the port could
    /// send such a request. A valid payload is a two-byte header (version 1, flags 0) followed by a
    /// MessagePack command.
    async fn forward_payload<A: App>(
        &self,
        service: &RaftGroupService<AppHandle<A>>,
        payload: Vec<u8>,
    ) -> Result<(), Status> {
        let client = network().factory(&self.runtime.env()).client();
        send_forward_request(service.node(), &*client, payload).await
    }
}

/// Returns a cluster whose members use its transport.
pub(crate) fn faulty_cluster<M: Machine>() -> Cluster<M> {
    let cluster = Cluster::new();
    let inner = network().factory(&cluster.runtime.env());
    cluster.with_faults(inner)
}

async fn wait_for_leader<H>(service: &RaftGroupService<H>, leader: &Node) {
    service
        .node()
        .watch()
        .until(|status| status.leader.as_ref() == Some(leader.id()))
        .await
        .unwrap();
}

async fn wait_for_leadership<H>(service: &RaftGroupService<H>) {
    service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
}

fn rejection_status(error: &Error) -> &Status {
    let Error::Rejected(error) = error else { panic!("{error}") };
    error.status()
}

#[test]
fn rejects_undecodable_forwarded_command() {
    in_virtual_time(async {
        let host = TestHost::new();
        let service = host.builder("a:1", "a:1").start_app(Counter::default()).await.unwrap();
        wait_for_leadership(&service).await;
        // Empty, an invalid MessagePack byte, an unknown version, and a string instead of a number.
        for body in [vec![], vec![1, 0, 0xc1], vec![9, 9], b"\x01\x00\xa4text".to_vec()] {
            let status =
                host.forward_payload(&service, body.clone()).await.expect_err(&format!("{body:?}"));
            assert!(status.message().contains("a:1 cannot decode the command"), "{status}");
            let has_envelope = body.starts_with(&[1, 0]);
            let code = if has_envelope { RaftError::EVERSION } else { RaftError::EINVAL };
            assert!(status.is(code), "{status}");
        }
        // A valid payload, with the command 5.
        let body = vec![1, 0, 5];
        host.forward_payload(&service, body).await.unwrap();
        assert_eq!(service.handle().propose(2).await.unwrap(), 7);
        service.shutdown().await.unwrap();
    });
}

/// An arbitrarily deep value. rmp-serde's depth limit does not count enum levels.
#[derive(Serialize, Deserialize)]
enum Nested {
    Leaf,
    Inner(Box<Self>),
}

impl Nested {
    fn with_depth(depth: u16) -> Self {
        (0..depth).fold(Self::Leaf, |inner, _| Self::Inner(Box::new(inner)))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NestedCounter(usize);

impl App for NestedCounter {
    type Command = Vec<Nested>;
    type Reply = usize;

    fn apply(&mut self, values: Vec<Nested>) -> usize {
        self.0 += values.len();
        self.0
    }
}

#[test]
fn rejects_too_deeply_nested_command() {
    in_virtual_time(async {
        let host = TestHost::new();
        let service = host.builder("a:1", "a:1").start_app(NestedCounter::default()).await.unwrap();
        wait_for_leadership(&service).await;
        let propose = |depth| service.handle().propose(vec![Nested::with_depth(depth)]);
        let error = propose(MAX_DEPTH).await.unwrap_err();
        let status = rejection_status(&error);
        assert!(status.is(RaftError::EINVAL), "{status}");
        assert!(status.message().contains("cannot decode the encoded command"), "{status}");
        // A list that holds 100,000 nested `Inner` values. Decoding it would overflow the stack.
        let deep_payload =
            [&[1, 0, 0x91][..], &b"\x81\xa5Inner".repeat(100_000), b"\xa4Leaf"].concat();
        let status = host.forward_payload(&service, deep_payload).await.unwrap_err();
        assert!(status.message().contains("cannot decode the command"), "{status}");
        // Nothing was applied, and a command within the limit is accepted.
        assert_eq!(propose(MAX_DEPTH - 1).await.unwrap(), 1);
        service.shutdown().await.unwrap();
    });
}

#[derive(Default, Serialize, Deserialize)]
struct Text(String);

impl App for Text {
    type Command = String;
    type Reply = usize;

    fn apply(&mut self, text: String) -> usize {
        self.0.push_str(&text);
        self.0.len()
    }
}

#[test]
fn rejects_invalid_command_without_retry() {
    in_virtual_time(async {
        let host = TestHost::new();
        let leader = host.builder("a:1", "a:1,b:1").start_app(Counter::default()).await.unwrap();
        let follower = host.follower_builder("b:1", "a:1,b:1").configure(|options| {
            // If the follower retried, it would keep doing so for ten minutes.
            options.request_timeout_ms = 600_000;
            options.raft.max_body_size = 1024;
            options.raft.max_byte_count_per_rpc = 1024;
        });
        let mut options = runtime_options();
        options.max_frame_bytes = 4096;
        let follower = follower.runtime(&runtime_builder().options(options).build().unwrap());
        let follower = follower.start_app(Text::default()).await.unwrap();
        // The follower rejects an oversized command by itself, without contacting a leader.
        let error = follower.handle().propose("x".repeat(3000)).await.unwrap_err();
        let status = rejection_status(&error);
        assert!(
            status.is(RaftError::EINVAL) && status.message().contains("`max_frame_bytes`"),
            "{status}"
        );
        // The leader runs a different app and cannot decode the command.
        wait_for_leader(&follower, leader.node()).await;
        let error = follower.handle().propose("x".to_owned()).await.unwrap_err();
        let status = rejection_status(&error);
        assert!(status.is(RaftError::EVERSION), "{status}");
        assert!(status.message().contains("a:1 cannot decode"), "{status}");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn rejects_unsent_commands_on_shutdown() {
    // Uses real time, so that dropping the runtime stops an event loop thread.
    in_real_time(async {
        let host = TestHost { runtime: crate::support::in_memory_runtime() };
        let builder = host.follower_builder("b:1", "a:1,b:1");
        let builder = builder.configure(|options| options.request_timeout_ms = 600_000);
        let service = builder.start_app(Counter::default()).await.unwrap();
        let handle = service.handle().clone();
        let pending_proposal = handle.propose(1);
        service.shutdown().await.unwrap();
        let mut errors = vec![pending_proposal.await.unwrap_err()];
        errors.push(handle.propose(2).await.unwrap_err());
        drop(host.runtime);
        errors.push(handle.propose(3).await.unwrap_err());
        for error in errors {
            let status = rejection_status(&error);
            assert!(status.is(RaftError::ENODESHUTDOWN), "{status}");
        }
        let error = handle.read(|counter| counter.0).await.unwrap_err();
        assert!(matches!(error, Rejection::ShuttingDown(_)), "{error}");
    });
}

/// An app whose replies have a skipped field, which becomes 0. If the command is `true`, the reply
/// cannot be encoded at all.
#[derive(Default, Serialize, Deserialize)]
struct LossyReplies;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Reply {
    optional_unit: Option<()>,
    encoded: i32,
    #[serde(skip)]
    skipped: i32,
    should_fail: FailingField,
}

#[derive(Debug, PartialEq, Deserialize)]
struct FailingField(bool);

impl Serialize for FailingField {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 {
            Err(S::Error::custom("injected failure"))
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl App for LossyReplies {
    type Command = bool;
    type Reply = Reply;

    fn apply(&mut self, should_fail: bool) -> Reply {
        Reply {
            optional_unit: Some(()),
            encoded: 1,
            skipped: 2,
            should_fail: FailingField(should_fail),
        }
    }
}

#[test]
fn reply_is_identical_on_every_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let leader = host.builder("a:1", "a:1,b:1").start_app(LossyReplies).await.unwrap();
        // This is proposed before the election, so it is retried until this node has become leader.
        let early_proposal = leader.handle().propose(false);
        let follower =
            host.follower_builder("b:1", "a:1,b:1").start_app(LossyReplies).await.unwrap();
        wait_for_leader(&follower, leader.node()).await;
        let expected = Reply {
            optional_unit: Some(()),
            encoded: 1,
            skipped: 0,
            should_fail: FailingField(false),
        };
        assert_eq!(early_proposal.await.unwrap(), expected);
        for service in [&leader, &follower] {
            assert_eq!(service.handle().propose(false).await.unwrap(), expected, "{service:?}");
            let error = service.handle().propose(true).await.unwrap_err();
            let Error::ReplyUnavailable { reason: status, .. } = error else { panic!("{error}") };
            assert!(status.is(RaftError::EINTERNAL), "{status}");
            assert!(status.message().ends_with("injected failure"), "{status}");
        }
        host.runtime.shutdown().await.unwrap();
    });
}

/// An app that adds each command to both fields. A negative number causes a panic between the two
/// updates.
#[derive(Default, Serialize, Deserialize)]
struct Pair(i64, i64);

/// If set, `Pair::apply` calls this handle, and replies with the errors of those reentrant calls.
static HANDLE: Mutex<Option<AppHandle<Pair>>> = Mutex::new(None);
/// If set, the next `Pair::apply` blocks until the sender is dropped.
static RESUME: Mutex<Option<oneshot::Receiver<()>>> = Mutex::new(None);

impl App for Pair {
    type Command = i64;
    type Reply = String;

    fn apply(&mut self, number: i64) -> String {
        self.0 += number;
        assert!(number >= 0, "injected panic");
        self.1 += number;
        let resume = RESUME.lock().take();
        if let Some(resume) = resume {
            block(resume).unwrap_err();
        }
        let Some(handle) = &*HANDLE.lock() else { return String::new() };
        let local_read = block_on(handle.read_local(|pair| pair.0));
        let linearizable_read = block_on(handle.read(|pair| pair.0));
        let proposal = block_on(handle.propose(1));
        format!(
            "{} {} {}",
            local_read.unwrap_err(),
            linearizable_read.unwrap_err(),
            proposal.unwrap_err()
        )
    }
}

#[test]
fn reads_never_block_or_see_partial_apply() {
    in_virtual_time(async {
        // This runtime lets `Pair::apply` call `block`, which simulates a blocking wait on virtual
        // time.
        let host = TestHost { runtime: blocking_runtime() };
        let service = host.builder("a:1", "a:1").start_app(Pair::default()).await.unwrap();
        let handle = service.handle().clone();
        handle.propose(3).await.unwrap();
        assert_eq!(handle.read_local(|pair| (pair.0, pair.1)).await.unwrap(), (3, 3));

        let (resume, resume_receiver) = oneshot::channel();
        *RESUME.lock() = Some(resume_receiver);
        let blocked_proposal = handle.propose(0);
        // Once the FSM worker is inside `apply`, a read returns `Pending` instead of blocking.
        let read = loop {
            let mut read = Box::pin(handle.read_local(|pair| pair.1));
            let polled = poll_fn(|context| Poll::Ready(read.as_mut().poll(context)));
            match polled.await {
                Poll::Pending => break read,
                Poll::Ready(value) => assert_eq!(value.unwrap(), 3),
            }
            tokio::task::yield_now().await;
        };
        drop(resume);
        blocked_proposal.await.unwrap();
        assert_eq!(read.await.unwrap(), 3);

        *HANDLE.lock() = Some(handle.clone());
        let errors = handle.propose(1).await.unwrap();
        assert_eq!(errors.matches("not allowed from within `apply`").count(), 3, "{errors}");
        *HANDLE.lock() = None;

        // `apply` panics between its two updates. No read may see that state.
        assert!(handle.propose(-1).await.is_err());
        for read in [handle.read_local(|pair| pair.0).await, handle.read(|pair| pair.0).await] {
            let error = read.unwrap_err();
            assert!(matches!(&error, Rejection::Failed(_)), "{error:?}");
        }
        host.runtime.shutdown().await.unwrap();
    });
}
