//! Sums the metrics of several nodes.

use std::collections::BTreeMap;

use jraft_consensus::NodeMetrics;
use jraft_spi::metrics::HistogramSnapshot;

/// Adds the counters and histograms of `other` to `total`.
pub(crate) fn add_counters(total: &mut NodeMetrics, other: &NodeMetrics) {
    add_counts(&mut total.elections.step_downs, &other.elections.step_downs);
    add_counts(&mut total.proposals.rejected, &other.proposals.rejected);
    merge_histograms(&mut total.calls.commands, &other.calls.commands);
    merge_histograms(&mut total.calls.reads, &other.calls.reads);
    total.leader_changes += other.leader_changes;
    total.elections.won += other.elections.won;
    total.elections.lost += other.elections.lost;
    total.reads.by_index += other.reads.by_index;
    total.reads.by_lease += other.reads.by_lease;
    total.reads.failed += other.reads.failed;
    total.proposals.committed += other.proposals.committed;
    total.proposals.unknown += other.proposals.unknown;
    total.proposals.queue.merge(&other.proposals.queue);
    total.proposals.commit.merge(&other.proposals.commit);
    total.proposals.apply_wait.merge(&other.proposals.apply_wait);
    total.proposals.apply.merge(&other.proposals.apply);
    total.proposals.total.merge(&other.proposals.total);
    total.log.snapshots += other.log.snapshots;
    total.log.snapshots_failed += other.log.snapshots_failed;
    total.log.written_entries += other.log.written_entries;
    total.log.written_bytes += other.log.written_bytes;
    total.log.fsync.merge(&other.log.fsync);
    total.log.meta_fsync.merge(&other.log.meta_fsync);
}

fn add_counts(sums: &mut BTreeMap<String, u64>, counts: &BTreeMap<String, u64>) {
    for (name, count) in counts {
        *sums.entry(name.clone()).or_default() += count;
    }
}

/// Keeps every name. A limit would move names to `other` as groups start, and counters would fall.
fn merge_histograms(
    sums: &mut BTreeMap<String, HistogramSnapshot>,
    histograms: &BTreeMap<String, HistogramSnapshot>,
) {
    for (name, histogram) in histograms {
        sums.entry(name.clone()).or_default().merge(histogram);
    }
}
