//! Derives the load of a group from the reports of its nodes, and sums up that of several groups.

use std::cmp::Reverse;

use jraft_consensus::{NodeMetrics, SlowCall};
use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::{GroupId, PeerId};
use serde::Serialize;

use super::inventory::Group;

const MAX_SLOW_CALLS: usize = 10;

/// The recent work and the size of a group, or of several. A value is `None` if it is unknown.
///
/// The rates cover the last few seconds. The latencies are those of the leader of a single group,
/// since the previous assessment or else since its start.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Load {
    /// The entries that are committed per second.
    pub commits_per_s: Option<f64>,
    /// The reads per second, on all members together.
    pub reads_per_s: Option<f64>,
    /// The disk space of the database of a `StoredApp`, on one member.
    pub database_bytes: Option<u64>,
    /// The time since a member has sent a backup, if one has since its start. Of several groups,
    /// this is the longest time, if each has one.
    pub last_backup_age_ms: Option<u64>,
    /// The p99 time from a proposal until its result.
    pub proposal_p99_us: Option<u64>,
    /// The p99 duration of an fsync of the log.
    pub fsync_p99_us: Option<u64>,
    /// The length of the proposal queue.
    pub queued: Option<u64>,
    /// Up to ten of the slowest recent calls, the slowest first.
    pub slow_calls: Vec<MemberCall>,
}

/// A slow call, and where it has run.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MemberCall {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub peer: PeerId,
    /// The call.
    #[serde(flatten)]
    pub call: SlowCall,
}

impl Load {
    /// `earlier` has the metrics of the previous assessment, and the node that sent them.
    pub(super) fn of(group: &Group, earlier: Option<&(PeerId, NodeMetrics)>) -> Self {
        let view = group.view();
        let activities = || group.nodes.values().map(|node| &node.activity);
        let calls = group.nodes.iter().flat_map(|(peer, node)| {
            let group = &node.status.group;
            let calls = node.activity.slow_calls.iter().cloned();
            calls.map(|call| MemberCall { group: group.clone(), peer: peer.clone(), call })
        });
        let mut load = Self {
            commits_per_s: view.activity.commits_per_s,
            reads_per_s: sum(activities().map(|activity| activity.reads_per_s)),
            database_bytes: view.activity.database_bytes,
            last_backup_age_ms: activities()
                .filter_map(|activity| activity.last_backup_age_ms)
                .min(),
            slow_calls: slowest(calls),
            ..Self::default()
        };

        let Some(metrics) = group.metrics.get(&view.status.id) else { return load };
        // Histograms are comparable only on the same node, and without a restart in between.
        let earlier = earlier
            .filter(|(id, earlier)| *id == view.status.id && earlier.uptime_ms < metrics.uptime_ms);
        let p99 = |histogram: fn(&NodeMetrics) -> &HistogramSnapshot| match earlier {
            Some((_, earlier)) => p99_us(&histogram(metrics).since(histogram(earlier))),
            None => p99_us(histogram(metrics)),
        };
        load.proposal_p99_us = p99(|metrics| &metrics.proposals.total);
        load.fsync_p99_us = p99(|metrics| &metrics.log.fsync);
        load.queued = Some(metrics.proposals.queued);
        load
    }
}

/// Sums up the loads of several groups.
pub fn total_load<'a>(loads: impl Iterator<Item = &'a Load> + Clone) -> Load {
    let max = |read: fn(&Load) -> Option<u64>| loads.clone().filter_map(read).max();
    let add =
        |read: fn(&Load) -> Option<u64>| loads.clone().filter_map(read).reduce(u64::saturating_add);
    let have_all_backups = loads.clone().all(|load| load.last_backup_age_ms.is_some());
    Load {
        commits_per_s: sum(loads.clone().map(|load| load.commits_per_s)),
        reads_per_s: sum(loads.clone().map(|load| load.reads_per_s)),
        database_bytes: add(|load| load.database_bytes),
        last_backup_age_ms: max(|load| load.last_backup_age_ms).filter(|_| have_all_backups),
        proposal_p99_us: max(|load| load.proposal_p99_us),
        fsync_p99_us: max(|load| load.fsync_p99_us),
        queued: add(|load| load.queued),
        slow_calls: slowest(loads.clone().flat_map(|load| &load.slow_calls).cloned()),
    }
}

fn sum(rates: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    rates.flatten().reduce(|sum, rate| sum + rate)
}

fn slowest(calls: impl Iterator<Item = MemberCall>) -> Vec<MemberCall> {
    let mut calls: Vec<_> = calls.collect();
    calls.sort_by_key(|listed| Reverse(listed.call.duration_us));
    calls.truncate(MAX_SLOW_CALLS);
    calls
}

pub(super) fn p99_us(histogram: &HistogramSnapshot) -> Option<u64> {
    histogram.quantile(0.99).map(|p99| u64::try_from(p99.as_micros()).unwrap_or(u64::MAX))
}
