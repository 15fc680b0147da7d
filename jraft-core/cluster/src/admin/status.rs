//! The state of a cluster, and its problems.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::members::Endpoint;
use jraft_core::status::NodeReport;
use jraft_core::{GroupId, PeerId};
use serde::Serialize;

use super::survey::Survey;
use crate::error::list;
use crate::placement::{Assignment, Group, Origin, Placement, Settings};

/// The result of [`Admin::status`](super::Admin::status).
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The name of the cluster.
    pub name: String,
    /// The settings of the cluster.
    pub settings: Settings,
    /// Whether no replica is moving or needs to move.
    pub is_balanced: bool,
    /// Why it is not safe to restart a machine. Empty if the cluster is healthy.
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
        let group = |(group, it): (Group, &Assignment)| {
            let Assignment { replicas, joining, leaving, .. } = it.clone();
            let leader = survey.leader(group).map(|it| it.status.id.endpoint().clone());
            GroupStatus {
                group,
                name: placement.group_name(group),
                is_created: !it.is_new() && !it.is_missing(),
                leader,
                replicas,
                joining,
                leaving,
            }
        };
        let groups = Vec::from_iter(placement.groups().map(group));
        let machines =
            Vec::from_iter(placement.machines.keys().map(|it| machine_status(survey, &groups, it)));
        let mut problems =
            Vec::from_iter(machines.iter().filter_map(|it| machine_problem(survey, it)));
        problems.extend(by_cause(placement, |group, it| group_problem(survey, group, it)));
        let mut warnings = by_cause(placement, |group, it| {
            let voters = survey.leader(group).map(|leader| leader.status.conf.peers().iter());
            let voters = voters.map(|it| it.map(PeerId::endpoint).cloned().collect());
            let zone = placement.zone_with_quorum(voters.as_ref().unwrap_or(&it.replicas))?;
            Some(format!("zone {zone} holds a quorum"))
        });
        let (with_zone, without): (Vec<_>, Vec<_>) =
            placement.machines.keys().partition(|it| placement.zone(it).is_some());
        if !with_zone.is_empty() && !without.is_empty() {
            warnings.push(format!("no zone is set on {}", list(without)));
        }
        let (name, settings) = (placement.name.clone(), placement.settings);
        Self {
            name,
            settings,
            is_balanced: placement.is_balanced(),
            problems,
            warnings,
            machines,
            groups,
        }
    }

    /// Returns whether all machines serve, and any one of them can restart without the loss of a
    /// quorum.
    pub const fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }
}

fn machine_status(survey: &Survey, groups: &[GroupStatus], address: &Endpoint) -> MachineStatus {
    let (machine, peer) =
        (survey.placement.machines[address].clone(), PeerId::from(address.clone()));
    let is_not_ready = |group: &Group| {
        let is_voter = survey.leader(*group).is_some_and(|it| it.status.conf.contains(&peer));
        is_voter && !survey.replica(*group, address).is_some_and(NodeReport::is_ready)
    };
    MachineStatus {
        address: address.clone(),
        zone: machine.zone,
        metadata: machine.metadata,
        is_up: survey.machines[address].is_ok(),
        is_draining: machine.is_draining,
        shards: survey.placement.shards.iter().filter(|it| it.is_hosted_on(address)).count(),
        leaders: groups[1..].iter().filter(|it| it.leader.as_ref() == Some(address)).count(),
        not_ready: groups.iter().map(|it| it.group).filter(is_not_ready).collect(),
    }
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
    let reason =
        node.and_then(|it| it.failed_checks.values().next()).map_or("it is starting", |it| it);
    Some(format!("{address} is not ready in {}: {reason}", Group::describe(not_ready)))
}

fn group_problem(survey: &Survey, group: Group, assignment: &Assignment) -> Option<String> {
    let Placement { restoring, settings, .. } = &*survey.placement;
    let voters = survey.leader(group).map(|leader| {
        let sizes = [&leader.status.conf, &leader.status.old_conf].map(|it| it.peers().len());
        sizes.into_iter().filter(|size| *size > 0).min().unwrap_or(0)
    });
    let is_gone = |id| survey.machines.values().flatten().all(|it| it.directory_id != id);
    let is_creator_gone = match assignment.origin {
        Some(Origin::Bootstrap { directory_id, .. }) => is_gone(directory_id),
        _ => false,
    };
    Some(match voters {
        _ if assignment.is_missing() && restoring.is_some() => "not restored yet".into(),
        _ if assignment.is_missing() => {
            "no data until `cluster restore` or `cluster recreate`".into()
        }
        None if is_creator_gone => {
            "the machine that creates it is down or wiped: start it, or run `cluster recover`"
                .into()
        }
        _ if assignment.is_new() => "being created".into(),
        None => "no quorum".into(),
        Some(count) if count < settings.replicas => {
            format!("only {count} of {} replicas", settings.replicas)
        }
        Some(_) => return None,
    })
}

/// Returns one line for each distinct cause, with its groups.
fn by_cause(
    placement: &Placement,
    cause: impl Fn(Group, &Assignment) -> Option<String>,
) -> Vec<String> {
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for (group, cause) in
        placement.groups().filter_map(|(group, it)| Some((group, cause(group, it)?)))
    {
        causes.entry(cause).or_default().push(group);
    }
    causes.iter().map(|(cause, groups)| format!("{}: {cause}", Group::describe(groups))).collect()
}

impl Group {
    /// Formats sorted groups, as in `placement, shards 0-3, 7`.
    pub fn describe(groups: &[Self]) -> String {
        let number =
            |group: &Self| if let Self::Shard(number) = group { Some(*number) } else { None };
        let numbers = Vec::from_iter(groups.iter().filter_map(number));
        if numbers.len() <= 1 {
            return list(groups);
        }
        let ranges = numbers.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            single => list(single),
        });
        let prefix = if numbers.len() < groups.len() { "placement, " } else { "" };
        format!("{prefix}shards {}", list(ranges))
    }
}
