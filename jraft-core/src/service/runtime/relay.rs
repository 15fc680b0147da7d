//! Batches the wake-ups between an event loop and other threads.
//!
//! Waking another thread costs a system call, and often a context switch. With many groups, that
//! cost must be paid once for all groups that have work, not once for each. A wake-up that enters
//! or leaves the event loop is therefore queued, and one task on the loop delivers the whole queue:
//!
//! - Wake-ups of the loop's tasks interrupt the loop once. The woken tasks then run back to back,
//!   so their messages to a peer share one socket write.
//! - Wake-ups of workers wait for the tasks that are already runnable on the loop, so the log
//!   worker finds the writes of all those tasks in its queue. A loop with few tasks wakes workers
//!   at once, because a single group is about 15% faster if its fsync starts before its sends.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use crate::sync::WorkQueue;

/// The number of tasks from which the wake-ups of workers are queued. A group has one or two.
const MANY_TASKS: usize = 64;

thread_local! {
    /// The address of the relay whose event loop runs on this thread, or 0.
    static CURRENT_RELAY: Cell<usize> = const { Cell::new(0) };
}

/// The queued wake-ups of one event loop.
#[derive(Default)]
pub(super) struct Relay {
    /// The number of tasks bounds this queue, because a task registers its waker again only after
    /// it has run.
    queue: WorkQueue<Waker>,
    /// The number of wrapped tasks that have started and still have a waker.
    tasks: AtomicUsize,
}

/// Where a task runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Loop,
    Worker,
}

impl Relay {
    /// Declares that the calling thread runs the event loop.
    pub(super) fn enter_loop(&self) {
        CURRENT_RELAY.set(std::ptr::from_ref(self).addr());
    }

    /// Returns the task that delivers the wake-ups. It must run on the event loop. Once it is
    /// dropped, wake-ups are delivered directly.
    pub(super) fn deliver(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let relay = CloseOnDrop(Arc::clone(self));
        async move {
            let mut wakers = Vec::new();
            while relay.0.queue.take(&mut wakers).await {
                wakers.drain(..).for_each(Waker::wake);
            }
        }
    }

    /// Wakes something that runs on `side`.
    pub(super) fn wake(&self, waker: &Waker, side: Side) {
        let is_on_loop = CURRENT_RELAY.get() == std::ptr::from_ref(self).addr();
        let should_queue = match side {
            Side::Loop => !is_on_loop,
            Side::Worker => is_on_loop && self.tasks.load(Ordering::Relaxed) >= MANY_TASKS,
        };
        if !should_queue || self.queue.push(waker.clone()).is_err() {
            waker.wake_by_ref();
        }
    }

    /// Makes the wake-ups of `task`, which runs on `side`, pass through this relay.
    pub(super) fn wrap<F: Future + Unpin>(
        self: &Arc<Self>,
        mut task: F,
        side: Side,
    ) -> impl Future<Output = F::Output> + use<F> {
        let relay = Arc::clone(self);
        // An executor passes equivalent wakers to all polls of one task.
        let mut relayed: Option<Waker> = None;
        poll_fn(move |context| {
            let waker = relayed.get_or_insert_with(|| {
                relay.tasks.fetch_add(1, Ordering::Relaxed);
                let (relay, task) = (Arc::clone(&relay), context.waker().clone());
                Arc::new(RelayedWaker { relay, task, side }).into()
            });
            Pin::new(&mut task).poll(&mut Context::from_waker(waker))
        })
    }
}

struct RelayedWaker {
    relay: Arc<Relay>,
    task: Waker,
    side: Side,
}

impl Wake for RelayedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.relay.wake(&self.task, self.side);
    }
}

impl Drop for RelayedWaker {
    fn drop(&mut self) {
        self.relay.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

struct CloseOnDrop(Arc<Relay>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        for waker in self.0.queue.close_and_drain() {
            waker.wake();
        }
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn counting_waker() -> (Waker, impl Fn() -> usize) {
        let count = Arc::<WakeCount>::default();
        (Arc::clone(&count).into(), move || count.0.load(Ordering::Relaxed))
    }

    #[test]
    fn many_wakeups_interrupt_loop_once() {
        let relay = Arc::<Relay>::default();
        let ((event_loop, loop_wakeups), (task, task_wakeups)) =
            (counting_waker(), counting_waker());
        let mut deliver = Box::pin(relay.deliver());
        let mut poll =
            || assert!(deliver.as_mut().poll(&mut Context::from_waker(&event_loop)).is_pending());
        poll();
        (0..100).for_each(|_| relay.wake(&task, Side::Loop));
        assert_eq!((loop_wakeups(), task_wakeups()), (1, 0));
        poll();
        assert_eq!(task_wakeups(), 100);
    }

    #[test]
    fn stopped_loop_loses_no_wakeup_of_worker() {
        let relay = Arc::new(Relay { tasks: MANY_TASKS.into(), ..Relay::default() });
        relay.enter_loop();
        let (worker, wakeups) = counting_waker();
        let deliver = relay.deliver();
        relay.wake(&worker, Side::Worker);
        assert_eq!(wakeups(), 0);
        drop(deliver);
        assert_eq!(wakeups(), 1);
        relay.wake(&worker, Side::Worker);
        assert_eq!(wakeups(), 2);
    }
}
