//! Samples a node's load every 10 s, and adds the sample to the flight recorder, which keeps the
//! node's recent events. When a leader change is diagnosed, the samples show whether the load had
//! risen or the disk had slowed down, even if no monitoring system collects the node's metrics.
//!
//! An idle node records no samples and keeps no metric values, even if other groups use its log.

use jraft_consensus::LogMetrics;
use jraft_consensus::health::report::in_millis;
use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;
use jraft_spi::metrics::HistogramSnapshot;

use super::load_sample::{LoadSample, SAMPLE_INTERVAL};
use crate::node::node_impl::NodeImpl;

/// Records the load samples of one node.
#[derive(Default)]
pub(in crate::node) struct LoadSampler {
    /// The last log index at the previous poll.
    last_index: Option<LogIndex>,
    /// `None` while the node is idle.
    interval: Option<Box<Interval>>,
}

/// The metric values at the start of a sampling interval.
struct Interval {
    ends_at: MonoTime,
    last_index: LogIndex,
    fsync_durations: HistogramSnapshot,
    apply_durations: HistogramSnapshot,
    /// The age of the oldest write in flight.
    disk_stall_ms: u64,
}

impl LoadSampler {
    /// Called once per second. Records a sample when one is due, unless the node was idle.
    pub(in crate::node) fn poll(&mut self, node: &NodeImpl) {
        let (last_index, is_persisting) =
            node.with_state(|state| (state.last_log().index, state.has_unpersisted_entries()));
        let previous_index = self.last_index.replace(last_index).unwrap_or(last_index);
        let queued_proposals = node.queued_proposals();
        let is_busy_since = |index| last_index != index || is_persisting || queued_proposals > 0;
        let now = node.env.clock.now();
        let Some(start) = &self.interval else {
            if is_busy_since(previous_index) {
                self.interval = Some(Box::new(Interval::start(node, now, previous_index)));
            }
            return;
        };
        if now < start.ends_at {
            return;
        }
        if !is_busy_since(start.last_index) {
            self.interval = None;
            return;
        }

        let end = Interval::start(node, now, last_index);
        let sample = LoadSample {
            written_entries: last_index.0.saturating_sub(start.last_index.0),
            // The histogram omits an unfinished fsync.
            max_fsync_ms: max_ms_since(&end.fsync_durations, &start.fsync_durations)
                .max(end.disk_stall_ms),
            max_apply_ms: max_ms_since(&end.apply_durations, &start.apply_durations),
            queued_proposals,
        };
        node.recorder.add_sample(now, sample);
        self.interval = Some(Box::new(end));
    }
}

impl Interval {
    fn start(node: &NodeImpl, now: MonoTime, last_index: LogIndex) -> Self {
        let mut log = LogMetrics::default();
        node.storage.log.metrics.add_to(now, &mut log);
        Self {
            ends_at: now + SAMPLE_INTERVAL,
            last_index,
            fsync_durations: log.fsync,
            apply_durations: node.metrics.fsm.apply_durations(),
            disk_stall_ms: log.disk_stall_ms,
        }
    }
}

/// Returns the longest duration that `current` has and `previous` does not, in milliseconds.
fn max_ms_since(current: &HistogramSnapshot, previous: &HistogramSnapshot) -> u64 {
    current.since(previous).quantile(1.0).map_or(0, in_millis)
}
