//! Moves a stopped cluster to other addresses.
//!
//! 1. The operator applies one mapping to each data directory. It replaces the addresses in that
//!    copy of the placement, and is recorded there as *pending*.
//! 2. The machines start, and adopt the newest of these copies. They run their replicas, but delete
//!    none. A machine whose directory was not changed ignores a pending placement.
//! 3. Once all machines have the same copy, the first of them plans a recovery without any lost
//!    machine, which forces the new addresses as the members of the shards. All copies of a shard
//!    must vote in its next election, so the newest one wins, and no write is lost.
//!
//! The tests in `cluster::tests::addresses` of `jraft-sim` check these steps.

use std::collections::BTreeSet;
use std::path::PathBuf;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;

use super::recover::{self, Plan, has_started_replicas};
use super::service::Admin;
use super::survey::Survey;
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::machine::readdress_directory;
use crate::placement::{AddressMapping, Assignment, Group, Origin, Placement, Version};

const RECOVERY_ADVICE: &str = "If that cannot be repaired, run `cluster recover`";

impl Admin {
    /// Changes the addresses in the data directory of a stopped machine, and returns the address
    /// with which to start it. This contacts no machine, so the handle needs no seeds.
    ///
    /// `mapping` has the old and the new address of every machine, including those that keep their
    /// address. Apply it to all data directories, and then start the machines. The cluster serves
    /// again once all of them run, with every acknowledged write. Until then, the call can be
    /// repeated, also with a corrected mapping. See
    /// `docs/tasks/members.md#the-addresses-of-a-cluster`.
    ///
    /// # Errors
    /// - [`Error::InvalidInput`] if the mapping lacks a machine or has an old or a new address
    ///   twice, or if `dir` does not belong to a member of a cluster.
    /// - [`Error::Storage`] if the machine is running, or `dir` cannot be read or written.
    /// - [`Error::Lost`] if the machine was declared lost.
    pub async fn readdress(
        &self,
        dir: impl Into<PathBuf>,
        mapping: &[(Endpoint, Endpoint)],
    ) -> Result<Endpoint> {
        self.readdress_boxed(dir.into(), AddressMapping::new(mapping)?).await
    }

    #[inline(never)]
    fn readdress_boxed(
        &self,
        path: PathBuf,
        mapping: AddressMapping,
    ) -> BoxFuture<'_, Result<Endpoint>> {
        let dir = DiskPath { runtime: self.directory.runtime.clone(), path };
        Box::pin(readdress_directory(dir, mapping))
    }

    /// Returns the placement that completes the address change in the version `pending`.
    pub(crate) async fn placement_after_address_change(
        &self,
        pending: Version,
    ) -> Result<Placement> {
        let survey = Survey::take(&self.directory).await?;
        ensure!(survey.placement.version == pending, Unavailable, "the placement has changed");
        let mut placement = plan_completion(&survey)?;
        self.start_generation(&mut placement)?;
        Ok(placement)
    }
}

/// Plans the completion of a pending address change. Fails if that could lose a write.
pub(super) fn plan_completion(survey: &Survey) -> Result<Placement> {
    let Some(mapping) = &survey.placement.pending_mapping else {
        return Err(Error::InvalidInput("no address change is pending".into()));
    };
    check_machines(survey, mapping)?;
    let Plan { recovery, mut placement } = recover::plan(survey, /* lost */ &[]);
    ensure!(
        recovery.warnings.is_empty(),
        Storage,
        "{}. {RECOVERY_ADVICE}",
        recovery.warnings.join("; ")
    );

    for (shard, current) in survey.placement.shards.iter().enumerate() {
        let group = Group::Shard(shard);
        let members = last_members(survey, group);
        // A leader replaces the members that have moved, as in any other move.
        let needs_no_recovery = current.is_missing()
            || survey.leader(group).is_some()
            || members.iter().all(|member| mapping.keeps(member));
        if needs_no_recovery {
            placement.shards[shard] = current.clone();
            continue;
        }
        ensure!(
            2 * count_forced_voters(&placement.shards[shard]) > members.len(),
            Storage,
            "a quorum of {group} has lost its data. {RECOVERY_ADVICE}"
        );
    }
    Ok(placement)
}

/// Fails unless all machines have the placement of the survey, and have started their replicas.
fn check_machines(survey: &Survey, mapping: &AddressMapping) -> Result<()> {
    let checksum = mapping.checksum();
    for (address, report) in &survey.machines {
        let Ok(report) = report else {
            return Err(Error::Unavailable(
                format!("it waits for {address}, which is down").into(),
            ));
        };
        ensure!(
            report.mapping_checksum == Some(checksum),
            Unavailable,
            "{address} is starting, has another mapping, or has none. Another machine has {mapping}. \
             If this persists, run `cluster readdress` with the right mapping on every data directory"
        );
        ensure!(
            report.version == Some(survey.placement.version)
                && has_started_replicas(survey, report),
            Unavailable,
            "{address} has not started all its replicas"
        );
    }
    Ok(())
}

/// Returns the voters in the newest log of a group, by their old addresses.
fn last_members(survey: &Survey, group: Group) -> BTreeSet<Endpoint> {
    let newest = survey.replicas(group).max_by_key(|replica| replica.status.last_log);
    let members = newest.into_iter().flat_map(|replica| replica.status.members());
    members.map(|member| member.endpoint().clone()).collect()
}

fn count_forced_voters(planned: &Assignment) -> usize {
    match &planned.origin {
        Some(Origin::Forced { voters, .. }) => voters.len(),
        _ => 0,
    }
}
