//! `WorkerThread`: a thread that may block, with a queue in front of it.

use std::future::Future;
use std::sync::Arc;

use jraft_spi::env::{Env, Place};
use tokio::sync::watch;

use crate::sync::WorkQueue;

/// One thing for a lane to do.
pub(crate) trait Work: Sized + Send + 'static {
    /// The lane has ended, and will not do it. Dropped, it closes the channels of those who wait for an answer.
    fn give_up(self) {}
}

/// What a lane does: the part in which lanes differ.
pub(crate) trait Worker: Send + 'static {
    type Work: Work;

    fn carry_out(&mut self, work: Self::Work) -> impl Future<Output = ()> + Send;

    /// Everything is done that waited when the last batch was taken from the queue.
    fn end_batch(&mut self) {}

    /// The queue is closed, and everything in it is done.
    fn close(&mut self) {}

    /// The thread panicked in code of the application, or never began. What is left to do is given up after this.
    fn fail(&mut self);
}

/// The queue of a lane. Any thread may push work. The lane takes all work that waits, and does it in order.
pub(crate) struct WorkerThread<W> {
    pub(super) queue: Arc<WorkQueue<W>>,
    /// Closed while no worker is there.
    workers: watch::Sender<()>,
}

impl<W> Default for WorkerThread<W> {
    fn default() -> Self {
        Self { queue: Arc::default(), workers: watch::Sender::new(()) }
    }
}

impl<W: Work> WorkerThread<W> {
    /// Starts the thread. At [`Place::Loop`] it is a task, for work that does not block.
    pub(crate) fn start(
        &self,
        env: &Env,
        name: &'static str,
        place: &Place,
        worker: impl Worker<Work = W>,
    ) {
        env.spawn.spawn(name, place, Box::pin(self.run(worker)));
    }

    /// What the thread does, until the lane is closed. Dropped earlier, it fails.
    pub(crate) fn run<T: Worker<Work = W>>(
        &self,
        worker: T,
    ) -> impl Future<Output = ()> + Send + use<T, W> {
        let queue = Arc::clone(&self.queue);
        let present = self.workers.subscribe();
        Running { queue, batch: Vec::new(), worker, is_done: false, _present: present }.run()
    }

    pub(crate) fn push(&self, work: W) {
        self.push_or_join(work, |_, work| Some(work));
    }

    /// The same, but `join` may take it into the last piece of work that waits.
    pub(crate) fn push_or_join(&self, work: W, join: impl FnOnce(&mut W, W) -> Option<W>) {
        if let Err(refused) = self.queue.push_or_join(work, join) {
            refused.give_up();
        }
    }

    /// Ends the lane when its queue is empty.
    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Resolves when the worker is gone, with all that it had.
    pub(crate) async fn ended(&self) {
        self.workers.closed().await;
    }
}

struct Running<T: Worker> {
    queue: Arc<WorkQueue<T::Work>>,
    /// Taken from the queue, the next one last.
    batch: Vec<T::Work>,
    worker: T,
    is_done: bool,
    /// The last field: dropped when everything else is closed.
    _present: watch::Receiver<()>,
}

impl<T: Worker> Running<T> {
    async fn run(mut self) {
        while self.queue.take(&mut self.batch).await {
            self.batch.reverse();
            while let Some(work) = self.batch.pop() {
                self.worker.carry_out(work).await;
            }
            self.worker.end_batch();
        }
        self.worker.close();
        self.is_done = true;
    }
}

impl<T: Worker> Drop for Running<T> {
    fn drop(&mut self) {
        if !self.is_done {
            let left = self.queue.abandon();
            self.worker.fail();
            self.batch.drain(..).rev().chain(left).for_each(Work::give_up);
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

    /// Writes down that it was given up.
    struct Item(u32, Arc<Mutex<Vec<u32>>>);

    impl Work for Item {
        fn give_up(self) {
            self.1.lock().push(self.0);
        }
    }

    struct Fragile;

    impl Worker for Fragile {
        type Work = Item;

        async fn carry_out(&mut self, item: Item) {
            assert!(item.0 != 2, "on purpose");
        }

        fn fail(&mut self) {}
    }

    #[test]
    fn what_a_lane_leaves_undone_is_given_up_in_order() {
        let lane = WorkerThread::default();
        let left = Arc::<Mutex<Vec<u32>>>::default();
        let push = |number| lane.push(Item(number, Arc::clone(&left)));
        (1..=4).for_each(push);
        let mut context = Context::from_waker(Waker::noop());
        let mut run = Box::pin(lane.run(Fragile));
        let panic = catch_unwind(AssertUnwindSafe(|| run.as_mut().poll(&mut context)));
        assert!(panic.is_err());
        push(5);
        assert_eq!(*left.lock(), [3, 4, 5]);
        assert!(pin!(lane.ended()).poll(&mut context).is_ready());
    }
}
