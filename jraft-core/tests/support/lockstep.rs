//! Lets a node's workers (the tasks that run its state machine and its disk I/O) block while they
//! wait for virtual time to advance.
//!
//! Each worker has its own thread, and a proxy task that represents it on the executor. Polling the
//! proxy resumes the thread, and blocks the executor until the worker has to wait again. Only one
//! thread runs at a time, so the schedule stays deterministic.
#![allow(clippy::disallowed_methods, reason = "each worker has a real thread")]

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};

use jraft_spi::env::{BoxFuture, SpawnTarget, Spawner};

/// Gives each worker a thread, and passes all other tasks to the inner spawner.
pub(super) struct Lockstep(pub(super) Arc<dyn Spawner>);

impl Spawner for Lockstep {
    fn spawn(&self, name: &'static str, target: &SpawnTarget, task: BoxFuture<'static, ()>) {
        let task = match target {
            SpawnTarget::Loop => task,
            SpawnTarget::Thread(_) | SpawnTarget::Pool => Box::pin(proxy(task)),
        };
        self.0.spawn(name, target, task);
    }
}

/// A worker's connection to its proxy task.
struct Worker {
    /// The waker of the current poll.
    waker: Waker,
    /// Receives a waker each time that the proxy is polled.
    polls: Receiver<Waker>,
    /// Signals that the worker has to wait, so that the proxy returns `Poll::Pending`.
    pending: Sender<()>,
}

thread_local! {
    static WORKER: RefCell<Option<Worker>> = const { RefCell::new(None) };
}

async fn proxy(task: BoxFuture<'static, ()>) {
    let (poll_tx, polls) = channel();
    let (pending, pending_rx) = channel();
    let executor = tokio::runtime::Handle::current();
    let thread = std::thread::spawn(move || {
        let _context = executor.enter();
        let Ok(waker) = polls.recv() else { return };
        WORKER.set(Some(Worker { waker, polls, pending }));
        block(task);
    });
    poll_fn(move |context| {
        poll_tx.send(context.waker().clone()).unwrap();
        // The channel closes when the thread ends.
        pending_rx.recv().map_or(Poll::Ready(()), |()| Poll::Pending)
    })
    .await;
    // If the worker panicked, the panic has already been printed, and the node handles it as in
    // production.
    drop(thread.join());
}

/// Blocks the calling worker until `future` resolves. Other tasks run, and virtual time advances.
///
/// # Panics
/// Panics if the caller is not a worker of a `blocking_runtime`.
pub(crate) fn block<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        let waker = with_worker(|worker| worker.waker.clone());
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            // If `block` was called from inside the worker's own future, it may have consumed a
            // wake-up that was meant for that outer future, so wake the proxy again.
            waker.wake();
            return output;
        }
        let next = with_worker(|worker| {
            worker.pending.send(()).ok().and_then(|()| worker.polls.recv().ok())
        });
        // The channels close when the test ends. Unwind the thread without a panic message.
        let next = next.unwrap_or_else(|| resume_unwind(Box::new("the test has ended")));
        with_worker(|worker| worker.waker = next);
    }
}

fn with_worker<T>(action: impl FnOnce(&mut Worker) -> T) -> T {
    WORKER.with_borrow_mut(|worker| {
        action(worker.as_mut().expect("the caller must be a worker of a `blocking_runtime`"))
    })
}
