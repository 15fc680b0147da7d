//! The main task of a machine: it joins, runs the replicas that it should, and leaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use slog::{info, warn};
use tokio::sync::oneshot;

use super::data_dir::Membership;
use super::host::{Host, INTERVAL};
use super::services::StartShard;
use super::upgrade::check_binary;
use super::{events, replica, report};
use crate::admin::Admin;
use crate::error::{Error, Result, ensure};
use crate::placement::{Assignment, Change, Machine, Placement};
use crate::sync::until;

const SAVE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often, and after which delay, a drained machine repeats a failed deletion of its data.
const DELETE_RETRIES: u32 = 10;
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a machine logs why it is still waiting, in attempts.
const ATTEMPTS_PER_LOG_LINE: u32 = 120;
/// The attempt after which it first does. A machine whose cluster is up has joined by then.
const FIRST_LOGGED_ATTEMPT: u32 = 8;

/// Runs the machine until `stop` resolves or it must stop, and shuts it down.
#[inline(never)]
pub(super) fn run(
    host: Arc<Host>,
    membership: Option<Membership>,
    start_shard: StartShard,
    stop: oneshot::Receiver<()>,
) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let result = until(stop, serve(&host, membership, &start_shard)).await.unwrap_or(Ok(()));
        let reason = result
            .clone()
            .err()
            .unwrap_or_else(|| Error::Unavailable("this machine has shut down".into()));
        match &result {
            Ok(()) => info!(host.env.log, "machine {} is shutting down", host.me),
            Err(error) => warn!(host.env.log, "machine {} is stopping: {error}", host.me),
        }
        host.directory.closed.set(Some(reason.clone()));
        host.replicas.lock().clear();

        if reason == Error::Lost
            && let Err(error) = host.data.mark_lost().await
        {
            warn!(host.env.log, "cannot record that this machine is lost"; "error" => %error);
        }
        let mut cleanup = host.runtime.shutdown().await.map_err(Error::failed);
        if reason == Error::Drained && cleanup.is_ok() {
            cleanup = delete_data(&host).await;
        }
        host.data.unlock();

        // A drain counts as a success, so it must not hide that the cleanup has failed.
        if reason == Error::Drained { cleanup.and(result) } else { result.and(cleanup) }
    })
}

/// Deletes the data of a drained machine. On Windows, that fails while a file is open, and a read
/// may outlast the shutdown.
async fn delete_data(host: &Host) -> Result<()> {
    for _ in 0..DELETE_RETRIES {
        if host.data.delete_data().await.is_ok() {
            return Ok(());
        }
        host.env.sleep(DELETE_RETRY_DELAY).await;
    }
    host.data.delete_data().await.map_err(|error| {
        error.map_message(|cause| {
            format!(
                "this machine is drained, but cannot delete its data: {cause}. Start it again to \
                 repeat the deletion"
            )
        })
    })
}

async fn serve(
    host: &Arc<Host>,
    membership: Option<Membership>,
    start_shard: &StartShard,
) -> Result<()> {
    host.runtime.listen(host.listen.to_string()).await?;
    let own = host.report();
    info!(host.env.log, "machine {} is starting", host.me;
        "jraft" => &own.library_version, "app_version" => own.app_version);
    // A machine that is lost or a duplicate should find that out before it starts a replica.
    host.directory.introduce().await?;

    let as_member = async {
        let membership = match membership {
            Some(membership) => membership,
            None => join(host).await?,
        };
        let id = membership.id;
        tokio::select! {
            biased;
            () = wait_until_lost(host, id) => Err(Error::Lost),
            error = wait_until_outdated(host, id) => Err(error),
            result = run_replicas(host, membership, start_shard) => result,
            never = keep_registered(host, id) => never,
            never = complete_address_change(host) => never,
        }
    };
    tokio::select! {
        biased;
        result = as_member => result,
        error = host.directory.refusal.wait_for(|refusal| refusal) => Err(error),
        never = host.directory.follow(INTERVAL) => never,
        never = report::keep_updated(host) => never,
        never = host.disk_check.run(&host.data.root, &host.options.runtime, || host.nodes()) => never,
        never = events::log_changes(host) => never,
    }
}

/// Waits until a placement lists this machine, and asks to be added if necessary.
async fn join(host: &Host) -> Result<Membership> {
    let report = host.report();
    let mut attempts = 0;
    loop {
        // A machine that has lost its disk is still listed, and needs no quorum to start.
        let result = match host.directory.current() {
            Ok(placement) if placement.machines.contains_key(&host.me) => {
                find_stored_replicas(host, &placement).await?;
                let membership = Membership { id: placement.machines[&host.me].id, placement };
                host.data.save(Some(membership.clone())).await?;
                return Ok(membership);
            }
            // It was drained before it learned that it had joined. `supervise` stops it.
            Ok(placement) if is_drained(host, &placement, host.data.id) => {
                return Ok(Membership { id: host.data.id, placement });
            }
            // The placement may be outdated, so this does not prove that the machine is lost.
            Ok(_) if report.has_data => {
                Err(Error::Unavailable("this machine has data, but is not listed".into()))
            }
            Ok(placement) => {
                check_binary(host, &placement)?;
                check_spelling(&host.me, &placement)?;
                let change = Change::Register(host.me.clone(), report.machine.clone());
                host.placement_group.change(&placement, change).await
            }
            Err(error) => Err(error),
        };
        attempts += 1;
        if let Err(error) = result
            && attempts % ATTEMPTS_PER_LOG_LINE == FIRST_LOGGED_ATTEMPT
        {
            let has_seeds = host.directory.seeds.iter().any(|seed| *seed != host.me);
            let advice =
                if has_seeds { "" } else { ". To join a cluster, give this machine seeds" };
            warn!(
                host.env.log,
                "waiting to join a cluster, or for `cluster init`: {error}{advice}"
            );
        }
        host.env.sleep(INTERVAL).await;
    }
}

/// Fails if the address of a machine would join again, as a second machine.
fn check_spelling(me: &Endpoint, placement: &Placement) -> Result<()> {
    let listed = placement.spelling_of(me);
    ensure!(
        listed == *me,
        InvalidInput,
        "{me} is another spelling of the machine {listed}: start it with that address"
    );
    Ok(())
}

fn is_member(host: &Host, placement: &Placement, id: u64) -> bool {
    placement.machines.get(&host.me).is_some_and(|machine| machine.id == id)
}

fn is_drained(host: &Host, placement: &Placement, id: u64) -> bool {
    placement.has_drained_id(&host.me, id)
}

/// Returns whether the placement neither lists this machine nor records its drain.
fn is_lost(host: &Host, placement: &Placement, id: u64) -> bool {
    !is_member(host, placement, id) && !is_drained(host, placement, id)
}

async fn wait_until_lost(host: &Host, id: u64) {
    let if_lost = |placement: Option<Arc<Placement>>| {
        placement.filter(|placement| is_lost(host, placement, id))
    };
    host.directory.placement.wait_for(if_lost).await;
}

/// Resolves once the cluster has migrated beyond the version of this binary. A drained machine
/// keeps running, so that it deletes its data.
async fn wait_until_outdated(host: &Host, id: u64) -> Error {
    let if_outdated = |placement: Option<Arc<Placement>>| {
        let placement = placement.filter(|placement| is_member(host, placement, id))?;
        check_binary(host, &placement).err()
    };
    host.directory.placement.wait_for(if_outdated).await
}

/// Completes a pending address change, if this machine has the first of the new addresses.
async fn complete_address_change(host: &Host) -> ! {
    let is_responsible = |placement: &Placement| {
        placement.pending_mapping.is_some() && placement.machines.keys().next() == Some(&host.me)
    };
    let mut attempts = 0;
    loop {
        let pending = host.wait_until(is_responsible).await;
        let admin = Admin::with_seeds(&host.runtime, pending.machines.keys().cloned().collect());
        let result = admin.placement_after_address_change(pending.version).await;
        attempts += 1;
        // The other machines fetch the placement from this one.
        if let Err(error) = result.and_then(|placement| host.directory.update(placement.into()))
            && attempts % ATTEMPTS_PER_LOG_LINE == FIRST_LOGGED_ATTEMPT
        {
            warn!(host.env.log, "cannot complete the address change yet"; "reason" => %error);
        }
        host.env.sleep(INTERVAL).await;
    }
}

/// Updates this machine's zone and metadata in the placement.
async fn keep_registered(host: &Host, id: u64) -> ! {
    let own = Machine { id, ..host.report().machine.clone() };
    loop {
        let placement =
            host.wait_until(|placement| has_outdated_entry(host, placement, &own)).await;
        let change = Change::Register(host.me.clone(), own.clone());
        drop(host.placement_group.change(&placement, change).await);
        host.env.sleep(4 * INTERVAL).await;
    }
}

/// Returns whether the placement lists this machine with another zone or other metadata than `own`.
fn has_outdated_entry(host: &Host, placement: &Placement, own: &Machine) -> bool {
    let Some(listed) = placement.machines.get(&host.me) else { return false };
    listed.id == own.id && (listed.zone != own.zone || listed.metadata != own.metadata)
}

/// Records the replicas in the data directory. They run until their groups confirm their removal.
async fn find_stored_replicas(host: &Host, placement: &Placement) -> Result<()> {
    let groups = placement.groups_by_name();
    for name in host.runtime.stored_groups(host.data.raft()).await? {
        if let Some(group) = groups.get(&name) {
            host.replicas.lock().insert(*group, None);
            continue;
        }

        // Any other group must be the placement group of another generation.
        let generation = name.as_str().strip_prefix(&(placement.name_prefix() + "placement-"));
        let generation = generation.and_then(|suffix| suffix.parse::<u64>().ok());
        ensure!(
            generation.is_some(),
            OtherCluster,
            "the data directory has the group {name} of another cluster"
        );
        if generation < Some(placement.version.generation) {
            host.runtime.destroy_stored_group(host.data.raft(), &name).await?;
        }
    }
    Ok(())
}

/// Runs the replicas. Returns only an error, such as [`Error::Drained`].
async fn run_replicas(
    host: &Arc<Host>,
    mut saved: Membership,
    start_shard: &StartShard,
) -> Result<()> {
    let id = saved.id;
    let placement = adopt_newest(host, &mut saved).await;
    find_stored_replicas(host, &placement).await?;
    host.placement.set(Some(placement));
    tokio::select! {
        biased;
        never = follow_placement(host, saved) => never,
        result = supervise(host, id, start_shard) => result,
    }
}

/// Starts a task for each replica that is assigned or stored.
async fn supervise(host: &Arc<Host>, id: u64, start_shard: &StartShard) -> Result<()> {
    let mut tasks = FuturesUnordered::new();
    let mut running = BTreeSet::new();
    loop {
        let placement = host.placement()?;
        let mut groups = placement.groups_where(|assignment| assignment.is_hosted_on(&host.me));
        groups.extend(host.replicas.lock().keys());
        if is_drained(host, &placement, id) {
            ensure!(
                !placement.machines.contains_key(&host.me),
                InvalidInput,
                "this machine was drained, and another has joined with its address"
            );
            if groups.is_empty() {
                return Err(Error::Drained);
            }
        }

        for group in groups {
            if !running.insert(group) {
                continue;
            }
            host.replicas.lock().insert(group, None);
            tasks.push(async move { replica::run(host, group, start_shard).await.map(|()| group) });
        }

        tokio::select! {
            biased;
            Some(deleted) = tasks.next() => {
                let group = deleted?;
                let was_running = running.remove(&group);
                assert!(was_running, "each replica has exactly one task");
                host.replicas.lock().remove(&group);
                host.problems.lock().remove(&group);
            }
            _ = host.wait_until(|newest| newest.version != placement.version) => {}
        }
    }
}

/// Passes each new placement to the replicas.
async fn follow_placement(host: &Host, mut saved: Membership) -> ! {
    loop {
        let version = saved.placement.version;
        host.directory
            .placement
            .wait_for(|newest| newest.filter(|newest| newest.version != version))
            .await;
        host.placement.set(Some(adopt_newest(host, &mut saved).await));
        if saved.placement.version == version {
            host.env.sleep(SAVE_RETRY_DELAY).await;
        }
    }
}

/// Persists the newest placement, and returns the one on which the replicas may act.
async fn adopt_newest(host: &Host, saved: &mut Membership) -> Arc<Placement> {
    let id = saved.id;
    let old = Arc::clone(&saved.placement);
    let Some(newest) = host.directory.placement.get() else { return old };
    if newest.version == old.version || is_lost(host, &newest, id) {
        return old;
    }

    let membership = Membership { id, placement: Arc::clone(&newest) };
    if let Err(error) = host.data.save(Some(membership)).await {
        warn!(host.env.log, "cannot save the placement"; "error" => %error);
        // A machine with a full disk must be able to delete replicas, unless it would bootstrap
        // them again after a crash.
        return if bootstraps_any_group(host, &old) { old } else { newest };
    }
    saved.placement = Arc::clone(&newest);

    delete_unused_uploads(host, &old, &newest).await;
    newest
}

async fn delete_unused_uploads(host: &Host, old: &Placement, newest: &Placement) {
    if newest.are_all_shards_created() {
        // The next placement repeats this.
        drop(host.data.uploads().remove().await);
        return;
    }
    // After an interruption, a restore may have chosen another machine for a shard.
    for (group, assignment) in newest.groups() {
        if old.is_missing(group) && host.own_origin(newest, group).is_none() {
            replica::delete_upload(host, group, assignment.origin.as_ref()).await;
        }
    }
}

fn bootstraps_any_group(host: &Host, placement: &Placement) -> bool {
    let new_groups = placement.groups_where(Assignment::is_new);
    new_groups.into_iter().any(|group| host.own_origin(placement, group).is_some())
}
