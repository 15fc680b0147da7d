//! Continues without machines that are lost for good.
//!
//! A recovery is one new placement, which says for each group how it gets a leader again. The
//! machines do the rest, so an interrupted command has done either everything or nothing.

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
use crate::placement::{Assignment, Availability, Group, Origin, Placement, Planner, Source};
use crate::protocol::ReplicaState;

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
}

impl Recovery {
    /// Returns whether it loses nothing that `accepted` does not name.
    fn is_within(&self, accepted: &Self) -> bool {
        let is_accepted = |it: &ForcedShard| {
            accepted
                .forced
                .iter()
                .any(|other| other.group == it.group && other.last_index <= it.last_index)
        };
        self.forced.iter().all(is_accepted)
            && self.warnings.iter().all(|it| accepted.warnings.contains(it))
            && self.missing.iter().all(|it| accepted.missing.contains(it))
    }
}

impl Admin {
    /// Returns what a recovery from the loss of `lost` would do. It changes nothing.
    ///
    /// Machines that run again with empty disks are not lost, so `lost` may be empty.
    ///
    /// # Errors
    /// Fails unless all other machines and seeds are up, and none of `lost` is.
    pub async fn plan_recovery(&self, lost: &[Endpoint]) -> Result<Recovery> {
        self.plan_recovery_boxed(lost).await
    }

    #[inline(never)]
    fn plan_recovery_boxed<'a>(&'a self, lost: &'a [Endpoint]) -> BoxFuture<'a, Result<Recovery>> {
        Box::pin(async move { Ok(self.plan(lost, &Recovery::default()).await?.0) })
    }

    /// Executes a plan, and waits until each shard that has a copy serves again. The cluster then
    /// adds replicas by itself, as far as it has machines.
    ///
    /// # Errors
    /// Fails like [`plan_recovery`](Self::plan_recovery), or if more would be lost than planned.
    /// After any error, plan and recover again.
    pub async fn recover(&self, accepted: &Recovery) -> Result<()> {
        self.recover_boxed(accepted).await
    }

    #[inline(never)]
    fn recover_boxed<'a>(&'a self, accepted: &'a Recovery) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (mut recovery, mut placement) = self.plan(&accepted.lost, accepted).await?;
            ensure!(
                recovery.is_within(accepted),
                InvalidInput,
                "more would be lost than planned: recover again"
            );
            let current = self.directory.current()?;
            let missing = current.groups_where(Assignment::is_missing);
            recovery.lost.retain(|machine| current.machines.contains_key(machine));
            if recovery == (Recovery { missing, ..Recovery::default() }) {
                return Ok(());
            }
            // If two sides of a partition are recovered, the later recovery wins.
            placement.version.generation =
                self.directory.env.wall_ms().max(placement.version.generation + 1);
            self.place(&mut placement, &[Group::Placement], Source::Empty)?;
            let version = placement.version;
            self.install(placement).await?;
            self.wait(version, "groups have a leader", 3 * RETRY_TIME, |survey| {
                let is_down = |(group, it): &(Group, &Assignment)| {
                    it.is_new() || !it.is_missing() && survey.leader(*group).is_none()
                };
                survey.placement.groups().filter(is_down).count()
            })
            .await
        })
    }

    /// Plans a recovery. If it would lose more than `accepted`, first waits for elections.
    async fn plan(&self, lost: &[Endpoint], accepted: &Recovery) -> Result<(Recovery, Placement)> {
        let (env, mut deadline) = (&self.directory.env, None);
        loop {
            let survey = self.retry(|| self.survey_once_started(lost)).await??;
            let (plan, now) = (plan(&survey, lost), env.clock.now());
            if plan.0.is_within(accepted) || now >= *deadline.get_or_insert(now + ELECTION_TIME) {
                return Ok(plan);
            }
            let leaderless = plan.0.forced.len() + plan.0.missing.len();
            self.report("shards have elected a leader", 0, leaderless, "");
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes a survey that has every surviving copy. Only the outer error is worth a retry.
    async fn survey_once_started(&self, lost: &[Endpoint]) -> Result<Result<Survey>> {
        let survey = Survey::take_with_drained(&self.directory).await;
        let survey = survey.and_then(|it| check_lost(&self.directory, &it, lost).map(|()| it));
        let Ok(survey) = survey else { return Ok(survey) };
        for report in survey.machines.values().flatten() {
            let is_listed = |(group, state): (&Group, &ReplicaState)| {
                survey.replica(*group, &report.address).is_some() || *state == ReplicaState::Failed
            };
            let generation = report.version.map(|it| it.generation);
            let has_started = generation == Some(survey.placement.version.generation)
                && report.replicas.iter().all(is_listed);
            ensure!(
                has_started,
                Unavailable,
                "{} has not started all its replicas",
                report.address
            );
        }
        Ok(Ok(survey))
    }
}

fn check_lost(directory: &Directory, survey: &Survey, lost: &[Endpoint]) -> Result<()> {
    // An outdated placement may lack machines that the operator knows.
    let mut machines = directory.reports();
    machines.retain(|it, _| directory.seeds.contains(it) && !survey.placement.has_drained(it));
    machines.extend(survey.machines.clone());
    for machine in lost {
        ensure!(
            !survey.machines.get(machine).is_some_and(Result::is_ok),
            InvalidInput,
            "{machine} is up, so it is not lost"
        );
    }
    machines.retain(|machine, report| report.is_err() && !lost.contains(machine));
    if machines.is_empty() {
        return Ok(());
    }
    let down = list(machines.keys());
    let message = format!("these machines are down: {down}. Start them, or name them as lost");
    Err(Error::from_probes(message, machines.values().filter_map(|report| report.as_ref().err())))
}

/// Returns the recovery, and its placement without replicas for the placement group.
fn plan(survey: &Survey, lost: &[Endpoint]) -> (Recovery, Placement) {
    let mut placement = Placement::clone(&survey.placement);
    placement.machines.retain(|machine, _| !lost.contains(machine));
    let mut recovery = Recovery {
        lost: lost.to_vec(),
        is_placement_lost: survey.leader(Group::Placement).is_none(),
        ..Recovery::default()
    };
    let active = placement.machines.values().filter(|it| !it.is_draining).count();
    for (address, machine) in &mut placement.machines {
        if active < placement.settings.replicas && std::mem::take(&mut machine.is_draining) {
            recovery.warnings.push(format!("the drain of {address} is cancelled"));
        }
        recovery.warnings.extend(unreadable_copies(survey, address));
    }
    for (group, assignment) in (0..).map(Group::Shard).zip(&mut placement.shards) {
        let (replicas, origin) = plan_shard(survey, group, assignment, &mut recovery);
        let leaving = assignment
            .hosts()
            .filter(|it| !replicas.is_empty() && !replicas.contains(it) && !lost.contains(it));
        let (epoch, leaving) = (assignment.epoch + 1, leaving.cloned().collect());
        *assignment = Assignment { epoch, replicas, joining: BTreeSet::new(), leaving, origin };
    }
    placement.placement_group = Assignment::default();
    // A new shard serves once it has settled, so it needs all its replicas by then.
    let availability = Availability::default();
    let mut planner = Planner::new(&placement, &availability);
    for group in placement.groups_where(Assignment::is_new) {
        planner.fill(group);
    }
    (recovery, planner.placement)
}

/// Describes the replicas on `machine` that a recovery would need, but that cannot run.
fn unreadable_copies(survey: &Survey, machine: &Endpoint) -> Option<String> {
    let mut replicas = survey.machines[machine].as_ref().ok()?.replicas.clone();
    replicas.retain(|group, state| {
        let lost_database = survey.replica(*group, machine).is_some_and(|it| it.lost_database);
        (lost_database || *state == ReplicaState::Failed) && survey.leader(*group).is_none()
    });
    let groups = Group::describe(&Vec::from_iter(replicas.into_keys()));
    (!groups.is_empty()).then(|| {
        format!("{machine} cannot read its copy of {groups}, which may be the newest: see its log")
    })
}

/// Returns the voters with which a shard continues, and how it gets a leader.
fn plan_shard(
    survey: &Survey,
    group: Group,
    old: &Assignment,
    recovery: &mut Recovery,
) -> (BTreeSet<Endpoint>, Option<Origin>) {
    let machine = |it: &NodeReport| it.status.id.endpoint().clone();
    let bootstrap = old.origin.clone().filter(|_| old.is_new());
    if let Some(leader) = survey.leader(group) {
        let voters = leader.status.conf.peers().iter().map(PeerId::endpoint);
        let is_up = |it: &&Endpoint| survey.machines.get(it).is_some_and(Result::is_ok);
        return (voters.filter(is_up).cloned().collect(), bootstrap);
    }
    let is_copy = |it: &&NodeReport| it.status.last_log.index > LogIndex::ZERO && !it.lost_database;
    let copies = || survey.replicas(group).filter(is_copy);
    let Some(newest) = copies().max_by_key(|it| it.status.last_log) else {
        recovery.missing.push(group);
        return Default::default();
    };
    let (history, last_index) = (newest.status.cluster_id.latest(), newest.status.last_log.index);
    let was_voter = !newest.lost_data && newest.status.members().any(|it| *it == newest.status.id);
    recovery.forced.push(ForcedShard { group, machine: machine(newest), last_index, was_voter });
    // All copies must vote, so the newest one wins even if it grows after the survey.
    let voters = BTreeSet::from_iter(
        copies().filter(|it| it.status.cluster_id.latest() == history).map(machine),
    );
    (voters.clone(), Some(Origin::Forced { voters, history }))
}
