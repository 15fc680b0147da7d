//! The tasks beside a replica of the placement group. They keep no state of their own.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::AppHandle;
use jraft_core::admin::CliService;

use super::host::{Host, INTERVAL};
use crate::error::{Result, list};
use crate::placement::{Change, Group, PlacementApp, Planner};

const LEADER_BALANCE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(host: Arc<Host>, handle: AppHandle<PlacementApp>) {
    let lead = |_term| async {
        tokio::join!(biased; move_replicas(&host, &handle), move_leaders(&host));
    };
    tokio::join!(biased; publish(&host, &handle), handle.while_leading(lead));
}

/// Passes each committed placement to the directory, from which the other machines fetch it.
async fn publish(host: &Host, handle: &AppHandle<PlacementApp>) {
    loop {
        if let Ok(Some(placement)) = handle.read_local(|state| state.0.clone()).await
            && placement.version.supersedes(host.directory.version())
        {
            drop(host.directory.update(placement));
        }
        host.env.sleep(INTERVAL / 2).await;
    }
}

async fn move_replicas(host: &Host, handle: &AppHandle<PlacementApp>) {
    let mut idle_input = None;
    loop {
        let input = Some((host.directory.version(), host.directory.availability()));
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
    let Some(placement) = handle.read_local(|state| state.0.clone()).await? else {
        let first = host.placement()?;
        let is_own = first.group_name(Group::Placement) == *handle.node().group();
        return Ok(is_own.then_some(Change::Start(first)));
    };
    let change = Planner::new(&placement, &host.directory.availability()).next_change();
    if let Some(Change::Drain(machines)) = &change {
        slog::warn!(host.env.log, "replacing {}, which has been down for too long", list(machines));
    }
    Ok(change.map(|change| Change::OnlyAt(placement.version, change.into())))
}

async fn move_leaders(host: &Host) {
    let cli = CliService::new(&host.runtime);
    loop {
        host.env.sleep(LEADER_BALANCE_INTERVAL).await;
        let Ok(placement) = host.placement() else { continue };
        let is_up = |machine: &&_| host.directory.report(machine).is_ok();
        let machines = Vec::from_iter(placement.machines.keys().filter(is_up).cloned());
        let leaders = host.directory.leaders();
        let counts = Vec::from_iter(
            machines.iter().map(|it| leaders.values().filter(|leader| *leader == it).count()),
        );
        if counts.iter().max().copied() > counts.iter().min().map(|min| min + 1) {
            // Groups whose members are changing reject a transfer, until a later round.
            drop(cli.rebalance_everywhere(&machines).await);
        }
    }
}
