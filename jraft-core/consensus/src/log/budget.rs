//! The size limit of a log that several groups share.
//!
//! While the log is within its budget, each group follows its own options, so a busy group can use
//! the space that idle groups do not need. Above the budget, each group is limited to an equal
//! share, to which it compacts its log (`snapshot::compaction`). That takes time, so
//! backpressure begins only when the log exceeds the budget by a margin
//! (`health::full_disk`).
//!
//! A disk that is close to its reserve limits the log too, even if it has only one group. The log
//! thus releases its space before commands are rejected for lack of it.

use jraft_spi::NodeOptions;
use jraft_spi::sim::threshold;

/// The minimum share. A smaller one would cause very frequent snapshots.
const MIN_SHARE_BYTES: u64 = 4 << 20;
/// The margin is a quarter of the budget, but at least this.
const MIN_MARGIN_BYTES: u64 = 8 << 20;

/// The options that limit the entries of all groups in a log.
#[derive(Clone, Copy, Debug)]
pub struct LogBudget {
    /// The option `log_dir_bytes`.
    pub dir_bytes: u64,
    /// The option `log_retention_for_peer_bytes`: the allowance beyond `dir_bytes`.
    pub peer_bytes: u64,
}

/// The limit for one group while its log is over budget, or too large for its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogShare {
    /// The size to which the group must compact its entries.
    pub bytes: u64,
    /// Whether the limit also applies to the entries that are retained for lagging peers.
    pub limits_peers: bool,
    /// Whether the log has used up the margin above its budget too.
    pub(crate) is_exhausted: bool,
}

impl LogBudget {
    /// Takes the limits from a node's options.
    pub const fn new(options: &NodeOptions) -> Self {
        Self {
            dir_bytes: options.runtime.log_dir_bytes,
            peer_bytes: options.raft.log_retention_for_peer_bytes,
        }
    }

    /// Returns a group's share of a log in which `groups` groups store `live_bytes` of entries, or
    /// `None` if the log is within the budget, and within the `disk_limit` that its engine reports.
    pub fn share(
        self,
        groups: usize,
        live_bytes: u64,
        disk_limit: Option<u64>,
    ) -> Option<LogShare> {
        let share = self.share_of_budget(groups, live_bytes);
        let Some(disk_limit) = disk_limit.filter(|limit| live_bytes > *limit) else { return share };
        let bytes = equal_share(disk_limit, groups);
        Some(match share {
            Some(share) => LogShare { bytes: share.bytes.min(bytes), ..share },
            // Whether a disk rejects commands, or gives up a peer, is for `health::low_space`.
            None => LogShare { bytes, limits_peers: false, is_exhausted: false },
        })
    }

    /// Returns `None` if the log is within the budget or has only one group.
    fn share_of_budget(self, groups: usize, live_bytes: u64) -> Option<LogShare> {
        if groups <= 1 || live_bytes <= self.dir_bytes {
            return None;
        }
        let excess_bytes = live_bytes - self.dir_bytes;
        let margin = (self.dir_bytes / 4).max(threshold("min_log_margin_bytes", MIN_MARGIN_BYTES));
        Some(LogShare {
            bytes: equal_share(self.dir_bytes, groups),
            limits_peers: excess_bytes > self.peer_bytes,
            is_exhausted: excess_bytes > margin,
        })
    }
}

fn equal_share(bytes: u64, groups: usize) -> u64 {
    (bytes / groups.max(1) as u64).max(threshold("min_log_share_bytes", MIN_SHARE_BYTES))
}

impl LogShare {
    /// Returns the limit for `log_retention_bytes`.
    pub(crate) const fn retention_bytes(self) -> u64 {
        self.bytes / 4
    }

    /// Returns the limit for `snapshot_log_bytes`. It is half of the remaining share, because the
    /// leader lets its log grow by twice that option.
    pub(crate) const fn snapshot_log_bytes(self) -> u64 {
        (self.bytes - self.retention_bytes()) / 2
    }

    /// Returns the size of the entries after the latest snapshot above which the group gets
    /// backpressure. The next snapshot is due at least one share earlier, even on a leader, which
    /// lets its log grow by twice the size of the latest one.
    pub(crate) const fn max_bytes_after_snapshot(self, snapshot_bytes: u64) -> u64 {
        self.bytes.saturating_add(snapshot_bytes).saturating_mul(2)
    }
}
