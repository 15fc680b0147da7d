//! Finds what is wrong with each machine and each group.
//!
//! The problems of a group and of its members come from [`GroupHealth`], as for a group outside a
//! cluster. This module adds those that need the placement or the reports of the machines. It then
//! drops the findings that another one explains: a machine that is down is not also "not ready".

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::internal::health::{format_bytes, set_problems, unreported_group};
use jraft_core::members::Endpoint;
use jraft_core::status::{Finding, GroupHealth, NodeReport, ProblemKind, Verdict};
use jraft_core::{Configuration, PeerId};

use crate::admin::readdress::plan_completion;
use crate::admin::survey::Survey;
use crate::error::{Error, list};
use crate::links::BrokenLinks;
use crate::placement::{Assignment, Group, Origin, Placement, Space};
use crate::protocol::{ReplicaState, Report};

/// Returns the faults of all machines. A broken link is one of the machine that probably causes it.
pub(super) fn of_machines(survey: &Survey, links: &BrokenLinks<'_>) -> Vec<Finding> {
    let of_link = |machine| {
        Finding::of_process(ProblemKind::BrokenLink, machine).details(links.describe(machine))
    };
    let own = survey.placement.machines.keys().flat_map(|address| of_machine(survey, address));
    links.suspects().into_iter().map(of_link).chain(own).collect()
}

fn of_machine(survey: &Survey, address: &Endpoint) -> Vec<Finding> {
    let report = match &survey.machines[address] {
        Ok(report) => report,
        Err(error) => return vec![of_unreachable(survey, address, error)],
    };
    let process = survey.inventory.process_reports.get(address).cloned().unwrap_or_default();
    let stall = process.disk_problem(address);
    let fault = stall.or_else(|| own_fault(report));

    let mut findings = Vec::from_iter(fault);
    findings.extend(process.certificate_problem(address));
    for (group, state) in &report.replicas {
        let error = report.health.problems.get(group);
        // A move cannot finish while one of its machines is unreachable, which is reported already.
        let mut hosts = survey.placement.assignment(*group).into_iter().flat_map(Assignment::hosts);
        if *state == ReplicaState::Failed
            || (error.is_some() && hosts.all(|host| !report.health.down.contains(host)))
        {
            let mut finding = Finding::of_process(ProblemKind::Blocked, address).details(error);
            finding.group = Some(survey.placement.group_name(*group));
            findings.push(finding);
        }
    }
    findings
}

/// Distinguishes a machine that is down from one that only this host does not reach.
fn of_unreachable(survey: &Survey, address: &Endpoint, error: &Error) -> Finding {
    let reports = survey.machines.values().flatten();
    let witnesses =
        reports.filter(|report| report.version.is_some() && !report.health.down.contains(address));
    let witnesses = list(witnesses.map(|report| &report.address));
    if witnesses.is_empty() {
        return of_silent(address, error);
    }
    let detail = format!("it responds to {witnesses}, but not to this host: {error}");
    Finding::of_process(ProblemKind::BrokenLink, address).detail(detail)
}

/// Distinguishes a machine that is down from one with other credentials.
pub(super) fn of_silent(address: &Endpoint, error: &Error) -> Finding {
    let is_denied = matches!(error, Error::AccessDenied(_));
    let kind = if is_denied { ProblemKind::AccessDenied } else { ProblemKind::Down };
    Finding::of_process(kind, address).detail(error)
}

fn own_fault(Report { address, version, health, .. }: &Report) -> Option<Finding> {
    let finding = |kind| Finding::of_process(kind, address);
    if health.is_low_on_space {
        // A measurement that shows room is from before the disk has filled.
        let usage = health.disk_usage.filter(|usage| usage.usable_bytes <= usage.data_bytes);
        let free = usage.map(|usage| format_bytes(usage.free_bytes));
        Some(finding(ProblemKind::LowOnSpace).details(free.map(|free| format!("{free} are free"))))
    } else if let Some(error) = &health.disk_error {
        Some(finding(ProblemKind::DiskUnwritable).detail(error))
    } else if health.is_slow() {
        let percent = health.paused_percent;
        let detail = format!("it was paused or short of CPU for {percent} % of the last seconds");
        Some(finding(ProblemKind::Slow).detail(detail))
    } else {
        version.is_none().then(|| finding(ProblemKind::NotRunning))
    }
}

/// Returns one finding for each shard that needs a replica for which no machine has room.
pub(super) fn of_space(placement: &Placement, space: &Space) -> Vec<Finding> {
    let Some(shortfall) = placement.shortfall(space, /* leaving */ &[]) else { return Vec::new() };
    let finding = |group: &Group| {
        let mut finding = Finding::new(ProblemKind::NoRoom, Verdict::AtRisk).detail(&shortfall);
        finding.group = Some(placement.group_name(*group));
        finding
    };
    shortfall.groups.iter().map(finding).collect()
}

/// Assesses a group as any other, and then applies what the placement and the machines reveal.
pub(super) fn assess_group(
    survey: &Survey,
    links: &BrokenLinks<'_>,
    group: Group,
    assignment: &Assignment,
) -> GroupHealth {
    let mut health = survey.health(group).unwrap_or_else(|| {
        let voters = assignment.replicas.iter().cloned().map(PeerId::from).collect();
        let conf = Configuration::new(voters, /* learners */ Vec::new());
        let mut health = unreported_group(survey.placement.group_name(group), conf);
        let outage = Finding::new(ProblemKind::NoLeader, Verdict::Unavailable);
        health.problems.push(outage.detail("no replica runs"));
        health
    });
    health.label = group.to_string();
    let problems = of_group(survey, group, assignment, &health);
    set_problems(&mut health, problems);

    let mut needed = BTreeSet::from_iter(health.critical_voters.iter().map(PeerId::endpoint));
    if !health.members.is_empty() {
        needed.extend(needed_for_election(survey, links, &health));
    }
    // The machines that this process does not reach may have a quorum among them.
    let unseen: Vec<_> = assignment.hosts().filter(|host| !survey.is_up(host)).collect();
    if 2 * unseen.len() > assignment.replicas.len() {
        needed.extend(unseen);
    }
    health.critical_voters = needed.into_iter().cloned().map(PeerId::from).collect();
    health
}

/// Returns the machines without which a group could not elect a leader, because the other voters
/// are slow or cannot reach each other. Its leader sees neither.
fn needed_for_election<'a>(
    survey: &Survey,
    links: &BrokenLinks<'_>,
    health: &'a GroupHealth,
) -> Vec<&'a Endpoint> {
    let mut voters: Vec<_> = health.conf.peers().iter().map(PeerId::endpoint).collect();
    voters.retain(
        |voter| matches!(survey.machines.get(voter), Some(Ok(report)) if !report.health.is_slow()),
    );
    let can_elect_without = |stopped: Option<&Endpoint>| {
        let remaining = || voters.iter().filter(|voter| Some(**voter) != stopped);
        remaining().any(|candidate| {
            remaining().filter(|voter| links.are_connected(candidate, voter)).count()
                >= health.conf.quorum()
        })
    };
    if !can_elect_without(None) {
        return Vec::new();
    }
    voters.iter().copied().filter(|voter| !can_elect_without(Some(voter))).collect()
}

fn of_group(
    survey: &Survey,
    group: Group,
    assignment: &Assignment,
    health: &GroupHealth,
) -> Vec<Finding> {
    let mut findings = Vec::from_iter(creation_finding(survey, group, assignment));
    if findings.is_empty() {
        let problems = health.problems.iter().cloned();
        findings
            .extend(problems.filter(|problem| !is_expected(survey, group, assignment, problem)));
        findings.extend(
            survey.leader(group).and_then(|leader| spread_finding(&survey.placement, leader)),
        );
    }

    for finding in &mut findings {
        // Calls do not depend on the placement group, but repairs do.
        if group == Group::Placement && finding.severity == Verdict::Unavailable {
            finding.severity = Verdict::AtRisk;
        }
    }
    findings
}

/// Returns whether a problem is a normal part of a move or a recovery.
fn is_expected(survey: &Survey, group: Group, assignment: &Assignment, problem: &Finding) -> bool {
    match (problem.kind, &problem.process) {
        // A replica from before a recovery keeps the old history ID until it is deleted.
        (ProblemKind::SplitBrain, _) => {
            survey.replicas(group).filter(|replica| replica.status.is_leader()).count() < 2
        }
        (ProblemKind::NotReady, Some(machine)) => {
            let is_removed = survey.replica(group, machine).is_some_and(|replica| replica.removed);
            assignment.joining.contains(machine)
                || (is_removed && assignment.leaving.contains(machine))
        }
        _ => false,
    }
}

/// Returns why a group is not expected to serve.
fn creation_finding(survey: &Survey, group: Group, assignment: &Assignment) -> Option<Finding> {
    let finding = |kind| Finding::new(kind, Verdict::Unavailable);
    let has_leader = survey.leader(group).is_some();
    if survey.placement.pending_mapping.is_some() && !has_leader {
        let reason = (group == Group::Placement).then(|| plan_completion(survey).err()).flatten();
        return Some(finding(ProblemKind::AddressChange).details(reason));
    }
    let detail = if assignment.is_missing() && survey.placement.restoring.is_none() {
        return Some(finding(ProblemKind::Missing));
    } else if assignment.is_missing() {
        "not restored yet"
    } else if !has_leader && is_creator_gone(survey, assignment) {
        "the machine that creates it is down or wiped: start it, or run `cluster recover`"
    } else if assignment.is_being_pruned() {
        "being loaded and pruned"
    } else if assignment.is_new() {
        "being created"
    } else {
        return None;
    };
    Some(finding(ProblemKind::NotCreated).detail(detail))
}

/// Returns whether a group is to be bootstrapped by a data directory that no machine reports.
fn is_creator_gone(survey: &Survey, assignment: &Assignment) -> bool {
    let Some(Origin::Bootstrap { directory_id, .. }) = assignment.origin else { return false };
    survey.machines.values().flatten().all(|report| report.directory_id != directory_id)
}

/// Checks that the group of `leader` has enough voters, in enough zones.
fn spread_finding(placement: &Placement, leader: &NodeReport) -> Option<Finding> {
    let count = count_voters(leader);
    let wanted = placement.settings.replicas;
    if count < wanted {
        let detail = format!("only {count} of {wanted} replicas");
        return Some(Finding::new(ProblemKind::TooFewReplicas, Verdict::AtRisk).detail(detail));
    }

    let voters = leader.status.conf.peers().iter().map(PeerId::endpoint).cloned().collect();
    let zone = placement.zone_with_quorum(&voters)?;
    // A cluster in a single zone is not meant to survive its loss.
    let has_other_zone =
        placement.machines.keys().any(|machine| placement.zone(machine) != Some(zone));
    has_other_zone.then(|| {
        Finding::new(ProblemKind::QuorumInZone, Verdict::AtRisk)
            .detail(format_args!("zone {zone} holds a quorum"))
    })
}

/// Returns the number of voters. During a joint configuration, it is that of the smaller side.
fn count_voters(leader: &NodeReport) -> usize {
    let sizes = [leader.status.conf.peers().len(), leader.status.old_conf.peers().len()];
    sizes.into_iter().filter(|size| *size > 0).min().unwrap_or(0)
}

/// Removes from `of_groups` what the findings `of_machines` explain.
pub(super) fn remove_consequences(
    placement: &Placement,
    of_groups: &mut Vec<Finding>,
    of_machines: &[Finding],
) {
    let mut causes = BTreeMap::<_, BTreeSet<_>>::new();
    for finding in of_machines {
        causes.entry(&finding.process).or_default().insert(finding.kind);
    }
    of_groups.retain(|finding| {
        let mut causes = causes.get(&finding.process).into_iter().flatten();
        finding.severity > Verdict::AtRisk || !causes.any(|cause| explains(*cause, finding.kind))
    });

    // A replica describes a missing leader by the faults of the others, which are stated already.
    let named = of_groups
        .iter()
        .chain(of_machines)
        .filter(|finding| finding.kind != ProblemKind::CertificateExpires);
    let faulty: BTreeSet<Endpoint> = named.filter_map(|finding| finding.process.clone()).collect();
    let by_name = placement.groups_by_name();
    for finding in of_groups.iter_mut().filter(|finding| finding.kind == ProblemKind::NoLeader) {
        let assignment =
            finding.group.as_ref().and_then(|name| placement.assignment(by_name[name]));
        if assignment.is_some_and(|assignment| assignment.hosts().any(|host| faulty.contains(host)))
        {
            finding.details.clear();
        }
    }
}

/// Returns whether the fault `cause` of a machine explains the problem `effect` of its replica.
fn explains(cause: ProblemKind, effect: ProblemKind) -> bool {
    match cause {
        ProblemKind::CertificateExpires => effect == cause,
        ProblemKind::Blocked => effect == ProblemKind::NotRunning,
        _ => !matches!(
            effect,
            ProblemKind::Halted
                | ProblemKind::AwaitsRepair
                | ProblemKind::NoData
                | ProblemKind::Database
        ),
    }
}
