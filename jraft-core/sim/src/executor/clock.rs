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
    /// The start of the current linear segment, in simulated time and in local time.
    segment_start_sim: u64,
    segment_start_local: u64,
    drift: Drift,
    /// Offset of the wall clock from the monotonic clock, in nanoseconds.
    wall_offset: i64,
    sleepers: BinaryHeap<Reverse<Sleeper>>,
    sleep_count: u64,
}

/// A task that sleeps until a local time.
#[derive(Debug)]
struct Sleeper {
    deadline: u64,
    sequence: u64,
    handle: Arc<SleepHandle>,
}

/// State shared between a sleeping task and its clock.
#[derive(Debug, Default)]
pub struct SleepHandle {
    waker: Mutex<Option<Waker>>,
    is_cancelled: AtomicBool,
}

impl SleepHandle {
    /// Replaces the waker.
    pub fn set_waker(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Cancels the sleep.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.waker.lock().take();
    }
}

impl NodeClock {
    /// Creates a clock that reads `local` nanoseconds at the start of the run.
    pub const fn new(local: u64, drift: Drift) -> Self {
        Self {
            segment_start_sim: 0,
            segment_start_local: local,
            drift,
            wall_offset: 0,
            sleepers: BinaryHeap::new(),
            sleep_count: 0,
        }
    }

    /// Returns the monotonic local time at simulated time `sim_time`.
    pub const fn local_time(&self, sim_time: u64) -> u64 {
        let elapsed = sim_time - self.segment_start_sim;
        if self.drift == 0 {
            return self.segment_start_local + elapsed;
        }
        self.segment_start_local + (elapsed as u128 * self.rate() / MILLION) as u64
    }

    /// Returns the wall-clock time in nanoseconds since the Unix epoch.
    pub const fn wall_time(&self, sim_time: u64) -> u64 {
        self.local_time(sim_time).saturating_add_signed(self.wall_offset)
    }

    /// Sets the wall clock. The monotonic clock is unaffected.
    pub const fn set_wall_time(&mut self, sim_time: u64, nanos: i64) {
        self.wall_offset = nanos - self.local_time(sim_time).cast_signed();
    }

    /// Advances only the wall clock.
    pub fn advance_wall_time(&mut self, duration: Duration) {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        self.wall_offset = self.wall_offset.saturating_add(nanos);
    }

    /// Moves the wall clock by `nanos`.
    pub const fn skew_wall_time(&mut self, nanos: i64) {
        self.wall_offset = self.wall_offset.saturating_add(nanos);
    }

    /// Returns the number of local seconds that pass in a million simulated seconds.
    const fn rate(&self) -> u128 {
        1_000_000_u64.saturating_add_signed(self.drift) as u128
    }

    /// Returns the earliest simulated time at which this clock reads `local`.
    fn sim_time_at(&self, local: u64) -> u64 {
        let remaining = u128::from(local.saturating_sub(self.segment_start_local));
        let elapsed = (remaining * MILLION).div_ceil(self.rate().max(1));
        self.segment_start_sim.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }

    /// Changes the drift, starting at simulated time `sim_time`.
    pub fn set_drift(&mut self, sim_time: u64, drift: Drift) {
        self.segment_start_local = self.local_time(sim_time);
        self.segment_start_sim = sim_time;
        self.drift = drift;
    }

    /// Moves the clock forward by `nanos`, as if the host had been suspended for that long.
    pub fn jump(&mut self, sim_time: u64, nanos: u64) {
        self.segment_start_local = self.local_time(sim_time) + nanos;
        self.segment_start_sim = sim_time;
    }

    /// Registers a sleep that ends at the local time `deadline`.
    pub fn sleep(&mut self, deadline: u64, waker: &Waker) -> Arc<SleepHandle> {
        self.sleep_count += 1;
        let handle = Arc::new(SleepHandle::default());
        handle.set_waker(waker);
        let sleeper = Sleeper { deadline, sequence: self.sleep_count, handle: Arc::clone(&handle) };
        self.sleepers.push(Reverse(sleeper));
        handle
    }

    /// Returns the simulated time of the next wakeup.
    pub fn next_wakeup(&mut self) -> Option<u64> {
        while let Some(Reverse(sleeper)) = self.sleepers.peek() {
            if !sleeper.handle.is_cancelled.load(Ordering::Relaxed) {
                return Some(self.sim_time_at(sleeper.deadline));
            }
            self.sleepers.pop();
        }
        None
    }

    /// Removes all expired sleeps, and appends their wakers to `wakers` in deadline order.
    pub fn take_expired(&mut self, sim_time: u64, wakers: &mut Vec<Waker>) {
        let now = self.local_time(sim_time);
        while self.sleepers.peek().is_some_and(|Reverse(sleeper)| sleeper.deadline <= now) {
            let Some(Reverse(sleeper)) = self.sleepers.pop() else { return };
            wakers.extend(sleeper.handle.waker.lock().take());
        }
    }

    /// Removes all sleeps. Called when the process has died.
    pub fn clear(&mut self) {
        self.sleepers.clear();
    }
}

impl PartialEq for Sleeper {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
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
        (self.deadline, self.sequence).cmp(&(other.deadline, other.sequence))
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
            let at = clock.next_wakeup().unwrap();
            assert!(clock.local_time(at) >= 6_000 && clock.local_time(at - 1) < 6_000, "{drift}");
            let mut wakers = Vec::new();
            clock.take_expired(at - 1, &mut wakers);
            assert_eq!(wakers.len(), 0);
            clock.take_expired(at, &mut wakers);
            assert_eq!(wakers.len(), 1);
            drop(handle);
        }
    }

    #[test]
    fn drift_change_keeps_time_continuous() {
        let mut clock = NodeClock::new(0, 500_000);
        assert_eq!(clock.local_time(1_000), 1_500);
        clock.set_drift(1_000, -500_000);
        assert_eq!((clock.local_time(1_000), clock.local_time(2_000)), (1_500, 2_000));
        clock.jump(2_000, 7);
        assert_eq!(clock.local_time(2_000), 2_007);
    }

    #[test]
    fn ignores_cancelled_sleepers() {
        let mut clock = NodeClock::new(0, 0);
        clock.sleep(10, Waker::noop()).cancel();
        assert_eq!(clock.next_wakeup(), None);
    }
}
