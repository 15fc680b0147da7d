//! Decides whether a [round](super::rounds) starts before the earlier ones are committed.
//!
//! Waiting for them can double the latency of a command. A round that *overlaps* them must first
//! repeat their writes, because the state machine does not have them yet. That takes CPU time, and
//! makes rounds smaller and more frequent. Rounds therefore overlap only if commits are slow, as
//! between data centers.
//!
//! Only commands and fences overlap. A control entry may change the version or the deduplication
//! tables, which the next round would not see.

use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;

/// Rounds do not overlap if a commit takes less than this many microseconds.
const MIN_COMMIT_US: u64 = 10_000;
/// The most uncommitted entries that a round repeats for each of its own proposals.
const MAX_REPEATS_PER_PROPOSAL: u64 = 3;

/// What a leader knows about its latest rounds.
#[derive(Debug, Default)]
pub(super) struct Overlap {
    /// No round can start before this entry is committed.
    barrier: LogIndex,
    /// The last entry of the latest round. Any later entry, such as a configuration, is a barrier
    /// too.
    last_appended: LogIndex,
    evaluation_started_at: MonoTime,
    /// How long the latest round took to evaluate. Repeating its writes can take as long.
    evaluation_time: Duration,
    /// The entry whose commit is being timed, and when it was appended.
    timed_entry: Option<(LogIndex, MonoTime)>,
    /// The two latest results. One slow fsync says little about the next.
    commit_times: [Duration; 2],
}

impl Overlap {
    pub(super) const fn on_round_started(&mut self, now: MonoTime) {
        self.evaluation_started_at = now;
    }

    /// Records that a round has appended the entries up to `last`.
    pub(super) fn on_round_appended(
        &mut self,
        last: LogIndex,
        has_control_entry: bool,
        now: MonoTime,
    ) {
        if has_control_entry {
            self.barrier = last;
        }
        self.last_appended = last;
        self.evaluation_time = now.since(self.evaluation_started_at);
        self.timed_entry.get_or_insert((last, now));
    }

    pub(super) fn on_committed(&mut self, committed: LogIndex, now: MonoTime) {
        if let Some((_, appended_at)) = self.timed_entry.take_if(|(index, _)| *index <= committed) {
            self.commit_times = [self.commit_times[1], now.since(appended_at)];
        }
    }

    /// Returns how many proposals a round needs to start while the entries after `committed`, up to
    /// `last`, are not committed. Returns `None` if no round may start.
    pub(super) fn min_round_len(&self, committed: LogIndex, last: LogIndex) -> Option<usize> {
        let has_only_commands = self.barrier <= committed && self.last_appended == last;
        let min_commit_time = Duration::from_micros(threshold("overlap_commit_us", MIN_COMMIT_US));
        let is_slow = |time: &Duration| *time >= min_commit_time.max(2 * self.evaluation_time);
        let min_len = (last.0 - committed.0).div_ceil(MAX_REPEATS_PER_PROPOSAL);
        (has_only_commands && self.commit_times.iter().all(is_slow)).then_some(min_len as usize)
    }
}
