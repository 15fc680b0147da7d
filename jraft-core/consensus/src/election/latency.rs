//! Makes a candidate wait as long as votes have been seen to take.
//!
//! A vote takes an fsync on the voter, which can exceed the election timeout. A candidate that
//! retried at each timeout would then never see a vote of its current term. A fixed backoff would
//! also delay the retries of a group with fast disks, where waiting does not help. The candidate
//! therefore measures: first its own vote, and then each response, however late.

use std::time::Duration;

use jraft_spi::env::MonoTime;

use crate::setup::Timing;

/// The longest time that a vote has taken, since this node last knew a leader or gave up an
/// election.
#[derive(Debug, Default)]
pub(crate) struct VoteLatency(Duration);

impl VoteLatency {
    /// Records a vote that was requested at `requested_at`, and is complete now.
    pub(super) fn record(&mut self, requested_at: MonoTime, now: MonoTime) {
        self.0 = self.0.max(now.since(requested_at));
    }

    /// Returns how long a candidate must wait for the responses to its requests.
    ///
    /// That is twice the latency, because a voter may first have to finish another fsync.
    pub(super) fn min_wait(&self, timing: &Timing) -> Duration {
        (2 * self.0).min(timing.vote_request_timeout)
    }
}
