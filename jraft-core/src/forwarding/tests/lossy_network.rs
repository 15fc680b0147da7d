//! Tests that commands are applied once when messages are lost or delayed.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env, ready};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_spi::{Endpoint, Term};
use parking_lot::Mutex;

use crate::app::tests::{Counter, TestHost, in_virtual_time};
use crate::forwarding::envelope::ForwardId;
use crate::forwarding::leader::Fences;
use crate::sync::atomic::{AtomicU64, Ordering};

/// Creates clients that report a lost connection for two of every seven application requests (calls
/// of `invoke`). One of the two requests is delivered immediately, but its response is lost. The
/// other is delivered after a delay.
struct LossyFactory {
    inner: Arc<dyn RaftRpcFactory>,
    env: Env,
    request_count: Arc<AtomicU64>,
}

struct LossyClient {
    inner: Arc<dyn RaftClientService>,
    env: Env,
    request_count: Arc<AtomicU64>,
}

impl RaftRpcFactory for LossyFactory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let (env, request_count) = (self.env.clone(), Arc::clone(&self.request_count));
        Arc::new(LossyClient { inner: self.inner.client(), env, request_count })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.inner.listen(endpoint, raft, user)
    }
}

impl RaftClientService for LossyClient {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        self.inner.call(to, request, timeout)
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let number = self.request_count.fetch_add(1, Ordering::Relaxed);
        let (inner, to) = (Arc::clone(&self.inner), to.clone());
        let connection_lost =
            Err(RpcError::ConnectionLost { to: to.clone(), reason: "injected".to_owned() });
        match number % 7 {
            0 => {
                let delay = self.env.sleep(Duration::from_millis(number % 60));
                self.env.spawn_on_loop("delayed request", async move {
                    delay.await;
                    drop(inner.invoke(&to, request, timeout).await);
                });
                ready(connection_lost)
            }
            3 => {
                let response = inner.invoke(&to, request, timeout);
                self.env.spawn_on_loop("lost response", async move { drop(response.await) });
                ready(connection_lost)
            }
            _ => inner.invoke(&to, request, timeout),
        }
    }
}

#[test]
fn commands_apply_once_on_lossy_network() {
    const CALLERS: i64 = 16;
    const PROPOSALS_PER_CALLER: i64 = 40;
    in_virtual_time(async {
        let host = TestHost::new();
        let env = host.runtime.env();
        let (inner, request_count) = (host.network.factory(&env), Arc::default());
        let lossy = Arc::new(LossyFactory { inner, env: env.clone(), request_count });
        let mut members = Vec::new();
        for address in ["a:1", "b:1", "c:1"] {
            let builder = host.builder(address, "a:1,b:1,c:1").rpc(Arc::clone(&lossy) as _);
            members.push(builder.start_app(Counter::default()).await.unwrap());
        }
        let errors = Arc::new(Mutex::new(Vec::new()));
        let callers = (0..CALLERS).map(|number| {
            let (handle, errors) =
                (members[number as usize % 3].handle().clone(), Arc::clone(&errors));
            async move {
                for _ in 0..PROPOSALS_PER_CALLER {
                    handle.propose(1).await.unwrap_or_else(|error| {
                        errors.lock().push(error.to_string());
                        0
                    });
                }
            }
        });
        let (done, all_done) = tokio::sync::oneshot::channel::<()>();
        let callers: Vec<_> = callers.collect();
        env.spawn_on_loop("callers", async move {
            let mut pending: Vec<_> = callers.into_iter().map(Box::pin).collect();
            std::future::poll_fn(|context| {
                pending.retain_mut(|caller| caller.as_mut().poll(context).is_pending());
                if pending.is_empty() {
                    std::task::Poll::Ready(())
                } else {
                    std::task::Poll::Pending
                }
            })
            .await;
            drop(done);
        });
        // Transfer leadership repeatedly while the callers run. The target `None` lets the leader
        // choose its successor.
        tokio::pin!(all_done);
        let mut transfers = 0;
        loop {
            tokio::select! {
                biased;
                _ = &mut all_done => break,
                () = env.sleep(Duration::from_millis(150)) => {}
            }
            let leader = members.iter().find(|member| member.node().is_leader());
            if let Some(leader) = leader {
                let transfer =
                    leader.node().transfer_leadership(None, Duration::from_secs(1)).await;
                transfers += u32::from(transfer.is_ok());
            }
        }
        assert!(transfers > 0, "leadership must move while the callers run");
        assert_eq!(*errors.lock(), Vec::<String>::new());
        let sum = members[0].handle().read(|counter| counter.0).await.unwrap();
        assert_eq!(sum, CALLERS * PROPOSALS_PER_CALLER);
        host.runtime.shutdown().await;
    });
}

/// A fence is a request that invalidates the commands that its sender forwarded earlier (see
/// `fences.rs`). `origin` identifies the sender, and each of its fences starts a new epoch.
#[test]
#[expect(clippy::disallowed_methods, reason = "the other caller needs a thread of its own")]
fn no_command_is_admitted_after_its_fence() {
    let sender = |origin, epoch| ForwardId { origin, number: epoch };
    let fences = Arc::new(Fences::default());
    let (admitted_tx, admitted_rx) = std::sync::mpsc::channel();
    let shared_fences = Arc::clone(&fences);
    let send_fence = move || {
        std::thread::spawn(move || {
            drop(shared_fences.admit(Term(1), sender(7, 1), /* is_fence */ true).unwrap());
            admitted_tx.send(()).unwrap();
        })
    };
    let permit = fences.admit(Term(1), sender(7, 0), /* is_fence */ false).unwrap();
    let fence_thread = permit.run(|| {
        let fence_thread = send_fence();
        // The fence must wait until the admitted command has been queued.
        admitted_rx.recv_timeout(Duration::from_millis(100)).unwrap_err();
        fence_thread
    });
    fence_thread.join().unwrap();
    let is_admitted = |term, id| fences.admit(Term(term), id, /* is_fence */ false).is_ok();
    assert!(!is_admitted(1, sender(7, 0)), "a command of an earlier epoch must be rejected");
    assert!(
        is_admitted(1, sender(7, 1)) && is_admitted(1, sender(8, 0)),
        "a later epoch and another origin must be admitted"
    );
    assert!(
        is_admitted(2, sender(7, 0)) && !is_admitted(1, sender(8, 0)),
        "a new term must discard the fences and reject earlier terms"
    );
}
