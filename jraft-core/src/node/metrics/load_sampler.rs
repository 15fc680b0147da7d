//! Samples a node's load every 10 s, and adds the sample to the flight recorder, which keeps the
//! node's recent events. When a leader change is diagnosed, the samples show whether the load had
//! risen or the disk had slowed down, even if no monitoring system collects the node's metrics.

use jraft_spi::env::MonoTime;
use jraft_spi::metrics::HistogramSnapshot;

use super::load_sample::{LoadSample, SAMPLE_INTERVAL};
use crate::node::node_impl::NodeImpl;
use crate::report::{LogReport, in_millis};

/// The metric values at the previous sample.
#[derive(Default)]
pub(in crate::node) struct LoadSampler {
    next_sample_at: MonoTime,
    written_entries: u64,
    fsync_durations: HistogramSnapshot,
    apply_durations: HistogramSnapshot,
}

impl LoadSampler {
    /// Called once per second. Records a sample when one is due, unless the node was idle.
    pub(in crate::node) fn poll(&mut self, node: &NodeImpl) {
        let now = node.env.clock.now();
        if now < self.next_sample_at {
            return;
        }
        let is_first = self.next_sample_at == MonoTime::ZERO;
        self.next_sample_at = now + SAMPLE_INTERVAL;
        let mut log_report = LogReport::default();
        node.storage.log.metrics.add_to_report(now, &mut log_report);
        let apply_durations = node.metrics.fsm.apply_durations();
        let max_since = |current: &HistogramSnapshot, previous: &HistogramSnapshot| {
            current.since(previous).quantile(1.0).map_or(0, in_millis)
        };
        let sample = LoadSample {
            written_entries: log_report.written_entries - self.written_entries,
            // The histogram omits an unfinished fsync, so also use the age of the oldest write in
            // flight (`disk_stall_ms`).
            max_fsync_ms: max_since(&log_report.fsync, &self.fsync_durations)
                .max(log_report.disk_stall_ms),
            max_apply_ms: max_since(&apply_durations, &self.apply_durations),
            queued_proposals: node.queued_proposals(),
        };
        self.written_entries = log_report.written_entries;
        self.fsync_durations = log_report.fsync;
        self.apply_durations = apply_durations;
        if !is_first
            && (sample.written_entries + sample.queued_proposals > 0 || sample.max_fsync_ms > 0)
        {
            node.recorder.add_sample(now, sample);
        }
    }
}
