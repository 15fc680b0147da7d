//! The episode in which a backup is taken under faults, and the cluster is replaced with it.

use std::sync::Arc;

use jraft_cluster::Sharded;
use jraft_cluster::admin::RestoreOptions;
use jraft_cluster::placement::Group;
use jraft_core::{LogId, LogIndex, Runtime, Term};

use super::world::{Check, Loss, MACHINES, World};

/// The delay of each step of a backup on a slow machine. It outlasts the holds of the others.
const SLOW_STEP_MICROS: u64 = 1_500_000;
const SLOW_PERIOD_NANOS: u64 = 4_000_000_000;

impl<S: Sharded> World<S> {
    pub(super) fn restore_random_backup(&mut self) -> Check {
        // The cluster has converged, so these entries commit before any fault.
        let mut newest = self.newest_copies();
        self.sleep_ms(1000, 1000)?;
        if self.members.len() < 7 && self.rng.chance(500) {
            self.join();
        }
        self.inject_faults();
        self.sleep_ms(0, 3000)?;
        if self.rng.chance(700) {
            let node = self.rng.choose(&self.members);
            self.delay_backups_on(node);
        }
        // Guarantee: a restore loses only the "writes after that backup"
        // (`tasks/backup.md#restoring-a-cluster`), so it must also keep what has been committed
        // under the faults.
        let runtimes = self.members.iter().flat_map(|node| &self.machines[*node].runtime);
        for replica in runtimes.flat_map(Runtime::nodes) {
            let status = replica.status();
            if status.committed == status.last_log.index {
                let kept = newest.entry(replica.group().clone()).or_default();
                *kept = status.last_log.max(*kept);
            }
        }
        let backup = self.back_up()?;
        self.end_faults();

        let placement = self.client().topology().placement;
        let end = self.first_entry_after_recovery();
        for shard in 0..placement.shards.len() {
            let kept = newest[&placement.group_name(Group::Shard(shard))];
            let entries = LogId::new(kept.index.next(), kept.term)..end;
            self.losses.push(Loss { shard, entries, is_consistent: true });
        }
        self.replace_cluster(&backup)
    }

    /// Makes a machine handle the requests of backups late for a while. Its shards keep serving.
    pub(super) fn delay_backups_on(&mut self, node: usize) {
        self.note(format_args!("delay the backup on m{node}"));
        self.site.executor.slow_down(node, "backup", SLOW_STEP_MICROS);
        let executor = Arc::clone(&self.site.executor);
        self.site
            .executor
            .schedule_after(SLOW_PERIOD_NANOS, move || executor.slow_down(node, "backup", 0));
    }

    /// Wipes all machines, and restores `backup` on new ones.
    pub(super) fn replace_cluster(&mut self, backup: &str) -> Check {
        for node in 0..MACHINES {
            self.wipe(node);
        }
        self.members = (0..self.settings.replicas).collect();
        for node in self.members.clone() {
            self.start(node);
        }
        self.note(format_args!("restore {backup}"));
        self.inject_faults();
        self.eventually("progress: restore", 300, |world| {
            let dir = backup.to_owned();
            let result =
                world.admin(async |admin| admin.restore(dir, RestoreOptions::default()).await)?;
            // An attempt that has timed out may have completed since.
            Ok(result.map(drop).or_else(|error| {
                if error.to_string().contains("all its shards have data") {
                    Ok(())
                } else {
                    Err(error)
                }
            }))
        })?;
        self.end_faults();
        self.connect()
    }

    /// The terms after a recovery or a restore are at least the wall clock time in microseconds.
    pub(super) fn first_entry_after_recovery(&self) -> LogId {
        LogId::new(LogIndex::ZERO, Term(self.operator().env().wall_ms() * 1000))
    }
}
