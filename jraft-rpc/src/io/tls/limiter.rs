//! Rate-limits TLS handshakes, so that a flood of them does not delay heartbeats.
//!
//! A handshake occupies the event loop for up to a millisecond. The limiter runs one step of one
//! handshake at a time, where a step is one poll of the future. Each step is followed by a pause
//! four times as long, so all handshakes together use at most 20% of the event loop's time. The
//! test `handshakes_use_20_percent_of_time` checks this.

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

use crate::io::address_host;
use crate::stream_io::next_wakeup;

/// Schedules the handshake steps of one port. Each queue is a semaphore with a single permit.
pub(super) struct HandshakeLimiter {
    env: Env,
    /// The permit to run a step, granted in FIFO order.
    step_permit: Semaphore,
    /// The queue of handshakes from *unknown hosts*, that is, hosts from which no member has
    /// connected yet. Only the head of this queue competes for `step_permit`, so a member waits
    /// behind at most one such handshake.
    unknown_hosts: Semaphore,
    /// The queues of each source host. They are separate so that a flood from one host delays a
    /// handshake from another host by at most one step.
    hosts: Mutex<BTreeMap<String, Weak<HostQueues>>>,
    /// The earliest time for the next step, as a [`MonoTime`] in nanoseconds.
    next_step_at: AtomicU64,
    /// Hosts from which a member has connected.
    member_hosts: Mutex<BTreeSet<String>>,
}

/// The handshakes of one source host. Only the head of each queue competes with other hosts.
struct HostQueues {
    /// The queue for the first step of a handshake.
    new: Semaphore,
    /// The queue for later steps. It is separate, so that a handshake waits behind a flood of new
    /// handshakes only before its first step.
    started: Semaphore,
}

impl HandshakeLimiter {
    pub(super) fn new(env: Env) -> Self {
        Self {
            env,
            step_permit: Semaphore::new(1),
            unknown_hosts: Semaphore::new(1),
            hosts: Mutex::default(),
            next_step_at: AtomicU64::new(0),
            member_hosts: Mutex::default(),
        }
    }

    /// Runs `handshake` to completion, one step at a time. `client_addr` selects its queue.
    pub(super) async fn run<T>(&self, client_addr: &str, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        let is_member_host = self.member_hosts.lock().contains(address_host(client_addr));
        let queues = self.host_queues(address_host(client_addr));
        let mut queue = &queues.new;
        loop {
            let host_permit = queue.acquire().await;
            let unknown_hosts_permit =
                if is_member_host { None } else { self.unknown_hosts.acquire().await.ok() };
            let step_permit = self.step_permit.acquire().await;
            self.wait_for_next_step().await;
            let started_at = self.env.clock.now();
            let step = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await;
            self.delay_next_step(started_at);
            drop((step_permit, unknown_hosts_permit, host_permit));
            if let Poll::Ready(output) = step {
                return output;
            }
            queue = &queues.started;
            next_wakeup().await;
        }
    }

    /// Gives future handshakes from this host priority over those from unknown hosts.
    pub(super) fn record_member_host(&self, client_addr: &str) {
        let mut member_hosts = self.member_hosts.lock();
        if member_hosts.len() < MAX_MEMBER_HOSTS
            && !member_hosts.contains(address_host(client_addr))
        {
            member_hosts.insert(address_host(client_addr).to_owned());
        }
    }

    fn host_queues(&self, host: &str) -> Arc<HostQueues> {
        let mut hosts = self.hosts.lock();
        if let Some(queues) = hosts.get(host).and_then(Weak::upgrade) {
            return queues;
        }
        hosts.retain(|_, queues| queues.strong_count() > 0);
        let queues = Arc::new(HostQueues { new: Semaphore::new(1), started: Semaphore::new(1) });
        hosts.insert(host.to_owned(), Arc::downgrade(&queues));
        queues
    }

    async fn wait_for_next_step(&self) {
        let next_step_at = MonoTime::from_nanos(self.next_step_at.load(Ordering::Relaxed));
        // Sleep only once the pauses add up to `MIN_PAUSE`. Most steps do no work, and their pauses
        // are too short for a timer.
        if next_step_at.since(self.env.clock.now()) >= MIN_PAUSE {
            self.env.clock.sleep_until(next_step_at).await;
        }
    }

    fn delay_next_step(&self, started_at: MonoTime) {
        let now = self.env.clock.now();
        let next_step_at = MonoTime::from_nanos(self.next_step_at.load(Ordering::Relaxed)).max(now);
        // Cap the pause, because a step appears long if the thread was descheduled during it.
        let pause = (now.since(started_at) * PAUSE_FACTOR).min(MAX_PAUSE);
        self.next_step_at.store((next_step_at + pause).as_nanos(), Ordering::Relaxed);
    }
}

/// The ratio of a pause to the step before it.
const PAUSE_FACTOR: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(20);
const MAX_MEMBER_HOSTS: usize = 1024;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::SystemTime;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use jraft_spi::env::{BoxFuture, Clock, SeededRng, SpawnTarget, Spawner};

    use super::*;

    /// A clock that advances only by simulated work and by sleeping.
    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> MonoTime {
            MonoTime::from_nanos(self.0.load(Ordering::Relaxed))
        }

        fn wall(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH
        }

        fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
            self.0.fetch_max(deadline.as_nanos(), Ordering::Relaxed);
            // Let other tasks run.
            Box::pin(tokio::task::yield_now())
        }
    }

    struct NoopSpawner;

    impl Spawner for NoopSpawner {
        fn spawn(&self, _: &'static str, _: &SpawnTarget, _: BoxFuture<'static, ()>) {}
    }

    fn limiter() -> (HandshakeLimiter, Arc<ManualClock>) {
        let clock = Arc::<ManualClock>::default();
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let rng = Arc::new(SeededRng::new(1));
        let env = Env::new(Arc::clone(&clock) as Arc<dyn Clock>, rng, Arc::new(NoopSpawner), log);
        (HandshakeLimiter::new(env), clock)
    }

    /// Simulates a handshake that takes a millisecond.
    async fn fake_handshake(clock: &ManualClock) {
        clock.0.fetch_add(1_000_000, Ordering::Relaxed);
    }

    fn block_on<T>(task: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
    }

    #[test]
    fn handshakes_use_20_percent_of_time() {
        let (limiter, clock) = limiter();
        block_on(join_all((0..100).map(|_| limiter.run("a:1", fake_handshake(&clock)))));
        let elapsed_ms = clock.now().since(MonoTime::ZERO).as_millis();
        assert!((490..=510).contains(&elapsed_ms), "{elapsed_ms}");
    }

    /// Starts one handshake per address, in order. Returns how many of them finish before the
    /// handshake of the last address does.
    fn count_finished_before_last(
        limiter: &HandshakeLimiter,
        clock: &ManualClock,
        addresses: &[String],
    ) -> usize {
        let order = &Mutex::new(Vec::new());
        let run_handshake = |address| {
            limiter.run(address, fake_handshake(clock)).map(move |()| order.lock().push(address))
        };
        block_on(join_all(addresses.iter().map(String::as_str).map(run_handshake)));
        let order = order.lock();
        order.iter().position(|address| *address == addresses[addresses.len() - 1]).unwrap()
    }

    #[test]
    fn multi_host_flood_does_not_delay_known_member() {
        let (limiter, clock) = limiter();
        limiter.record_member_host("member:1");
        let mut addresses: Vec<_> = (0..9).map(|host| format!("flood{host}:1")).collect();
        addresses.push("member:2".to_owned());
        assert!(count_finished_before_last(&limiter, &clock, &addresses) <= 2);
    }

    #[test]
    fn single_host_flood_does_not_delay_other_host() {
        let (limiter, clock) = limiter();
        let mut addresses: Vec<_> = (0..9).map(|port| format!("flood:{port}")).collect();
        addresses.push("probe:1".to_owned());
        assert!(count_finished_before_last(&limiter, &clock, &addresses) <= 2);
    }

    #[test]
    fn started_handshake_does_not_wait_behind_new_ones() {
        let (limiter, clock) = limiter();
        let order = &Mutex::new(Vec::new());
        let (limiter, clock) = (&limiter, &clock);
        block_on(join_all((0..10).map(|number| async move {
            let handshake = async {
                fake_handshake(clock).await;
                if number == 0 {
                    tokio::task::yield_now().await;
                }
            };
            limiter.run("a:1", handshake).await;
            order.lock().push(number);
        })));
        assert!(order.lock()[..4].contains(&0), "{order:?}");
    }
}
