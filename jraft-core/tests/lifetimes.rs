//! Resource lifetimes: cancelled starts, slow shutdowns, and clients that outlive their runtime.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use crate::support::{
    Sum, UnusedProcessor, block, blocking_runtime, encode_number, in_virtual_time, poll_once,
    runtime, sleep_ms, test_options,
};
use jraft_core::memory::MemoryLogEngine;
use jraft_core::option::ApplyTaskMode;
use jraft_core::snapshot::SaveSnapshot;
use jraft_core::status::Role;
use jraft_core::storage::{LogEngine, OpenedLog, SharedLogEngine, StorageError, SyncCallback};
use jraft_core::{
    ApplyError, Entries, Error, GroupId, Node, RaftGroupBuilder, RaftGroupService, Runtime,
    StartError, StateMachine,
};
use tokio::sync::{mpsc, oneshot};

fn builder(runtime: &Runtime) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
    builder.runtime(runtime).in_memory().options(test_options())
}

async fn wait_for_role(node: &Node, role: Role) {
    node.watch().until(|status| status.role == role).await.unwrap();
}

/// Blocks during shutdown until the test releases it.
struct SlowShutdown {
    stopping_tx: mpsc::Sender<()>,
    release_rx: mpsc::Receiver<()>,
}

impl StateMachine for SlowShutdown {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_shutdown(&mut self) {
        self.stopping_tx.try_send(()).expect("the test must be receiving");
        // `block` simulates a blocking wait on virtual time. It requires `blocking_runtime`.
        block(self.release_rx.recv()).expect("the test must release the shutdown");
    }
}

/// In-memory storage is new at each start, so only the node's ID excludes a second instance.
#[test]
fn start_waits_until_dropped_service_has_stopped() {
    in_virtual_time(async {
        let runtime = blocking_runtime();
        let ((stopping_tx, mut stopping_rx), (release_tx, release_rx)) =
            (mpsc::channel(1), mpsc::channel(1));
        let machine = SlowShutdown { stopping_tx, release_rx };
        drop(builder(&runtime).start(machine).await.unwrap());
        stopping_rx.recv().await.unwrap();
        let mut start = pin!(builder(&runtime).start(Sum::default()));
        assert!(poll_once(start.as_mut()).is_pending());
        sleep_ms(1000).await;
        assert!(poll_once(start.as_mut()).is_pending());
        release_tx.try_send(()).unwrap();
        let second = start.await.unwrap();
        runtime.shutdown().await.unwrap();
        assert_eq!(second.node().status().role, Role::Shutdown);
    });
}

/// Blocks forever while it writes a snapshot.
struct StalledSave;

impl StateMachine for StalledSave {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        Some(SaveSnapshot::new(|_| block(pending())))
    }
}

#[test]
fn stalled_snapshot_does_not_block_shutdown() {
    in_virtual_time(async {
        let builder = builder(&blocking_runtime());
        let service = builder.start(StalledSave).await.unwrap();
        service.node().watch().until(|status| status.applied.0 > 0).await.unwrap();
        assert!(poll_once(Box::pin(service.node().snapshot()).as_mut()).is_pending());
        sleep_ms(100).await;
        let error = service.destroy().await.unwrap_err();
        assert!(error.to_string().contains("blocked in a snapshot"), "{error}");
    });
}

/// A log engine that blocks forever when it is closed.
struct StalledEngine(MemoryLogEngine);

impl LogEngine for StalledEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.0.open(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        done.succeed();
    }

    fn close(&mut self) -> Result<(), StorageError> {
        block(pending())
    }
}

#[test]
fn stalled_log_engine_excludes_second_instance() {
    in_virtual_time(async {
        let runtime = blocking_runtime();
        let engine = SharedLogEngine::new(StalledEngine(MemoryLogEngine::new()));
        let start = builder(&runtime).log_engine(&engine).start(Sum::default());
        drop(engine);
        let _service = start.await.unwrap();
        let error = runtime.shutdown().await.unwrap_err();
        assert!(error.message().contains("blocked in its log storage"), "{error}");
        let result = builder(&runtime).start(Sum::default()).await;
        assert!(matches!(result, Err(StartError::NotStopped(_))));
    });
}

#[test]
fn cancelled_start_leaks_no_node() {
    in_virtual_time(async {
        let runtime = runtime();
        let (node_tx, node_rx) = oneshot::channel();
        // The test needs the `Node` before `start` returns, and obtains it from the closure passed
        // to `user_processor`. The processor itself is not used.
        let starting_builder = builder(&runtime).user_processor(move |node: &Node| {
            node_tx.send(node.clone()).unwrap();
            UnusedProcessor
        });
        let mut start = Box::pin(starting_builder.start(Sum::default()));
        assert!(poll_once(start.as_mut()).is_pending());
        let node = node_rx.await.unwrap();
        // One event loop both starts the node and runs its election. So when the node is the
        // leader, the start has completed, although the `start` future has not received the result.
        wait_for_role(&node, Role::Leader).await;
        drop(start);
        wait_for_role(&node, Role::Shutdown).await;
        let restarted = builder(&runtime).start(Sum::default()).await;
        restarted.unwrap().shutdown().await.unwrap();
    });
}

/// Applies an entry in 20 milliseconds.
struct SlowApply;

impl StateMachine for SlowApply {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            block(sleep_ms(20));
            entry.reply(true);
        }
        Ok(())
    }
}

#[test]
fn shutdown_skips_backlog_and_completes_every_proposal() {
    in_virtual_time(async {
        let runtime = blocking_runtime();
        let builder = builder(&runtime);
        let builder = builder.configure(|options| options.shutdown_timeout_ms = 200);
        let service = builder.start(SlowApply).await.unwrap();
        wait_for_role(service.node(), Role::Leader).await;
        let proposals: Vec<_> =
            (0..60).map(|count| service.node().propose::<bool>(encode_number(count))).collect();
        service.node().watch().until(|status| status.committed.0 > 60).await.unwrap();
        let node = service.node().clone();
        service.shutdown().await.unwrap();
        let (mut applied, mut unknown) = (0, 0);
        for proposal in proposals {
            match proposal.await {
                Ok(_) => applied += 1,
                Err(Error::Unknown(_)) => unknown += 1,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(applied > 0 && unknown > 0 && applied + unknown == 60, "{applied}, {unknown}");
        let unapplied = node.status().committed.0 - node.status().applied.0;
        assert_eq!(
            unapplied, unknown,
            "every proposal with an unknown outcome must be committed but not applied"
        );
    });
}

/// A waker that does nothing. Its `Arc` count shows how many clones of it are registered.
struct CountedWaker;

#[expect(clippy::manual_noop_waker, reason = "the clones of `Waker::noop` cannot be counted")]
impl Wake for CountedWaker {
    fn wake(self: Arc<Self>) {}
}

#[test]
fn dropped_blocked_proposal_is_cancelled_without_leak() {
    in_virtual_time(async {
        let mut options = test_options();
        options.apply_task_mode = ApplyTaskMode::Blocking;
        // The capacity of the proposal queue. The name comes from SOFAJRaft.
        options.raft.disruptor_buffer_size = 2;
        let runtime = runtime();
        let service = builder(&runtime).options(options).start(Sum::default()).await.unwrap();
        wait_for_role(service.node(), Role::Leader).await;
        let propose = || service.node().propose::<i64>(encode_number(1));
        // The node cannot run until the test awaits something, so these two proposals keep the
        // queue full.
        let queued = [propose(), propose()];

        let counted_waker = Arc::new(CountedWaker);
        let (waker, mut blocked_proposal) =
            (Waker::from(Arc::clone(&counted_waker)), Box::pin(propose()));
        let initial_count = Arc::strong_count(&counted_waker);
        for _ in 0..5 {
            assert!(blocked_proposal.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!(Arc::strong_count(&counted_waker), initial_count + 1);
        }
        drop(blocked_proposal);
        assert_eq!(Arc::strong_count(&counted_waker), initial_count);

        for (count, proposal) in (1..).zip(queued) {
            assert_eq!(proposal.await.unwrap(), count);
        }
        assert_eq!(propose().await.unwrap(), 3, "the cancelled proposal must not be in the log");
    });
}

#[cfg(feature = "bolt")]
#[test]
fn client_keeps_runtime_alive_during_calls() {
    use std::time::Duration;

    use crate::support::in_real_time;
    use jraft_core::rpc::{RpcError, UserMessage};
    // Uses real time, because the test needs a real event loop thread. It checks that this thread
    // keeps running after the last `Runtime` handle is dropped.
    in_real_time(async {
        // Accepts connections but never responds.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
        let client = runtime().user_client();
        let error = loop {
            let request = UserMessage::new("test", "");
            match client.invoke(&endpoint, request, Duration::from_millis(100)).await.unwrap_err() {
                // On a loaded machine the connect timeout may expire first.
                RpcError::NotConnected { .. } => sleep_ms(10).await,
                error => break error,
            }
        };
        assert!(matches!(error, RpcError::TimedOut { .. }), "{error}");
    });
}
