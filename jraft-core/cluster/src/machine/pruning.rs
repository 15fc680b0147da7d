//! Deletes the data of other slots from a shard that was restored from a larger one.
//!
//! While the placement says that a shard needs pruning, its replicas run without the client
//! service, the leader's task and the timers, and its members do not change. Only the machine that
//! has loaded the backup has data then. It prunes that copy, and reports this to the placement
//! group. All replicas then restart, and the shard grows like any other new one.
//!
//! The tests in `cluster::tests::more_shards` of `jraft-sim` interrupt these steps.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::host::Host;
use crate::app::{Replica, Sharded};
use crate::error::{Error, Result, ensure};
use crate::placement::{Change, Group};
use jraft_core::internal::NodeExt;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Prunes `shard` while `replica` leads it. Runs until the replica stops.
pub(super) async fn run<S: Sharded>(host: Arc<Host>, shard: usize, replica: Replica<S>) {
    replica.while_leading(|_term| prune_and_report::<S>(&host, shard, &replica)).await;
}

async fn prune_and_report<S: Sharded>(host: &Host, shard: usize, replica: &Replica<S>) {
    let group = Group::Shard(shard);
    while !host.record(group, "prune its data", prune::<S>(host, shard, replica).await) {
        host.env.sleep(RETRY_DELAY).await;
    }
    // A recovery may discard the change, so it is repeated until this machine has adopted it.
    loop {
        host.record(group, "report that it is pruned", report(host, group).await);
        host.env.sleep(RETRY_DELAY).await;
    }
}

async fn prune<S: Sharded>(host: &Host, shard: usize, replica: &Replica<S>) -> Result<()> {
    // The binary may have been replaced since the restore checked this.
    ensure!(host.report().can_prune, Failed, "this binary does not implement `Sharded::prune`");
    let keep = host.placement()?.slots(shard);
    let mut previous = None;
    loop {
        let next = catch_unwind(AssertUnwindSafe(|| S::prune(keep.clone(), previous)));
        let next = next.map_err(|_| Error::Failed("`Sharded::prune` has panicked".into()))?;
        let Some(command) = next else { break };
        previous = Some(replica.propose(command).await?);
    }

    // New members would otherwise receive the snapshot of the backup. They need not have room for
    // it, and a recovery could continue from one that lacks the deletions.
    replica.node().snapshot().await?;
    replica.node().keep_backup_for(Duration::ZERO);
    Ok(())
}

async fn report(host: &Host, group: Group) -> Result<()> {
    let placement = host.placement()?;
    ensure!(
        host.own_origin(&placement, group).is_some(),
        Failed,
        "the shard does not continue from the copy on this machine"
    );
    host.placement_group.change(&placement, Change::FinishPruning(group)).await?;
    Ok(())
}
