//! Clients that an application brings along: its own code, in the processes of a simulated group, with handles of their members.
//!
//! What such a client does is called a *session*. When one has ended, the next one begins. A process that dies takes its clients along.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::task::RawHandle;
use tokio::runtime::{Builder, Runtime};

use super::companion::Companion;
use super::dice::Dice;
use super::history::History;
use super::hub::Life;
use super::panics;
use super::plan::Plan;
use super::watch::Watch;

/// Begins a session with a handle of this member.
pub type Session = Arc<dyn Fn(RawHandle, Dice) -> BoxFuture<'static, ()> + Send + Sync>;

/// A client in a process.
struct Client {
    companion: Arc<Companion>,
    think: (u64, u64),
    session: Session,
}

/// Starts the clients of a process. Those of a plan are spread over its nodes.
pub(super) fn start(
    watch: &Arc<Watch>,
    history: &Arc<History>,
    life: Life,
    member: &RawHandle,
    session: &Session,
    plan: &Plan,
) {
    for number in (life.node..plan.load.clients as usize).step_by(plan.nodes) {
        let companion = Companion {
            watch: Arc::clone(watch),
            history: Arc::clone(history),
            life,
            client: number as u32,
            member: member.clone(),
            asked: Arc::default(),
        };
        let client = Client {
            companion: Arc::new(companion),
            think: plan.load.think,
            session: Arc::clone(session),
        };
        watch.hub.spawn(Some(life), "client", Box::pin(client.run()));
    }
}

impl Client {
    async fn run(self) {
        let Companion { watch, history, life, client: number, member, .. } = &*self.companion;
        let hub = &watch.hub;
        let name = format!("client {number} of process {}", life.epoch);
        let member = member.with_escort(Arc::<Companion>::clone(&self.companion));
        let mut pauses = Dice::new(hub.seed, &name);
        let runtime = Arc::new(still_runtime());
        for session in 0.. {
            let pause = Duration::from_micros(pauses.within(self.think.0, self.think.1));
            hub.sleep(None, pause).await;
            if history.is_stopped() {
                return;
            }
            if history.is_lull() {
                continue;
            }
            let dice = Dice::new(hub.seed, &format!("session {session} of {name}"));
            let (run, member) = (Arc::clone(&self.session), member.clone());
            let session = Box::pin(async move { run(member, dice).await });
            let begun = Guarded { session, runtime: Arc::clone(&runtime) };
            let ended = tokio::select! {
                biased;
                ended = begun => ended,
                () = history.stopped() => return,
                () = self.pass_time(&runtime) => return,
            };
            if let Err(wrong) = ended {
                let node = life.node;
                return hub.fail(format!("client: {wrong} (client {number} on node {node})"));
            }
            if let Some(guests) = watch.guests.get() {
                guests.session_ended();
            }
        }
    }

    /// While a session runs, `tokio::time` goes as the clock of the member does. Tasks that the session has spawned run here, too.
    async fn pass_time(&self, runtime: &Runtime) {
        const STEP: Duration = Duration::from_millis(1);
        loop {
            let Companion { watch, life, .. } = &*self.companion;
            watch.hub.sleep(Some(life.node), STEP).await;
            unwatched(|| runtime.block_on(tokio::time::advance(STEP)));
        }
    }
}

/// A runtime whose clock stands still until it is told to go on: `tokio::time` needs one.
fn still_runtime() -> Runtime {
    let build = || Builder::new_current_thread().enable_time().start_paused(true).build();
    unwatched(build).expect("a runtime without sockets asks for nothing")
}

/// A runtime measures how busy it is, with the clock of the machine. Nothing follows from that.
fn unwatched<T>(call: impl FnOnce() -> T) -> T {
    jraft_tripwire::arm(false);
    let result = call();
    jraft_tripwire::arm(true);
    result
}

/// A session. What it must not do is an error.
struct Guarded {
    session: BoxFuture<'static, ()>,
    runtime: Arc<Runtime>,
}

impl Future for Guarded {
    type Output = Result<(), String>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { session, runtime } = &mut *self;
        let inside = runtime.enter();
        let polled = catch_unwind(AssertUnwindSafe(|| session.as_mut().poll(context)));
        drop(inside);
        if let Some(asked) = jraft_tripwire::caught() {
            return Poll::Ready(Err(format!(
                "it asks for {asked}, so that no run can be repeated"
            )));
        }
        polled.map(|polled| polled.map(Ok)).unwrap_or_else(|_| {
            Poll::Ready(Err(format!("it panics: {}", panics::take().unwrap_or_default())))
        })
    }
}
