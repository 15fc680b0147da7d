//! The tasks of the placement group's leader. They keep no state, so a new leader just starts them.

use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::{AppHandle, Runtime};
use tokio::time::sleep;

use super::planner::plan;
use super::state::{Change, Placement};
use super::survey::Survey;

const PLAN_INTERVAL: Duration = Duration::from_millis(250);
const LEADER_BALANCE_INTERVAL: Duration = Duration::from_secs(5);

/// Spreads replicas and leaders evenly whenever the local node is the leader.
pub(super) async fn run(runtime: Runtime, handle: AppHandle<Placement>) {
    let lead = |_term| async {
        tokio::join!(move_replicas(&runtime, &handle), move_leaders(&runtime, &handle));
    };
    handle.while_leading(lead).await;
}

async fn move_replicas(runtime: &Runtime, handle: &AppHandle<Placement>) {
    loop {
        sleep(PLAN_INTERVAL).await;
        let unbalanced = handle.read_local(|it| (!it.is_balanced()).then(|| it.clone())).await;
        let Ok(Some(placement)) = unbalanced else { continue };
        let moves = plan(&placement, &Survey::take(runtime, &placement).await);
        if !moves.is_empty() {
            // If this fails, the next round plans again.
            let change = Change::Assign(placement.version, moves);
            drop(handle.propose((placement.cluster_id, change)).await);
        }
    }
}

async fn move_leaders(runtime: &Runtime, handle: &AppHandle<Placement>) {
    let cli = CliService::new(runtime);
    loop {
        sleep(LEADER_BALANCE_INTERVAL).await;
        // Groups whose members are changing reject a transfer, until a later round.
        if let Ok(machines) =
            handle.read_local(|it| Vec::from_iter(it.machines.keys().cloned())).await
        {
            drop(cli.rebalance_everywhere(&machines).await);
        }
    }
}
