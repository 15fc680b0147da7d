//! Runs an application's own client code inside the simulated processes. The code accesses the
//! group through a handle to the member that runs in the same process.
//!
//! One execution of that code is a *session*. Each client runs sessions one after another, until
//! its process dies.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use jraft_core::env::BoxFuture;
use jraft_core::sim::RawHandle;
use tokio::runtime::{Builder, Runtime};

use super::checker::ClientFn;
use super::interceptor::Interceptor;
use crate::executor::ProcessId;
use crate::executor::panics;
use crate::group::SimGroup;
use crate::plan::Plan;
use crate::rng::SimRng;

/// A simulated client, which runs in the same process as a member.
struct Client {
    /// Intercepts the client's proposals and reads, so that the simulator can record and check
    /// them.
    interceptor: Arc<Interceptor>,
    /// The minimum and maximum pause before each session, in microseconds.
    think_time: (u64, u64),
    session: ClientFn,
}

/// Starts the clients of process `pid`. The clients of a plan are assigned to the nodes
/// round-robin.
pub(crate) fn start_clients(
    group: &Arc<SimGroup>,
    pid: ProcessId,
    member: &RawHandle,
    session: &ClientFn,
    plan: &Plan,
) {
    for number in (pid.node..plan.load.clients as usize).step_by(plan.nodes) {
        let interceptor = Interceptor {
            group: Arc::clone(group),
            pid,
            client: number as u32,
            member: member.clone(),
            calls_in_poll: Arc::default(),
        };
        let client = Client {
            interceptor: Arc::new(interceptor),
            think_time: plan.load.think_time,
            session: Arc::clone(session),
        };
        group.executor.spawn(Some(pid), "client", Box::pin(client.run()));
    }
}

impl Client {
    async fn run(self) {
        let Interceptor { group, pid, client: number, member, .. } = &*self.interceptor;
        let SimGroup { executor, history, .. } = &**group;
        // `pid.epoch` numbers the successive processes of one node.
        let name = format!("client {number} of process {}", pid.epoch);
        let member = member.with_interceptor(Arc::<Interceptor>::clone(&self.interceptor));
        let mut think_rng = SimRng::new(executor.seed, &name);
        let runtime = Arc::new(paused_runtime());

        for session in 0.. {
            let pause =
                Duration::from_micros(think_rng.within(self.think_time.0, self.think_time.1));
            executor.sleep(/* node */ None, pause).await;
            // `history`, the record of all client operations, also holds the flags with which the
            // simulator stops and pauses the clients.
            if history.are_clients_stopped() {
                return;
            }
            if history.are_clients_paused() {
                continue;
            }

            let rng = SimRng::new(executor.seed, &format!("session {session} of {name}"));
            let session = {
                let run = Arc::clone(&self.session);
                let member = member.clone();
                Box::pin(async move { run(member, rng).await })
            };
            let running_session = run_guarded(session, &runtime);
            let result = tokio::select! {
                biased;
                result = running_session => result,
                () = history.stopped() => return,
                () = self.advance_time(&runtime) => return,
            };

            if let Err(error) = result {
                let node = pid.node;
                executor.fail(format!("client: {error} (client {number} on node {node})"));
                return;
            }
            if let Some(app_checker) = group.app_checker.get() {
                app_checker.count_session();
            }
        }
    }

    /// Advances `tokio::time` with the member's clock, and runs the tasks that the session spawned.
    async fn advance_time(&self, runtime: &Runtime) {
        const STEP: Duration = Duration::from_millis(1);
        loop {
            let Interceptor { group, pid, .. } = &*self.interceptor;
            group.executor.sleep(Some(pid.node), STEP).await;
            without_tripwire(|| runtime.block_on(tokio::time::advance(STEP)));
        }
    }
}

/// Builds a tokio runtime, so that sessions can use `tokio::time`. Its clock is paused, and moves
/// only in `Client::advance_time`.
fn paused_runtime() -> Runtime {
    let build = || Builder::new_current_thread().enable_time().start_paused(true).build();
    without_tripwire(build).expect("a runtime without I/O can always be built")
}

/// Disables `jraft_tripwire`, the detector of nondeterministic calls, while `call` runs. Otherwise
/// the tokio runtime would fail the run by reading the system clock. It reads that clock only for
/// its metrics, which do not affect the run.
fn without_tripwire<T>(call: impl FnOnce() -> T) -> T {
    jraft_tripwire::arm(false);
    let result = call();
    jraft_tripwire::arm(true);
    result
}

/// Runs a session inside `runtime`, and turns panics and nondeterministic calls into errors.
async fn run_guarded(session: BoxFuture<'static, ()>, runtime: &Runtime) -> Result<(), String> {
    let mut session = AssertUnwindSafe(session).catch_unwind();
    poll_fn(|context| {
        let guard = runtime.enter();
        let poll = session.poll_unpin(context);
        drop(guard);
        if let Some(call) = jraft_tripwire::take_nondeterministic_access() {
            return Poll::Ready(Err(format!(
                "nondeterministic call: accessed {call}, so runs cannot be replayed"
            )));
        }
        poll.map_err(|_| format!("panic: {}", panics::take().unwrap_or_default()))
    })
    .await
}
