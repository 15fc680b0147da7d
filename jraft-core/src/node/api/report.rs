//! Assembles a `NodeReport` from the Raft state, the published status and the metrics.

use jraft_spi::LogIndex;

use super::handle::Node;
use crate::group_summary::GroupSummary;
use crate::node::node_impl::NodeImpl;
use crate::raft::event::Event;
use crate::report::{NodeReport, in_millis};

impl NodeImpl {
    /// Records the result of comparing the members' state machine hashes. If they differ,
    /// `difference` holds the log index at which they were compared and a description. `None`
    /// clears an earlier mismatch from the report.
    pub(crate) fn record_state_divergence(&self, difference: Option<(LogIndex, String)>) {
        if let Some((index, _)) = difference {
            self.inbox.send(Event::StateDiverged(index));
        }
        self.metrics.set_state_divergence(difference.map(|(_, text)| text));
    }
}

impl Node {
    /// Returns a detailed report: replication progress, metrics and non-default options.
    ///
    /// Calling this once per second has no measurable effect on a busy node.
    pub fn report(&self) -> NodeReport {
        let node = self.inner();
        let mut report = self.group_report();
        node.storage.log.metrics.add_to_report(node.env.clock.now(), &mut report.log);
        let non_default_rows =
            node.options.rows().into_iter().filter(|row| row.value != row.default);
        report.options = non_default_rows.map(|row| (row.name.to_owned(), row.value)).collect();
        report
    }

    /// Returns the node's role, progress and health in brief.
    ///
    /// This is much cheaper than [`report`](Self::report), so use it to check many groups.
    pub fn summary(&self) -> GroupSummary {
        GroupSummary::new(self.group_report())
    }

    /// Returns a report without the options and the metrics of the log, which groups can share.
    pub(crate) fn group_report(&self) -> NodeReport {
        let node = self.inner();
        let now = node.env.clock.now();
        let mut report = NodeReport::new(self.status());
        report.wall_ms = node.env.wall_ms();
        report.uptime_ms = in_millis(now.since(node.metrics.started_at));
        let applied = node.view.applied();
        node.with_state(|state| state.add_to_report(now, applied, &mut report));
        let (leader_since, changes) = node.view.leader_changes();
        report.leader_age_ms = in_millis(now.since(leader_since));
        report.leader_changes = changes;
        report.proposals.queued = node.queued_proposals();
        node.metrics.add_to_report(&mut report);
        report
    }
}
