//! Makes the members of a group equal to its desired replicas.
//!
//! Only the group's own leader changes its members, so changes never compete. It compares them
//! continually, and thereby also undoes a change that a former leader made on outdated information.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::{ConfigurationChange, Endpoint};
use jraft_core::{Configuration, Node, PeerId};
use slog::{Logger, info};

use super::directory::Directory;
use super::state::{Assignment, Change, Group, Placement};
use crate::Result;

const INTERVAL: Duration = Duration::from_millis(300);
/// The number of failures after which the reason is logged. The first attempts fail if the new
/// machine has not started its replica yet.
const FAILURES_PER_LOG_LINE: u32 = 30;

/// Runs beside a local replica until it is aborted.
pub(super) async fn run(group: Group, node: Node, directory: Arc<Directory>, log: Logger) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !node.is_leader() {
            continue;
        }
        let Err(error) = reconcile(group, &node, &directory).await else {
            failures = 0;
            continue;
        };
        failures += 1;
        if failures % FAILURES_PER_LOG_LINE == 0 {
            info!(log, "Cannot move a replica yet"; "group" => %node.group(), "reason" => %error);
        }
    }
}

async fn reconcile(group: Group, node: &Node, directory: &Directory) -> Result<()> {
    let (members, placement) = (node.members()?, directory.current());
    let needs_change = |it: &&Assignment| !it.is_settled() || it.replicas != voters(&members);
    let Some(desired) = placement.assignment(group).filter(needs_change) else { return Ok(()) };
    // An outdated copy could move the group back to machines that have deleted their replicas.
    let client = directory.client()?;
    let newer = client.fetch(&placement).await?;
    if newer.is_some_and(|newer| newer.assignment(group) != Some(desired)) {
        return Ok(());
    }
    // If the members are already right, this still waits until they are committed.
    let peers: Vec<_> = desired.replicas.iter().cloned().map(PeerId::from).collect();
    let change = node.change_members(ConfigurationChange::set_peers(peers).only_if(members));
    let mut versions = directory.subscribe();
    let is_superseded =
        |it: &Arc<Placement>| it.assignment(group).is_some_and(|it| it.epoch != desired.epoch);
    tokio::select! {
        result = change => drop(result?),
        () = async { drop(versions.wait_for(is_superseded).await) } => {
            return Ok(node.cancel_change().await?);
        }
    }
    // A deposed leader may have outdated members. One that has removed itself fails here, and
    // leaves the report to its successor.
    node.read_index().await?;
    if node.is_leader() && !desired.is_settled() {
        client.change(Change::Settle(group, desired.epoch)).await??;
    }
    Ok(())
}

fn voters(members: &Configuration) -> BTreeSet<Endpoint> {
    members.peers().iter().map(|peer| peer.endpoint().clone()).collect()
}
