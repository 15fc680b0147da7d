//! What a node knows of its whole group, for other threads: what all members can read, and what time it is.

use super::node_impl::NodeImpl;
use crate::raft::state::membership::cluster_version::ClusterVersion;

impl NodeImpl {
    /// What every member can read. It may fall: when an older member joins, or when a member goes back to an older version.
    pub(crate) fn common(&self) -> ClusterVersion {
        self.view.facts().common.clone()
    }

    /// The level alone, without a lock.
    pub(crate) fn common_level(&self) -> u32 {
        self.view.common_level()
    }

    /// The version of the application alone, without a lock.
    pub(crate) fn common_app_version(&self) -> u32 {
        self.view.common_app_version()
    }

    /// Milliseconds since 1970 by the median of the voters' clocks; with an even number of them the lower one of the middle two. One clock that is
    /// years off moves nothing.
    ///
    /// Only a leader knows it, and only when it has heard the clocks of a majority: those who voted for it have told theirs. Until then it is 0. It may go
    /// back a little when clocks are set, or when another member leads.
    pub(crate) fn group_clock(&self) -> u64 {
        let clock = self.view.facts().clock;
        clock.map_or(0, |clock| clock.at(self.env.clock.now(), self.env.wall_ms()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jraft_spi::PeerId;

    use super::*;
    use crate::fsm::{ApplyError, Entries, StateMachine};
    use crate::harness::{runtime, until, within};
    use crate::memory::Network;
    use crate::service::RaftGroupService;

    struct Nothing;

    impl StateMachine for Nothing {
        fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
            entries.for_each(drop);
            Ok(())
        }
    }

    #[test]
    fn every_member_learns_what_all_can_read_and_the_leader_what_time_it_is() {
        within(async {
            let (runtime, network) = (runtime(), Network::new());
            let mut services = Vec::new();
            for (name, version) in [("a:1", 4), ("b:1", 3), ("c:1", 4)] {
                let builder = RaftGroupService::builder("g", name).initial_conf("a:1,b:1,c:1");
                let builder = builder.runtime(&runtime).in_memory(&network).app_version(version);
                services.push(builder.start(Nothing).await.unwrap());
            }
            let nodes: Vec<_> = services.iter().map(|service| service.node().inner()).collect();
            for node in &nodes {
                until(|| (node.common_level(), node.common_app_version()) == (2, 3)).await;
            }
            let oldest: PeerId = "b:1".parse().unwrap();
            let knows_all = |node: &&Arc<NodeImpl>| {
                let error_ms = node.group_clock().abs_diff(node.env.wall_ms());
                node.common().last.as_ref() == Some(&oldest) && error_ms < 1000
            };
            until(|| nodes.iter().any(knows_all)).await;
            for service in services {
                service.shutdown().await;
            }
        });
    }
}
