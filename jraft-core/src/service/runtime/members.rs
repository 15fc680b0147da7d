//! The running members of a runtime, for its shutdown. A member is a node with its storage and
//! listener.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use jraft_spi::GroupId;
use tokio::sync::oneshot;

use crate::sync::Mutex;

/// Stops a member. The receiver completes when its resources are released.
type StopMember = Arc<dyn Fn() -> oneshot::Receiver<()> + Send + Sync>;

/// The members of each group in the order in which they started, each with its pointer address.
///
/// The node ID would not be a unique key: a stopping member releases its ID before it is removed
/// here, so a new member with the same ID may start in between.
#[derive(Default)]
pub(in crate::service) struct Members(Mutex<BTreeMap<GroupId, Vec<(usize, StopMember)>>>);

impl Members {
    pub(in crate::service) fn add(&self, group: &GroupId, address: usize, stop: StopMember) {
        self.0.lock().entry(group.clone()).or_default().push((address, stop));
    }

    pub(in crate::service) fn remove(&self, group: &GroupId, address: usize) {
        let mut groups = self.0.lock();
        let Some(members) = groups.get_mut(group) else { return };
        members.retain(|(other, _)| *other != address);
        if members.is_empty() {
            groups.remove(group);
        }
    }

    /// Stops all groups concurrently. Members of the same group stop one after another, so that a
    /// leader does not transfer its leadership to a member that is stopping too.
    pub(super) async fn stop_all(&self) {
        let groups: Vec<_> = self.0.lock().values().cloned().collect();
        let stop_group = |members: Vec<(usize, StopMember)>| async move {
            for (_, stop) in members {
                // An error means that the event loop, and therefore the member, has stopped.
                drop(stop().await);
            }
        };
        join_all(groups.into_iter().map(stop_group)).await;
    }
}
