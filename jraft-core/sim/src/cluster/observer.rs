//! Checks that only the operator creates groups, and that no member of a group is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::members::Endpoint;
use jraft_core::status::NodeStatus;
use jraft_core::{GroupId, Runtime};
use parking_lot::Mutex;

/// The longest time from the confirmation of a removal until the deletion is seen.
const DELETION_DELAY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Observer {
    /// The replica with the newest log that each shard has had.
    newest: BTreeMap<GroupId, NodeStatus>,
    /// When each replica was last seen to be outside its shard's configuration, after it was in it.
    excluded_at: BTreeMap<(GroupId, Endpoint), Option<Duration>>,
    /// The cluster IDs with which each shard was bootstrapped, and how often it was recreated.
    bootstraps: BTreeMap<GroupId, (BTreeSet<u64>, usize)>,
    deletions: Arc<Mutex<Vec<(GroupId, Endpoint)>>>,
}

impl Observer {
    pub(super) fn allow_bootstrap(&mut self, shard: GroupId) {
        self.bootstraps.entry(shard).or_default().1 += 1;
    }

    /// Returns a task that reports the groups which disappear from a data directory.
    pub(super) fn watch_deletions(
        &self,
        machine: Endpoint,
        runtime: &Runtime,
        dir: PathBuf,
    ) -> impl Future<Output = ()> + use<> {
        let (deletions, runtime, mut known) =
            (Arc::clone(&self.deletions), runtime.clone(), Vec::new());
        async move {
            loop {
                runtime.env().sleep(Duration::from_millis(200)).await;
                if runtime.nodes().is_empty() {
                    continue;
                }
                let Ok(stored) = runtime.stored_groups(&dir).await else { continue };
                let deleted = known.into_iter().filter(|group| !stored.contains(group));
                deletions.lock().extend(deleted.map(|group| (group, machine.clone())));
                known = stored;
            }
        }
    }

    pub(super) fn check(
        &mut self,
        nodes: impl Iterator<Item = NodeStatus>,
        now: Duration,
    ) -> Result<(), String> {
        for node in nodes.filter(|node| !node.group.as_str().contains("placement")) {
            self.check_bootstrap(&node)?;
            let newest = self.newest.entry(node.group.clone()).or_insert_with(|| node.clone());
            if node.last_log > newest.last_log {
                for member in node.members() {
                    self.excluded_at
                        .entry((node.group.clone(), member.endpoint().clone()))
                        .or_default();
                }
                *newest = node;
            }
        }
        for ((group, machine), excluded_at) in &mut self.excluded_at {
            if self.newest[group].members().all(|it| it.endpoint() != machine) {
                *excluded_at = Some(now);
            }
        }
        let is_member = |at: &Option<Duration>| at.is_none_or(|at| at + DELETION_DELAY < now);
        let wrong = self
            .deletions
            .lock()
            .drain(..)
            .find(|it| self.excluded_at.get(it).is_some_and(is_member));
        wrong.map_or(Ok(()), |(group, machine)| {
            Err(format!("proven_deletion: {machine} has deleted {group}, of which it is a member"))
        })
    }

    fn check_bootstrap(&mut self, node: &NodeStatus) -> Result<(), String> {
        let (ids, recreations) = self.bootstraps.entry(node.group.clone()).or_default();
        let is_root = node.cluster_id.current != 0 && node.cluster_id.parent == 0;
        // An entry that is not committed may be lost in a crash, together with its ID.
        if is_root
            && node.committed.0 > 0
            && ids.insert(node.cluster_id.current)
            && ids.len() > 1 + *recreations
        {
            return Err(format!(
                "explicit_creation: {} has bootstrapped {} again",
                node.id, node.group
            ));
        }
        Ok(())
    }
}
