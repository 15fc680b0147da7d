//! Collects the reports of all machines, and assembles the status from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::env::BoxFuture;
use jraft_core::internal::health::{GroupHealth, protocol_state};
use jraft_core::members::Endpoint;
use jraft_core::status::{NodeReport, ProblemKind, ProtocolState, Verdict};

use super::findings;
use super::model::{ClusterStatus, GroupStatus, MachineStatus};
use super::problem::{Finding, Problem, merge};
use crate::admin::survey::Survey;
use crate::directory::Directory;
use crate::error::{Error, Result, list};
use crate::links::BrokenLinks;
use crate::placement::{Assignment, Group, Machine, Placement, Space};
use crate::protocol::{Event, RecentEvents, Report, call};

/// The number of shards per machine with which a cluster can be balanced well.
const SHARDS_PER_MACHINE: usize = 4;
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
        if status.problems.iter().any(|problem| may_be_transient(problem, directory)) {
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

fn may_be_transient(problem: &Problem, directory: &Directory) -> bool {
    match problem.kind {
        ProblemKind::NoLeader => {
            let outages = directory.outages();
            problem.groups.iter().any(|group| !outages.contains_key(group))
        }
        ProblemKind::NoProgress | ProblemKind::NotReady | ProblemKind::BrokenLink => true,
        _ => false,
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
        let mut status = Self {
            name: placement.name.clone(),
            settings: placement.settings,
            is_balanced: placement.is_balanced(&space),
            warnings: warnings(survey, &space),
            secret_conflicts: survey.inventory.secret_conflicts().collect(),
            ..Self::default()
        };
        let links = BrokenLinks::new(survey.machines.values().flatten());
        let mut of_machines = findings::of_links(&links);
        for (address, machine) in &placement.machines {
            let machine =
                MachineStatus::new(address, machine, survey.machines[address].as_deref().ok());
            status.machines.push(MachineStatus { down_for: survey.down_for(address), ..machine });
            of_machines.extend(findings::of_machine(survey, address));
        }

        let mut of_groups = Vec::new();
        for (group, assignment) in placement.groups() {
            let health = survey.health(group);
            let found = findings::of_group(survey, group, assignment, health.as_ref());
            let mut group = GroupStatus::new(survey, group, assignment, &found);
            let needed = needed_machines(survey, &links, assignment, health.as_ref());
            // A broken link or a slow machine may be no problem of any one member.
            if !needed.is_empty() && !of_machines.is_empty() {
                group.verdict = group.verdict.max(Verdict::AtRisk);
            }
            for machine in &mut status.machines {
                machine.add_group(&group, needed.contains(&machine.address));
                if machine.database_engine.is_none() {
                    let replica = survey.replica(group.group, &machine.address);
                    machine.database_engine = replica.and_then(|node| node.database_engine.clone());
                }
            }
            status.groups.push(group);
            of_groups.extend(found);
        }

        findings::remove_consequences(placement, &mut of_groups, &of_machines);
        of_groups.append(&mut of_machines);
        of_groups.extend(findings::of_space(placement, &space));
        status.set_problems(&of_groups);
        status.set_versions(survey);
        status
    }

    /// Returns the status of machines that wait for a cluster, or `None` if none responds.
    fn before_creation(directory: &Directory) -> Option<Self> {
        let mut status = Self::default();
        let mut findings = vec![Finding::new(ProblemKind::NotCreated, Verdict::Unavailable, "")];
        for (address, report) in directory.reports() {
            match report {
                Ok(report) if report.address == address => {
                    status.name.clone_from(&report.name);
                    status.machines.push(MachineStatus::new(
                        &address,
                        &report.machine,
                        Some(&report),
                    ));
                }
                // A seed may be another name of a machine.
                Ok(_) => {}
                Err(error) => {
                    findings.push(Finding::of_machine(
                        ProblemKind::Down,
                        &address,
                        error.to_string(),
                    ));
                    status.machines.push(MachineStatus::new(&address, &Machine::default(), None));
                }
            }
        }
        status.set_problems(&findings);
        status.machines.iter().any(|machine| machine.is_up).then_some(status)
    }

    fn set_problems(&mut self, findings: &[Finding]) {
        self.problems = merge(findings);
        self.verdict = self.problems.first().map_or(Verdict::Healthy, |problem| problem.severity);
        assert!(
            self.groups.iter().all(|group| group.verdict <= self.verdict),
            "a cluster is never healthier than one of its groups"
        );
        for machine in &mut self.machines {
            let named =
                self.problems.iter().find(|problem| problem.machines.contains(&machine.address));
            machine.problem = named.map(|problem| problem.kind);
        }

        let responding = self.machines.iter().filter(|machine| machine.is_up).count();
        let machines = match (responding, self.machines.len()) {
            (1, 1) => "The only machine responds".to_owned(),
            (1, total) => format!("1 of {total} machines responds"),
            (_, total) => format!("{responding} of {total} machines respond"),
        };
        self.summary = format!("{}. {machines}.", self.summarize_shards());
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

    fn set_versions(&mut self, survey: &Survey) {
        // The placement records a migration only after a delay.
        let reached = self.groups.iter().filter_map(|group| group.app_version);
        let active = reached.fold(survey.placement.app_versions.active, u32::max);
        let newest =
            self.machines.iter().filter_map(|machine| machine.app_version).fold(0, u32::max);

        self.active_app_version = active;
        self.is_upgrading = self.is_upgrading_to(newest, survey);
        self.can_roll_back = active > 0 && newest > active && !self.is_upgrading;
        self.rollback = if self.is_upgrading {
            format!("the upgrade to version {newest} is in progress: do not roll back")
        } else if self.can_roll_back {
            describe_pending_upgrade(&self.machines, newest)
        } else {
            describe_migration(&self.groups, active)
        };
        let has_leaders = self.groups.iter().all(|group| group.leader.is_some());
        self.protocol_versions = protocol_versions(survey).filter(|_| has_leaders);
    }

    /// Returns whether a shard is migrating, or will do so within moments.
    fn is_upgrading_to(&self, version: u32, survey: &Survey) -> bool {
        let are_machines_upgraded =
            self.machines.iter().all(|machine| machine.app_version == Some(version));
        let mut replicas = self.shards().iter().flat_map(|shard| survey.replicas(shard.group));
        replicas.any(|replica| {
            let is_behind = (1..version).contains(&replica.active_app_version);
            let can_migrate = replica.status.is_leader() && replica.app_failures.is_empty();
            replica.is_migrating || (are_machines_upgraded && is_behind && can_migrate)
        })
    }
}

/// Even a machine without a replica keeps the groups from raising their protocol version.
fn protocol_versions(survey: &Survey) -> Option<ProtocolState> {
    let version_in = |report: &Result<Arc<Report>>| Some(report.as_ref().ok()?.protocol_version);
    let machines = survey.machines.iter().map(|(address, report)| (address, version_in(report)));
    let replicas = survey.inventory.groups.values().flat_map(|group| group.nodes.values());
    protocol_state(replicas, &machines.collect::<Vec<_>>())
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

impl GroupStatus {
    fn new(survey: &Survey, group: Group, assignment: &Assignment, findings: &[Finding]) -> Self {
        let reached = survey.replicas(group).map(|replica| replica.active_app_version).max();
        Self {
            group,
            verdict: findings.iter().map(|finding| finding.severity).max().unwrap_or_default(),
            name: survey.placement.group_name(group),
            is_created: assignment.is_created(),
            leader: survey.leader(group).map(|leader| leader.status.id.endpoint().clone()),
            app_version: reached.filter(|version| *version > 0 && group != Group::Placement),
            replicas: assignment.replicas.clone(),
            joining: assignment.joining.clone(),
            leaving: assignment.leaving.clone(),
            transfers: survey
                .replicas(group)
                .flat_map(|replica| replica.transfers.clone())
                .collect(),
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

    fn add_group(&mut self, group: &GroupStatus, is_needed: bool) {
        let is_host =
            group.replicas.contains(&self.address) || group.leaving.contains(&self.address);
        if group.group != Group::Placement {
            self.shards += usize::from(is_host);
            self.leaders += usize::from(group.leader.as_ref() == Some(&self.address));
        }
        if is_needed {
            self.needed_by.push(group.group);
        }
    }
}

/// Returns the machines that must not be stopped for the sake of one group.
fn needed_machines<'a>(
    survey: &Survey,
    links: &BrokenLinks<'_>,
    assignment: &'a Assignment,
    health: Option<&'a GroupHealth>,
) -> BTreeSet<&'a Endpoint> {
    let mut needed = BTreeSet::new();
    if let Some(health) = health {
        needed.extend(health.critical_voters.iter().map(PeerId::endpoint));
        needed.extend(findings::needed_for_election(survey, links, health));
    }
    // The machines that this process does not reach may have a quorum among them.
    let unseen: Vec<_> = assignment.hosts().filter(|host| !survey.is_up(host)).collect();
    if 2 * unseen.len() > assignment.replicas.len() {
        needed.extend(unseen);
    }
    needed
}

fn warnings(survey: &Survey, space: &Space) -> Vec<String> {
    let placement = &survey.placement;
    let mut machines_by_warning = BTreeMap::<_, Vec<_>>::new();
    for address in placement.machines.keys() {
        let mut replicas =
            placement.groups().filter_map(|(group, _)| survey.replica(group, address));
        let clock = replicas.find_map(NodeReport::clock_warning);
        for warning in clock.into_iter().chain(survey.inventory.access_warnings(address)) {
            machines_by_warning.entry(warning).or_default().push(address);
        }
    }

    let mut warnings = Vec::new();
    for (warning, machines) in machines_by_warning {
        warnings.push(format!("{}: {warning}", list(machines)));
    }
    warnings.extend(zones_warning(placement));
    warnings.extend(too_few_shards_warning(placement));
    warnings.extend(spare_room_warning(survey, space));
    warnings
}

/// Warns if the other machines lack the space to rebuild the replicas of those that are down, or
/// else of any one machine.
fn spare_room_warning(survey: &Survey, space: &Space) -> Option<String> {
    const ADVICE: &str = "Add a machine, or enlarge the disks";
    let placement = &survey.placement;
    // What fits nowhere even now is a problem of its own.
    if placement.shortfall(space, /* leaving */ &[]).is_some() {
        return None;
    }
    let down: Vec<_> =
        placement.machines.keys().filter(|machine| !survey.is_up(machine)).cloned().collect();
    if let Some(shortfall) = placement.shortfall(space, &down) {
        let down = list(&down);
        return Some(format!(
            "the replicas of {down} cannot be rebuilt for lack of space: {shortfall}. {ADVICE}"
        ));
    }

    let mut shortfalls = Vec::new();
    for machine in placement.machines.keys().filter(|machine| placement.is_active(machine)) {
        let shortfall = placement.shortfall(space, std::slice::from_ref(machine));
        shortfalls.extend(shortfall.map(|shortfall| (machine, shortfall)));
    }
    let (worst, shortfall) = shortfalls.iter().max_by_key(|(_, shortfall)| shortfall.bytes)?;
    let which = match shortfalls.len() {
        1 => worst.to_string(),
        count => format!("any of {count} machines, such as {worst},"),
    };
    Some(format!(
        "the loss of {which} could not be repaired for lack of space: {shortfall}. {ADVICE}"
    ))
}

/// Warns if only some machines have a zone, or if all have the same.
fn zones_warning(placement: &Placement) -> Option<String> {
    let zones: BTreeSet<_> =
        placement.machines.keys().filter_map(|machine| placement.zone(machine)).collect();
    let without_zone =
        list(placement.machines.keys().filter(|machine| placement.zone(machine).is_none()));
    let first_zone = zones.first()?;
    if !without_zone.is_empty() {
        return Some(format!("no zone is set on {without_zone}"));
    }
    (zones.len() == 1).then(|| format!("all machines are in zone {first_zone}"))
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
