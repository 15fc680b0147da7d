//! Records how long replicas have been unhealthy, and which machines have had a fault recently.
//!
//! Only the leader of a group decides whether a replica is healthy. Every machine keeps this
//! history of their reports, so a new leader of the placement group has it too. The durations count
//! rounds, so a pause of this process does not add to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::Endpoint;

use crate::directory::{Directory, FAULT_TIME};
use crate::links::BrokenLinks;
use crate::placement::{Availability, Group, Placement};
use crate::protocol::{ReplicaState, Report};

/// How long a machine must have had no fault until it gets leaders, or replicas that need not move.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// How long a replica must be unhealthy until a move to it is redirected.
const REDIRECT_AFTER: Duration = Duration::from_secs(10);
/// How long a machine stays ready without any shard that has a leader. This spans an election.
const READY_WITHOUT_LEADER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct FaultHistory {
    unhealthy_for: BTreeMap<(Endpoint, Group), Duration>,
    /// The time since the last fault of each machine, until that is [`STABLE_AFTER`].
    since_fault: BTreeMap<Endpoint, Duration>,
    /// For how long each group has had no leader that can commit.
    unavailable_for: BTreeMap<Group, Duration>,
    /// The process that has last responded at the address of each machine.
    processes: BTreeMap<Endpoint, u64>,
    /// How much longer this machine is ready, unless it sees a shard with a leader again.
    ready_for: Duration,
}

impl FaultHistory {
    /// Records the latest reports, which are taken to have held for `interval`.
    pub(super) fn record_round(&mut self, directory: &Directory, interval: Duration) {
        let Some(placement) = directory.placement.get() else { return };
        let reports = directory.reports_of(&placement);
        let leaders = directory.committing_leaders();
        for (group, _) in placement.groups() {
            let time = self.unavailable_for.entry(group).or_default();
            *time = if leaders.contains_key(&group) { Duration::ZERO } else { *time + interval };
        }
        self.record_replicas(&placement, &reports, &leaders, interval);
        self.record_machines(&placement, &reports, interval);

        let can_call_shard = |report: &Arc<Report>| {
            // A local follower proves only that its leader reaches this machine.
            let is_local = Some(&report.address) == directory.me();
            let needed = if is_local { ReplicaState::Leader } else { ReplicaState::Follower };
            report.replicas.range(Group::Shard(0)..).any(|(_, state)| *state >= needed)
        };
        self.ready_for = if reports.iter().any(can_call_shard) {
            directory.scale_wait(READY_WITHOUT_LEADER)
        } else {
            self.ready_for.saturating_sub(interval)
        };
    }

    fn record_replicas(
        &mut self,
        placement: &Placement,
        reports: &[Arc<Report>],
        leaders: &BTreeMap<Group, Endpoint>,
        interval: Duration,
    ) {
        let mut unhealthy = BTreeSet::new();
        for (machine, groups) in reports.iter().flat_map(|report| &report.health.unhealthy_replicas)
        {
            unhealthy.extend(groups.iter().map(|group| (machine.clone(), *group)));
        }
        // Without a leader that commits, the time of a replica neither grows nor is reset.
        self.unhealthy_for.retain(|replica @ (_, group), _| {
            unhealthy.contains(replica) || !leaders.contains_key(group)
        });
        for replica in unhealthy {
            *self.unhealthy_for.entry(replica).or_default() += interval;
        }
        self.unhealthy_for.retain(|(machine, group), _| {
            placement.assignment(*group).is_some_and(|assignment| assignment.is_hosted_on(machine))
        });
    }

    fn record_machines(
        &mut self,
        placement: &Placement,
        reports: &[Arc<Report>],
        interval: Duration,
    ) {
        let mut faulty = BrokenLinks::new(reports).suspects();
        let is_down =
            |machine: &&Endpoint| reports.iter().all(|report| report.address != **machine);
        for Report { address, process_id, health, .. } in reports.iter().map(Arc::as_ref) {
            let previous = self.processes.insert(address.clone(), *process_id);
            let has_restarted = previous.is_some_and(|previous| previous != *process_id);
            if has_restarted || health.is_slow() || health.has_bad_disk() {
                faulty.insert(address);
            }
            faulty.extend(health.unreachable.keys().filter(is_down));
            for (machine, groups) in &health.unhealthy_replicas {
                let time_of = |group: &Group| self.unhealthy_for.get(&(machine.clone(), *group));
                if groups.iter().flat_map(time_of).any(|time| *time >= FAULT_TIME) {
                    faulty.insert(machine);
                }
            }
        }

        for time in self.since_fault.values_mut() {
            *time += interval;
        }
        for machine in faulty {
            self.since_fault.insert(machine.clone(), Duration::ZERO);
        }
        self.since_fault.retain(|machine, time| {
            *time < STABLE_AFTER && placement.machines.contains_key(machine)
        });
        self.processes.retain(|machine, _| placement.machines.contains_key(machine));
    }

    /// Returns the input of the planner.
    pub(super) fn availability(&self, directory: &Directory) -> Availability {
        let limit =
            directory.placement.get().and_then(|placement| placement.settings.replace_after);
        Availability {
            unstable: self.since_fault.keys().cloned().collect(),
            stuck: self.unhealthy_for_at_least(REDIRECT_AFTER),
            overdue: self.unhealthy_for_at_least(limit.unwrap_or(Duration::MAX)),
            ..directory.availability()
        }
    }

    fn unhealthy_for_at_least(&self, limit: Duration) -> BTreeSet<(Endpoint, Group)> {
        let replicas = self.unhealthy_for.iter().filter(|(_, time)| **time >= limit);
        replicas.map(|(replica, _)| replica.clone()).collect()
    }

    pub(super) fn unavailable_for(&self, group: Group) -> Duration {
        self.unavailable_for.get(&group).copied().unwrap_or_default()
    }

    /// Returns whether any shard has had a leader in the last few seconds.
    pub(super) const fn has_reached_any_shard(&self) -> bool {
        !self.ready_for.is_zero()
    }
}
