//! Handshakes take turns, so that a flood of them does not delay heartbeats.
//!
//! A handshake costs the loop up to a millisecond. After each step, the gate stays closed for four times as long as the step took. So all of
//! them together take a fifth of the loop at most.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use jraft_spi::env::{Env, MonoTime};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::io::host_of;

/// See the [module](self).
pub(super) struct Gate {
    env: Env,
    /// The turn to compute. Whoever waits longest gets it next.
    turn: Semaphore,
    /// Strangers stand in a line of their own: only its first one waits for the turn. So a member waits for one stranger at most.
    strangers: Semaphore,
    /// Queues by source host, so that a flood delays other hosts by one step at most.
    hosts: Mutex<BTreeMap<String, Weak<HostQueues>>>,
    opens: AtomicU64,
    /// Hosts from which members have come.
    known: Mutex<BTreeSet<String>>,
}

/// The handshakes of one source host. Only the head of each queue competes with other hosts.
struct HostQueues {
    new: Semaphore,
    /// Separate, so that a handshake waits behind a flood only once.
    started: Semaphore,
}

impl Gate {
    pub(super) fn new(env: Env) -> Self {
        Self {
            env,
            turn: Semaphore::new(1),
            strangers: Semaphore::new(1),
            hosts: Mutex::default(),
            opens: AtomicU64::new(0),
            known: Mutex::default(),
        }
    }

    /// Carries out a handshake with a client at this address.
    pub(super) async fn pass<T>(&self, from: &str, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        let is_known = self.known.lock().contains(host_of(from));
        let queues = self.queues_of(host_of(from));
        let mut queue = &queues.new;
        loop {
            let of_host = queue.acquire().await;
            let line = if is_known { None } else { self.strangers.acquire().await.ok() };
            let turn = self.turn.acquire().await;
            self.wait_until_open().await;
            let began = self.env.clock.now();
            let step = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await;
            self.close_after(began);
            drop((turn, line, of_host));
            if let Poll::Ready(done) = step {
                return done;
            }
            queue = &queues.started;
            woken().await;
        }
    }

    /// A member has come from this address. The next time it need not stand in the line of strangers.
    pub(super) fn remember(&self, from: &str) {
        let mut known = self.known.lock();
        if known.len() < MOST_KNOWN && !known.contains(host_of(from)) {
            known.insert(host_of(from).to_owned());
        }
    }

    fn queues_of(&self, host: &str) -> Arc<HostQueues> {
        let mut hosts = self.hosts.lock();
        if let Some(queues) = hosts.get(host).and_then(Weak::upgrade) {
            return queues;
        }
        hosts.retain(|_, queues| queues.strong_count() > 0);
        let queues = Arc::new(HostQueues { new: Semaphore::new(1), started: Semaphore::new(1) });
        hosts.insert(host.to_owned(), Arc::downgrade(&queues));
        queues
    }

    async fn wait_until_open(&self) {
        let opens = MonoTime::from_nanos(self.opens.load(Ordering::Relaxed));
        // Timers are no finer than that, and most steps only find that nothing has arrived.
        if opens.since(self.env.clock.now()) >= SHORTEST_PAUSE {
            self.env.clock.sleep_until(opens).await;
        }
    }

    fn close_after(&self, began: MonoTime) {
        let now = self.env.clock.now();
        let opens = MonoTime::from_nanos(self.opens.load(Ordering::Relaxed)).max(now);
        // If the system gave the processor to somebody else meanwhile, the step seems long.
        let pause = (now.since(began) * PAUSE_FOR_EACH).min(LONGEST_PAUSE);
        self.opens.store((opens + pause).as_nanos(), Ordering::Relaxed);
    }
}

/// Resolves when the task is woken, for example because something has arrived.
async fn woken() {
    let mut is_woken = false;
    poll_fn(
        |_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending },
    )
    .await;
}

/// How many times longer than a step the pause after it is.
const PAUSE_FOR_EACH: u32 = 4;
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(20);
/// Hosts that are remembered.
const MOST_KNOWN: usize = 1024;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use jraft_spi::env::{BoxFuture, Clock, Place, SeededRng, Spawner};

    use super::*;

    /// Time passes when somebody computes, and when somebody sleeps.
    #[derive(Default)]
    struct ByHand(AtomicU64);

    impl Clock for ByHand {
        fn now(&self) -> MonoTime {
            MonoTime::from_nanos(self.0.load(Ordering::Relaxed))
        }

        fn wall(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH
        }

        fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
            self.0.fetch_max(at.as_nanos(), Ordering::Relaxed);
            // Others have their turn meanwhile.
            Box::pin(tokio::task::yield_now())
        }
    }

    struct Nobody;

    impl Spawner for Nobody {
        fn spawn(&self, _: &'static str, _: &Place, _: BoxFuture<'static, ()>) {}
    }

    fn gate() -> (Gate, Arc<ByHand>) {
        let clock = Arc::<ByHand>::default();
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let rng = Arc::new(SeededRng::new(1));
        let env = Env::new(Arc::clone(&clock) as Arc<dyn Clock>, rng, Arc::new(Nobody), log);
        (Gate::new(env), clock)
    }

    /// A handshake that takes a millisecond.
    async fn shake(clock: &ByHand) {
        clock.0.fetch_add(1_000_000, Ordering::Relaxed);
    }

    fn run<T>(task: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
    }

    #[test]
    fn handshakes_take_a_fifth_of_the_time() {
        let (gate, clock) = gate();
        run(join_all((0..100).map(|_| gate.pass("a:1", shake(&clock)))));
        let took = clock.now().since(MonoTime::ZERO).as_millis();
        assert!((490..=510).contains(&took), "{took}");
    }

    /// Starts one handshake per address, in order. Returns how many finish before the last one.
    fn finished_before_last(gate: &Gate, clock: &ByHand, addresses: &[String]) -> usize {
        let order = &Mutex::new(Vec::new());
        let pass = |from| gate.pass(from, shake(clock)).map(move |()| order.lock().push(from));
        run(join_all(addresses.iter().map(String::as_str).map(pass)));
        let order = order.lock();
        order.iter().position(|from| *from == addresses[addresses.len() - 1]).unwrap()
    }

    #[test]
    fn a_flood_from_many_hosts_does_not_delay_a_known_member() {
        let (gate, clock) = gate();
        gate.remember("member:1");
        let mut addresses: Vec<_> = (0..9).map(|host| format!("flood{host}:1")).collect();
        addresses.push("member:2".to_owned());
        assert!(finished_before_last(&gate, &clock, &addresses) <= 2);
    }

    #[test]
    fn a_flood_from_one_host_does_not_delay_an_unknown_client() {
        let (gate, clock) = gate();
        let mut addresses: Vec<_> = (0..9).map(|port| format!("flood:{port}")).collect();
        addresses.push("probe:1".to_owned());
        assert!(finished_before_last(&gate, &clock, &addresses) <= 2);
    }

    #[test]
    fn a_started_handshake_does_not_wait_behind_new_ones() {
        let (gate, clock) = gate();
        let order = &Mutex::new(Vec::new());
        let (gate, clock) = (&gate, &clock);
        run(join_all((0..10).map(|number| async move {
            let handshake = async {
                shake(clock).await;
                if number == 0 {
                    tokio::task::yield_now().await;
                }
            };
            gate.pass("a:1", handshake).await;
            order.lock().push(number);
        })));
        assert!(order.lock()[..4].contains(&0), "{order:?}");
    }
}
