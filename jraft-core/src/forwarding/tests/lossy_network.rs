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

use crate::app::tests::{Count, Host, within};
use crate::forwarding::envelope::ForwardId;
use crate::forwarding::fences::Fences;
use crate::sync::atomic::{AtomicU64, Ordering};

/// Drops some responses, and delivers some requests after reporting a lost connection.
struct LossyFactory {
    inner: Arc<dyn RaftRpcFactory>,
    env: Env,
    commands: Arc<AtomicU64>,
}

struct Client {
    inner: Arc<dyn RaftClientService>,
    env: Env,
    commands: Arc<AtomicU64>,
}

impl RaftRpcFactory for LossyFactory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let (env, commands) = (self.env.clone(), Arc::clone(&self.commands));
        Arc::new(Client { inner: self.inner.client(), env, commands })
    }

    fn listen(
        &self,
        at: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.inner.listen(at, raft, user)
    }
}

impl RaftClientService for Client {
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
        let number = self.commands.fetch_add(1, Ordering::Relaxed);
        let (inner, to) = (Arc::clone(&self.inner), to.clone());
        let lost = Err(RpcError::ConnectionLost { to: to.clone(), reason: "injected".to_owned() });
        match number % 7 {
            0 => {
                let late = self.env.sleep(Duration::from_millis(number % 60));
                self.env.spawn_on_loop("late", async move {
                    late.await;
                    drop(inner.invoke(&to, request, timeout).await);
                });
                ready(lost)
            }
            3 => {
                let response = inner.invoke(&to, request, timeout);
                self.env.spawn_on_loop("lost", async move { drop(response.await) });
                ready(lost)
            }
            _ => inner.invoke(&to, request, timeout),
        }
    }
}

#[test]
fn applies_command_once_despite_lost_and_late_messages() {
    const CALLERS: i64 = 16;
    const EACH: i64 = 40;
    within(async {
        let host = Host::new();
        let env = host.runtime.env();
        let (inner, commands) = (host.network.factory(&env), Arc::default());
        let lossy = Arc::new(LossyFactory { inner, env: env.clone(), commands });
        let mut members = Vec::new();
        for me in ["a:1", "b:1", "c:1"] {
            let builder = host.builder(me, "a:1,b:1,c:1").rpc(Arc::clone(&lossy) as _);
            members.push(builder.start_app(Count::default()).await.unwrap());
        }
        let wrong = Arc::new(Mutex::new(Vec::new()));
        let callers = (0..CALLERS).map(|number| {
            let (handle, wrong) =
                (members[number as usize % 3].handle().clone(), Arc::clone(&wrong));
            async move {
                for _ in 0..EACH {
                    handle.propose(1).await.unwrap_or_else(|error| {
                        wrong.lock().push(error.to_string());
                        0
                    });
                }
            }
        });
        let (done, all_done) = tokio::sync::oneshot::channel::<()>();
        let callers: Vec<_> = callers.collect();
        env.spawn_on_loop("callers", async move {
            let mut open: Vec<_> = callers.into_iter().map(Box::pin).collect();
            std::future::poll_fn(|context| {
                open.retain_mut(|caller| caller.as_mut().poll(context).is_pending());
                if open.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
            })
            .await;
            drop(done);
        });
        // Transfer leadership repeatedly while the callers run.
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
                let moved = leader.node().transfer_leadership(None, Duration::from_secs(1)).await;
                transfers += u32::from(moved.is_ok());
            }
        }
        assert!(transfers > 0, "the callers finished before the leadership moved");
        assert_eq!(*wrong.lock(), Vec::<String>::new());
        let sum = members[0].handle().read(|count| count.0).await.unwrap();
        assert_eq!(sum, CALLERS * EACH);
        host.runtime.shutdown().await;
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the other caller needs a thread of its own")]
fn no_command_is_admitted_after_its_fence() {
    let fences = Arc::new(Fences::default());
    let (passed, has_passed) = std::sync::mpsc::channel();
    let other = Arc::clone(&fences);
    let send_fence = move || {
        std::thread::spawn(move || {
            drop(other.admit(Term(1), ForwardId { origin: 7, number: 1 }, true).unwrap());
            passed.send(()).unwrap();
        })
    };
    let sender = |origin, epoch| ForwardId { origin, number: epoch };
    let command = fences.admit(Term(1), sender(7, 0), false).unwrap();
    let fence = command.run(|| {
        let fence = send_fence();
        has_passed.recv_timeout(Duration::from_millis(100)).unwrap_err();
        fence
    });
    fence.join().unwrap();
    let is_admitted = |term, sender| fences.admit(Term(term), sender, false).is_ok();
    assert!(!is_admitted(1, sender(7, 0)), "fenced");
    assert!(
        is_admitted(1, sender(7, 1)) && is_admitted(1, sender(8, 0)),
        "a later epoch and another origin"
    );
    assert!(is_admitted(2, sender(7, 0)) && !is_admitted(1, sender(8, 0)), "fences are per term");
}
