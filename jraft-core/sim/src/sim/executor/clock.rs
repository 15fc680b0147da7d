//! The clock of one node, with an arbitrary origin, drift and injected jumps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;

/// Parts per million by which a clock runs fast (or slow, if negative).
pub type Drift = i64;

const MILLION: u128 = 1_000_000;

/// Local time as a piecewise linear function of simulated time, and the tasks that sleep on it.
#[derive(Debug)]
pub struct NodeClock {
    /// The start of the current linear segment, in simulated and in local time.
    world: u64,
    local: u64,
    drift: Drift,
    /// Offset of the wall clock from the monotonic clock, in nanoseconds.
    wall_time: i64,
    /// Whether a fault has skewed the wall clock.
    is_skewed: bool,
    sleepers: BinaryHeap<Reverse<Sleeper>>,
    count: u64,
}

/// A task that sleeps until a local time.
#[derive(Debug)]
struct Sleeper {
    until: u64,
    number: u64,
    handle: Arc<SleepHandle>,
}

/// State shared between a sleeping task and its clock.
#[derive(Debug, Default)]
pub struct SleepHandle {
    waker: Mutex<Option<Waker>>,
    cancelled: AtomicBool,
}

impl SleepHandle {
    /// Replaces the waker.
    pub fn set_waker(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Cancels the sleep.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
        self.waker.lock().take();
    }
}

impl NodeClock {
    /// Creates a clock that reads `local` nanoseconds at the start of the run.
    pub const fn new(local: u64, drift: Drift) -> Self {
        Self {
            world: 0,
            local,
            drift,
            wall_time: 0,
            is_skewed: false,
            sleepers: BinaryHeap::new(),
            count: 0,
        }
    }

    /// Returns the monotonic local time at simulated time `world`.
    pub const fn at(&self, world: u64) -> u64 {
        let passed = world - self.world;
        if self.drift == 0 {
            return self.local + passed;
        }
        self.local + (passed as u128 * self.rate() / MILLION) as u64
    }

    /// Returns the wall-clock time in nanoseconds since the Unix epoch.
    pub const fn wall_time(&self, world: u64) -> u64 {
        self.at(world).saturating_add_signed(self.wall_time)
    }

    /// Returns the wall-clock time, or `None` if it is skewed.
    pub fn correct_wall_time(&self, world: u64) -> Option<u64> {
        (!self.is_skewed).then(|| self.wall_time(world))
    }

    /// Sets the wall clock and clears its skew. The monotonic clock is unaffected.
    pub const fn set_wall_time(&mut self, world: u64, nanos: i64) {
        self.wall_time = nanos - self.at(world).cast_signed();
        self.is_skewed = false;
    }

    /// Advances only the wall clock, without marking it as skewed.
    pub fn advance_wall_time(&mut self, time: Duration) {
        let nanos = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        self.wall_time = self.wall_time.saturating_add(nanos);
    }

    /// Moves the wall clock by `nanos` and marks it as skewed.
    pub const fn skew_wall_time(&mut self, nanos: i64) {
        self.wall_time = self.wall_time.saturating_add(nanos);
        self.is_skewed = true;
    }

    /// Returns the local seconds per million simulated seconds.
    const fn rate(&self) -> u128 {
        1_000_000_u64.saturating_add_signed(self.drift) as u128
    }

    /// Returns the earliest simulated time at which this clock reads `local`.
    fn world_at(&self, local: u64) -> u64 {
        let left = u128::from(local.saturating_sub(self.local));
        let passed = (left * MILLION).div_ceil(self.rate().max(1));
        self.world.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Changes the drift from simulated time `world` on.
    pub fn set_drift(&mut self, world: u64, drift: Drift) {
        (self.local, self.world, self.drift) = (self.at(world), world, drift);
    }

    /// Jumps forward by `nanos`, as after a suspend of the host.
    pub fn jump(&mut self, world: u64, nanos: u64) {
        (self.local, self.world) = (self.at(world) + nanos, world);
    }

    /// Registers a sleep until local time `until`.
    pub fn sleep(&mut self, until: u64, waker: &Waker) -> Arc<SleepHandle> {
        self.count += 1;
        let handle = Arc::new(SleepHandle::default());
        handle.set_waker(waker);
        let sleeper = Sleeper { until, number: self.count, handle: Arc::clone(&handle) };
        self.sleepers.push(Reverse(sleeper));
        handle
    }

    /// Returns the simulated time of the next wakeup.
    pub fn next_sleeper(&mut self) -> Option<u64> {
        while let Some(Reverse(first)) = self.sleepers.peek() {
            if !first.handle.cancelled.load(Ordering::Relaxed) {
                return Some(self.world_at(first.until));
            }
            self.sleepers.pop();
        }
        None
    }

    /// Appends the wakers of all expired sleeps to `into`, in deadline order.
    pub fn due(&mut self, world: u64, into: &mut Vec<Waker>) {
        let now = self.at(world);
        while self.sleepers.peek().is_some_and(|Reverse(first)| first.until <= now) {
            let Some(Reverse(first)) = self.sleepers.pop() else { return };
            into.extend(first.handle.waker.lock().take());
        }
    }

    /// Removes all sleeps, when the process has died.
    pub fn clear(&mut self) {
        self.sleepers.clear();
    }
}

impl PartialEq for Sleeper {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Sleeper {}

impl PartialOrd for Sleeper {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Sleeper {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.until, self.number).cmp(&(other.until, other.number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_sleeper_at_local_deadline() {
        for drift in [-300_000, -20_000, 0, 20_000, 1_000_000] {
            let mut clock = NodeClock::new(5_000, drift);
            let handle = clock.sleep(6_000, Waker::noop());
            let at = clock.next_sleeper().unwrap();
            assert!(clock.at(at) >= 6_000 && clock.at(at - 1) < 6_000, "{drift}");
            let mut woken = Vec::new();
            clock.due(at - 1, &mut woken);
            assert_eq!(woken.len(), 0);
            clock.due(at, &mut woken);
            assert_eq!(woken.len(), 1);
            drop(handle);
        }
    }

    #[test]
    fn drift_change_keeps_time_continuous() {
        let mut clock = NodeClock::new(0, 500_000);
        assert_eq!(clock.at(1_000), 1_500);
        clock.set_drift(1_000, -500_000);
        assert_eq!((clock.at(1_000), clock.at(2_000)), (1_500, 2_000));
        clock.jump(2_000, 7);
        assert_eq!(clock.at(2_000), 2_007);
    }

    #[test]
    fn ignores_cancelled_sleepers() {
        let mut clock = NodeClock::new(0, 0);
        clock.sleep(10, Waker::noop()).cancel();
        assert_eq!(clock.next_sleeper(), None);
    }
}
