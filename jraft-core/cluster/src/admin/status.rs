//! The state of a cluster, and its problems.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::members::Endpoint;
use jraft_core::status::NodeReport;
use jraft_core::{GroupId, PeerId};
use serde::Serialize;

use super::readdress::plan_completion;
use super::survey::Survey;
use crate::error::list;
use crate::placement::{Assignment, Group, Origin, Placement, Settings};

/// The number of shards per machine with which a cluster can be balanced well.
const SHARDS_PER_MACHINE: usize = 4;

/// The result of [`Admin::status`](super::Admin::status).
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The name of the cluster.
    pub name: String,
    /// The settings of the cluster.
    pub settings: Settings,
    /// The highest application version that a shard has reached. No older binary can run.
    pub active_app_version: u32,
    /// Whether some machines run a newer version than the active one, and can still return to it.
    pub can_roll_back: bool,
    /// Explains `can_roll_back`, and names the machines for which an upgrade waits.
    pub rollback: String,
    /// Whether no replica is moving or needs to move.
    pub is_balanced: bool,
    /// Why it is not safe to restart a machine, and what fails in the application, such as a
    /// migration. Empty if the cluster is healthy.
    pub problems: Vec<String>,
    /// Risks that a healthy cluster can have, such as a quorum within one zone.
    pub warnings: Vec<String>,
    /// The machines, by address.
    pub machines: Vec<MachineStatus>,
    /// The placement group, and then the shards.
    pub groups: Vec<GroupStatus>,
}

/// The state of one machine.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MachineStatus {
    /// Its Raft address.
    pub address: Endpoint,
    /// Its failure domain.
    pub zone: Option<String>,
    /// The value that the application has attached to it.
    pub metadata: String,
    /// Whether it has responded.
    pub is_up: bool,
    /// The application version of its binary, if it has responded.
    pub app_version: Option<u32>,
    /// Whether it is being removed.
    pub is_draining: bool,
    /// The number of shards that it stores.
    pub shards: usize,
    /// The number of shards that it leads.
    pub leaders: usize,
    /// The groups with a leader in which it is a voter, but not ready.
    pub not_ready: Vec<Group>,
}

/// The state of one group.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Which group it is.
    pub group: Group,
    /// Its name in logs, and for `jraft-admin --group`.
    pub name: GroupId,
    /// Whether it has been created or restored. Until then, it is normal that it has no leader.
    pub is_created: bool,
    /// The leader, if a quorum follows one.
    pub leader: Option<Endpoint>,
    /// The application version that a shard has reached, if a replica has reported one.
    pub app_version: Option<u32>,
    /// The desired members.
    pub replicas: BTreeSet<Endpoint>,
    /// The machines to which it is moving.
    pub joining: BTreeSet<Endpoint>,
    /// The machines from which it is moving.
    pub leaving: BTreeSet<Endpoint>,
}

impl ClusterStatus {
    pub(super) fn new(survey: &Survey) -> Self {
        let placement = &*survey.placement;
        let groups: Vec<_> = placement
            .groups()
            .map(|(group, assignment)| group_status(survey, group, assignment))
            .collect();
        let machines: Vec<_> = placement
            .machines
            .keys()
            .map(|address| machine_status(survey, &groups, address))
            .collect();

        let mut problems: Vec<_> =
            machines.iter().filter_map(|machine| machine_problem(survey, machine)).collect();
        problems.extend(by_cause(survey, group_problem));
        problems.extend(by_cause(survey, app_problem));
        let mut warnings = by_cause(survey, group_warning);
        warnings.extend(missing_zones_warning(placement));
        warnings.extend(too_few_shards_warning(placement));

        // The placement records a migration only after a delay.
        let reached = groups.iter().filter_map(|group| group.app_version);
        let active = reached.fold(placement.app_versions.active, u32::max);
        let newest = machines.iter().filter_map(|machine| machine.app_version).fold(0, u32::max);
        let is_migrating = groups
            .iter()
            .flat_map(|status| survey.replicas(status.group))
            .any(|replica| replica.is_migrating);
        let can_roll_back = active > 0 && newest > active && !is_migrating;
        let rollback = if is_migrating {
            format!("the migration to version {newest} is running: do not roll back")
        } else if can_roll_back {
            describe_pending_upgrade(&machines, newest)
        } else {
            describe_migration(&groups, active)
        };

        Self {
            name: placement.name.clone(),
            settings: placement.settings,
            active_app_version: active,
            can_roll_back,
            rollback,
            is_balanced: placement.is_balanced(),
            problems,
            warnings,
            machines,
            groups,
        }
    }

    /// Returns whether all machines serve, any one of them can restart without the loss of a
    /// quorum, and the application reports no failure.
    pub const fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }
}

/// Explains why a rollback from the version `newest` is possible.
fn describe_pending_upgrade(machines: &[MachineStatus], newest: u32) -> String {
    let text = format!("a rollback is possible, because no shard has migrated to version {newest}");
    let behind = machines.iter().filter(|machine| machine.app_version != Some(newest));
    let behind = list(behind.map(|machine| &machine.address));
    if behind.is_empty() { text } else { format!("{text}; the upgrade waits for {behind}") }
}

/// Explains why a rollback from the version `active` is not possible.
fn describe_migration(groups: &[GroupStatus], active: u32) -> String {
    if active <= 1 {
        return "there is no earlier version to roll back to".into();
    }
    let text = format!("a rollback to version {} is no longer possible", active - 1);
    let is_behind = |group: &&GroupStatus| group.app_version.is_some_and(|own| own < active);
    let behind: Vec<_> = groups.iter().filter(is_behind).map(|status| status.group).collect();
    if behind.is_empty() {
        return format!("{text}, because the shards have migrated");
    }
    format!("{text}, because some shards have migrated, although not {}", Group::describe(&behind))
}

fn group_status(survey: &Survey, group: Group, assignment: &Assignment) -> GroupStatus {
    let reached = survey.replicas(group).map(|replica| replica.active_app_version).max();
    GroupStatus {
        group,
        name: survey.placement.group_name(group),
        is_created: assignment.is_created(),
        leader: survey.leader(group).map(|leader| leader.status.id.endpoint().clone()),
        app_version: reached.filter(|version| *version > 0 && group != Group::Placement),
        replicas: assignment.replicas.clone(),
        joining: assignment.joining.clone(),
        leaving: assignment.leaving.clone(),
    }
}

fn machine_status(survey: &Survey, groups: &[GroupStatus], address: &Endpoint) -> MachineStatus {
    let machine = survey.placement.machines[address].clone();
    let hosted = survey.placement.shards.iter().filter(|shard| shard.is_hosted_on(address));
    let shards = groups.iter().filter(|status| status.group != Group::Placement);
    let led = shards.filter(|shard| shard.leader.as_ref() == Some(address));
    let mut not_ready = survey.placement.all_groups();
    not_ready.retain(|group| is_unready_voter(survey, *group, address));
    MachineStatus {
        address: address.clone(),
        zone: machine.zone,
        metadata: machine.metadata,
        is_up: survey.is_up(address),
        app_version: survey.machines[address].as_ref().ok().map(|report| report.app_version),
        is_draining: machine.is_draining,
        shards: hosted.count(),
        leaders: led.count(),
        not_ready,
    }
}

/// Returns whether the leader of `group` has a voter on `machine` that is down or not ready.
fn is_unready_voter(survey: &Survey, group: Group, machine: &Endpoint) -> bool {
    let peer = PeerId::from(machine.clone());
    let is_voter = survey.leader(group).is_some_and(|leader| leader.status.conf.contains(&peer));
    is_voter && !survey.replica(group, machine).is_some_and(NodeReport::is_ready)
}

/// Returns at most one problem, however many groups it affects.
fn machine_problem(
    survey: &Survey,
    MachineStatus { address, not_ready, .. }: &MachineStatus,
) -> Option<String> {
    let report = match &survey.machines[address] {
        Ok(report) if report.version.is_none() => return Some(format!("{address} is starting")),
        Ok(report) if report.is_low_on_space => {
            return Some(format!("{address} is low on disk space"));
        }
        Ok(report) => report,
        Err(error) => return Some(format!("{address} is down: {error}")),
    };
    if let Some((group, problem)) = report.problems.first_key_value() {
        return Some(format!("{group} on {address} {problem}"));
    }
    let node = survey.replica(*not_ready.first()?, address);
    let failed_check = node.and_then(|node| node.failed_checks.values().next());
    let reason = failed_check.map_or("it is starting", String::as_str);
    Some(format!("{address} is not ready in {}: {reason}", Group::describe(not_ready)))
}

fn group_problem(survey: &Survey, group: Group, assignment: &Assignment) -> Option<String> {
    let Placement { restoring, settings, .. } = &*survey.placement;
    if group == Group::Placement && survey.placement.pending_mapping.is_some() {
        return Some(match plan_completion(survey) {
            Ok(_) => "the address change is about to complete".into(),
            Err(reason) => format!("the address change is incomplete: {reason}"),
        });
    }
    if assignment.is_missing() {
        return Some(match restoring {
            Some(_) => {
                "not restored yet; if `cluster restore` was interrupted, run it again".into()
            }
            None => "no data until `cluster restore` or `cluster recreate`".into(),
        });
    }

    let leader = survey.leader(group);
    if leader.is_none() && is_creator_gone(survey, assignment) {
        let problem =
            "the machine that creates it is down or wiped: start it, or run `cluster recover`";
        return Some(problem.into());
    }
    if assignment.is_being_pruned() {
        return Some("being loaded and pruned".into());
    }
    if assignment.is_new() {
        return Some("being created".into());
    }
    let Some(leader) = leader else { return Some("no quorum".into()) };
    let voters = count_voters(leader);
    (voters < settings.replicas).then(|| format!("only {voters} of {} replicas", settings.replicas))
}

/// Returns what fails in the application of a group. Every replica reports a failed migration, so
/// only the leader is asked.
fn app_problem(survey: &Survey, group: Group, _: &Assignment) -> Option<String> {
    let failures = &survey.leader(group)?.app_failures;
    (!failures.is_empty()).then(|| failures.join("; "))
}

/// Returns whether a group is to be bootstrapped by a data directory that no machine reports.
fn is_creator_gone(survey: &Survey, assignment: &Assignment) -> bool {
    let Some(Origin::Bootstrap { directory_id, .. }) = assignment.origin else { return false };
    survey.machines.values().flatten().all(|report| report.directory_id != directory_id)
}

/// Returns the number of voters. During a joint configuration, it is that of the smaller side.
fn count_voters(leader: &NodeReport) -> usize {
    let sizes = [leader.status.conf.peers().len(), leader.status.old_conf.peers().len()];
    sizes.into_iter().filter(|size| *size > 0).min().unwrap_or(0)
}

fn group_warning(survey: &Survey, group: Group, assignment: &Assignment) -> Option<String> {
    let voters = match survey.leader(group) {
        Some(leader) => leader.status.conf.peers().iter().map(PeerId::endpoint).cloned().collect(),
        None => assignment.replicas.clone(),
    };
    let zone = survey.placement.zone_with_quorum(&voters)?;
    Some(format!("zone {zone} holds a quorum"))
}

/// Warns if some machines have a zone, and others do not.
fn missing_zones_warning(placement: &Placement) -> Option<String> {
    let (with_zone, without_zone): (Vec<_>, Vec<_>) =
        placement.machines.keys().partition(|machine| placement.zone(machine).is_some());
    let is_mixed = !with_zone.is_empty() && !without_zone.is_empty();
    is_mixed.then(|| format!("no zone is set on {}", list(without_zone)))
}

/// Warns if there are more machines than replicas of all shards together.
fn too_few_shards_warning(placement: &Placement) -> Option<String> {
    let machines = placement.count_active_machines();
    let shards = placement.shards.len();
    let used = shards * placement.settings.replicas;
    let suggested = (SHARDS_PER_MACHINE * machines / shards) * shards;
    (used < machines).then(|| {
        format!(
            "too few shards: only {used} of {machines} machines can store data. To use all, run \
             `cluster backup DIR`, and then `cluster restore DIR --shards {suggested}` on a new \
             cluster"
        )
    })
}

/// Returns one line for each distinct cause, with its groups.
fn by_cause(
    survey: &Survey,
    find_cause: impl Fn(&Survey, Group, &Assignment) -> Option<String>,
) -> Vec<String> {
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for (group, assignment) in survey.placement.groups() {
        if let Some(cause) = find_cause(survey, group, assignment) {
            causes.entry(cause).or_default().push(group);
        }
    }
    causes.iter().map(|(cause, groups)| format!("{}: {cause}", Group::describe(groups))).collect()
}

impl Group {
    /// Formats sorted groups, as in `placement, shards 0-3, 7`.
    pub fn describe(groups: &[Self]) -> String {
        let numbers: Vec<_> = groups
            .iter()
            .filter_map(|group| match group {
                Self::Placement => None,
                Self::Shard(number) => Some(*number),
            })
            .collect();
        if numbers.len() <= 1 {
            return list(groups);
        }
        let ranges =
            numbers.chunk_by(|number, next| number + 1 == *next).map(|range| match range {
                [first, .., last] => format!("{first}-{last}"),
                single => list(single),
            });
        let prefix = if numbers.len() < groups.len() { "placement, " } else { "" };
        format!("{prefix}shards {}", list(ranges))
    }
}
