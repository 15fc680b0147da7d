//! The episode in which several machines are lost, and the operator recovers the cluster.

use std::collections::BTreeMap;

use jraft_cluster::admin::{InitOptions, Recovery};
use jraft_cluster::placement::Group;
use jraft_cluster::{Error, Sharded};
use jraft_core::{GroupId, LogId, LogIndex, Runtime, Term};

use super::world::{Check, World, address};

impl<S: Sharded> World<S> {
    pub(super) fn disaster(&mut self) -> Check {
        let backup = self.rng.chance(500).then(|| self.back_up()).transpose()?;
        let (mut victims, lagging) = (self.members.clone(), self.rng.choose(&self.members));
        victims.retain(|it| *it != lagging && self.rng.chance(700));
        if self.rng.chance(500) {
            self.crash(lagging);
        }
        if self.members.len() < 7 && self.rng.chance(700) {
            self.join();
        }
        self.sleep_ms(0, 6000)?;
        let (wiped, lost): (Vec<_>, Vec<_>) = victims.iter().partition(|_| self.rng.chance(300));
        wiped.into_iter().for_each(|node| drop(self.wipe(node)));
        self.lose(&lost);
        self.recover(&lost)?;
        self.fill_missing(backup)?;
        self.end_faults();
        self.bring_back(&lost)
    }

    pub(super) fn back_up(&mut self) -> Check<String> {
        let path = format!("/backup{}", self.steps.len());
        self.note(format_args!("back up to {path}"));
        let result = self.admin(async |admin| admin.backup(&path).await.map(|_| path))?;
        result.map_err(|error| format!("progress: backup: {error}"))
    }

    pub(super) fn lose(&mut self, lost: &[usize]) {
        for node in lost {
            self.crash(*node);
            self.dismiss(*node, Error::Lost);
        }
    }

    /// Recovers the cluster, which must keep the newest surviving copy of each shard.
    pub(super) fn recover(&mut self, lost: &[usize]) -> Check {
        self.members.clone().into_iter().for_each(|node| self.start(node));
        self.sleep_ms(8000, 8000)?;
        let newest = self.newest_copies();
        let end = LogId::new(LogIndex::ZERO, Term(self.operator().env().wall_ms() * 1000));
        self.eventually("progress: recover", 180, |it| {
            let lost = Vec::from_iter(lost.iter().copied().map(address));
            let plan = match it.admin(async move |admin| admin.plan_recovery(&lost).await)? {
                Ok(plan) => plan,
                Err(error) => return Ok(Err(error)),
            };
            it.note(format_args!("{plan:?}"));
            it.record_losses(&plan, &newest, end)?;
            it.inject_faults();
            it.admin(async move |admin| admin.recover(&plan).await)
        })
    }

    fn newest_copies(&self) -> BTreeMap<GroupId, LogId> {
        let runtimes = self.members.iter().flat_map(|node| &self.machines[*node].runtime);
        let mut copies = Vec::from_iter(
            runtimes.flat_map(Runtime::nodes).map(|it| (it.group().clone(), it.status().last_log)),
        );
        copies.sort();
        copies.into_iter().collect()
    }

    fn record_losses(
        &mut self,
        plan: &Recovery,
        newest: &BTreeMap<GroupId, LogId>,
        end: LogId,
    ) -> Check {
        let placement = self.client().topology().placement;
        for group in plan.forced.iter().map(|it| &it.group).chain(&plan.missing) {
            let (Group::Shard(shard), name) = (*group, placement.group_name(*group)) else {
                continue;
            };
            let kept = newest.get(&name).copied().unwrap_or_default();
            if plan.missing.contains(group) && kept != LogId::NONE {
                return Err(format!(
                    "newest_copy: {group} counts as missing, but a copy ends at {kept}"
                ));
            }
            self.losses.push((shard, LogId::new(kept.index.next(), kept.term)..end));
        }
        Ok(())
    }

    /// Restores or recreates the shards of which no copy has survived.
    pub(super) fn fill_missing(&mut self, backup: Option<String>) -> Check {
        self.eventually("progress: fill", 180, |it| {
            let mut groups = it.status()?.groups;
            groups.retain(|group| group.replicas.is_empty());
            if groups.is_empty() {
                return Ok(Ok(()));
            }
            groups.into_iter().for_each(|group| it.observer.allow_bootstrap(group.name));
            it.note(format_args!("fill the missing shards from {backup:?}"));
            let backup = backup.clone();
            it.admin(async move |admin| match backup {
                Some(path) => admin.restore(path, InitOptions::default()).await.map(drop),
                None => admin.recreate().await.map(drop),
            })
        })
    }

    /// Starts the lost machines, possibly behind a partition. They must stop, and keep their data.
    pub(super) fn bring_back(&mut self, lost: &[usize]) -> Check {
        let with_log = Vec::from_iter(lost.iter().copied().filter(|node| self.has_log(*node)));
        let is_cut = self.rng.chance(500);
        self.set_partition(lost, is_cut);
        lost.iter().for_each(|node| self.start(*node));
        self.sleep_ms(0, if is_cut { 10_000 } else { 0 })?;
        self.set_partition(lost, false);
        for node in lost.iter().copied() {
            self.wait_for_exit("lost_machine: it must stop", node, 10)?;
        }
        self.set_partition(lost, true);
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
        self.set_partition(lost, false);
        Ok(())
    }
}
