//! Scheduling of a rate-limited load.

use std::thread;
use std::time::Duration;

use jraft_example::real_time::{self, Instant};

/// Spaces operations evenly. A late operation does not shift the schedule.
pub(crate) struct Schedule {
    started: Instant,
    /// Operations per second, or `None` for no limit.
    rate: Option<u32>,
}

impl Schedule {
    /// Creates a schedule whose first operation is due now.
    pub(crate) fn new(rate: Option<u32>) -> Self {
        Self { started: real_time::now(), rate }
    }

    /// Blocks until operation `number` (counted from 0) is due, and returns its scheduled time.
    /// Latency is measured from that time, so that it includes any time that the operation spent
    /// waiting behind slower ones (avoiding *coordinated omission*).
    pub(crate) fn wait_for(&self, number: u64) -> Instant {
        let Some(rate) = self.rate else { return real_time::now() };
        let due = self.started + Duration::from_secs_f64(number as f64 / f64::from(rate));
        loop {
            let remaining = due.saturating_duration_since(real_time::now());
            if remaining.is_zero() {
                return due;
            }
            thread::park_timeout(remaining);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_operation_keeps_its_scheduled_time() {
        let schedule = Schedule::new(Some(1000));
        let due: Vec<Instant> = (0..20).map(|number| schedule.wait_for(number)).collect();
        assert!(schedule.started.elapsed() >= Duration::from_millis(19));
        assert!(due.windows(2).all(|pair| pair[1] - pair[0] == Duration::from_millis(1)));
        let late = schedule.wait_for(5);
        assert_eq!(late, due[5]);
        assert!(Schedule::new(None).wait_for(1_000_000).elapsed() < Duration::from_secs(1));
    }
}
