//! Makes the members of a group equal to its desired replicas.
//!
//! Only the group's own leader changes its members, so changes never compete. It compares them
//! continually, and thereby also undoes a change that a former leader made on outdated information.
//!
//! The tests `member_keeps_replica_while_its_move_is_blocked` and `random_episodes` of `jraft-sim`
//! check that the members reach the desired replicas despite faults.

use std::collections::BTreeSet;

use jraft_core::internal::NodeExt;
use jraft_core::members::{ConfigurationChange, Endpoint};
use jraft_core::{Configuration, Node, PeerId};

use super::host::Host;
use crate::error::{Result, ensure};
use crate::placement::{Change, Group, Placement};
use crate::protocol::{ConfirmRemoval, ReplicaState};
use crate::sync::until;

/// The history ID of a replica whose log has none yet.
pub(super) const NO_HISTORY: u64 = 0;

/// Changes the members of a group that `node` leads, if necessary, and reports that it has settled.
pub(super) async fn reconcile(
    host: &Host,
    placement: &Placement,
    group: Group,
    node: &Node,
) -> Result<()> {
    let members = node.members_as_leader()?;
    let voters = voters(&members);
    let Some(desired) = placement.assignment(group) else { return Ok(()) };
    if desired.is_settled() && desired.replicas == voters {
        return Ok(());
    }

    for machine in desired.replicas.difference(&voters) {
        let state = host.directory.report(machine)?.replicas.get(&group).copied();
        ensure!(
            state >= Some(ReplicaState::Leaderless),
            Unavailable,
            "{machine} has not started its replica"
        );
    }
    // An outdated copy could move the group back to machines that have deleted their replicas.
    let current = host.placement_group.group(placement)?.query(group).await?;
    ensure!(current.as_ref() == Some(desired), Unavailable, "this machine's placement is outdated");

    let superseded = host.wait_until(|newest| newest.assignment(group) != Some(desired));
    match until(superseded, commit_members(node, members, &desired.replicas)).await {
        Some(result) => result?,
        None => return Ok(node.cancel_change().await?),
    }
    if !desired.is_settled() {
        host.placement_group.change(placement, Change::Settle(group, desired.epoch)).await?;
    }
    Ok(())
}

/// Succeeds if the group's log includes all that may have been committed in the sender's, and the
/// sender is either excluded by the committed configuration or too old to follow the leader.
pub(super) async fn confirm_removal(host: &Host, request: ConfirmRemoval) -> Result<()> {
    let node = host.node(&request.group)?;
    let members = node.members_as_leader()?;
    let id = node.status().history_id;
    if request.is_from_ancestor && !id.includes(request.history) {
        // The sender has acknowledged no entry of this history, so no quorum relies on its log.
        node.read_index().await?;
        return Ok(());
    }

    let voters = voters(&members);
    ensure!(
        !voters.contains(&request.machine),
        Unavailable,
        "{} is still a member",
        request.machine
    );

    // The fork says nothing about the entries of an older history than the parent.
    let is_inherited =
        [NO_HISTORY, id.parent].contains(&request.history) && request.last_log <= id.fork;
    ensure!(
        request.history == id.current || is_inherited,
        Failed,
        "the replica may have entries that the group has lost in a recovery"
    );
    commit_members(&node, members, &voters).await
}

/// Changes the members from `old` to `new`, which may be equal, and waits until that is committed.
async fn commit_members(node: &Node, old: Configuration, new: &BTreeSet<Endpoint>) -> Result<()> {
    let term = node.status().term;
    node.change_members(ConfigurationChange::set_peers(peers(new)).only_if(old)).await?;
    // A deposed leader may have outdated members. One that has removed itself fails here, and
    // leaves the rest to its successor.
    node.read_index().await?;
    ensure!(node.is_leader() && node.status().term == term, Unavailable, "the leader has changed");
    Ok(())
}

pub(super) fn peers(machines: &BTreeSet<Endpoint>) -> Vec<PeerId> {
    machines.iter().cloned().map(PeerId::from).collect()
}

fn voters(members: &Configuration) -> BTreeSet<Endpoint> {
    members.peers().iter().map(|peer| peer.endpoint().clone()).collect()
}
