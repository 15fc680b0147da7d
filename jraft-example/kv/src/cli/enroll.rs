//! The first start of a machine: it bootstraps a cluster or joins one, and may load a backup.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_core::Runtime;
use slog::{Logger, info};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::common::{find_cluster, progress_bar, say};
use super::options::ServeArgs;
use crate::Result;
use crate::backup::Backup;
use crate::placement::{
    BootstrapRequest, Change, Directory, Host, Placement, PlacementClient, join,
};
use crate::router::Router;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The steps of a start that depend on the other machines. Each retries until it succeeds.
pub(super) struct Enrollment<'a> {
    pub(super) args: &'a ServeArgs,
    pub(super) runtime: &'a Runtime,
    pub(super) directory: &'a Directory,
    pub(super) log: &'a Logger,
}

impl Enrollment<'_> {
    /// Makes this machine part of a cluster, unless its data directory already is.
    pub(super) async fn enter_cluster(&self, host: &mut Host) -> Result<()> {
        let (me, is_new) = (&self.args.raft, self.directory.current().version == 0);
        let placement = match is_new {
            false => Placement::clone(&self.directory.current()),
            true if self.args.join.is_empty() => self.bootstrap(host).await?,
            true => self.join(host).await?,
        };
        host.check_cluster(&placement).await?;
        if let Some(dir) = &self.args.restore
            // Once the cluster has loaded the backup, the directory may be deleted or reused.
            && (is_new || placement.backup_id.is_none())
            && placement.backup_id != Some(Backup::open(dir)?.id())
        {
            return Err("--restore needs a new cluster, but one with other data exists: stop all \
                        its machines, and start with empty data directories"
                .into());
        }
        if is_new && !placement.machines.contains_key(me) {
            return Err(
                format!("the cluster exists, and {me} is not part of it: use --join").into()
            );
        }
        self.directory.update(placement).await
    }

    async fn bootstrap(&self, host: &mut Host) -> Result<Placement> {
        let ServeArgs { raft, peers, shards, restore, .. } = self.args;
        // After the loss of its disk, a machine is started with its original arguments.
        if let Ok(placement) = find_cluster(self.runtime, peers).await {
            return Ok(placement);
        }
        let request = BootstrapRequest {
            address: self.args.client_address(),
            peers: BTreeSet::from_iter(peers.iter().cloned()),
            shards: *shards,
            cluster_id: fastrand::u32(..),
            backup_id: restore.as_deref().map(verified_backup).transpose()?.map(|it| it.id()),
        };
        let initial = Placement::initial(&request.peers);
        host.bootstrap(&initial).await?;
        let client = PlacementClient::new(self.runtime, &initial)?;
        let attempt = async || -> Result<Placement> {
            if let Ok(placement) = find_cluster(self.runtime, peers).await {
                return Ok(placement);
            }
            let registered = client.change(Change::Bootstrap(raft.clone(), request.clone())).await;
            let not_up = |_| format!("all of {} must be up, with the same --peers", join(peers));
            registered.map_err(not_up)??;
            Ok(client.fetch(&initial).await?.ok_or("not bootstrapped yet")?)
        };
        Ok(self.retry("Waiting to create the cluster", attempt).await)
    }

    async fn join(&self, host: &Host) -> Result<Placement> {
        let (me, message) = (&self.args.raft, "Waiting to join the cluster");
        let find = async || find_cluster(self.runtime, &self.args.join).await;
        let found = self.retry(message, find).await;
        host.check_cluster(&found).await?;
        if !found.can_grow() {
            let remedy = "take a backup, and restore it into a cluster of three";
            return Err(format!("a cluster of one machine cannot grow: {remedy}").into());
        }
        let attempt = async || -> Result<Placement> {
            let known = find().await?;
            // A member that has lost its disk may be needed for the quorum of the placement group.
            if known.machines.contains_key(me) {
                return Ok(known);
            }
            let client = PlacementClient::new(self.runtime, &known)?;
            client.change(Change::Join(me.clone(), self.args.client_address())).await??;
            Ok(client.fetch(&known).await?.ok_or("the placement has not changed")?)
        };
        Ok(self.retry(message, attempt).await)
    }

    /// Returns once the cluster has loaded its backup, if it has one. One machine does the work.
    pub(super) async fn finish_restore(&self, router: &Router) -> Result<()> {
        // The copy may be outdated, and loading the backup again would overwrite newer data.
        let is_mine = |placement: &Placement| placement.restoring.as_ref() == Some(&self.args.raft);
        let known = self.directory.current();
        let fetch = async || self.directory.client()?.fetch(&known).await;
        if is_mine(&known)
            && self
                .retry("Waiting to restore the backup", fetch)
                .await
                .is_none_or(|it| is_mine(&it))
        {
            self.restore(router, known.backup_id).await?;
        }
        drop(self.directory.subscribe().wait_for(|it| it.restoring.is_none()).await?);
        Ok(())
    }

    async fn restore(&self, router: &Router, id: Option<u64>) -> Result<()> {
        let backup = self.args.restore.as_deref().map(verified_backup).transpose()?;
        let backup = backup
            .filter(|backup| Some(backup.id()) == id)
            .ok_or("a restore was interrupted: start again with the same --restore")?;
        let bar = progress_bar("Restoring", "keys", backup.keys());
        let on_retry =
            |error: &str| info!(self.log, "Retrying a write of the restore"; "reason" => error);
        backup.restore(router, &bar, on_retry).await?;
        bar.finish_and_clear();
        let finish = async || Ok(self.directory.client()?.change(Change::FinishRestore).await??);
        self.retry("Waiting to finish the restore", finish).await;
        say(format_args!("restored {} keys", backup.keys()));
        Ok(())
    }

    /// Shows how many shards this machine has received, until the cluster is balanced.
    pub(super) async fn show_incoming_shards(&self) {
        let (me, mut versions) = (&self.args.raft, self.directory.subscribe());
        let placement = self.directory.current();
        if self.args.join.is_empty() || placement.is_balanced() {
            return;
        }
        let bar = progress_bar("Receiving", "shards", 0);
        loop {
            let placement = self.directory.current();
            let assigned = placement.shards.iter().filter(|it| it.replicas.contains(me));
            let count = assigned.filter(|it| !it.joining.contains(me)).count();
            if placement.is_balanced() {
                bar.finish_and_clear();
                return say(format_args!(
                    "the cluster is balanced: this machine has {count} shards"
                ));
            }
            bar.set_length(placement.fair_share().max(count) as u64);
            bar.set_position(count as u64);
            if versions.changed().await.is_err() {
                return;
            }
        }
    }

    /// Repeats `attempt` until it succeeds, and logs each new reason for a failure.
    async fn retry<T>(&self, message: &str, attempt: impl AsyncFn() -> Result<T>) -> T {
        let mut logged = BTreeSet::new();
        loop {
            let reason = match attempt().await {
                Ok(result) => return result,
                Err(error) => error.to_string(),
            };
            if logged.len() < 100 && logged.insert(reason.clone()) {
                info!(self.log, "{message}"; "reason" => reason);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn verified_backup(dir: &std::path::Path) -> Result<Backup> {
    let backup = Backup::open(dir)?;
    let bar = progress_bar("Verifying the backup", "bytes", backup.bytes());
    block_in_place(|| backup.verify(&bar))?;
    bar.finish_and_clear();
    Ok(backup)
}
