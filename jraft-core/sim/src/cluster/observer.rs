//! Checks that only the operator creates shards, and that no member of a shard is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::Endpoint;
use jraft_core::status::NodeStatus;
use jraft_core::{GroupId, LogIndex, Runtime};
use parking_lot::Mutex;

/// The longest time from the confirmation of a removal until the deletion is seen.
const DELETION_DELAY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Observer {
    /// The replica with the newest log that each shard has had.
    newest: BTreeMap<GroupId, NodeStatus>,
    /// The replicas that have been in their shard's configuration, and when each was last seen to
    /// be outside it.
    excluded_at: BTreeMap<Replica, Option<Duration>>,
    bootstraps: BTreeMap<GroupId, Bootstraps>,
    /// The replicas that were deleted since the last check.
    deletions: Arc<Mutex<Vec<Replica>>>,
}

/// The copy of a shard on one machine.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    group: GroupId,
    machine: Endpoint,
}

/// The bootstraps of one shard.
#[derive(Default)]
struct Bootstraps {
    /// The history ID that each bootstrap has generated.
    history_ids: BTreeSet<u64>,
    /// How often the operator has asked to create the shard again.
    recreations: usize,
}

impl Observer {
    /// Allows one more bootstrap of `shard`.
    pub(super) fn allow_bootstrap(&mut self, shard: GroupId) {
        self.bootstraps.entry(shard).or_default().recreations += 1;
    }

    /// Returns a task that reports the groups which disappear from a data directory.
    pub(super) fn watch_deletions(
        &self,
        machine: Endpoint,
        runtime: &Runtime,
        dir: PathBuf,
    ) -> impl Future<Output = ()> + use<> {
        let deletions = Arc::clone(&self.deletions);
        let runtime = runtime.clone();
        async move {
            let mut known = Vec::new();
            loop {
                runtime.env().sleep(Duration::from_millis(200)).await;
                if runtime.nodes().is_empty() {
                    continue;
                }
                let Ok(stored) = runtime.stored_groups(&dir).await else { continue };
                let deleted = known.into_iter().filter(|group| !stored.contains(group));
                deletions
                    .lock()
                    .extend(deleted.map(|group| Replica { group, machine: machine.clone() }));
                known = stored;
            }
        }
    }

    /// Checks the statuses of all running members, and the deletions since the last call.
    pub(super) fn check(
        &mut self,
        nodes: impl Iterator<Item = NodeStatus>,
        now: Duration,
    ) -> Result<(), String> {
        for node in nodes.filter(|node| !node.group.as_str().contains("placement")) {
            self.check_bootstrap(&node)?;
            self.record_if_newest(node);
        }
        for (Replica { group, machine }, excluded_at) in &mut self.excluded_at {
            if self.newest[group].members().all(|member| member.endpoint() != machine) {
                *excluded_at = Some(now);
            }
        }
        self.check_deletions(now)
    }

    /// Checks `explicit_creation`.
    fn check_bootstrap(&mut self, node: &NodeStatus) -> Result<(), String> {
        let is_root = node.history_id.current != 0 && node.history_id.parent == 0;
        // An entry that is not committed may be lost in a crash, together with its ID.
        if !is_root || node.committed == LogIndex::ZERO {
            return Ok(());
        }
        let bootstraps = self.bootstraps.entry(node.group.clone()).or_default();
        let is_new = bootstraps.history_ids.insert(node.history_id.current);
        if is_new && bootstraps.history_ids.len() > 1 + bootstraps.recreations {
            return Err(format!(
                "explicit_creation: {} has bootstrapped {} again",
                node.id, node.group
            ));
        }
        Ok(())
    }

    fn record_if_newest(&mut self, node: NodeStatus) {
        let newest = self.newest.entry(node.group.clone()).or_insert_with(|| node.clone());
        if node.last_log > newest.last_log {
            for member in node.members() {
                let replica =
                    Replica { group: node.group.clone(), machine: member.endpoint().clone() };
                self.excluded_at.entry(replica).or_default();
            }
            *newest = node;
        }
    }

    /// Checks `proven_deletion`.
    fn check_deletions(&self, now: Duration) -> Result<(), String> {
        let deletions = std::mem::take(&mut *self.deletions.lock());
        for replica in deletions {
            let Some(excluded_at) = self.excluded_at.get(&replica) else { continue };
            let is_member = excluded_at.is_none_or(|time| time + DELETION_DELAY < now);
            if is_member {
                let Replica { group, machine } = replica;
                return Err(format!(
                    "proven_deletion: {machine} has deleted {group}, of which it is a member"
                ));
            }
        }
        Ok(())
    }
}
