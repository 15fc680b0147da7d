//! Divides the memory and the event loop time of a port between its *guests*: the clients whose
//! certificate is valid but not a member's. Connections with the same certificate names belong to
//! one guest, so opening more of them gains nothing.
//!
//! The tests `incomplete_requests_of_one_guest_take_half_of_the_budget` and
//! `flood_of_small_requests_delays_others_by_a_bounded_number` check the division.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::memory::{MemoryBudget, MemoryShare};
use crate::stream_io::next_wakeup;

/// The guests of a port.
#[derive(Debug)]
pub(super) struct Guests {
    budget: Arc<MemoryBudget>,
    by_names: Mutex<BTreeMap<Vec<String>, Weak<Guest>>>,
    /// The number of steps so far. A connection holds this FIFO lock during a step.
    steps: tokio::sync::Mutex<u64>,
}

/// What the connections of one guest share.
#[derive(Debug)]
pub(super) struct Guest {
    pub(super) memory: MemoryShare,
    /// Only the connection that holds the single permit competes with other guests for a step.
    queue: Semaphore,
}

impl Guests {
    pub(super) fn new() -> Self {
        let budget = MemoryBudget::new(GUEST_MEMORY_BYTES);
        Self { budget, by_names: Mutex::default(), steps: tokio::sync::Mutex::default() }
    }

    /// Returns the guest with these certificate names.
    pub(super) fn get(&self, names: &[String]) -> Arc<Guest> {
        let mut by_names = self.by_names.lock();
        if let Some(guest) = by_names.get(names).and_then(Weak::upgrade) {
            return guest;
        }
        by_names.retain(|_, guest| guest.strong_count() > 0);
        let memory = MemoryShare::new(&self.budget);
        let guest = Arc::new(Guest { memory, queue: Semaphore::new(1) });
        by_names.insert(names.to_vec(), Arc::downgrade(&guest));
        guest
    }

    /// Runs the I/O of a connection, one *step* (a poll) at a time, in round robin between guests.
    ///
    /// However many guests are ready, the event loop runs its timers, sockets and other tasks after
    /// every few steps. `io` must call [`end_step`] once it has read [`STEP_BYTES`].
    pub(super) async fn run<T>(&self, guest: &Guest, io: impl Future<Output = T>) -> T {
        let mut io = pin!(io);
        loop {
            let permit = guest.queue.acquire().await;
            let mut steps = self.steps.lock().await;
            *steps += 1;
            if steps.is_multiple_of(STEPS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
            let step = poll_fn(|context| Poll::Ready(io.as_mut().poll(context))).await;
            drop((steps, permit));
            if let Poll::Ready(output) = step {
                return output;
            }
            next_wakeup().await;
        }
    }
}

/// Continues in the connection's next step.
pub(super) async fn end_step() {
    poll_fn(|context| Poll::Ready(context.waker().clone())).await.wake();
    next_wakeup().await;
}

/// The bytes of requests and unread responses that all guests of a port may buffer together.
pub(super) const GUEST_MEMORY_BYTES: usize = 32 << 20;
/// The bytes that a connection reads in one step: one TLS record.
pub(super) const STEP_BYTES: usize = 16 << 10;
const STEPS_PER_YIELD: u64 = 8;
