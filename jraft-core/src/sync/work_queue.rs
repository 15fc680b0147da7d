//! The input queue of each worker, and of the task that drives a node.

use std::future::poll_fn;
use std::task::{Poll, Waker};

use super::Mutex;

/// A multi-producer, single-consumer FIFO queue that is drained in batches.
///
/// It has no capacity limit, because queued work has already been accepted and cannot be rejected.
/// Admission control at the node's entry points bounds its length.
#[derive(Debug)]
pub(crate) struct WorkQueue<T> {
    state: Mutex<QueueState<T>>,
}

#[derive(Debug)]
struct QueueState<T> {
    work: Vec<T>,
    consumer_waker: Option<Waker>,
    closed: bool,
}

impl<T> Default for WorkQueue<T> {
    fn default() -> Self {
        Self {
            state: Mutex::new(QueueState { work: Vec::new(), consumer_waker: None, closed: false }),
        }
    }
}

impl<T> WorkQueue<T> {
    /// Queues `work`, or returns it if the queue is closed.
    pub(crate) fn push(&self, work: T) -> Result<(), T> {
        self.push_or_merge(work, |_, work| Some(work))
    }

    /// Queues `work`, or drops it if the queue is closed. Dropping it also drops any reply channel
    /// that it holds, so a caller that waits for the reply sees the channel close.
    pub(crate) fn send(&self, work: impl Into<T>) {
        drop(self.push(work.into()));
    }

    /// Queues `work` like [`Self::push`], but first lets `merge` combine it with the last queued
    /// item. `merge` returns `None` if it absorbed the work, or returns the work to have it queued
    /// separately.
    pub(crate) fn push_or_merge(
        &self,
        work: T,
        merge: impl FnOnce(&mut T, T) -> Option<T>,
    ) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(work);
        }
        let work = match state.work.last_mut() {
            Some(last) => merge(last, work),
            None => Some(work),
        };
        if state.work.capacity() == 0 {
            // `Vec` would start with four items, and most queues never hold more than two.
            state.work.reserve_exact(2);
        }
        state.work.extend(work);
        let waker = state.consumer_waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Waits for work and swaps all of it into `out`, which must be empty. Returns `false` if the
    /// queue is closed and empty.
    pub(crate) async fn take(&self, out: &mut Vec<T>) -> bool {
        assert!(out.is_empty(), "work that was taken must not return to the queue");
        poll_fn(|context| {
            let mut state = self.state.lock();
            if !state.work.is_empty() {
                std::mem::swap(&mut state.work, out);
                return Poll::Ready(true);
            }
            if state.closed {
                return Poll::Ready(false);
            }
            state.consumer_waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Swaps all work into `out`, which must be empty, without waiting.
    pub(crate) fn try_take(&self, out: &mut Vec<T>) {
        assert!(out.is_empty(), "work that was taken must not return to the queue");
        std::mem::swap(&mut self.state.lock().work, out);
    }

    /// Takes all work, and registers `waker` for the next. Also returns whether the queue is open.
    ///
    /// The queue keeps no buffer. One of a thousand queues would find it outside the CPU cache,
    /// whereas the allocator returns recently used memory.
    pub(crate) fn take_and_register(&self, waker: &Waker) -> (Vec<T>, bool) {
        let mut state = self.state.lock();
        state.consumer_waker = Some(waker.clone());
        (std::mem::take(&mut state.work), !state.closed)
    }

    /// Closes the queue after its consumer has stopped, and returns the remaining work.
    pub(crate) fn close_and_drain(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.closed = true;
        std::mem::take(&mut state.work)
    }

    /// Calls `inspect` with the queued work.
    #[cfg(test)]
    pub(crate) fn inspect<R>(&self, inspect: impl FnOnce(&[T]) -> R) -> R {
        inspect(&self.state.lock().work)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().work.is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Rejects further work. The consumer stops after draining the queue.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let waker = state.consumer_waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    #[test]
    fn drains_in_order_until_closed() {
        let queue = WorkQueue::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut out = Vec::new();
        assert!(pin!(queue.take(&mut out)).poll(&mut context).is_pending());
        queue.push(1).unwrap();
        queue.push(2).unwrap();
        assert_eq!(pin!(queue.take(&mut out)).poll(&mut context), Poll::Ready(true));
        assert_eq!(out, [1, 2]);
        queue.push(3).unwrap();
        queue.close();
        assert_eq!(queue.push(4), Err(4));
        out.clear();
        assert_eq!(pin!(queue.take(&mut out)).poll(&mut context), Poll::Ready(true));
        assert_eq!(out, [3]);
        out.clear();
        assert_eq!(pin!(queue.take(&mut out)).poll(&mut context), Poll::Ready(false));
    }

    #[test]
    fn close_and_drain_returns_queued_work() {
        let queue = WorkQueue::default();
        queue.push(1).unwrap();
        assert_eq!(queue.close_and_drain(), [1]);
        assert_eq!(queue.push(2), Err(2));
        let mut context = Context::from_waker(Waker::noop());
        assert_eq!(pin!(queue.take(&mut Vec::new())).poll(&mut context), Poll::Ready(false));
    }
}
