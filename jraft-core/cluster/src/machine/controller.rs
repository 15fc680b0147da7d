//! The tasks beside a replica of the placement group. They keep no state of their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::AppHandle;
use jraft_core::admin::CliService;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::Inventory;
use jraft_core::members::Endpoint;

use super::host::{Host, INTERVAL};
use super::upgrade::raise_versions;
use crate::error::Result;
use crate::placement::{Availability, Change, Group, PlacementApp, Planner};

const LEADER_BALANCE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(host: Arc<Host>, handle: AppHandle<PlacementApp>) {
    let lead = |_term| async {
        tokio::join!(
            biased;
            move_replicas(&host, &handle),
            move_leaders(&host),
            raise_versions(&host, &handle),
        );
    };
    tokio::join!(biased; publish(&host, &handle), handle.while_leading(lead));
}

/// Passes each committed placement to the directory, from which the other machines fetch it.
async fn publish(host: &Host, handle: &AppHandle<PlacementApp>) {
    loop {
        if let Ok(Some(placement)) = handle.read_local(PlacementApp::placement).await
            && placement.version.supersedes(host.directory.version())
        {
            // An invalid placement is not adopted, and the machine keeps the one that it has.
            drop(host.directory.update(placement));
        }
        host.env.sleep(INTERVAL / 2).await;
    }
}

async fn move_replicas(host: &Host, handle: &AppHandle<PlacementApp>) {
    // The last input for which there was nothing to do. Planning is costly, so it is not repeated.
    let mut idle_input = None;
    loop {
        let input = Some((host.directory.version(), host.availability()));
        // If a change fails, the next round plans again.
        if input != idle_input
            && let Ok(change) = next_change(host, handle).await
        {
            match change {
                Some(change) => drop(handle.propose(change).await),
                None => idle_input = input,
            }
        }
        host.env.sleep(INTERVAL).await;
    }
}

async fn next_change(host: &Host, handle: &AppHandle<PlacementApp>) -> Result<Option<Change>> {
    let Some(placement) = handle.read_local(PlacementApp::placement).await? else {
        let first = host.placement()?;
        let is_own = first.group_name(Group::Placement) == *handle.node().group();
        return Ok(is_own.then_some(Change::Start(first)));
    };
    let change = Planner::new(&placement, &host.availability()).next_change();
    Ok(change.map(|change| Change::OnlyAt(placement.version, change.into())))
}

/// Spreads the leaders over the machines that have had no fault for a while.
async fn move_leaders(host: &Host) {
    let cli = CliService::new(&host.runtime);
    loop {
        host.env.sleep(LEADER_BALANCE_INTERVAL).await;
        let Ok(placement) = host.placement() else { continue };
        let Availability { down, unstable, .. } = host.availability();
        let mut stable: Vec<_> = placement.machines.keys().cloned().collect();
        stable.retain(|machine| {
            !down.contains(machine)
                && !unstable.contains(machine)
                && placement.stores_shard(machine)
        });
        if !are_leaders_balanced(&host.directory.leaders(), &stable) {
            let mut inventory = Inventory::default();
            cli.list_processes(&mut inventory, stable, LEADER_BALANCE_INTERVAL).await;
            // Groups whose members are changing reject a transfer, until a later round.
            cli.rebalance_listed(&inventory).await;
        }
    }
}

/// Returns whether none of `machines` leads at least two groups more than another.
fn are_leaders_balanced(leaders: &BTreeMap<Group, Endpoint>, machines: &[Endpoint]) -> bool {
    let count_led = |machine| leaders.values().filter(|leader| *leader == machine).count();
    let counts: Vec<_> = machines.iter().map(count_led).collect();
    let Some(fewest) = counts.iter().min() else { return true };
    counts.iter().all(|count| *count <= fewest + 1)
}
