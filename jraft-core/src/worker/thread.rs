//! The queue and the run loop that all workers share.

use std::future::Future;
use std::sync::Arc;

use jraft_spi::env::{Env, SpawnTarget};
use tokio::sync::watch;

use crate::sync::WorkQueue;

/// An item in a worker's queue.
pub(crate) trait Work: Sized + Send + 'static {
    /// Called instead of executing the item if the worker has stopped. The default drops the item,
    /// including any reply channel in it, so a waiting caller sees that channel close.
    fn abandon(self) {}
}

/// The behavior of a worker.
pub(crate) trait Worker: Send + 'static {
    type Work: Work;

    fn execute(&mut self, work: Self::Work) -> impl Future<Output = ()> + Send;

    /// Called after all items of a batch have been executed.
    fn end_batch(&mut self) {}

    /// Called once the queue is closed and drained.
    fn close(&mut self) {}

    /// Called if the worker panicked or never started. The remaining items are abandoned
    /// afterwards.
    fn fail(&mut self);
}

/// A handle to a worker. Any thread can push work, which the worker executes in order, in batches.
pub(crate) struct WorkerThread<W> {
    pub(super) queue: Arc<WorkQueue<W>>,
    /// Carries no messages. The running worker holds the only receiver, so the channel closes when
    /// the worker is dropped.
    alive: watch::Sender<()>,
}

impl<W> Default for WorkerThread<W> {
    fn default() -> Self {
        Self { queue: Arc::default(), alive: watch::Sender::new(()) }
    }
}

impl<W: Work> WorkerThread<W> {
    /// Spawns the worker. With [`SpawnTarget::Loop`] it runs as an event loop task and must not
    /// block.
    pub(crate) fn start(
        &self,
        env: &Env,
        name: &'static str,
        target: &SpawnTarget,
        worker: impl Worker<Work = W>,
    ) {
        env.spawn.spawn(name, target, Box::pin(self.run(worker)));
    }

    /// Returns the future that runs `worker` until the queue is closed. Dropping the future before
    /// it completes calls [`Worker::fail`].
    pub(crate) fn run<T: Worker<Work = W>>(
        &self,
        worker: T,
    ) -> impl Future<Output = ()> + Send + use<T, W> {
        let queue = Arc::clone(&self.queue);
        let alive_guard = self.alive.subscribe();
        let mut run_loop = RunLoop {
            queue,
            batch: Vec::new(),
            worker,
            has_closed_normally: false,
            _alive_guard: alive_guard,
        };
        // A method that took `self` would store it twice in its future.
        async move { run_loop.run().await }
    }

    pub(crate) fn push(&self, work: W) {
        self.push_or_merge(work, |_, work| Some(work));
    }

    /// Queues `work`, unless `merge` merges it into the last queued item. `merge` returns `None` if
    /// it merged the two, and otherwise gives `work` back.
    pub(crate) fn push_or_merge(&self, work: W, merge: impl FnOnce(&mut W, W) -> Option<W>) {
        if let Err(rejected) = self.queue.push_or_merge(work, merge) {
            rejected.abandon();
        }
    }

    /// Stops the worker once it has drained its queue.
    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Returns whether the worker or its resources still exist.
    pub(crate) fn is_running(&self) -> bool {
        !self.alive.is_closed()
    }

    /// Waits until the worker and its resources have been dropped.
    pub(crate) async fn wait_stopped(&self) {
        self.alive.closed().await;
    }
}

struct RunLoop<T: Worker> {
    queue: Arc<WorkQueue<T::Work>>,
    /// The rest of the current batch, in reverse order.
    batch: Vec<T::Work>,
    worker: T,
    has_closed_normally: bool,
    /// Declared last, so that it is dropped after the worker.
    _alive_guard: watch::Receiver<()>,
}

impl<T: Worker> RunLoop<T> {
    async fn run(&mut self) {
        // `take` waits for work and moves it into `batch`. It returns `false` once the queue is
        // closed and empty.
        while self.queue.take(&mut self.batch).await {
            self.batch.reverse();
            while let Some(work) = self.batch.pop() {
                self.worker.execute(work).await;
            }
            self.worker.end_batch();
        }
        self.worker.close();
        self.has_closed_normally = true;
    }
}

impl<T: Worker> Drop for RunLoop<T> {
    fn drop(&mut self) {
        if !self.has_closed_normally {
            let remaining_work = self.queue.close_and_drain();
            self.worker.fail();
            for work in self.batch.drain(..).rev().chain(remaining_work) {
                work.abandon();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::sync::Mutex;

    /// Records its number when it is abandoned.
    struct Item(u32, Arc<Mutex<Vec<u32>>>);

    impl Work for Item {
        fn abandon(self) {
            self.1.lock().push(self.0);
        }
    }

    struct PanickingWorker;

    impl Worker for PanickingWorker {
        type Work = Item;

        async fn execute(&mut self, item: Item) {
            assert!(item.0 != 2, "injected panic");
        }

        fn fail(&mut self) {}
    }

    #[test]
    fn abandons_remaining_work_in_order_after_panic() {
        let handle = WorkerThread::default();
        let abandoned = Arc::<Mutex<Vec<u32>>>::default();
        let push = |number| handle.push(Item(number, Arc::clone(&abandoned)));
        (1..=4).for_each(push);
        let mut context = Context::from_waker(Waker::noop());
        let mut run = Box::pin(handle.run(PanickingWorker));
        let panic = catch_unwind(AssertUnwindSafe(|| run.as_mut().poll(&mut context)));
        assert!(panic.is_err());
        push(5);
        assert_eq!(*abandoned.lock(), [3, 4, 5]);
        assert!(pin!(handle.wait_stopped()).poll(&mut context).is_ready());
    }
}
