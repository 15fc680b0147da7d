//! Creates a cluster, and chooses the first replicas of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use jraft_core::env::BoxFuture;
use jraft_core::internal::{HEADLESS_ADVICE, may_hide_processes};
use jraft_core::members::Endpoint;
use jraft_core::status::ProblemKind;

use super::service::Admin;
use super::survey::Survey;
use crate::error::{Error, Result, ensure, list};
use crate::placement::{
    Assignment, Availability, Group, MAX_SHARDS, Origin, Placement, Planner, Settings, Source,
    Version,
};
use crate::protocol::Report;
use crate::sync::random_id;

/// How [`Admin::init`] creates a cluster.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct InitOptions {
    /// The settings of the new cluster.
    pub settings: Settings,
    /// The number of machines that must be up. Default: the number of replicas. If a seed is a DNS
    /// name of several machines, DNS may list only some at first, so this must be their number.
    pub min_machines: Option<usize>,
}

/// A group that one machine is to bootstrap.
pub(super) struct NewGroup {
    pub(super) group: Group,
    pub(super) assignment: Assignment,
    pub(super) machine: Endpoint,
    pub(super) directory_id: u64,
}

impl Admin {
    /// Creates an empty cluster on the machines that wait for one, and waits until it serves.
    ///
    /// `shards` is at most 1,024, and only a [restore](Self::restore) into a new cluster can raise
    /// it. Allow at least four per machine, for the largest size that the cluster may reach.
    ///
    /// # Errors
    /// Returns [`Error::Exists`] if any of the machines knows a cluster. Fails after 20 s if too
    /// few are up, or if one of their seeds is down, because that might have a cluster. Returns
    /// [`Error::Failed`] if a migration fails. The cluster then exists, and serves once its
    /// machines run a fixed binary.
    pub async fn init(&self, shards: usize, options: InitOptions) -> Result<()> {
        self.init_boxed(shards, options).await
    }

    #[inline(never)]
    fn init_boxed(&self, shards: usize, options: InitOptions) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut placement = self.new_placement(shards, options).await?;
            let groups = placement.all_groups();
            let version = placement.version;
            self.place(&mut placement, &groups, Source::Empty)?;
            self.install(placement).await?;
            self.wait_until_created(version).await?;
            self.wait_for_first_migrations(version).await
        })
    }

    /// Waits until the shards of a `StoredApp` have a schema. Fails if a migration does.
    async fn wait_for_first_migrations(&self, version: Version) -> Result<()> {
        let failure = OnceLock::new();
        let remaining = |survey: &Survey| {
            let leaders = survey.placement.groups().filter_map(|(group, _)| survey.leader(group));
            let mut count = 0;
            for leader in leaders.filter(|leader| leader.active_app_version == 0) {
                match leader.faults_of(ProblemKind::MigrationFailed).next() {
                    Some(fault) if !leader.is_migrating => drop(failure.set(fault.clone())),
                    _ => count += 1,
                }
            }
            count
        };
        self.wait(version, "shards migrated", self.timeout, remaining).await?;
        match failure.get() {
            Some(failure) => {
                Err(Error::Failed(format!("the cluster was created, but {failure}").into()))
            }
            None => Ok(()),
        }
    }

    /// Returns a placement of the waiting machines, in which all groups are missing.
    pub(super) async fn new_placement(
        &self,
        shards: usize,
        options: InitOptions,
    ) -> Result<Placement> {
        let cluster_id = random_id(&self.directory.env, "cluster") as u32;
        let mut placement = Placement {
            name: "unnamed".into(),
            version: Version { cluster_id, ..Version::default() },
            first_cluster_id: cluster_id,
            settings: options.settings,
            // Any greater number fails the validation too, but could exhaust the memory first.
            shards: vec![Assignment::default(); shards.min(MAX_SHARDS + 1)],
            ..Placement::default()
        };
        placement.validate()?;

        let reports = self.retry(|| self.waiting_machines(options)).await??;
        placement.name.clone_from(&reports[0].name);
        let common_version = reports.iter().map(|report| report.app_version).min();
        placement.app_versions.allowed = common_version.expect("at least one machine is needed");
        for Report { address, name, machine, has_data, .. } in reports.iter().map(Arc::as_ref) {
            ensure!(
                *name == placement.name,
                OtherCluster,
                "{address} runs {name}, but {} runs {}",
                reports[0].address,
                placement.name
            );
            ensure!(!has_data, InvalidInput, "the data directory of {address} is not empty");
            placement.machines.insert(address.clone(), machine.clone());
        }
        Ok(placement)
    }

    /// Returns the machines once all are up. The inner error is one that no retry would remove.
    async fn waiting_machines(&self, options: InitOptions) -> Result<Result<Vec<Arc<Report>>>> {
        self.directory.refresh().await;
        if self.directory.version().is_some() {
            return Err(Error::Exists);
        }

        let mut machines = Vec::new();
        let mut errors = Vec::new();
        let reports = self.directory.reports();
        for (address, report) in &reports {
            match report {
                Ok(report) if report.address == *address => machines.push(Arc::clone(report)),
                // A seed may be another name of a machine, whose own address is then probed too.
                Ok(_) => {}
                Err(error) => errors.push(error),
            }
        }

        let open_name = open_name(&reports);
        if let Some(name) = open_name
            && options.min_machines.is_none_or(|stated| machines.len() > stated)
        {
            let message = format!(
                "{name} is not the own address of the machine that responds there, so further ones \
                 may be missing. State how many there are in all, as in `--machines 3`"
            );
            return Ok(Err(Error::InvalidInput(message.into())));
        }

        let needed = options.min_machines.unwrap_or(options.settings.replicas).max(1);
        let total = needed.max(machines.len() + errors.len());
        self.report("machines are up", machines.len(), total, &list(&errors));
        if !errors.is_empty() {
            let message = format!("all seeds must be up: {}", list(&errors));
            return Err(Error::from_probes(message, errors));
        }
        let advice = open_name.map(|_| format!(". {HEADLESS_ADVICE}")).unwrap_or_default();
        ensure!(
            machines.len() >= needed,
            Unavailable,
            "only {} of {needed} machines are up{advice}",
            machines.len()
        );
        Ok(Ok(machines))
    }

    /// Gives replicas to `groups`, which must be missing, on the machines that have responded.
    pub(super) fn place(
        &self,
        placement: &mut Placement,
        groups: &[Group],
        source: Source,
    ) -> Result<Vec<NewGroup>> {
        let Availability { down, bad_disk, .. } = self.directory.availability();
        let availability = Availability { down, ..Availability::default() };
        let mut planner = Planner::new(placement, &availability);
        let needed = placement.count_active_machines().min(placement.settings.replicas);
        let too_few = || Error::Unavailable(format!("fewer than {needed} machines are up").into());

        let mut new_groups = Vec::new();
        for &group in groups {
            assert!(
                placement.is_missing(group),
                "only a missing group may be bootstrapped, or its data would be lost"
            );
            let assignment = planner.fill(group).ok_or_else(too_few)?;
            if assignment.replicas.len() < needed {
                return Err(too_few());
            }
            let machine =
                choose_first_leader(assignment, &bad_disk, &new_groups).ok_or_else(too_few)?;
            let directory_id = self.directory.report(&machine)?.directory_id;
            assignment.origin = Some(Origin::Bootstrap { directory_id, source });
            new_groups.push(NewGroup {
                group,
                assignment: assignment.clone(),
                machine,
                directory_id,
            });
        }
        *placement = planner.placement;
        Ok(new_groups)
    }

    pub(super) async fn wait_until_created(&self, version: Version) -> Result<()> {
        let remaining = |survey: &Survey| survey.placement.groups_where(Assignment::is_new).len();
        self.wait(version, "groups created", self.timeout, remaining).await
    }
}

/// Chooses the replica that bootstraps a group: preferably one with a healthy disk, and then the
/// one that bootstraps the fewest of the `earlier` groups.
fn choose_first_leader(
    assignment: &Assignment,
    bad_disk: &BTreeSet<Endpoint>,
    earlier: &[NewGroup],
) -> Option<Endpoint> {
    let best = assignment.replicas.iter().min_by_key(|machine| {
        let groups = earlier.iter().filter(|group| group.machine == **machine).count();
        (bad_disk.contains(*machine), groups)
    });
    best.cloned()
}

/// Returns a seed of some machine that DNS may resolve only in part.
fn open_name(reports: &BTreeMap<Endpoint, Result<Arc<Report>>>) -> Option<&Endpoint> {
    let is_seed = |name| reports.values().flatten().any(|machine| machine.peers.contains(name));
    let mut responses =
        reports.iter().filter_map(|(name, report)| Some((name, report.as_ref().ok()?)));
    let open = responses
        .find(|(name, report)| may_hide_processes(name, &report.address) && is_seed(*name));
    open.map(|(name, _)| name)
}
