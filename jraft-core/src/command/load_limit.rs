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
//!    neither starts nor lowers the limit. Nor does one sample of cheap commands raise it. It
//!    starts only if the pending commands are at least half as many.
//! 4. The limit remains for as long as the callers reach it. A sample then lasts a whole target
//!    latency, because the members' commands take turns in the log.
//! 5. The limit ends with the standing queue, as in CoDel: when a command completes without a long
//!    wait, or none was pending for as long. The callers would otherwise keep reaching a limit that
//!    was measured for slower commands.
//!
//! The limit falls on those who cause the queue. A stream has none while it offers less than an
//! equal share, among the members, of what the whole group completes.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

/// The time that a command may spend in queues, unless its timeout is short.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(1);
/// The duration of a sample, beyond the latency of a command without a queue.
const SAMPLE_TIME: Duration = Duration::from_millis(100);
/// A queue in which a command waits for less than this is not a standing one.
const MIN_STANDING_TIME: Duration = Duration::from_millis(100);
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
    index_at_start: LogIndex,
    completed: usize,
    rejected: usize,
}

/// Commands of one stream that the group has completed together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completed {
    count: usize,
    /// The time since the call of the oldest one.
    latency: Duration,
    /// The highest of their log indexes.
    index: LogIndex,
    commit_latency: Duration,
    members: usize,
}

impl Completed {
    /// `commit_latency` is the time that the links and disks of the group take to commit an entry.
    pub(crate) const fn none(commit_latency: Duration, members: usize) -> Self {
        Self { count: 0, latency: Duration::ZERO, index: LogIndex::ZERO, commit_latency, members }
    }

    /// Adds a command that was called `latency` ago.
    pub(crate) fn add(&mut self, latency: Duration, index: LogIndex) {
        self.count += 1;
        self.latency = self.latency.max(latency);
        self.index = self.index.max(index);
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }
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

    /// Records that a command is pending. Pauses would otherwise lower the measured throughput.
    pub(crate) fn record_pending(&mut self, now: MonoTime) {
        let Some(idle_since) = self.idle_since.take() else { return };
        let pause = now.since(idle_since);
        self.sample.started_at = self.sample.started_at + pause;
        if pause >= self.min_standing_time() {
            self.lift();
        }
    }

    /// Records that `count` commands were not admitted because of the limit.
    pub(crate) const fn record_rejected(&mut self, count: usize) {
        self.sample.rejected += count;
    }

    /// Records that the group has completed commands, and that `pending` remain.
    pub(crate) fn record_completed(
        &mut self,
        completed: &Completed,
        pending: usize,
        now: MonoTime,
    ) {
        let count = completed.count;
        let limit = self.max_pending(now);
        if pending == 0 {
            self.idle_since.get_or_insert(now);
        }
        if count == 0 {
            return;
        }

        self.base_latency = completed.commit_latency * COMMITS_PER_COMMAND;
        if completed.latency < self.min_standing_time() {
            self.lift();
        } else if limit.is_some_and(|limit| pending + count >= limit) {
            self.limited_until = now + LIMIT_LIFETIME;
        }

        self.sample.completed += count;
        let sample_time = self.base_latency + limit.map_or(SAMPLE_TIME, |_| self.queue_time);
        if now.since(self.sample.started_at) >= sample_time {
            self.end_sample(completed, pending, now);
        }
    }

    fn end_sample(&mut self, completed: &Completed, pending: usize, now: MonoTime) {
        let Completed { index, members, .. } = *completed;
        let next = Sample {
            started_at: now,
            pending_at_start: pending,
            index_at_start: index,
            ..Sample::default()
        };
        let sample = std::mem::replace(&mut self.sample, next);
        self.throughputs.rotate_right(1);
        self.throughputs[0] = sample.completed as f64 / now.since(sample.started_at).as_secs_f64();

        let admitted = (sample.completed + pending).saturating_sub(sample.pending_at_start);
        let completed_by_group = index.0.saturating_sub(sample.index_at_start.0);
        if (((admitted + sample.rejected) * members) as u64) < completed_by_group {
            self.lift();
            return;
        }

        let is_saturated = (sample.completed..=pending).contains(&sample.pending_at_start);
        // A few callers that each await their slow command keep the group busy too.
        let is_queue_long = 2 * pending >= self.limit(self.queue_time);
        if is_saturated && self.was_last_sample_saturated && is_queue_long {
            self.limited_until = now + LIMIT_LIFETIME;
        }
        self.was_last_sample_saturated = is_saturated;
    }

    /// Ends the limit. It starts again only after two more saturated samples.
    const fn lift(&mut self) {
        self.limited_until = MonoTime::ZERO;
        self.was_last_sample_saturated = false;
    }

    fn min_standing_time(&self) -> Duration {
        MIN_STANDING_TIME.min(self.queue_time / 2)
    }

    /// Returns the maximum number of pending commands, or `None` unless the group is saturated.
    /// Without pending commands there is none, because the next one may lift it.
    pub(crate) fn max_pending(&self, now: MonoTime) -> Option<usize> {
        (now < self.limited_until && self.idle_since.is_none()).then(|| self.limit(self.queue_time))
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
            self.record_rejected(1);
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
        index: LogIndex,
        /// The commands of other members that the group completes with each one of this stream.
        others_per_command: u64,
    }

    impl Driver {
        fn new() -> Self {
            Self {
                limit: LoadLimit::default(),
                now_ms: 60_000,
                commit_latency: Duration::ZERO,
                index: LogIndex::ZERO,
                others_per_command: 0,
            }
        }

        /// Completes one command every `interval_ms`, `count` times, while `pending` others wait.
        fn complete(&mut self, count: u64, interval_ms: u64, pending: usize) {
            for _ in 0..count {
                self.limit.record_pending(self.now());
                self.now_ms += interval_ms;
                self.index.0 += 1 + self.others_per_command;
                let mut completed = Completed::none(self.commit_latency, /* members */ 3);
                completed
                    .add(Duration::from_millis(interval_ms * (pending as u64 + 1)), self.index);
                self.limit.record_completed(&completed, pending, self.now());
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
    fn standing_queue_is_limited_to_one_second_of_work_until_it_is_gone() {
        let mut driver = Driver::new();
        driver.complete(500, 2, 3);
        assert_eq!(driver.max_pending(), None);
        driver.complete(200, 2, 3000);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(5000, 2, 499);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(500, 2, 300);
        assert_eq!(driver.max_pending(), Some(500));
        driver.complete(1, 2, 3);
        assert_eq!(driver.max_pending(), None);
    }

    #[test]
    fn limit_of_slow_commands_ends_with_the_first_that_does_not_wait() {
        let mut driver = Driver::new();
        driver.complete(5, 300, 50);
        assert!(driver.limit.is_exceeded(MIN_LIMIT, None, driver.now()));
        driver.complete(1, 1, MIN_LIMIT - 1);
        assert!(!driver.limit.is_exceeded(1000, None, driver.now()));
    }

    #[test]
    fn few_callers_of_slow_commands_start_no_limit() {
        let mut driver = Driver::new();
        driver.complete(30, 100, 3);
        assert_eq!(driver.max_pending(), None);
    }

    #[test]
    fn limit_applies_only_to_a_stream_that_offers_its_share() {
        let mut driver = Driver::new();
        driver.others_per_command = 3;
        driver.complete(200, 10, 300);
        assert_eq!(driver.max_pending(), None);

        driver.others_per_command = 2;
        driver.complete(200, 10, 300);
        assert_eq!(driver.max_pending(), Some(100));

        // What is rejected was offered too.
        driver.others_per_command = 3;
        for _ in 0..300 {
            assert!(driver.limit.is_exceeded(100, None, driver.now()));
            driver.complete(1, 10, 300);
        }
        driver.complete(200, 10, 300);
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
    fn limit_outlasts_only_a_short_pause() {
        for (pause_ms, expected) in [(50, Some(8)), (100, None)] {
            let mut driver = Driver::new();
            driver.complete(5, 300, 50);
            driver.complete(1, 300, 0);
            driver.now_ms += pause_ms;
            driver.limit.record_pending(driver.now());
            assert_eq!(driver.max_pending(), expected);
        }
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
