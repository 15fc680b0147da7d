//! Collects the reports of all machines, and assembles the status from them.

use std::time::Duration;

use jraft_core::GroupId;
use jraft_core::env::BoxFuture;
use jraft_core::internal::health::{
    Assessment, Inventory, Wording, protocol_state, total_load, upgrade_state,
};
use jraft_core::members::Endpoint;
use jraft_core::status::{Finding, GroupHealth, Overview, Problem, ProblemKind, Verdict};

use super::details::{ClusterStatus, GroupStatus, MachineStatus};
use super::{findings, warnings};
use crate::admin::survey::{Survey, add_report};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::links::BrokenLinks;
use crate::placement::{Assignment, Group, Machine, Space};
use crate::protocol::{Event, RecentEvents, Report, call};

/// How long a machine gets for each page of its replicas.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a second survey. It spans a leadership transfer, and two rounds of probes.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(700);

/// Returns the status of the cluster as this process sees it.
#[inline(never)]
pub(in crate::admin) fn collect(directory: &Directory) -> BoxFuture<'_, Result<ClusterStatus>> {
    Box::pin(async move {
        let mut status = collect_once(directory).await?;
        // The machines do not respond at one instant, so a leadership transfer can look like an
        // outage, and a machine that has just stopped like a broken link.
        if status.problems.iter().any(|problem| status.may_be_transient(problem, directory)) {
            directory.env.sleep(CONFIRMATION_DELAY).await;
            status = collect_once(directory).await?;
        }
        status.events = fetch_events(directory, &status).await;
        Ok(status)
    })
}

async fn collect_once(directory: &Directory) -> Result<ClusterStatus> {
    // A machine probes the others continually.
    let placement =
        if directory.me().is_some() { directory.current() } else { directory.fetch().await };
    match placement {
        Ok(placement) => {
            Ok(ClusterStatus::new(&Survey::of(directory, placement, LIST_TIMEOUT).await?))
        }
        Err(error @ Error::Unavailable(_)) => {
            ClusterStatus::before_creation(directory).ok_or(error)
        }
        Err(error) => Err(error),
    }
}

async fn fetch_events(directory: &Directory, status: &ClusterStatus) -> Vec<Event> {
    let up = status.machines.iter().filter(|machine| machine.is_up);
    // Uptimes are measured at different moments, so small differences must not change the source.
    let longest = up.clone().filter_map(|machine| machine.uptime).max().unwrap_or_default();
    let Some(source) =
        up.min_by_key(|machine| (machine.problem.is_some(), machine.uptime < Some(longest / 2)))
    else {
        return Vec::new();
    };
    call(&directory.runtime, &source.address, &RecentEvents).await.unwrap_or_default()
}

impl ClusterStatus {
    pub(in crate::admin) fn new(survey: &Survey) -> Self {
        let placement = &*survey.placement;
        let space = survey.space();
        let links = BrokenLinks::new(survey.machines.values().flatten());
        let of_machines = findings::of_machines(survey, &links);
        let mut status = Self {
            name: placement.name.clone(),
            settings: placement.settings,
            is_balanced: placement.is_balanced(&space),
            ..Self::default()
        };
        for (address, machine) in &placement.machines {
            let machine =
                MachineStatus::new(address, machine, survey.machines[address].as_deref().ok());
            status.machines.push(MachineStatus { down_for: survey.down_for(address), ..machine });
        }

        let mut healths = Vec::new();
        for (group, assignment) in placement.groups() {
            let mut health = findings::assess_group(survey, &links, group, assignment);
            // A broken link or a slow machine may be no problem of any one member.
            if !health.critical_voters.is_empty() && !of_machines.is_empty() {
                health.verdict = health.verdict.max(Verdict::AtRisk);
            }
            let group = GroupStatus::new(survey, group, assignment, &health);
            for machine in &mut status.machines {
                machine.add_group(&group, &health);
            }
            status.groups.push(group);
            healths.push(health);
        }
        // The first group is the placement, whose load is the cluster's own.
        let load = total_load(healths.iter().skip(1).map(|shard| &shard.load));
        let mut overview = overview(survey, &space, healths, of_machines);
        overview.load = load;
        let room_warning = warnings::spare_room_warning(survey, &space);
        status.has_spare_room =
            room_warning.is_none() && !overview.has_problem(ProblemKind::NoRoom);
        overview.warnings.extend(warnings::of_placement(placement).chain(room_warning));
        status.set_overview(overview);
        status
    }

    /// Returns the status of machines that wait for a cluster, or `None` if none responds.
    fn before_creation(directory: &Directory) -> Option<Self> {
        let mut status = Self::default();
        let mut inventory = Inventory::default();
        let mut findings = vec![Finding::new(ProblemKind::NotCreated, Verdict::Unavailable)];
        for (address, report) in directory.reports() {
            let machine = match &report {
                Ok(report) if report.address == address => {
                    status.name.clone_from(&report.name);
                    MachineStatus::new(&address, &report.machine, Some(report))
                }
                // A seed may be another name of a machine.
                Ok(_) => continue,
                Err(error) => {
                    findings.push(findings::of_silent(&address, error));
                    MachineStatus::new(&address, &Machine::default(), /* report */ None)
                }
            };
            status.machines.push(machine);
            add_report(&mut inventory, &address, &report);
        }
        let wording = Wording { label: &|_| String::new(), is_cluster: true };
        let assessment = Assessment { findings, ..Assessment::empty(&inventory, wording) };
        status.set_overview(assessment.into_overview());
        status.machines.iter().any(|machine| machine.is_up).then_some(status)
    }

    /// Adopts `overview`, and words its summary in terms of shards and machines.
    fn set_overview(&mut self, mut overview: Overview) {
        for machine in &mut self.machines {
            let mut problems = overview.problems.iter();
            let named = problems.find(|problem| problem.processes.contains(&machine.address));
            machine.problem = named.map(|problem| problem.kind);
        }

        let responding = self.machines.iter().filter(|machine| machine.is_up).count();
        let machines = match (responding, self.machines.len()) {
            (1, 1) => "The only machine responds".to_owned(),
            (1, total) => format!("1 of {total} machines responds"),
            (_, total) => format!("{responding} of {total} machines respond"),
        };
        overview.summary = format!("{}. {machines}.", self.summarize_shards());
        self.overview = overview;
    }

    fn may_be_transient(&self, problem: &Problem, directory: &Directory) -> bool {
        match problem.kind {
            ProblemKind::NoLeader => {
                let outages = directory.outages();
                let mut new =
                    self.groups.iter().filter(|status| !outages.contains_key(&status.group));
                new.any(|status| problem.groups.binary_search(&status.name).is_ok())
            }
            ProblemKind::NoProgress | ProblemKind::NotReady | ProblemKind::BrokenLink => true,
            _ => false,
        }
    }

    fn summarize_shards(&self) -> String {
        let total = self.shards().len();
        let mut text = String::new();
        for verdict in [Verdict::Inconsistent, Verdict::Unavailable, Verdict::AtRisk] {
            let count = self.count_shards(verdict);
            let state =
                format!("{} {verdict}", if count == 1 { "is" } else { "are" }).to_lowercase();
            text = match (count, verdict) {
                (0, _) => continue,
                _ if !text.is_empty() => format!("{text}, and {count} {state}"),
                (_, Verdict::AtRisk) if total == 1 => format!("The shard serves, but {state}"),
                (_, Verdict::AtRisk) => format!("All {total} shards serve, but {count} {state}"),
                _ if total == 1 => format!("The shard {state}"),
                _ => format!("{count} of {total} shards {state}"),
            };
        }
        match total {
            _ if !text.is_empty() => text,
            0 => "The cluster has not been created".to_owned(),
            1 => "The shard serves".to_owned(),
            _ => format!("All {total} shards serve"),
        }
    }
}

fn overview(
    survey: &Survey,
    space: &Space,
    groups: Vec<GroupHealth>,
    of_machines: Vec<Finding>,
) -> Overview {
    let placement = &*survey.placement;
    let mut findings: Vec<_> = groups.iter().flat_map(|group| group.problems.clone()).collect();
    findings::remove_consequences(placement, &mut findings, &of_machines);
    findings.extend(of_machines);
    findings.extend(findings::of_space(placement, space));

    let by_name = placement.groups_by_name();
    let label = |names: &[GroupId]| {
        let mut groups: Vec<_> =
            names.iter().filter_map(|name| by_name.get(name).copied()).collect();
        groups.sort();
        Group::abbreviate(&groups)
    };
    let has_leaders = groups.iter().all(|group| group.leader.is_some());
    let shards = (0..placement.shards.len()).filter_map(|shard| survey.nodes(Group::Shard(shard)));
    let replicas = survey.inventory.groups.values().flat_map(|group| group.nodes.values());
    let app_versions = machine_versions(survey, |report| report.app_version);
    let protocol_versions = machine_versions(survey, |report| report.protocol_version);
    let recorded = Some(placement.app_versions.active);
    let assessment = Assessment {
        groups,
        findings,
        app_versions: upgrade_state(shards, &app_versions, recorded, has_leaders),
        protocol_versions: protocol_state(replicas, &protocol_versions).filter(|_| has_leaders),
        ..Assessment::empty(&survey.inventory, Wording { label: &label, is_cluster: true })
    };
    assessment.into_overview()
}

impl GroupStatus {
    fn new(survey: &Survey, group: Group, assignment: &Assignment, health: &GroupHealth) -> Self {
        let reached = survey.replicas(group).map(|replica| replica.active_app_version).max();
        Self {
            group,
            verdict: health.verdict,
            name: health.group.clone(),
            is_created: assignment.is_created(),
            leader: survey.leader(group).map(|leader| leader.status.id.endpoint().clone()),
            app_version: reached.filter(|version| *version > 0 && group != Group::Placement),
            replicas: assignment.replicas.clone(),
            joining: assignment.joining.clone(),
            leaving: assignment.leaving.clone(),
            transfers: health.transfers.clone(),
        }
    }
}

impl MachineStatus {
    /// Returns the status of a machine without groups. `report` is `None` if it is down.
    fn new(address: &Endpoint, machine: &Machine, report: Option<&Report>) -> Self {
        Self {
            address: address.clone(),
            zone: machine.zone.clone(),
            metadata: machine.metadata.clone(),
            is_up: report.is_some(),
            app_version: report.map(|report| report.app_version),
            is_draining: machine.is_draining,
            shards: 0,
            leaders: 0,
            version: report.map(|report| report.library_version.clone()),
            database_engine: None,
            uptime: report.map(|report| report.health.uptime),
            down_for: None,
            disk: report.and_then(|report| report.health.disk_usage),
            problem: None,
            needed_by: Vec::new(),
        }
    }

    fn add_group(&mut self, group: &GroupStatus, health: &GroupHealth) {
        let is_host =
            group.replicas.contains(&self.address) || group.leaving.contains(&self.address);
        if group.group != Group::Placement {
            self.shards += usize::from(is_host);
            self.leaders += usize::from(group.leader.as_ref() == Some(&self.address));
        }
        if health.critical_voters.iter().any(|voter| *voter.endpoint() == self.address) {
            self.needed_by.push(group.group);
        }
        if self.database_engine.is_none() {
            let replica =
                health.members.iter().find(|member| *member.peer.endpoint() == self.address);
            self.database_engine = replica.and_then(|replica| replica.database_engine.clone());
        }
    }
}

/// Even a machine without a replica keeps the groups from raising their versions.
fn machine_versions(survey: &Survey, version: fn(&Report) -> u32) -> Vec<(&Endpoint, Option<u32>)> {
    let machines = survey.machines.iter();
    machines.map(|(address, report)| (address, report.as_deref().ok().map(version))).collect()
}
