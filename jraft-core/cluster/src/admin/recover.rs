//! Continues without machines that are lost for good.
//!
//! A recovery is one new placement, which says for each group how it gets a leader again. The
//! machines do the rest, so an interrupted command has done either everything or nothing.
//!
//! The test `recovery_is_repeated_after_survivor_is_lost_during_it` of `jraft-sim` interrupts one.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::status::NodeReport;
use jraft_core::{LogIndex, PeerId};
use serde::Serialize;

use super::service::{Admin, POLL_INTERVAL, RETRY_TIME};
use super::survey::Survey;
use crate::directory::Directory;
use crate::error::{Error, Result, ensure, list};
use crate::placement::{
    Ancestor, Assignment, Availability, Group, Origin, Placement, Planner, Source,
};
use crate::protocol::{ReplicaState, Report};

/// How long groups get to elect a leader, before they count as having no quorum.
const ELECTION_TIME: Duration = Duration::from_secs(5);

/// What a recovery does, and what it may lose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Recovery {
    /// The machines that are removed. They can rejoin only without their data.
    pub lost: Vec<Endpoint>,
    /// Whether the placement group has no quorum. It continues from the newest copy.
    pub is_placement_lost: bool,
    /// The shards that have no quorum, but a surviving copy.
    pub forced: Vec<ForcedShard>,
    /// The shards without a surviving copy. They reject calls until [`Admin::restore`] or
    /// [`Admin::recreate`].
    pub missing: Vec<Group>,
    /// Copies that cannot be used, and drains that are cancelled for lack of machines.
    pub warnings: Vec<String>,
}

/// A shard that continues from its newest copy. Later writes are lost, even acknowledged ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ForcedShard {
    /// The shard.
    pub group: Group,
    /// The machine with the newest copy.
    pub machine: Endpoint,
    /// The last entry of that copy.
    pub last_index: LogIndex,
    /// Whether that copy was a voter. Any other was still being filled, or had been removed.
    pub was_voter: bool,
    /// Whether a surviving machine cannot read a copy that may be newer. Repair that machine before
    /// the recovery, because the shard cannot use that copy afterwards.
    pub has_unreadable_copy: bool,
}

impl Recovery {
    /// Returns whether it loses nothing that `accepted` does not name.
    fn is_within(&self, accepted: &Self) -> bool {
        self.forced
            .iter()
            .all(|shard| accepted.forced.iter().any(|planned| shard.is_within(planned)))
            && self.warnings.iter().all(|warning| accepted.warnings.contains(warning))
            && self.missing.iter().all(|group| accepted.missing.contains(group))
    }
}

impl ForcedShard {
    /// Returns whether it is the shard of `planned`, and keeps at least as many entries.
    fn is_within(&self, planned: &Self) -> bool {
        self.group == planned.group && self.last_index >= planned.last_index
    }
}

/// A recovery, and the placement that executes it.
pub(super) struct Plan {
    pub(super) recovery: Recovery,
    /// It has no replicas for the placement group yet.
    pub(super) placement: Placement,
}

/// How a shard continues after a recovery. The default is a shard that is missing.
#[derive(Default)]
struct ShardPlan {
    voters: BTreeSet<Endpoint>,
    /// How it gets a leader, unless it has one.
    origin: Option<Origin>,
    ancestors: Vec<Ancestor>,
}

impl Admin {
    /// Returns what a recovery from the loss of `lost` would do. It changes nothing.
    ///
    /// Machines that run again with empty disks are not lost, so `lost` may be empty.
    ///
    /// # Errors
    /// Fails unless all other machines and seeds are up, and none of them or this process reaches
    /// any of `lost`. Also fails if a surviving database has writes that no surviving log has.
    pub async fn plan_recovery(&self, lost: &[Endpoint]) -> Result<Recovery> {
        self.plan_recovery_boxed(lost).await
    }

    #[inline(never)]
    fn plan_recovery_boxed<'a>(&'a self, lost: &'a [Endpoint]) -> BoxFuture<'a, Result<Recovery>> {
        Box::pin(async move { Ok(self.plan(lost, &Recovery::default()).await?.recovery) })
    }

    /// Executes a plan, and waits until each shard that has a copy serves again. The cluster then
    /// adds replicas by itself, as far as it has machines.
    ///
    /// # Errors
    /// Fails like [`plan_recovery`](Self::plan_recovery), or if more would be lost than planned.
    /// Returns [`Error::Incomplete`] if a shard does not serve within a minute, for example because
    /// its application has halted. After any error, plan and recover again.
    pub async fn recover(&self, accepted: &Recovery) -> Result<()> {
        self.recover_boxed(accepted).await
    }

    #[inline(never)]
    fn recover_boxed<'a>(&'a self, accepted: &'a Recovery) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Plan { mut recovery, mut placement } = self.plan(&accepted.lost, accepted).await?;
            ensure!(
                recovery.is_within(accepted),
                InvalidInput,
                "more would be lost than planned: recover again"
            );

            // A recovery that was executed before needs no new placement.
            let current = self.directory.current()?;
            let missing = current.groups_where(Assignment::is_missing);
            recovery.lost.retain(|machine| current.machines.contains_key(machine));
            let mut version = current.version;
            if recovery != (Recovery { missing, ..Recovery::default() }) {
                self.start_generation(&mut placement)?;
                version = placement.version;
                self.install(placement).await?;
            }
            let timeout = 3 * self.directory.scale_wait(RETRY_TIME);
            self.wait(version, "groups serve", timeout, count_groups_not_serving).await
        })
    }

    /// Makes a planned placement supersede all earlier ones, and gives it a new placement group.
    pub(super) fn start_generation(&self, placement: &mut Placement) -> Result<()> {
        // The time only keeps two recoveries from having the same number.
        let generation = self.directory.env.wall_ms().max(placement.version.generation + 1);
        placement.record_recovery(generation);
        self.place(placement, &[Group::Placement], Source::Empty)?;
        Ok(())
    }

    /// Plans a recovery. If it would lose more than `accepted`, first waits for elections.
    async fn plan(&self, lost: &[Endpoint], accepted: &Recovery) -> Result<Plan> {
        let env = &self.directory.env;
        let mut deadline = None;
        loop {
            let survey = self.retry(|| self.survey_once_started(lost)).await??;
            check_no_newer_database(&survey)?;
            let plan = plan(&survey, &survey.placement.spellings_of(lost));
            if plan.recovery.is_within(accepted) {
                return Ok(plan);
            }
            let now = env.clock.now();
            let deadline =
                *deadline.get_or_insert_with(|| now + self.directory.scale_wait(ELECTION_TIME));
            if now >= deadline {
                return Ok(plan);
            }

            let leaderless = plan.recovery.forced.len() + plan.recovery.missing.len();
            self.report("shards have elected a leader", 0, leaderless, "");
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes a survey that has every surviving copy. Only the outer error is worth a retry.
    async fn survey_once_started(&self, lost: &[Endpoint]) -> Result<Result<Survey>> {
        let survey = match Survey::take_with_drained(&self.directory).await {
            Ok(survey) => survey,
            Err(error) => return Ok(Err(error)),
        };
        let lost = &survey.placement.spellings_of(lost);
        if let Err(error) = check_lost(&self.directory, &survey, lost) {
            return Ok(Err(error));
        }
        for report in survey.machines.values().flatten() {
            ensure!(
                has_started_replicas(&survey, report),
                Unavailable,
                "{} has not started all its replicas",
                report.address
            );
            // This host may be the only one that is cut off from them.
            for machine in lost.iter().filter(|machine| survey.machines.contains_key(machine)) {
                ensure!(
                    report.health.unreachable.contains_key(machine),
                    InvalidInput,
                    "{} still reaches {machine}, so that is not lost",
                    report.address
                );
            }
        }
        Ok(Ok(survey))
    }
}

/// Counts the groups that have a copy, but are being created, have no leader, or have halted.
fn count_groups_not_serving(survey: &Survey) -> usize {
    let serves = |group| survey.leader(group).is_some_and(|leader| leader.status.halted.is_none());
    let not_serving = survey.placement.groups().filter(|(group, assignment)| {
        assignment.is_new() || (!assignment.is_missing() && !serves(*group))
    });
    not_serving.count()
}

/// Returns whether a machine is in the current generation, and each of its replicas either is in
/// the survey or cannot start.
pub(super) fn has_started_replicas(survey: &Survey, report: &Report) -> bool {
    report.generation() == Some(survey.placement.version.generation)
        && report.replicas.iter().all(|(group, state)| {
            survey.replica(*group, &report.address).is_some() || *state == ReplicaState::Failed
        })
}

/// Fails unless the machines that are down are exactly the `lost` ones.
fn check_lost(directory: &Directory, survey: &Survey, lost: &[Endpoint]) -> Result<()> {
    // An outdated placement may lack machines that the operator knows.
    let mut machines = directory.reports();
    machines.retain(|machine, _| {
        directory.seeds.contains(machine) && !survey.placement.has_drained(machine)
    });
    machines.extend(survey.machines.clone());
    for machine in lost {
        ensure!(!survey.is_up(machine), InvalidInput, "{machine} is up, so it is not lost");
    }

    let is_lost = |machine: &Endpoint| lost.iter().any(|named| named.is_same_address(machine));
    machines.retain(|machine, report| report.is_err() && !is_lost(machine));
    if machines.is_empty() {
        return Ok(());
    }
    let down = list(machines.keys());
    let message = format!("these machines are down: {down}. Start them, or name them as lost");
    Err(Error::from_probes(message, machines.values().filter_map(|report| report.as_ref().err())))
}

/// Fails if a shard would continue from a log that lacks entries of one of its databases. That
/// would lose writes that still exist, and halt the replica that has them.
fn check_no_newer_database(survey: &Survey) -> Result<()> {
    for (group, _) in survey.placement.groups() {
        let newest_log = newest_copy(survey, group).map(|copy| copy.status.last_log);
        for replica in survey.replicas(group) {
            ensure!(
                survey.leader(group).is_some() || replica.database_ahead_of_log <= newest_log,
                InvalidInput,
                "the database of {group} on {} has acknowledged writes that no surviving log has. \
                 To keep them, stop the machines, run `backup DIR` with `--from DATA_DIR` for each, \
                 and restore that backup. See docs/tasks/lost-majority.md#in-a-cluster",
                machine_of(replica)
            );
        }
    }
    Ok(())
}

/// Plans the recovery from the loss of `lost`, according to one survey.
pub(super) fn plan(survey: &Survey, lost: &[Endpoint]) -> Plan {
    let mut placement = Placement::clone(&survey.placement);
    placement.machines.retain(|machine, _| !lost.contains(machine));
    let mut recovery = Recovery {
        lost: lost.to_vec(),
        is_placement_lost: survey.leader(Group::Placement).is_none(),
        ..Recovery::default()
    };

    let has_too_few_machines = placement.count_active_machines() < placement.settings.replicas;
    for (address, machine) in &mut placement.machines {
        if has_too_few_machines && machine.is_draining {
            machine.is_draining = false;
            recovery.warnings.push(format!("the drain of {address} is cancelled"));
        }
        recovery.warnings.extend(unreadable_copies(survey, address));
    }

    for (group, assignment) in (0..).map(Group::Shard).zip(&mut placement.shards) {
        let ShardPlan { voters, origin, ancestors } =
            plan_shard(survey, group, assignment, &mut recovery);
        let mut leaving = BTreeSet::new();
        if !voters.is_empty() {
            let survivors = assignment.hosts().filter(|host| !lost.contains(host));
            leaving.extend(survivors.filter(|host| !voters.contains(host)).cloned());
        }
        let logs = survey.replicas(group).map(|replica| replica.status.last_log);
        let abandoned_log = logs.max().filter(|_| voters.is_empty()).unwrap_or_default();
        *assignment = Assignment {
            epoch: assignment.epoch + 1,
            replicas: voters,
            joining: BTreeSet::new(),
            leaving,
            origin,
            needs_pruning: assignment.needs_pruning,
            abandoned_log,
            ancestors,
        };
    }
    placement.placement_group = Assignment::default();
    placement.pending_mapping = None;

    // A new shard serves once it has settled, so it needs all its replicas by then.
    let availability = Availability::default();
    let mut planner = Planner::new(&placement, &availability);
    for group in placement.groups_where(Assignment::is_new) {
        planner.fill(group);
    }
    Plan { recovery, placement: planner.placement }
}

/// Describes the replicas on `machine` that a recovery would need, but that cannot run.
fn unreadable_copies(survey: &Survey, machine: &Endpoint) -> Option<String> {
    let report = survey.machines[machine].as_ref().ok()?;
    let groups = report.replicas.keys().copied();
    let groups: Vec<_> = groups.filter(|group| is_unreadable(survey, *group, report)).collect();
    let groups = Group::describe(&groups);
    (!groups.is_empty()).then(|| {
        format!("{machine} cannot read its copy of {groups}, which may be the newest: see its log")
    })
}

/// Returns whether `group` has no leader, and the machine of `report` cannot run a replica of it
/// that may be the newest.
fn is_unreadable(survey: &Survey, group: Group, report: &Report) -> bool {
    let newest_log = newest_copy(survey, group).map(|copy| copy.status.last_log);
    // A replica that is receiving a snapshot has no database, but is behind its sender.
    let is_newest_without_database = survey
        .replica(group, &report.address)
        .is_some_and(|replica| replica.lost_database && Some(replica.status.last_log) > newest_log);
    let has_failed = report.replicas.get(&group) == Some(&ReplicaState::Failed);
    (is_newest_without_database || has_failed) && survey.leader(group).is_none()
}

/// Decides how a shard continues. Adds it to `recovery` if it has no quorum.
fn plan_shard(
    survey: &Survey,
    group: Group,
    old: &Assignment,
    recovery: &mut Recovery,
) -> ShardPlan {
    if let Some(leader) = survey.leader(group) {
        let voters = leader.status.conf.peers().iter().map(PeerId::endpoint);
        let voters = voters.filter(|machine| survey.is_up(machine)).cloned().collect();
        let origin = if old.is_new() { old.origin.clone() } else { None };
        return ShardPlan { voters, origin, ancestors: old.ancestors.clone() };
    }

    let Some(newest) = newest_copy(survey, group) else {
        recovery.missing.push(group);
        return ShardPlan::default();
    };
    let mut reports = survey.machines.values().flatten();
    recovery.forced.push(ForcedShard {
        group,
        machine: machine_of(newest),
        last_index: newest.status.last_log.index,
        was_voter: !newest.lost_data && is_in_own_configuration(survey, newest),
        has_unreadable_copy: reports.any(|report| is_unreadable(survey, group, report)),
    });

    // All copies must vote, so the newest one wins even if it grows after the survey.
    let history = newest.status.history_id.latest();
    let copies = survey.replicas(group).filter(|replica| has_data(replica));
    let voters = copies.filter(|copy| copy.status.history_id.latest() == history);
    let voters: BTreeSet<_> = voters.map(machine_of).collect();
    let origin = Some(Origin::Forced { voters: voters.clone(), history });
    ShardPlan { voters, origin, ancestors: ancestors_of(newest, &old.ancestors) }
}

/// Returns the histories that precede that of `copy`. `known` lists those that earlier recoveries
/// have recorded, oldest first.
fn ancestors_of(copy: &NodeReport, known: &[Ancestor]) -> Vec<Ancestor> {
    let id = copy.status.history_id;
    // If only an old copy has survived, the histories that followed its own are lost.
    let is_older = |ancestor: &&Ancestor| !id.includes(ancestor.history);
    let mut ancestors: Vec<_> = known.iter().take_while(is_older).copied().collect();
    if id.current != 0 && id.parent != 0 {
        ancestors.push(Ancestor { history: id.parent, fork: id.fork });
    }
    ancestors
}

fn newest_copy(survey: &Survey, group: Group) -> Option<&NodeReport> {
    survey
        .replicas(group)
        .filter(|replica| has_data(replica))
        .max_by_key(|copy| copy.status.last_log)
}

fn is_in_own_configuration(survey: &Survey, replica: &NodeReport) -> bool {
    // During an address change, the log still has the old addresses.
    let mapping = survey.placement.pending_mapping.as_ref();
    replica.status.members().map(PeerId::endpoint).any(|member| {
        mapping.map_or(member, |mapping| mapping.new_address(member))
            == replica.status.id.endpoint()
    })
}

pub(crate) fn has_data(replica: &NodeReport) -> bool {
    replica.status.last_log.index > LogIndex::ZERO && !replica.lost_database
}

fn machine_of(replica: &NodeReport) -> Endpoint {
    replica.status.id.endpoint().clone()
}
