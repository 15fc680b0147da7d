//! Writes to the data directory every few seconds, and measures its disk and its replicas.
//!
//! An idle machine writes nothing else, and would not notice that its disk has failed.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::Node;
use jraft_core::env::MonoTime;
use jraft_core::internal::{DatabaseDir, NodeExt};
use jraft_core::option::RuntimeOptions;
use jraft_core::storage::{Disk, FileSystemSpace};
use parking_lot::Mutex;

use crate::error::Error;
use crate::files::DiskPath;
use crate::placement::{Group, MachineSpace};
use crate::protocol::{DiskUsage, Health};

const FILE: &str = "jraft-disk-check";
/// How often the space is measured. A move waits for that.
const INTERVAL: Duration = Duration::from_secs(1);
/// The disk is written to, and all files are counted, once per this many measurements.
const MEASUREMENTS_PER_CHECK: u64 = 5;
/// The files that a log takes however small it is: its active segment, the one before, and a spare.
const LOG_SEGMENTS: u64 = 3;

#[derive(Default)]
pub(super) struct DiskCheck(Mutex<State>);

#[derive(Default)]
struct State {
    running_since: Option<MonoTime>,
    error: Option<String>,
    usage: Option<DiskUsage>,
    space: Option<Arc<MachineSpace>>,
}

/// The sizes of the files in the data directory.
#[derive(Clone, Copy, Default)]
struct FileSizes {
    all_bytes: u64,
    /// What the log and the ballast will add, however little data the machine gets.
    unallocated_bytes: u64,
}

impl DiskCheck {
    /// `replicas` returns the nodes that run in `dir`.
    pub(super) async fn run(
        &self,
        dir: &DiskPath,
        options: &RuntimeOptions,
        replicas: impl Fn() -> Vec<(Group, Node)>,
    ) -> ! {
        let env = dir.runtime.env();
        let mut files = FileSizes::default();
        let mut round = 0_u64;
        loop {
            self.0.lock().running_since = Some(env.clock.now());
            let is_check = round.is_multiple_of(MEASUREMENTS_PER_CHECK);
            if is_check {
                files = self.write_and_count_files(dir, options).await;
            }
            if let Some((space, usage)) = measure(dir, options, &replicas(), files).await {
                let mut state = self.0.lock();
                state.space = Some(space.into());
                // The usable space is the sum of the files and the free space at one time.
                if is_check {
                    state.usage = Some(usage);
                }
            }
            self.0.lock().running_since = None;
            round += 1;
            env.sleep(INTERVAL).await;
        }
    }

    async fn write_and_count_files(&self, dir: &DiskPath, options: &RuntimeOptions) -> FileSizes {
        let written = dir.run(|disk, path| write(disk, path).map_err(Error::storage)).await;
        self.0.lock().error = written.err().map(|error| error.to_string());
        let min_log_bytes = LOG_SEGMENTS * options.wal_segment_bytes;
        let counted = dir.run(move |disk, path| Ok(count_files(disk, path, min_log_bytes)));
        counted.await.unwrap_or_default()
    }

    pub(super) fn add_to(&self, health: &mut Health, now: MonoTime) {
        let state = self.0.lock();
        health.disk_stall = health.disk_stall.max(now.since(state.running_since.unwrap_or(now)));
        health.disk_error.clone_from(&state.error);
        health.disk_usage = state.usage;
        health.space.clone_from(&state.space);
    }
}

fn write(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let file = disk.create(&dir.join(FILE))?;
    file.write_at(0, b"The machine rewrites this file to check its disk.\n")?;
    file.sync_data()
}

fn count_files(disk: &dyn Disk, dir: &Path, min_log_bytes: u64) -> FileSizes {
    let raft = dir.join("raft");
    let log_growth = min_log_bytes.saturating_sub(disk.used_bytes(&raft.join("log")));
    let ballast_growth = DatabaseDir::in_data_dir(&raft).missing_ballast_bytes();
    FileSizes { all_bytes: disk.used_bytes(dir), unallocated_bytes: log_growth + ballast_growth }
}

/// Returns `None` if the disk cannot be measured.
async fn measure(
    dir: &DiskPath,
    options: &RuntimeOptions,
    replicas: &[(Group, Node)],
    files: FileSizes,
) -> Option<(MachineSpace, DiskUsage)> {
    // The replicas are measured before the disk, so that what they write meanwhile counts twice
    // instead of not at all.
    let mut space = measure_replicas(replicas);
    let reusable_bytes = replicas.last().map_or(0, |(_, node)| node.metrics().log.reusable_bytes);
    let system = dir.run(|disk, path| disk.space(path).map_err(Error::storage)).await.ok()?;
    let FileSystemSpace { free_bytes, total_bytes } = system;

    let reserve = system.reserve_bytes(options.min_free_disk_bytes);
    // Half of the reserve must be outside the database, for the log.
    let counted_bytes = if free_bytes < reserve / 2 { 0 } else { reusable_bytes };
    let available_bytes = free_bytes + counted_bytes;
    // The margin lets the replicas grow while they move.
    let margin = reserve / 8;
    space.room_bytes =
        available_bytes.saturating_sub(reserve.saturating_add(margin + files.unallocated_bytes));

    let data_bytes = files.all_bytes.saturating_sub(counted_bytes);
    let usable_bytes = (data_bytes + available_bytes).saturating_sub(reserve);
    Some((space, DiskUsage { data_bytes, usable_bytes, free_bytes: available_bytes, total_bytes }))
}

fn measure_replicas(replicas: &[(Group, Node)]) -> MachineSpace {
    let mut space = MachineSpace::default();
    for (group, node) in replicas {
        let (Group::Shard(shard), Some(bytes)) = (*group, node.stored_bytes()) else { continue };
        space.replica_bytes.insert(shard, bytes);
        let report = node.report();
        let status = &report.status;
        let is_installing = status.snapshot_progress.is_some_and(|job| job.is_install);
        let is_member = status.conf.contains(&status.id) || status.old_conf.contains(&status.id);
        if report.lost_data || report.lost_database || is_installing || !is_member {
            space.incomplete.insert(shard);
        }
    }
    space
}

#[cfg(test)]
mod tests {
    use jraft_core::internal::RuntimeExt;
    use jraft_core::{Runtime, block_on};

    use super::*;

    #[test]
    fn log_and_ballast_count_before_they_exist() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let runtime = Runtime::builder().build().unwrap();
        let unallocated_bytes = || {
            let path = dir.path().to_owned();
            let counted = runtime.with_disk(move |disk| count_files(disk, &path, MIB));
            block_on(counted).unwrap().unallocated_bytes
        };
        assert_eq!(unallocated_bytes(), 33 * MIB);

        let databases = DatabaseDir::in_data_dir(&dir.path().join("raft"));
        databases.create_shared().unwrap();
        databases.adjust_ballast(/* free_bytes */ u64::MAX, /* min_free_bytes */ 0).unwrap();
        assert_eq!(unallocated_bytes(), MIB);
    }
}
