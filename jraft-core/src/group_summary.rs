//! A node's role, progress and health in brief, for operations on many groups.

use std::collections::BTreeMap;

use jraft_spi::{ClusterId, Configuration, GroupId, LogIndex, PeerId, Term};
use serde::{Deserialize, Serialize};

use crate::node_status::Role;
use crate::report::{Check, NodeReport, is_quorum};

/// The maximum length of a text in a summary. An error can quote input of any length.
const MAX_TEXT_BYTES: usize = 400;

/// One node's view of its group: role, progress and health.
///
/// Returned by [`Node::summary`](crate::Node::summary) and
/// [`CliService::list_groups`](crate::admin::CliService::list_groups). [`NodeReport`] has the
/// details.
// Nodes and tools of different releases exchange summaries, so a field that is added after a
// release needs `#[serde(default)]`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupSummary {
    /// The name of the group.
    pub group: GroupId,
    /// The node's peer ID.
    pub id: PeerId,
    /// The node's role.
    pub role: Role,
    /// The node's term.
    pub term: Term,
    /// The leader known to the node.
    pub leader: Option<PeerId>,
    /// Time since the known leader last changed, including a change to no leader.
    pub leader_age_ms: u64,
    /// The configuration in effect on the node. Empty while it waits to be added.
    pub conf: Configuration,
    /// See [`NodeStatus::old_conf`](crate::status::NodeStatus::old_conf).
    pub old_conf: Configuration,
    /// The cluster ID, which distinguishes groups with the same name.
    pub cluster_id: ClusterId,
    /// The index of the last log entry, which may not be durable yet.
    pub last_index: LogIndex,
    /// The commit index.
    pub committed: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The last index included in the newest snapshot.
    pub snapshot: LogIndex,
    /// The first readiness check that fails, or `None` if the node is ready.
    pub failed_check: Option<Check>,
    /// See [`NodeReport::state_divergence`]. Set only on the leader.
    pub state_divergence: Option<String>,
    /// See [`NodeReport::failure_tolerance`]. Set only on the leader.
    pub failure_tolerance: Option<u64>,
    /// The members that do not respond, lag or are not ready. Set only on the leader.
    pub unhealthy_peers: Vec<PeerId>,
    /// The problems that the leader observes in other members. Set only on the leader.
    pub peer_problems: BTreeMap<PeerId, String>,
    /// See [`NodeReport::lost_data`].
    pub lost_data: bool,
    /// See [`NodeReport::removed`].
    pub removed: bool,
    /// The first of the [`NodeReport::warnings`], such as why there is no leader.
    pub warning: Option<String>,
}

impl GroupSummary {
    pub(crate) fn new(report: NodeReport) -> Self {
        let NodeReport { status, checks, peers, .. } = report;
        let failed_check = checks.into_iter().find(|check| check.problem.is_some());
        let unhealthy_peers = peers.iter().filter(|peer| !peer.ready || peer.problem.is_some());
        Self {
            group: status.group,
            id: status.id,
            role: status.role,
            term: status.term,
            leader: status.leader,
            leader_age_ms: report.leader_age_ms,
            conf: status.conf,
            old_conf: status.old_conf,
            cluster_id: status.cluster_id,
            last_index: status.last_log.index,
            committed: status.committed,
            applied: status.applied,
            snapshot: status.snapshot.index,
            failed_check: failed_check
                .map(|check| Check { problem: check.problem.map(truncate), ..check }),
            state_divergence: report.state_divergence.map(truncate),
            failure_tolerance: report.failure_tolerance,
            unhealthy_peers: unhealthy_peers.filter_map(|peer| peer.peer.parse().ok()).collect(),
            peer_problems: peers
                .into_iter()
                .filter_map(|peer| Some((peer.peer.parse().ok()?, peer.problem?)))
                .collect(),
            lost_data: report.lost_data,
            removed: report.removed,
            warning: report.warnings.into_iter().next().map(truncate),
        }
    }

    /// Returns the voters and learners, followed by those that a change in progress removes.
    pub fn members(&self) -> impl Iterator<Item = &PeerId> {
        let is_leaving = |peer: &&PeerId| !self.conf.contains(peer) && !self.conf.is_learner(peer);
        let leaving = self.old_conf.peers().iter().chain(self.old_conf.learners());
        self.conf.peers().iter().chain(self.conf.learners()).chain(leaving.filter(is_leaving))
    }

    /// Returns whether the voters for which `counts` holds form a quorum. In a joint configuration,
    /// that takes a majority of both the new and the old voters.
    pub fn is_quorum(&self, counts: impl Fn(&PeerId) -> bool) -> bool {
        is_quorum(&self.conf, &self.old_conf, counts)
    }

    /// Returns whether the node considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.id)
    }

    /// Returns whether the node passes all readiness checks.
    pub const fn is_ready(&self) -> bool {
        self.failed_check.is_none()
    }
}

fn truncate(mut text: String) -> String {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.push('…');
    }
    text
}
