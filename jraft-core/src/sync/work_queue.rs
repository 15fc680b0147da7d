//! `WorkQueue`: work for a lane, from anywhere, in order.

use std::future::poll_fn;
use std::task::{Poll, Waker};

use super::Mutex;

/// Work for a lane: pushed from anywhere, taken all at once, in order.
///
/// Bounded by admission at the entrances of the node, not here: what is refused here could not be undone any more.
#[derive(Debug)]
pub(crate) struct WorkQueue<T> {
    state: Mutex<QueueState<T>>,
}

#[derive(Debug)]
struct QueueState<T> {
    work: Vec<T>,
    waiting: Option<Waker>,
    closed: bool,
}

impl<T> Default for WorkQueue<T> {
    fn default() -> Self {
        Self { state: Mutex::new(QueueState { work: Vec::new(), waiting: None, closed: false }) }
    }
}

impl<T> WorkQueue<T> {
    /// Adds one piece of work; gives it back when the lane has ended.
    pub(crate) fn push(&self, work: T) -> Result<(), T> {
        self.push_or_join(work, |_, work| Some(work))
    }

    /// Adds one piece of work, or drops it when the lane has ended. Callers that wait for an answer see their channel close then.
    pub(crate) fn offer(&self, work: T) {
        drop(self.push(work));
    }

    /// The same as [`Self::push`], but `join` may take it into the last piece of work that waits.
    pub(crate) fn push_or_join(
        &self,
        work: T,
        join: impl FnOnce(&mut T, T) -> Option<T>,
    ) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(work);
        }
        let work = match state.work.last_mut() {
            Some(last) => join(last, work),
            None => Some(work),
        };
        state.work.extend(work);
        let waker = state.waiting.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Swaps the waiting work into `out`, which must be empty. Resolves when there is some; false when closed and empty.
    pub(crate) async fn take(&self, out: &mut Vec<T>) -> bool {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if !state.work.is_empty() {
                std::mem::swap(&mut state.work, out);
                return Poll::Ready(true);
            }
            if state.closed {
                return Poll::Ready(false);
            }
            state.waiting = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// The lane is gone. Returns the work that it leaves undone.
    pub(crate) fn abandon(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.closed = true;
        std::mem::take(&mut state.work)
    }

    /// Looks at what waits.
    #[cfg(test)]
    pub(crate) fn look<R>(&self, look: impl FnOnce(&[T]) -> R) -> R {
        look(&self.state.lock().work)
    }

    /// Whether nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().work.is_empty()
    }

    /// Whether no more work is taken in.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// No more work is taken in; the lane ends when it has done what is queued.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let waker = state.waiting.take();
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
    fn a_lane_takes_everything_in_order_and_ends_when_closed() {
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
    fn an_abandoned_lane_gives_everything_back() {
        let queue = WorkQueue::default();
        queue.push(1).unwrap();
        assert_eq!(queue.abandon(), [1]);
        assert_eq!(queue.push(2), Err(2));
        let mut context = Context::from_waker(Waker::noop());
        assert_eq!(pin!(queue.take(&mut Vec::new())).poll(&mut context), Poll::Ready(false));
    }
}
