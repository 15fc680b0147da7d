//! Checks `truthful_status`: if a shard stays unavailable, the status says so.
//!
//! The outages are derived from the logs of the replicas, and not from their health checks.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_cluster::admin::{ClusterStatus, Verdict};
use jraft_core::status::NodeStatus;
use jraft_core::{GroupId, LogIndex};

/// How long before the request for a status an outage must have begun.
/// Guarantee: "A new fault can take three election timeouts to show" (`tasks/monitoring.md`).
const DETECTION_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Outages {
    groups: BTreeMap<GroupId, Progress>,
    /// The number of outages that a status was required to report.
    pub(super) checked: usize,
}

struct Progress {
    committed: LogIndex,
    /// When a leader last committed an entry, or had none to commit.
    available_at: Duration,
}

impl Outages {
    pub(super) fn observe(&mut self, nodes: &[NodeStatus], now: Duration) {
        for leader in nodes.iter().filter(|node| node.is_leader()) {
            let has_advanced = self
                .groups
                .get(&leader.group)
                .is_none_or(|known| known.committed != leader.committed);
            if has_advanced || leader.committed == leader.last_log.index {
                let progress = Progress { committed: leader.committed, available_at: now };
                self.groups.insert(leader.group.clone(), progress);
            }
        }
    }

    pub(super) fn check(
        &mut self,
        status: &ClusterStatus,
        requested_at: Duration,
    ) -> Result<(), String> {
        for shard in status.shards() {
            let Some(Progress { available_at, .. }) = self.groups.get(&shard.name) else {
                continue;
            };
            if *available_at + DETECTION_TIME > requested_at {
                continue;
            }
            self.checked += 1;
            if shard.verdict.min(status.verdict) < Verdict::Unavailable {
                return Err(format!(
                    "truthful_status: {} has been unavailable since {available_at:?}, but the status is {status:?}",
                    shard.group
                ));
            }
        }
        Ok(())
    }
}
