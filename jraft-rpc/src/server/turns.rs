//! Divides the time of the event loop between the clients of a port.
//!
//! If each of a thousand connections could handle all its input in one iteration, the heartbeats of
//! the members would wait long enough to cause an election. The I/O of a client therefore proceeds
//! in *turns*. A turn is one poll, with a limited amount of input. Members do not take turns.
//!
//! Some connections share a place in the round robin, so that opening more of them gains nothing:
//! those of one guest, and all other connections that have used up their previous turn. A member
//! that is not recognized yet sends little, and so overtakes them.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;

use jraft_spi::RpcProtocol;
use tokio::sync::{Mutex, Semaphore};

use super::connection::Connection;
use crate::stream_io::next_wakeup;

/// The event loop runs its timers, sockets and other tasks after this many turns.
const TURNS_PER_YIELD: u64 = 8;

/// The queues in which the clients of a port wait.
#[derive(Debug)]
pub(super) struct Turns {
    /// The number of turns so far. A connection holds this FIFO lock during its turn.
    count: Mutex<u64>,
    /// Has a single permit, for the connections that have used up their previous turn.
    bulk_queue: Semaphore,
}

impl Turns {
    pub(super) const fn new() -> Self {
        Self { count: Mutex::const_new(0), bulk_queue: Semaphore::const_new(1) }
    }

    /// Waits in `queue` and then for a turn, in which it polls `io` once.
    async fn poll_in_turn<F: Future>(&self, queue: Option<&Semaphore>, io: F) -> Poll<F::Output> {
        let _permit = match queue {
            Some(queue) => queue.acquire().await.ok(),
            None => None,
        };
        let mut count = self.count.lock().await;
        *count += 1;
        if count.is_multiple_of(TURNS_PER_YIELD) {
            tokio::task::yield_now().await;
        }
        let mut io = pin!(io);
        poll_fn(|context| Poll::Ready(io.as_mut().poll(context))).await
    }
}

impl Connection {
    /// Runs the I/O of the connection, which must call [`Self::charge_turn`] for each read.
    pub(super) async fn take_turns(&self, io: impl Future<Output = ()>) {
        let turns = &self.context.limits.turns;
        let mut io = pin!(io);
        while !self.state.lock().is_member() {
            let is_bulk = self.turn_bytes.swap(0, Ordering::Relaxed) >= self.max_turn_bytes();
            let queue = match self.guest.get() {
                Some(guest) => Some(&guest.turn_queue),
                None => is_bulk.then_some(&turns.bulk_queue),
            };
            if turns.poll_in_turn(queue, io.as_mut()).await.is_ready() {
                return;
            }
            next_wakeup().await;
        }
        io.await;
    }

    /// Counts input that has been handled. If it uses up the turn, waits for the next one.
    pub(super) async fn charge_turn(&self, bytes: usize) {
        if self.state.lock().is_member() {
            return;
        }
        if self.turn_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= self.max_turn_bytes() {
            poll_fn(|context| Poll::Ready(context.waker().clone())).await.wake();
            next_wakeup().await;
        }
    }

    fn max_turn_bytes(&self) -> usize {
        match self.context.options.rpc_protocol {
            // One TLS record.
            RpcProtocol::Bolt => 16 << 10,
            // A few bytes of HTTP/2 can take much CPU time.
            RpcProtocol::Grpc => 1 << 10,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn connections_in_one_queue_delay_another_by_only_one_turn() {
        let turns = Turns::new();
        let order = &RefCell::new(Vec::new());
        let turn =
            |queue, name| turns.poll_in_turn(queue, async move { order.borrow_mut().push(name) });
        let bulk = Some(&turns.bulk_queue);
        let running_turn = turns.count.lock().await;
        let _results = tokio::join!(
            turn(bulk, "bulk"),
            turn(bulk, "bulk"),
            turn(bulk, "bulk"),
            turn(None, "light"),
            async { drop(running_turn) },
        );
        assert_eq!(*order.borrow(), ["bulk", "light", "bulk", "bulk"]);
    }
}
