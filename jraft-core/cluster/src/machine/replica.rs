//! One replica on this machine, from its start to its deletion.

use std::sync::Arc;

use jraft_core::status::NodeStatus;
use jraft_core::{Configuration, GroupId, Node, PeerId, RaftGroupService};
use slog::info;

use super::host::{Host, INTERVAL};
use super::membership;
use super::services::{self, Service, StartShard};
use crate::error::{Result, ensure, failed};
use crate::placement::{Group, Origin, Placement, Source};
use crate::protocol::{ConfirmRemoval, call};

/// Why a replica stops running.
enum End {
    Restart,
    Delete,
}

/// Runs the replica of `group` until it is deleted. Fails if the machine must stop.
pub(super) async fn run(host: &Arc<Host>, group: Group, start_shard: &StartShard) -> Result<()> {
    loop {
        let placement = host.placement()?;
        let (name, origin) = (placement.group_name(group), own_origin(host, &placement, group));
        match start(host, group, &name, origin, start_shard).await {
            Ok(Service { node, tasks, destroy }) => {
                host.replicas.lock().insert(group, Some(node.clone()));
                let end = tokio::select! {
                    biased;
                    end = serve(host, group, &node, origin) => end?,
                    never = tasks => match never {},
                };
                host.replicas.lock().insert(group, None);
                if matches!(end, End::Delete)
                    && host.record(group, "delete its replica", destroy.await).is_some()
                {
                    info!(host.env.log, "deleted a replica that is no longer needed"; "group" => %name);
                    return Ok(());
                }
            }
            Err(error) if placement.assignment(group).is_some_and(|it| it.relies_on(&host.me)) => {
                return Err(failed(format!("cannot start {name}: {error}")));
            }
            Err(_)
                if !is_hosted(host, group)
                    && confirm_removal(
                        host,
                        group,
                        NodeStatus::new(name.clone(), host.me.clone().into()),
                    )
                    .await
                    .is_ok() =>
            {
                return Ok(host.runtime.destroy_stored_group(host.data.raft(), &name).await?);
            }
            // A move that does not fit on the disk must not stop the other replicas.
            Err(error) => drop(host.record::<()>(group, "start its replica", Err(error))),
        }
        host.env.sleep(INTERVAL).await;
    }
}

fn is_hosted(host: &Host, group: Group) -> bool {
    host.placement()
        .is_ok_and(|it| it.assignment(group).is_some_and(|it| it.is_hosted_on(&host.me)))
}

/// Returns the origin of a group, if it requires anything of this machine.
fn own_origin<'a>(host: &Host, placement: &'a Placement, group: Group) -> Option<&'a Origin> {
    placement.assignment(group)?.origin.as_ref().filter(|origin| match origin {
        Origin::Bootstrap { directory_id, .. } => *directory_id == host.data.id,
        Origin::Forced { voters, .. } => voters.contains(&host.me),
    })
}

async fn start(
    host: &Arc<Host>,
    group: Group,
    name: &GroupId,
    origin: Option<&Origin>,
    start_shard: &StartShard,
) -> Result<Service> {
    let mut builder = RaftGroupService::builder(name.clone(), PeerId::from(host.me.clone()))
        .runtime(&host.runtime)
        .listen(host.listen.to_string())
        .data_dir(host.data.raft())
        .options(host.options.clone());
    if let Some(Origin::Bootstrap {
        source: source @ (Source::Empty | Source::Backup(_)), ..
    }) = origin
    {
        builder = builder.initial_conf(host.me.to_string());
        if let (Source::Backup(backup_id), Group::Shard(shard)) = (source, group) {
            builder = builder.recover_from(host.data.upload(*backup_id, shard).path);
        }
    }
    match group {
        Group::Placement => services::start_placement(host, builder).await,
        Group::Shard(shard) => start_shard(builder, shard).await,
    }
}

async fn serve(host: &Host, group: Group, node: &Node, origin: Option<&Origin>) -> Result<End> {
    if host.record(group, "force its members", force(host, node, origin).await).is_none() {
        // A node that has just started follows no leader, and so does not refuse.
        return Ok(End::Restart);
    }
    let has_new_origin =
        |it: &Placement| own_origin(host, it, group).is_some_and(|it| Some(it) != origin);
    let mut watch = node.watch_leader();
    tokio::select! {
        biased;
        // This is the placement group of an earlier generation.
        _ = host.wait_until(|it| it.group_name(group) != *node.group()) => Ok(End::Delete),
        _ = host.wait_until(has_new_origin) => Ok(End::Restart),
        _ = watch.until(|status| status.error.is_some()) => {
            let reason = node.status().error.map_or_else(|| "it was shut down".into(), |it| it.to_string());
            Err(failed(format!(
                "{} has stopped: {reason}. If the data is corrupt, start with an empty data \
                 directory, and the other machines repair it", node.group()
            )))
        }
        result = run_until_removed(host, group, node) => result.map(|()| End::Delete),
    }
}

/// Forces the members that `origin` demands, unless the group has elected a leader since.
async fn force(host: &Host, node: &Node, origin: Option<&Origin>) -> Result<()> {
    let own_history = node.status().cluster_id.latest();
    let reset = |voters| node.reset_peers(Configuration::new(voters, Vec::new()));
    match origin {
        Some(Origin::Bootstrap { source: Source::Recreated, .. }) if own_history == 0 => {
            reset(vec![node.id().clone()]).await?;
        }
        Some(Origin::Forced { voters, history }) if own_history == *history => {
            reset(membership::peers(voters)).await?;
            // The status lags. With a live leader and equal members, the call has had no effect.
            host.env.sleep(INTERVAL).await;
            ensure!(node.status().cluster_id.current != *history, "the group still has a leader");
        }
        _ => {}
    }
    Ok(())
}

async fn run_until_removed(host: &Host, group: Group, node: &Node) -> Result<()> {
    loop {
        host.env.sleep(INTERVAL).await;
        let placement = host.placement()?;
        if node.is_leader() {
            let result = membership::reconcile(host, &placement, group, node).await;
            host.record(group, "change its members", result);
        } else if is_hosted(host, group) {
            host.problems.lock().remove(&group);
        } else if host
            .record(group, "delete its replica", confirm_removal(host, group, node.status()).await)
            .is_some()
        {
            return Ok(());
        }
    }
}

/// Asks the group itself, because after a recovery the placement may predate its last moves.
async fn confirm_removal(host: &Host, group: Group, status: NodeStatus) -> Result<()> {
    let leader = host.directory.leaders().remove(&group);
    let leader = leader.ok_or_else(|| failed("the group has no leader"))?;
    let (history, last_log) = (status.cluster_id.latest(), status.last_log);
    let request =
        ConfirmRemoval { group: status.group, machine: host.me.clone(), history, last_log };
    call(&host.runtime, &leader, &request).await
}
