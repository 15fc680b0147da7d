//! Limits the pending commands of a member or a client to what the group completes in a second.
//!
//! A limit on their number alone does not protect callers. If the queue holds more work than their
//! timeout allows for, every call times out, although the group works at full speed. Rejecting the
//! excess at once keeps the others within their timeout.
//!
//! The capacity of a group is unknown until it is used up, so there is no limit at first, and a
//! burst is admitted whole. The limit applies once a *standing queue* shows the capacity:
//!
//! 1. Completions are counted in *samples*. A sample lasts well longer than a command needs without
//!    any queue, which the leader estimates from its links and disks.
//!    Time in which no command is pending does not count.
//! 2. A sample is *saturated* if it completes no more commands than were pending at its start, and
//!    their number has not fallen. The backlog of a burst or an election does not saturate it.
//! 3. After two such samples in a row, the limit is the median throughput of the last three times
//!    the [target latency](target_latency). An election or a stall affects only one sample, so it
//!    neither starts nor lowers the limit. Nor does one sample of cheap commands raise it.
//! 4. The limit remains for as long as the callers reach it. A sample then lasts a whole target
//!    latency, because the members' commands take turns in the log.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// The time that a command may spend in queues, unless its timeout is short.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(1);
/// The duration of a sample, beyond the latency of a command without a queue.
const SAMPLE_TIME: Duration = Duration::from_millis(100);
/// Without a queue, a command takes up to this many commit latencies: for the way to the leader and
/// back, and for a write that is in progress when it arrives there.
const COMMITS_PER_COMMAND: u32 = 4;
/// The limit remains for this long after the callers have last reached it.
const LIMIT_LIFETIME: Duration = Duration::from_secs(5);
/// The lowest limit, so that a caller whose share of the throughput is small can regain a larger.
const MIN_LIMIT: usize = 8;

/// Returns the latency of a command that has waited in queues for as long as it may.
pub(crate) fn target_latency(commit_latency: Duration) -> Duration {
    MAX_QUEUE_TIME + commit_latency * COMMITS_PER_COMMAND
}

/// Measures the throughput of one stream of commands, and derives its limit.
#[derive(Debug)]
pub(crate) struct LoadLimit {
    /// The time that a command may spend in queues.
    queue_time: Duration,
    /// Set while no command is pending.
    idle_since: Option<MonoTime>,
    sample: Sample,
    was_last_sample_saturated: bool,
    /// The throughput of the last samples, in commands per second.
    throughputs: [f64; 3],
    /// The latency of a command without any queue.
    base_latency: Duration,
    /// The limit applies until this time.
    limited_until: MonoTime,
}

#[derive(Debug, Default)]
struct Sample {
    started_at: MonoTime,
    pending_at_start: usize,
    completed: usize,
}

impl Default for LoadLimit {
    fn default() -> Self {
        Self::for_timeout(Duration::MAX)
    }
}

impl LoadLimit {
    /// Creates the limit for commands whose callers give up after `timeout`.
    pub(crate) fn for_timeout(timeout: Duration) -> Self {
        Self {
            queue_time: MAX_QUEUE_TIME.min(timeout / 4),
            idle_since: None,
            sample: Sample::default(),
            was_last_sample_saturated: false,
            throughputs: [0.0; 3],
            base_latency: Duration::ZERO,
            limited_until: MonoTime::ZERO,
        }
    }

    /// Records that a command is pending. Pauses would otherwise lower the measured throughput, and
    /// a caller that sends in bursts would see its limit shrink with each of them.
    pub(crate) fn record_pending(&mut self, now: MonoTime) {
        if let Some(idle_since) = self.idle_since.take() {
            self.sample.started_at = self.sample.started_at + now.since(idle_since);
        }
    }

    /// Records that the group has completed `count` commands, and that `pending` remain.
    ///
    /// `commit_latency` is the time that the links and disks take to commit an entry.
    pub(crate) fn record_completed(
        &mut self,
        count: usize,
        pending: usize,
        commit_latency: Duration,
        now: MonoTime,
    ) {
        if pending == 0 {
            self.idle_since.get_or_insert(now);
        }
        if count == 0 {
            return;
        }
        let limit = self.max_pending(now);
        if limit.is_some_and(|limit| pending + count >= limit) {
            self.limited_until = now + LIMIT_LIFETIME;
        }

        self.sample.completed += count;
        self.base_latency = commit_latency * COMMITS_PER_COMMAND;
        let sample_time = self.base_latency + limit.map_or(SAMPLE_TIME, |_| self.queue_time);
        if now.since(self.sample.started_at) >= sample_time {
            let next_sample = Sample { started_at: now, pending_at_start: pending, completed: 0 };
            let sample = std::mem::replace(&mut self.sample, next_sample);
            self.evaluate(&sample, pending, now);
        }
    }

    /// Records a sample that ends now, with `pending` commands.
    fn evaluate(&mut self, sample: &Sample, pending: usize, now: MonoTime) {
        self.throughputs.rotate_right(1);
        self.throughputs[0] = sample.completed as f64 / now.since(sample.started_at).as_secs_f64();

        let is_saturated = (sample.completed..=pending).contains(&sample.pending_at_start);
        if is_saturated && self.was_last_sample_saturated {
            self.limited_until = now + LIMIT_LIFETIME;
        }
        self.was_last_sample_saturated = is_saturated;
    }

    /// Returns the maximum number of pending commands, or `None` unless the group is saturated.
    pub(crate) fn max_pending(&self, now: MonoTime) -> Option<usize> {
        (now < self.limited_until).then(|| self.limit(self.queue_time))
    }

    /// Returns whether a command must not join `pending` others, in which case the limit is kept.
    /// `max_queue_time` is how long its caller can wait, if that is known.
    pub(crate) fn is_exceeded(
        &mut self,
        pending: usize,
        max_queue_time: Option<Duration>,
        now: MonoTime,
    ) -> bool {
        let queue_time = max_queue_time.map_or(self.queue_time, |max| max.min(self.queue_time));
        let is_exceeded = now < self.limited_until && pending >= self.limit(queue_time);
        if is_exceeded {
            self.limited_until = now + LIMIT_LIFETIME;
        }
        is_exceeded
    }

    fn limit(&self, queue_time: Duration) -> usize {
        let mut throughputs = self.throughputs;
        throughputs.sort_by(f64::total_cmp);
        let [_, median, _] = throughputs;
        let commands = median * (self.base_latency + queue_time).as_secs_f64();
        MIN_LIMIT.max(commands.round() as usize)
    }

    /// Returns the time to add to the timeout of a request, so that it does not expire in a queue
    /// that is within the limit.
    pub(crate) fn queue_allowance(&self, now: MonoTime) -> Duration {
        self.max_pending(now).map_or(Duration::ZERO, |_| 2 * self.queue_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A limit, and a clock in milliseconds.
    struct Driver {
        limit: LoadLimit,
        now_ms: u64,
        commit_latency: Duration,
    }

    impl Driver {
        fn new() -> Self {
            Self { limit: LoadLimit::default(), now_ms: 60_000, commit_latency: Duration::ZERO }
        }

        /// Completes one command every `interval_ms`, `count` times, while `pending` others wait.
        fn complete(&mut self, count: u64, interval_ms: u64, pending: usize) {
            for _ in 0..count {
                self.limit.record_pending(self.now());
                self.now_ms += interval_ms;
                self.limit.record_completed(1, pending, self.commit_latency, self.now());
            }
        }

        fn now(&self) -> MonoTime {
            MonoTime::from_nanos(self.now_ms * 1_000_000)
        }

        fn max_pending(&self) -> Option<usize> {
            self.limit.max_pending(self.now())
        }
    }

    #[test]
    fn standing_queue_is_limited_to_one_second_of_work_until_it_has_been_gone_for_a_while() {
        let mut driver = Driver::new();
        driver.complete(500, 2, 3);
        assert_eq!(driver.max_pending(), None);
        driver.complete(200, 2, 3000);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(5000, 2, 499);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(100, 10, 0);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(500, 10, 0);
        assert_eq!(driver.max_pending(), None);
    }

    #[test]
    fn one_sample_of_cheap_commands_does_not_raise_the_limit() {
        let mut driver = Driver::new();
        driver.complete(101, 1, 3000);
        driver.complete(20, 10, 3000);
        assert_eq!(driver.max_pending(), Some(100));
    }

    #[test]
    fn election_neither_starts_nor_lowers_the_limit() {
        let mut driver = Driver::new();
        driver.complete(101, 10, 1);
        driver.complete(1, 2000, 200);
        assert_eq!(driver.max_pending(), None);
        for backlog in (0..200).rev() {
            driver.complete(1, 2, backlog);
            assert_eq!(driver.max_pending(), None);
        }

        driver.complete(200, 2, 3000);
        driver.complete(1, 2000, 3000);
        assert_eq!(driver.max_pending(), Some(500));
    }

    #[test]
    fn pauses_between_bursts_do_not_lower_the_limit() {
        let mut driver = Driver::new();
        driver.complete(200, 2, 3000);
        for _ in 0..10 {
            for backlog in (0..driver.max_pending().unwrap()).rev() {
                driver.complete(1, 2, backlog);
            }
            driver.now_ms += 2000;
        }
        assert_eq!(driver.max_pending(), Some(500));
    }

    #[test]
    fn long_link_is_not_a_queue() {
        for (commit_latency_ms, is_limited) in [(0, true), (600, false)] {
            let mut driver = Driver::new();
            driver.commit_latency = Duration::from_millis(commit_latency_ms);
            driver.complete(2000, 10, 120);
            assert_eq!(driver.max_pending().is_some(), is_limited);
        }
    }
}
