//! The episode in which several machines are lost, and the operator recovers the cluster.

use std::collections::BTreeMap;

use jraft_cluster::admin::{Recovery, RestoreOptions};
use jraft_cluster::placement::Group;
use jraft_cluster::{Error, Sharded};
use jraft_core::{GroupId, LogId, Runtime};

use super::world::{Check, Loss, World, address};

impl<S: Sharded> World<S> {
    pub(super) fn disaster(&mut self) -> Check {
        let backup = if self.rng.chance(500) { Some(self.back_up()?) } else { None };
        // This machine survives, but may miss the latest writes and changes of the placement.
        let lagging = self.rng.choose(&self.members);
        let mut victims = self.members.clone();
        victims.retain(|node| *node != lagging && self.rng.chance(700));
        if self.rng.chance(500) {
            self.crash(lagging);
        }
        if self.members.len() < 7 && self.rng.chance(700) {
            self.join();
        }
        self.sleep_ms(0, 6000)?;

        let (wiped, lost): (Vec<_>, Vec<_>) = victims.iter().partition(|_| self.rng.chance(300));
        for node in wiped {
            self.wipe(node);
        }
        self.lose(&lost);

        self.recover(&lost)?;
        self.fill_missing(backup)?;
        self.end_faults();
        self.bring_back(&lost)
    }

    pub(super) fn back_up(&mut self) -> Check<String> {
        let path = format!("/backup{}", self.steps.len());
        self.note(format_args!("back up to {path}"));
        self.eventually("progress: backup", 120, |world| {
            let path = path.clone();
            world.admin(async |admin| admin.backup(&path).await.map(|_| path))
        })
    }

    pub(super) fn lose(&mut self, lost: &[usize]) {
        for node in lost {
            self.crash(*node);
            self.dismiss(*node, Error::Lost);
        }
    }

    /// Recovers the cluster, which must keep the newest surviving copy of each shard.
    pub(super) fn recover(&mut self, lost: &[usize]) -> Check {
        for node in self.members.clone() {
            self.start(node);
        }
        self.sleep_ms(8000, 8000)?;

        let newest = self.newest_copies();
        let end = self.first_entry_after_recovery();
        self.eventually("progress: recover", 180, |world| {
            let lost: Vec<_> = lost.iter().copied().map(address).collect();
            let plan = match world.admin(async move |admin| admin.plan_recovery(&lost).await)? {
                Ok(plan) => plan,
                Err(error) => return Ok(Err(error)),
            };
            world.note(format_args!("{plan:?}"));
            world.record_losses(&plan, &newest, end)?;
            world.inject_faults();
            world.admin(async move |admin| admin.recover(&plan).await)
        })
    }

    /// Returns the last entry of the newest running copy of each group.
    pub(super) fn newest_copies(&self) -> BTreeMap<GroupId, LogId> {
        let runtimes = self.members.iter().flat_map(|node| &self.machines[*node].runtime);
        let mut newest = BTreeMap::<GroupId, LogId>::new();
        for replica in runtimes.flat_map(Runtime::nodes) {
            // A log is no copy without its database, as during the import of a snapshot. Guarantee:
            // a repair assumes that a voter "with the most recent log has its database".
            if replica.report().lost_database {
                continue;
            }
            let last = newest.entry(replica.group().clone()).or_default();
            *last = replica.status().last_log.max(*last);
        }
        newest
    }

    /// Records which entries `plan` may lose: those between the `newest` surviving one and `end`.
    /// Guarantee: a new history "has only the writes that it inherits".
    fn record_losses(
        &mut self,
        plan: &Recovery,
        newest: &BTreeMap<GroupId, LogId>,
        end: LogId,
    ) -> Check {
        let placement = self.client().topology().placement;
        for group in plan.forced.iter().map(|forced| &forced.group).chain(&plan.missing) {
            let Group::Shard(shard) = *group else { continue };
            let name = placement.group_name(*group);
            let kept = newest.get(&name).copied().unwrap_or_default();
            if plan.missing.contains(group) && kept != LogId::NONE {
                return Err(format!(
                    "newest_copy: {group} counts as missing, but a copy ends at {kept}"
                ));
            }
            let first_lost = LogId::new(kept.index.next(), kept.term);
            self.losses.push(Loss { shard, entries: first_lost..end, is_consistent: false });
        }
        Ok(())
    }

    /// Restores or recreates the shards of which no copy has survived.
    pub(super) fn fill_missing(&mut self, backup: Option<String>) -> Check {
        self.eventually("progress: fill", 180, |world| {
            let mut groups = world.status()?.groups;
            // The first replica of a restored shard waits for its database.
            groups.retain(|group| {
                group.replicas.is_empty() || (backup.is_some() && !group.is_created)
            });
            if groups.is_empty() {
                return Ok(Ok(()));
            }
            for group in groups.into_iter().filter(|group| group.replicas.is_empty()) {
                // Guarantee: if shards have no copy, "`recreate` starts them empty"
                // (`tasks/lost-majority.md#in-a-cluster`).
                world.observer.allow_bootstrap(group.name);
            }
            world.note(format_args!("fill the missing shards from {backup:?}"));
            let backup = backup.clone();
            world.admin(async move |admin| match backup {
                Some(path) => admin.restore(path, RestoreOptions::default()).await.map(drop),
                None => admin.recreate().await.map(drop),
            })
        })
    }

    /// Starts the lost machines, possibly behind a partition. They must stop, and keep their data.
    pub(super) fn bring_back(&mut self, lost: &[usize]) -> Check {
        let with_log: Vec<_> = lost.iter().copied().filter(|node| self.has_log(*node)).collect();
        let is_cut = self.rng.chance(500);
        self.set_partition(lost, is_cut);
        for node in lost {
            self.start(*node);
        }
        // Guarantee: a lost machine exits only "once it reaches any current machine"
        // (`tasks/lost-majority.md#in-a-cluster`).
        self.sleep_ms(0, if is_cut { 10_000 } else { 0 })?;
        self.set_partition(lost, /* is_cut */ false);
        for node in lost.iter().copied() {
            self.wait_for_exit("lost_machine: it must stop", node, 10)?;
        }

        self.set_partition(lost, /* is_cut */ true);
        for node in lost.iter().copied() {
            self.start(node);
            self.wait_for_exit("lost_machine: it must not start again", node, 1)?;
            if with_log.contains(&node) && !self.has_log(node) {
                return Err(format!(
                    "proven_deletion: m{node} has deleted its log without a drain"
                ));
            }
            self.wipe(node);
        }
        self.set_partition(lost, /* is_cut */ false);
        Ok(())
    }
}
