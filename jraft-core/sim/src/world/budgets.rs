//! Measures the disk space and the memory that the groups of a process share, and compares them
//! with the limits that the book documents (`disk_budget`, `memory_budget`).

use std::ffi::OsStr;

use jraft_core::NodeOptions;
use jraft_core::sim::NodeView;
use jraft_core::storage::LogUsage;

use super::World;
use crate::checks::record::LOG_DIR;
use crate::plan::Plan;

/// The interval between two measurements.
const INTERVAL_NANOS: u64 = 250_000_000;
/// The number of intervals within which the library must react to an exhausted budget. It compares
/// the size of the log with the budget once a second.
const REACTION_INTERVALS: u64 = 6;
/// An upper bound on the size of a snapshot of the simulated state machine, with its request IDs.
const SNAPSHOT_BYTES: u64 = 24 << 10;
/// The part of a segment that holds no entries: its header, its index and its reserve. The
/// documented limit neglects it, but the segments of a simulation are tiny.
const SEGMENT_OVERHEAD: u64 = 6 << 10;
/// Each segment also repeats the state of every group.
const GROUP_STATE_BYTES: u64 = 256;

/// The limits of a run, and the earlier measurements.
pub(super) struct Budgets {
    next_measurement: u64,
    /// The limit on the entries of a data directory, before the time to react.
    max_live_bytes: u64,
    /// The limit on the entries that the members of a process hold in memory.
    max_memory_bytes: u64,
    /// For each node, the size of the entries at the last measurement.
    live_bytes: Vec<u64>,
    peak_live_bytes: u64,
    /// The most that the entries of any node have grown in one interval.
    peak_growth: u64,
}

impl Budgets {
    pub(super) fn new(plan: &Plan, options: &NodeOptions) -> Self {
        let groups = plan.groups as u64;
        let raft = &options.raft;
        let dir_bytes = options.runtime.log_dir_bytes;
        let share = (dir_bytes / groups).max(plan.threshold("min_log_share_bytes", 4 << 20));
        let margin = (dir_bytes / 4).max(plan.threshold("min_log_margin_bytes", 8 << 20));
        // When the margin is used up, the groups below their limit can still reach it.
        let group_bytes = 2 * (share + SNAPSHOT_BYTES) + share;
        let allowance = margin.max(raft.log_retention_for_peer_bytes);

        // A member that holds nothing accepts one batch, and small amounts are not charged.
        let uncharged_bytes = plan.threshold("memory_charge_bytes", 16 << 10);
        let batch_bytes = u64::from(raft.max_body_size) * 2 + uncharged_bytes;
        let memory_bytes = plan.threshold("log_memory_bytes", 512 << 20);
        // A leader that evaluates commands appends its whole queue, which has the same limit.
        let buffers = if plan.on_disk { 2 } else { 1 };
        Self {
            next_measurement: 0,
            max_live_bytes: dir_bytes + allowance + groups * group_bytes,
            max_memory_bytes: buffers * (2 * memory_bytes + groups * batch_bytes),
            live_bytes: vec![0; plan.nodes],
            peak_live_bytes: 0,
            peak_growth: 0,
        }
    }

    /// Checks the size of the entries of `node`, and of the `file_bytes` that store them.
    fn check_log(
        &mut self,
        node: usize,
        live: u64,
        file_bytes: u64,
        segment: u64,
    ) -> Result<(), String> {
        let before = std::mem::replace(&mut self.live_bytes[node], live);
        if before > 0 {
            self.peak_growth = self.peak_growth.max(live.saturating_sub(before));
        }
        self.peak_live_bytes = self.peak_live_bytes.max(live);

        let limit = self.max_live_bytes + REACTION_INTERVALS * self.peak_growth;
        if live > limit {
            return Err(format!(
                "disk_budget: {live} bytes of entries exceed the limit of {limit}"
            ));
        }

        // Files are freed some time after their entries, so compare them with the peak, which may
        // have been between two measurements.
        let limit = 3 * (self.peak_live_bytes + self.peak_growth) + 5 * segment;
        if file_bytes > limit {
            return Err(format!(
                "disk_budget: {file_bytes} bytes of log files exceed the limit of {limit}"
            ));
        }
        Ok(())
    }
}

impl World {
    /// Measures all running processes, if that is due.
    pub(super) fn check_budgets(&self) {
        let mut budgets = self.budgets.lock();
        if self.executor.now() < budgets.next_measurement {
            return;
        }
        budgets.next_measurement = self.executor.now() + INTERVAL_NANOS;
        for node in 0..self.nodes.len() {
            if let Err(violation) = self.check_budgets_of(node, &mut budgets) {
                self.executor.fail(format!("{violation} (node {node})"));
            }
        }
    }

    fn check_budgets_of(&self, node: usize, budgets: &mut Budgets) -> Result<(), String> {
        let sim_node = &self.nodes[node];
        let usage = sim_node.process.lock().as_ref().map(|process| process.wal.usage());
        let Some(LogUsage { live_bytes, groups: 1.., .. }) = usage else { return Ok(()) };
        let file_bytes = self.log_file_bytes(node);
        budgets.check_log(node, live_bytes, file_bytes, self.plan.segment_bytes)?;

        let members = self.groups.iter().filter_map(|group| group.node(node));
        let bytes: usize =
            members.map(|member| member.inspect(|view| view.bytes_in_memory())).sum();
        let limit = budgets.max_memory_bytes;
        // A single group has only its own limit, which `bounded_queues` checks.
        if bytes as u64 > limit && self.groups.len() > 1 {
            return Err(format!(
                "memory_budget: {bytes} bytes of entries exceed the limit of {limit}"
            ));
        }
        Ok(())
    }

    /// Returns the space for entries in the log segments of `node`.
    fn log_file_bytes(&self, node: usize) -> u64 {
        let overhead = SEGMENT_OVERHEAD + GROUP_STATE_BYTES * self.groups.len() as u64;
        let segments = self.nodes[node].disk.files().into_iter().filter(|(path, _)| {
            path.starts_with(LOG_DIR) && path.extension() == Some(OsStr::new("wal"))
        });
        segments.map(|(_, length)| length.saturating_sub(overhead)).sum()
    }
}
