//! Thread-safe access to the cluster version (the versions that all members support) and the group
//! time (a wall-clock time derived from the voters' clocks).
//!
//! The *protocol version* identifies this library's formats for payloads, snapshots and RPCs. The
//! *application version* is set by the application. The values are read from `view`, a copy of the
//! node's status that does not need the state lock.

use super::node_impl::NodeImpl;
use crate::raft::state::membership::cluster_version::ClusterVersion;

impl NodeImpl {
    /// Returns the highest protocol and application versions that all members support. The versions
    /// can decrease when a member with older software joins or a member is downgraded.
    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.view.group_info().cluster_version.clone()
    }

    /// Returns the protocol version that all members support, without locking.
    pub(crate) fn cluster_protocol_version(&self) -> u32 {
        self.view.cluster_protocol_version()
    }

    /// Returns the application version that all members support, without locking.
    pub(crate) fn cluster_app_version(&self) -> u32 {
        self.view.cluster_app_version()
    }

    /// Returns the group time in milliseconds since the Unix epoch, or 0 if it is unknown.
    ///
    /// The group time is the lower median of the voters' wall clocks, so one wrong clock does not
    /// affect it. It is known only on a leader that has clock readings from a majority. A new
    /// leader gets these readings from the vote responses that elected it. The group time can move
    /// backwards slightly after a clock adjustment or a leader change.
    pub(crate) fn group_time_ms(&self) -> u64 {
        let clock = self.view.group_info().clock;
        clock.map_or(0, |clock| clock.time_ms(self.env.clock.now(), self.env.wall_ms()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jraft_spi::PeerId;

    use super::*;
    use crate::fsm::{ApplyError, Entries, StateMachine};
    use crate::harness::{in_virtual_time, runtime, wait_until};
    use crate::memory::Network;
    use crate::service::RaftGroupService;

    struct NoopMachine;

    impl StateMachine for NoopMachine {
        fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
            entries.for_each(drop);
            Ok(())
        }
    }

    #[test]
    fn publishes_cluster_version_and_group_time() {
        in_virtual_time(async {
            let (runtime, network) = (runtime(), Network::new());
            let mut services = Vec::new();
            for (name, version) in [("a:1", 4), ("b:1", 3), ("c:1", 4)] {
                let builder = RaftGroupService::builder("g", name).initial_conf("a:1,b:1,c:1");
                let builder = builder.runtime(&runtime).in_memory(&network).app_version(version);
                services.push(builder.start(NoopMachine).await.unwrap());
            }
            let nodes: Vec<_> = services.iter().map(|service| service.node().inner()).collect();
            // All members support protocol version 3, and the lowest application version is 3.
            for node in &nodes {
                wait_until(|| {
                    (node.cluster_protocol_version(), node.cluster_app_version()) == (3, 3)
                })
                .await;
            }
            let lowest_version_member: PeerId = "b:1".parse().unwrap();
            let has_group_info = |node: &&Arc<NodeImpl>| {
                let clock_error_ms = node.group_time_ms().abs_diff(node.env.wall_ms());
                node.cluster_version().limiting_member.as_ref() == Some(&lowest_version_member)
                    && clock_error_ms < 1000
            };
            wait_until(|| nodes.iter().any(has_group_info)).await;
            for service in services {
                service.shutdown().await;
            }
        });
    }
}
