//! One replica on this machine, from its start to its deletion.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::internal::RaftGroupBuilderExt;
use jraft_core::status::{NodeReport, NodeStatus};
use jraft_core::{
    Configuration, GroupId, LogId, Node, PeerId, RaftError, RaftGroupService, Status,
};
use slog::debug;

use super::host::{Host, INTERVAL};
use super::import::start_with_import;
use super::membership::{self, NO_HISTORY};
use super::services::{self, Mode, Service, StartShard};
use super::upgrade::version_limit;
use crate::error::{Error, ErrorDetails, Result, ensure};
use crate::placement::{Group, Origin, Placement, Source};
use crate::protocol::{ConfirmRemoval, call};

/// The delay before another attempt to start or delete a replica, which may read much data.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The timeout of a leadership transfer away from a machine that has a fault.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);

/// Why a replica stops running.
enum End {
    Restart,
    /// It belongs to the placement group of an earlier generation.
    Superseded,
    Removed,
}

/// Runs the replica of `group` until it is deleted. Fails if the machine must stop.
///
/// A replica that cannot start does not stop the machine, which may have the last copy of others.
pub(super) async fn run(host: &Arc<Host>, group: Group, start_shard: &StartShard) -> Result<()> {
    loop {
        let placement = host.placement()?;
        let name = placement.group_name(group);
        let origin = host.own_origin(&placement, group);
        let mode = Mode::of(&placement, group);
        let mut started = start(host, group, &name, origin, mode, start_shard).await;
        if started.is_err() && origin.and_then(Origin::backup_id).is_some() {
            // A restore fails if the replica already has unrelated data. Detecting an abandoned log
            // requires a running node, so start one without the backup. `run_once` deletes the log.
            let abandoned = start_if_abandoned(host, group, &name, mode, start_shard).await;
            started = abandoned.map_or(started, Ok);
        }
        let is_gone = match started {
            Ok(service) => run_once(host, group, service, origin, mode).await?,
            Err(error) => {
                host.record(group, "start its replica", Err(error));
                host.env.sleep(RETRY_DELAY).await;
                let stored = host.runtime.stored_groups(host.data.raft()).await;
                !is_hosted(host, group) && stored.is_ok_and(|groups| !groups.contains(&name))
            }
        };
        if is_gone {
            debug!(host.env.log, "deleted a replica that is no longer needed"; "group" => %name);
            return Ok(());
        }
        host.env.sleep(INTERVAL).await;
    }
}

/// Runs a replica that has started. Returns whether it was deleted, and not only stopped.
async fn run_once(
    host: &Host,
    group: Group,
    service: Service,
    origin: Option<&Origin>,
    mode: Mode,
) -> Result<bool> {
    let Service { node, tasks, destroy } = service;
    if is_abandoned(&*host.placement()?, group, &node) {
        return Ok(delete(host, group, node.group(), destroy).await && !is_hosted(host, group));
    }
    host.on_replica_started(group, &node);
    // The replica has persisted its own copy of the backup.
    delete_upload(host, group, origin).await;
    let end = tokio::select! {
        biased;
        end = serve(host, group, &node, origin, mode) => end?,
        never = tasks => match never {},
    };
    host.replicas.lock().insert(group, None);

    let may_delete = match end {
        End::Restart => false,
        End::Superseded => true,
        // A node that runs could be added again while the confirmation is in flight.
        End::Removed => {
            node.shutdown().await.is_ok() && confirm_removal(host, group, &node).await.is_ok()
        }
    };
    Ok(may_delete && delete(host, group, node.group(), destroy).await)
}

/// Runs `destroy`, and retries a failed deletion. Returns `false` if the group is assigned to this
/// machine again before an attempt succeeds.
async fn delete(
    host: &Host,
    group: Group,
    name: &GroupId,
    destroy: impl Future<Output = Result<()>>,
) -> bool {
    let mut result = destroy.await;
    // A full disk may have no room to record a deletion. A drained machine deletes all its files.
    while !host.record(group, "delete its replica", result) && !is_drained(host) {
        // A failed deletion must not keep the group's next replica from starting.
        if is_hosted(host, group) {
            return false;
        }
        host.env.sleep(RETRY_DELAY).await;
        let retry = host.runtime.destroy_stored_group(host.data.raft(), name);
        result = retry.await.map_err(Error::from);
    }
    true
}

/// Deletes this machine's upload of the backup from which `origin` bootstraps a shard, if any.
pub(super) async fn delete_upload(host: &Host, group: Group, origin: Option<&Origin>) {
    if let Some(backup_id) = origin.and_then(Origin::backup_id)
        && let Group::Shard(shard) = group
    {
        // If this fails, the upload is deleted at the end of the restore.
        drop(host.data.upload(backup_id, shard).remove().await);
    }
}

/// Returns whether a replica has only the log of a lost shard, which the operator has replaced. The
/// entries of the new shard have higher terms.
fn is_abandoned(placement: &Placement, group: Group, node: &Node) -> bool {
    let last_log = node.status().last_log;
    let is_replaced = placement.assignment(group).is_some_and(|assignment| {
        !assignment.is_missing() && LogId::NONE < last_log && last_log <= assignment.abandoned_log
    });
    is_replaced && node.report().lost_database
}

/// Starts the stored replica of `group` without its origin, and returns it if it [`is_abandoned`].
async fn start_if_abandoned(
    host: &Arc<Host>,
    group: Group,
    name: &GroupId,
    mode: Mode,
    start_shard: &StartShard,
) -> Option<Service> {
    let placement = host.placement().ok()?;
    if placement.assignment(group)?.abandoned_log == LogId::NONE {
        return None;
    }
    let stored = host.runtime.stored_groups(host.data.raft()).await.ok()?;
    if !stored.contains(name) {
        return None;
    }
    let service = start(host, group, name, /* origin */ None, mode, start_shard).await.ok()?;
    is_abandoned(&placement, group, &service.node).then_some(service)
}

/// Returns whether a replica has only entries from before the last two recoveries, all of which the
/// shard has kept. This happens if it is interrupted while it catches up.
fn is_from_ancestor(placement: &Placement, group: Group, status: &NodeStatus) -> bool {
    let Some(assignment) = placement.assignment(group) else { return false };
    assignment.has_inherited(status.history_id.latest(), status.last_log)
}

fn is_hosted(host: &Host, group: Group) -> bool {
    let Ok(placement) = host.placement() else { return false };
    placement.assignment(group).is_some_and(|assignment| assignment.is_hosted_on(&host.me))
}

fn is_drained(host: &Host) -> bool {
    host.placement().is_ok_and(|placement| !placement.machines.contains_key(&host.me))
}

async fn start(
    host: &Arc<Host>,
    group: Group,
    name: &GroupId,
    origin: Option<&Origin>,
    mode: Mode,
    start_shard: &StartShard,
) -> Result<Service> {
    let mut builder = RaftGroupService::builder(name.clone(), PeerId::from(host.me.clone()))
        .runtime(&host.runtime)
        .listen(host.listen.to_string())
        .shared_data_dir(host.data.raft())
        .options(host.options.clone())
        .limit_versions(version_limit(host));
    if let Some(Origin::Bootstrap { source: Source::Empty | Source::Backup(_), .. }) = origin {
        builder = builder.initial_conf(host.me.to_string()).bootstrap_on_request();
    }
    match group {
        Group::Placement => services::start_placement(host, builder).await,
        Group::Shard(shard) => {
            let backup_id = origin.and_then(Origin::backup_id);
            if let Some(backup_id) = backup_id {
                builder = builder.recover_from(host.data.upload(backup_id, shard).path);
            }
            let start = |builder| start_shard(builder, shard, mode);
            start_with_import(host, shard, name, backup_id, builder, start).await
        }
    }
}

async fn serve(
    host: &Host,
    group: Group,
    node: &Node,
    origin: Option<&Origin>,
    mode: Mode,
) -> Result<End> {
    if !host.record(group, "force its members", force(host, node, origin).await) {
        // A node that has just started follows no leader, and so does not refuse.
        return Ok(End::Restart);
    }

    let is_superseded = |placement: &Placement| placement.group_name(group) != *node.group();
    let has_new_origin = |placement: &Placement| {
        host.own_origin(placement, group).is_some_and(|newest| Some(newest) != origin)
    };
    tokio::select! {
        biased;
        _ = host.wait_until(is_superseded) => Ok(End::Superseded),
        _ = host.wait_until(has_new_origin) => Ok(End::Restart),
        _ = host.wait_until(|newest| Mode::of(newest, group) != mode) => Ok(End::Restart),
        _ = host.wait_until(|newest| is_abandoned(newest, group, node)) => Ok(End::Restart),
        error = wait_for_failure(node) => Err(error),
        result = run_until_removed(host, group, node) => result.map(|()| End::Removed),
    }
}

async fn wait_for_failure(node: &Node) -> Error {
    let status = node.watch_leader().until(|status| status.error.is_some()).await;
    let error = status.ok().and_then(|status| status.error);
    let message = format!(
        "{} has stopped: {}. If a restart does not help, and `status` shows a quorum of \
         every group without this machine, start it with an empty data directory",
        node.group(),
        error.as_ref().map_or("it was shut down", Status::message)
    );
    match error {
        Some(status) if status.is(RaftError::EIO) => {
            Error::Storage(ErrorDetails::new(message, status))
        }
        Some(status) => Error::Failed(ErrorDetails::new(message, status)),
        None => Error::Failed(message.into()),
    }
}

/// Forces the members that `origin` demands, unless the group has elected a leader since.
async fn force(host: &Host, node: &Node, origin: Option<&Origin>) -> Result<()> {
    let own_history = node.status().history_id.latest();
    let reset = |voters| node.reset_peers(Configuration::new(voters, Vec::new()));
    match origin {
        Some(Origin::Bootstrap { source: Source::Recreated, .. }) if own_history == NO_HISTORY => {
            reset(vec![node.id().clone()]).await?;
        }
        Some(Origin::Forced { voters, history }) if own_history == *history => {
            reset(membership::peers(voters)).await?;
            // The status lags. With a live leader and equal members, the call has had no effect.
            host.env.sleep(INTERVAL).await;
            ensure!(
                node.status().history_id.current != *history,
                Unavailable,
                "the group still has a leader"
            );
        }
        _ => {}
    }
    Ok(())
}

async fn run_until_removed(host: &Host, group: Group, node: &Node) -> Result<()> {
    loop {
        host.env.sleep(INTERVAL).await;
        let placement = host.placement()?;
        // A shard must not grow before it is pruned. During an address change, a leader would
        // confirm the removal of a member that it knows by its old address.
        if placement.needs_pruning(group) || placement.pending_mapping.is_some() {
            continue;
        }
        // Such a replica rejects the leader. If it is still assigned, it starts again without data.
        let status = node.status();
        let cannot_follow = status.leader.is_none() && is_from_ancestor(&placement, group, &status);
        let is_needed = is_hosted(host, group) && !cannot_follow;
        // A missing shard has no leader that could confirm a removal, until it is restored.
        let is_missing = placement.is_missing(group);
        if node.is_leader()
            && let Some(successor) = fitter_member(host, node)
        {
            drop(node.transfer_leadership(Some(successor), TRANSFER_TIMEOUT).await);
        } else if node.is_leader() {
            let result = membership::reconcile(host, &placement, group, node).await;
            host.record(group, "change its members", result);
        } else if is_needed || is_missing || !node.report().transfers.is_empty() {
            // A backup that reads a removed replica would have to start again.
            host.problems.lock().remove(&group);
        } else {
            let result = confirm_removal(host, group, node).await;
            if host.record(group, "delete its replica", result) {
                return Ok(());
            }
        }
    }
}

/// Returns a voter that should lead instead of `leader`, if this machine has a fault that the group
/// cannot see: its process is paused again and again, or its disk has stalled while the group is
/// idle.
fn fitter_member(host: &Host, leader: &Node) -> Option<PeerId> {
    let own = &host.report().health;
    if !own.is_slow() && !own.is_disk_stalled() {
        return None;
    }
    let NodeReport { status, peers, .. } = leader.report();
    let is_fit = |voter: &&PeerId| {
        let Ok(report) = host.directory.report(voter.endpoint()) else { return false };
        let health = &report.health;
        let can_win = status.is_quorum(|other| {
            let can_persist_vote = *other != status.id || !own.is_disk_stalled();
            can_persist_vote && !health.down.contains(other.endpoint())
        });
        can_win
            && !health.is_slow()
            && !health.has_bad_disk()
            && peers.get(voter).is_some_and(|peer| peer.ready && peer.unfit_to_lead.is_none())
    };
    status.conf.peers().iter().find(is_fit).cloned()
}

/// Asks the group itself, because after a recovery the placement may predate its last moves.
async fn confirm_removal(host: &Host, group: Group, node: &Node) -> Result<()> {
    let status = node.status();
    let leader = host.directory.leaders().remove(&group);
    let leader = leader.ok_or_else(|| Error::Unavailable("the group has no leader".into()))?;
    let request = ConfirmRemoval {
        is_from_ancestor: is_from_ancestor(&*host.placement()?, group, &status),
        group: status.group,
        machine: host.me.clone(),
        history: status.history_id.latest(),
        last_log: status.last_log,
    };
    call(&host.runtime, &leader, &request).await
}
