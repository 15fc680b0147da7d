//! Keeps all shards at one application version, so that a rollback is safe until one has migrated.
//!
//! 1. The leader of the placement group sees that all machines run a new version, and *allows* it.
//! 2. The leader of each shard migrates, while all machines still run that version.
//! 3. Once any shard has succeeded, the version becomes *active*. An older binary then stops.
//!
//! The same holds for the protocol version of jraft: no group raises it while any machine has an
//! older build, because that machine may have to take a replica.
//!
//! The tests in `tests/suites/sharded_apps.rs` check these steps.

use std::sync::Arc;

use jraft_core::AppHandle;
use jraft_core::internal::SupportedVersions;

use super::host::{Host, INTERVAL};
use crate::directory::Directory;
use crate::error::{Result, ensure};
use crate::placement::{AppVersions, Change, Placement, PlacementApp};
use crate::protocol::{Probe, Report, call};

/// Fails if a shard has migrated beyond the version of this binary.
pub(super) fn check_binary(host: &Host, placement: &Placement) -> Result<()> {
    let own = host.report().app_version;
    let active = placement.app_versions.active;
    ensure!(
        own >= active,
        InvalidInput,
        "the cluster runs version {active} of the application, but this binary is version {own}: \
         upgrade it"
    );
    Ok(())
}

/// Returns the function that limits the versions of a group.
pub(super) fn version_limit(host: &Host) -> impl Fn() -> SupportedVersions + Send + Sync + use<> {
    // The directory holds the runtime, which holds the replica.
    let directory = Arc::downgrade(&host.directory);
    let current_limit = move || {
        let directory = directory.upgrade()?;
        let placement = directory.placement.get()?;
        let app_version = app_version_limit(&directory, &placement);
        Some(SupportedVersions {
            protocol_version: protocol_limit(&directory, &placement),
            app_version,
        })
    };
    move || current_limit().unwrap_or(SupportedVersions { protocol_version: 0, app_version: 0 })
}

/// Returns the lowest protocol version of any machine, or 0 while a rollback is possible.
fn protocol_limit(directory: &Directory, placement: &Placement) -> u32 {
    let active = placement.app_versions.active;
    lowest(directory, placement, |report| {
        let can_roll_back = active > 0 && report.app_version > active;
        if can_roll_back { 0 } else { report.protocol_version }
    })
}

fn app_version_limit(directory: &Directory, placement: &Placement) -> u32 {
    let AppVersions { active, allowed } = placement.app_versions;
    // A new cluster has nothing to roll back to, so it need not wait for a machine that is down.
    if active == 0 || active == allowed {
        return allowed;
    }
    // After a migration has failed in every shard, a rollback may have begun.
    common_version(directory, placement).min(allowed).max(active)
}

/// Returns the lowest application version that any machine runs, or 0 if one is down.
fn common_version(directory: &Directory, placement: &Placement) -> u32 {
    lowest(directory, placement, |report| report.app_version)
}

/// Returns the lowest `version` of any machine, or 0 if one is down. That one may be in the middle
/// of a rollback.
fn lowest(directory: &Directory, placement: &Placement, version: impl Fn(&Report) -> u32) -> u32 {
    let version_of = |machine| directory.report(machine).map_or(0, |report| version(&report));
    placement.machines.keys().map(version_of).min().unwrap_or(0)
}

/// Raises the versions in the placement. Runs on the leader of the placement group.
pub(super) async fn raise_versions(host: &Host, handle: &AppHandle<PlacementApp>) {
    loop {
        if let Ok(Some(placement)) = handle.read_local(PlacementApp::placement).await
            && let Some(change) = next_change(host, &placement).await
        {
            // If the change fails, the next round repeats it.
            drop(handle.propose(change).await);
        }
        host.env.sleep(INTERVAL).await;
    }
}

async fn next_change(host: &Host, placement: &Placement) -> Option<Change> {
    let reached = reached_version(&host.directory, placement);
    if reached > placement.app_versions.active {
        return Some(Change::ActivateAppVersion(reached));
    }

    let common = common_version(&host.directory, placement);
    if common <= placement.app_versions.allowed || !confirm_version(host, placement, common).await {
        return None;
    }
    slog::info!(host.env.log, "all machines run version {common} of the application");
    // A machine that joins meanwhile may have an older binary.
    Some(Change::OnlyAt(placement.version, Change::AllowAppVersion(common).into()))
}

/// Returns the highest version that any machine reports for its shards.
fn reached_version(directory: &Directory, placement: &Placement) -> u32 {
    let reports = placement.machines.keys().filter_map(|machine| directory.report(machine).ok());
    reports.map(|report| report.shard_app_version).max().unwrap_or(0)
}

/// Asks each machine whether it still runs `version`. The last report of one that has just lost
/// power remains in the directory until the next probe times out.
async fn confirm_version(host: &Host, placement: &Placement, version: u32) -> bool {
    let request = Probe { sender: None, known: Some(placement.version) };
    for machine in placement.machines.keys() {
        if *machine == host.me {
            continue;
        }
        let response = call(&host.runtime, machine, &request).await;
        if !response.is_ok_and(|response| response.report.app_version >= version) {
            return false;
        }
    }
    true
}
