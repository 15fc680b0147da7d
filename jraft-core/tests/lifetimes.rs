//! Resource lifetimes: cancelled starts, slow shutdowns, and clients that outlive their runtime.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use crate::support::faulty_transport::FaultyTransport;
use crate::support::{
    Sum, Unused, block, blocking_runtime, number, poll_once, quick, runtime, tick, within,
};
use jraft_core::memory::Network;
use jraft_core::option::ApplyTaskMode;
use jraft_core::status::Role;
use jraft_core::{
    ApplyError, Entries, Node, ProposeError, RaftGroupBuilder, RaftGroupService, Runtime,
    StartError, StateMachine,
};
use tokio::sync::{mpsc, oneshot};

fn builder(runtime: &Runtime, network: &Network) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
    builder.runtime(runtime).in_memory(network).options(quick())
}

async fn reaches(node: &Node, role: Role) {
    node.watch().until(|status| status.role == role).await;
}

/// Blocks during shutdown until the test releases it.
struct Slow {
    stopping: mpsc::Sender<()>,
    may_stop: mpsc::Receiver<()>,
}

impl StateMachine for Slow {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_shutdown(&mut self) {
        self.stopping.try_send(()).expect("the test is receiving");
        block(self.may_stop.recv()).expect("the test releases the shutdown");
    }
}

#[test]
fn restarted_node_stops_with_its_runtime() {
    within(async {
        let (runtime, network) = (blocking_runtime(), Network::new());
        let ((stopping, mut stops), (let_it, may_stop)) = (mpsc::channel(1), mpsc::channel(1));
        let slow = Slow { stopping, may_stop };
        let first = builder(&runtime, &network).start(slow).await.unwrap();
        let mut first_stops = pin!(first.shutdown());
        assert!(poll_once(first_stops.as_mut()).is_pending());
        stops.recv().await.unwrap();
        let second = builder(&runtime, &network).start(Sum::default()).await.unwrap();
        reaches(second.node(), Role::Leader).await;
        let_it.try_send(()).unwrap();
        first_stops.await;
        runtime.shutdown().await;
        assert_eq!(second.node().status().role, Role::Shutdown);
    });
}

#[test]
fn cancelled_start_leaks_no_node() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let (made, node) = oneshot::channel();
        let late = builder(&runtime, &network).user_processor(move |node: &Node| {
            made.send(node.clone()).unwrap();
            Unused
        });
        let mut start = Box::pin(late.start(Sum::default()));
        assert!(poll_once(start.as_mut()).is_pending());
        let node = node.await.unwrap();
        // The node leads on the event loop that started it, so the start has completed and its
        // result is in flight.
        reaches(&node, Role::Leader).await;
        drop(start);
        reaches(&node, Role::Shutdown).await;
        let again = builder(&runtime, &network).start(Sum::default()).await;
        again.unwrap().shutdown().await;
    });
}

#[test]
fn one_address_of_a_runtime_has_one_transport() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let first = builder(&runtime, &network).start(Sum::default()).await.unwrap();
        let other = |network: &Network| {
            let builder = RaftGroupService::builder("h", "a:1").initial_conf("a:1");
            builder.runtime(&runtime).in_memory(network).options(quick())
        };
        let refused = [
            other(&Network::new()).start(Sum::default()).await,
            other(&network).rpc(Arc::new(FaultyTransport::Hanging)).start(Sum::default()).await,
        ];
        for start in refused {
            let error = start.unwrap_err();
            assert!(matches!(error, StartError::Listen(_)), "{error:?}");
            assert!(error.to_string().contains("a:1: another node of this runtime"), "{error}");
        }
        let same = other(&network).start(Sum::default()).await.unwrap();
        same.shutdown().await;
        first.shutdown().await;
        // The address is free again.
        other(&Network::new()).start(Sum::default()).await.unwrap().shutdown().await;
    });
}

/// Applies an entry in 20 milliseconds.
struct Lazy;

impl StateMachine for Lazy {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            block(tick(20));
            entry.reply(true);
        }
        Ok(())
    }
}

#[test]
fn shutdown_skips_backlog_and_completes_every_proposal() {
    within(async {
        let (runtime, network) = (blocking_runtime(), Network::new());
        let builder = builder(&runtime, &network);
        let builder = builder.configure(|options| options.shutdown_timeout_ms = 200);
        let service = builder.start(Lazy).await.unwrap();
        reaches(service.node(), Role::Leader).await;
        let proposals: Vec<_> =
            (0..60).map(|count| service.node().propose::<bool>(number(count))).collect();
        service.node().watch().until(|status| status.committed.0 > 60).await;
        let node = service.node().clone();
        service.shutdown().await;
        let (mut applied, mut unknown) = (0, 0);
        for proposal in proposals {
            match proposal.await {
                Ok(_) => applied += 1,
                Err(ProposeError::Unknown { .. }) => unknown += 1,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(applied > 0 && unknown > 0 && applied + unknown == 60, "{applied}, {unknown}");
        let left = node.status().committed.0 - node.status().applied.0;
        assert_eq!(left, unknown, "the next start applies them");
    });
}

struct CountedWaker;

impl Wake for CountedWaker {
    fn wake(self: Arc<Self>) {}
}

#[test]
fn blocked_proposal_keeps_one_waker_and_is_cancelled_on_drop() {
    within(async {
        let mut options = quick();
        options.apply_task_mode = ApplyTaskMode::Blocking;
        options.raft.disruptor_buffer_size = 2;
        let (runtime, network) = (runtime(), Network::new());
        let service =
            builder(&runtime, &network).options(options).start(Sum::default()).await.unwrap();
        reaches(service.node(), Role::Leader).await;
        let propose = || service.node().propose::<i64>(number(1));
        // The node cannot empty the queue until the test awaits something.
        let queued = [propose(), propose()];

        let counted = Arc::new(CountedWaker);
        let (waker, mut waits) = (Waker::from(Arc::clone(&counted)), Box::pin(propose()));
        let others = Arc::strong_count(&counted);
        for _ in 0..5 {
            assert!(waits.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!(Arc::strong_count(&counted), others + 1);
        }
        drop(waits);
        assert_eq!(Arc::strong_count(&counted), others);

        for (count, proposal) in (1..).zip(queued) {
            assert_eq!(proposal.await.unwrap(), count);
        }
        assert_eq!(propose().await.unwrap(), 3, "the cancelled proposal is not in the log");
    });
}

#[cfg(feature = "bolt")]
#[test]
fn a_client_keeps_its_runtime_until_its_calls_have_ended() {
    use std::time::Duration;

    use crate::support::in_real_time;
    use jraft_core::rpc::{RpcError, UserMessage};
    // The loop thread must outlive the last `Runtime` handle.
    in_real_time(async {
        // Accepts connections but never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = silent.local_addr().unwrap().to_string().parse().unwrap();
        let client = runtime().user_client();
        let error = loop {
            let request = UserMessage::new("test", "");
            match client.invoke(&to, request, Duration::from_millis(100)).await.unwrap_err() {
                // On a loaded machine the connect timeout may expire first.
                RpcError::NotConnected { .. } => tick(10).await,
                error => break error,
            }
        };
        assert!(matches!(error, RpcError::TimedOut { .. }), "{error}");
    });
}
