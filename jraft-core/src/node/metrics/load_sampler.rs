//! Samples a node's load into the flight recorder every 10 s. After a leader change, the samples
//! show whether the load rose or the disk slowed down, even without Prometheus.

use jraft_spi::env::MonoTime;
use jraft_spi::metrics::HistogramSnapshot;

use super::load_sample::{LoadSample, SAMPLE_INTERVAL};
use crate::node::node_impl::NodeImpl;
use crate::report::{LogReport, in_millis};

/// The metric values at the previous sample.
#[derive(Default)]
pub(in crate::node) struct LoadSampler {
    next: MonoTime,
    written: u64,
    fsync: HistogramSnapshot,
    apply: HistogramSnapshot,
}

impl LoadSampler {
    /// Called once per second. Records a sample when one is due, unless the node was idle.
    pub(in crate::node) fn poll(&mut self, node: &NodeImpl) {
        let now = node.env.clock.now();
        if now < self.next {
            return;
        }
        let is_first = self.next == MonoTime::ZERO;
        self.next = now + SAMPLE_INTERVAL;
        let mut log = LogReport::default();
        node.disks.log.metrics.add_to_report(now, &mut log);
        let apply = node.metrics.fsm.apply();
        let max_since = |now: &HistogramSnapshot, before: &HistogramSnapshot| {
            now.since(before).quantile(1.0).map_or(0, in_millis)
        };
        let sample = LoadSample {
            written: log.written_entries - self.written,
            fsync: max_since(&log.fsync, &self.fsync).max(log.disk_stall_ms),
            apply: max_since(&apply, &self.apply),
            queued: node.proposals.len() as u64,
        };
        (self.written, self.fsync, self.apply) = (log.written_entries, log.fsync, apply);
        if !is_first && (sample.written + sample.queued > 0 || sample.fsync > 0) {
            node.recorder.add_sample(now, sample);
        }
    }
}
