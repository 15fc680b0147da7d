//! Thread-safe access to the common version (the versions that all members support) and the group
//! time.
//!
//! The *protocol version* identifies this library's formats for payloads, snapshots and RPCs. The
//! *application version* is set by the application. The values are read from `view`, a copy of the
//! node's status that does not need the state lock.

use jraft_consensus::event::Event;
use jraft_consensus::peer_reports::group_clock::time_at;
use jraft_consensus::peer_reports::versions::CommonVersion;
use jraft_spi::{Status, Term};

use super::node_impl::NodeImpl;
use crate::state_machine::GroupTime;

impl NodeImpl {
    /// Returns the highest protocol and application versions that all members support. The versions
    /// can decrease when a member with older software joins or a member is downgraded.
    pub(crate) fn common_version(&self) -> CommonVersion {
        CommonVersion::clone(&self.view.common_version())
    }

    /// Returns the protocol version that all members support, without locking.
    pub(crate) fn common_protocol_version(&self) -> u32 {
        self.view.common_protocol_version()
    }

    /// Returns the application version that all members support, without locking.
    pub(crate) fn common_app_version(&self) -> u32 {
        self.view.common_app_version()
    }

    /// Returns this member's estimate of the current group time, without locking. On a leader, this
    /// is the time that new commands get. Returns `None` if the member has no estimate yet.
    ///
    /// A correction can make the result decrease by a few milliseconds.
    pub(crate) fn group_time(&self) -> Option<GroupTime> {
        let offset = self.view.group_clock_offset()?;
        Some(GroupTime(time_at(offset, self.env.clock.now()) / 1000))
    }

    /// Returns the error for a command that does not free space, if this leader must reject it.
    pub(crate) fn space_shortage(&self) -> Option<Status> {
        let now = self.env.clock.now();
        self.with_state(|state| state.space_shortage(now))
    }

    /// Reports that the state machine has applied all entries before `term`, in which this node is
    /// leader. `time` is the highest group time in them.
    pub(crate) fn report_log_time(&self, term: Term, time: GroupTime) {
        self.inbox.send(Event::LogTimeKnown { term, time_ms: time.0 });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jraft_spi::PeerId;

    use super::*;
    use crate::internal::PROTOCOL_VERSION;
    use crate::service::RaftGroupService;
    use crate::state_machine::{ApplyError, Entries, StateMachine};
    use crate::support::{in_virtual_time, runtime, wait_until};

    struct NoopMachine;

    impl StateMachine for NoopMachine {
        fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
            entries.for_each(drop);
            Ok(())
        }
    }

    #[test]
    fn publishes_common_version() {
        in_virtual_time(async {
            let runtime = runtime();
            let mut services = Vec::new();
            for (name, version) in [("a:1", 4), ("b:1", 3), ("c:1", 4)] {
                let builder = RaftGroupService::builder("g", name).initial_conf("a:1,b:1,c:1");
                let builder = builder.runtime(&runtime).in_memory().app_version(version);
                services.push(builder.start(NoopMachine).await.unwrap());
            }
            let nodes: Vec<_> = services.iter().map(|service| service.node().inner()).collect();
            // All members support this protocol version, and the lowest application version is 3.
            for node in &nodes {
                wait_until(|| {
                    (node.common_protocol_version(), node.common_app_version())
                        == (PROTOCOL_VERSION, 3)
                })
                .await;
            }
            let lowest_version_member: PeerId = "b:1".parse().unwrap();
            let names_lowest_member = |node: &&Arc<NodeImpl>| {
                node.common_version().limiting_member.as_ref() == Some(&lowest_version_member)
            };
            wait_until(|| nodes.iter().any(names_lowest_member)).await;
            for service in services {
                service.shutdown().await.unwrap();
            }
        });
    }
}
