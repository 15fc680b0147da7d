//! Collects the status of all members of a group concurrently.

use std::collections::BTreeSet;
#[cfg(feature = "http")]
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};

use super::cli_service::{CliService, no_leader_known};
use super::leader::DISCOVERY_TIMEOUT;
use crate::error::Rejection;
use crate::node_status::NodeStatus;
use crate::report::NodeReport;
use crate::service::admin::processors::REPORT_RPC;

/// The result of querying one node, as returned by [`CliService::get_member_statuses`].
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The node that was queried.
    pub peer: PeerId,
    /// The leader known to the node, or one of the errors of [`CliService::leader_known_to`].
    pub leader: Result<PeerId, Status>,
    /// The node's report. `None` if the node is unreachable or runs SOFAJRaft, or if
    /// [`report_error`](Self::report_error) is set.
    pub report: Option<Box<NodeReport>>,
    /// The group's configuration, if the node is the leader.
    pub members: Option<Configuration>,
    /// Set if the node responded but provided no report: `EACCES` if the caller may not read the
    /// report, or `EINVAL` if this version cannot decode it. The node's health is then unknown.
    pub report_error: Option<Status>,
}

/// A node's relation to its group, derived from its [`MemberStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState<'a> {
    /// The node is the leader.
    Leader,
    /// The node follows this leader.
    Follower(&'a PeerId),
    /// The node is a member but knows no leader.
    NoLeader,
    /// The process at this address has no such node.
    NotFound(&'a Status),
    /// The request could not be sent, or timed out.
    Unreachable(&'a Status),
    /// The node rejected the request, for example because it is not a member.
    Rejected(&'a Status),
}

impl MemberStatus {
    pub(crate) fn from_report(peer: PeerId, report: NodeReport) -> Self {
        let status = &report.status;
        // Derive from the report what a `GetLeader` request would have returned.
        let leader = status.leader.clone().ok_or_else(|| {
            Rejection::if_not_member(status).map_or_else(|| no_leader_known(&peer), Status::from)
        });
        let members = report.is_leader().then(|| status.conf.clone());
        Self { peer, leader, report: Some(Box::new(report)), members, report_error: None }
    }

    /// Creates the status of a node whose report request failed with `error`.
    pub(super) fn without_report(
        peer: PeerId,
        leader: Result<PeerId, Status>,
        error: Status,
    ) -> Self {
        let mut member = Self { peer, leader, report: None, members: None, report_error: None };
        // SOFAJRaft does not implement the report request, and responds to it with `ENOENT`.
        let is_expected =
            error.is(RaftError::ENOENT) || matches!(member.state(), MemberState::Unreachable(_));
        member.report_error = (!is_expected).then_some(error);
        member
    }

    /// Returns the node's relation to its group.
    pub fn state(&self) -> MemberState<'_> {
        match &self.leader {
            Ok(leader) if *leader == self.peer => MemberState::Leader,
            Ok(leader) => MemberState::Follower(leader),
            Err(error) => match error.error() {
                RaftError::EHOSTDOWN | RaftError::ETIMEDOUT => MemberState::Unreachable(error),
                RaftError::ENOENT => MemberState::NotFound(error),
                RaftError::EAGAIN => MemberState::NoLeader,
                _ => MemberState::Rejected(error),
            },
        }
    }

    /// Returns the status in the node's report, if there is a report.
    pub fn status(&self) -> Option<&NodeStatus> {
        self.report.as_ref().map(|report| &report.status)
    }

    /// Returns whether the node considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Ok(&self.peer)
    }
}

impl CliService {
    /// Returns the status of the nodes in `conf` and of every member discovered through them.
    ///
    /// Also queries the leader that each node reports, and the members in each leader's
    /// configuration. If a node knows no leader, the members in its own configuration are queried,
    /// because that node may have been removed from a group that is still running.
    ///
    /// The result has one element per node, starting with those of `conf` in their order. If a node
    /// did not respond, [`MemberStatus::leader`] holds the error. Takes at most 2 seconds.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn get_member_statuses(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Vec<MemberStatus> {
        let deadline = self.env.clock.now() + DISCOVERY_TIMEOUT;
        let mut requests = FuturesUnordered::new();
        let mut queried = BTreeSet::new();
        let mut members = Vec::new();
        let mut discovered: Vec<PeerId> = all_members(conf).cloned().collect();
        loop {
            for peer in discovered.drain(..) {
                if queried.insert(peer.clone()) {
                    requests.push(self.get_member_status(group, peer, deadline));
                }
            }
            let Some(member) = requests.next().await else { break };
            let leaderless_status = member.status().filter(|_| member.leader.is_err());
            let confs = member.members.iter().chain(leaderless_status.map(|status| &status.conf));
            let confs = confs.chain(member.status().map(|status| &status.old_conf));
            discovered.extend(member.leader.iter().chain(confs.flat_map(all_members)).cloned());
            members.push(member);
        }
        members.sort_by_key(|member| position_in_conf(conf, &member.peer));
        members
    }

    /// Returns the status of exactly these nodes, without discovery.
    #[cfg(feature = "http")]
    pub(crate) async fn get_peer_statuses(
        &self,
        group: &GroupId,
        peers: Vec<PeerId>,
        timeout: Duration,
    ) -> Vec<MemberStatus> {
        let deadline = self.env.clock.now() + timeout;
        let request = |peer| self.get_member_status(group, peer, deadline);
        let requests: FuturesUnordered<_> = peers.into_iter().map(request).collect();
        requests.collect().await
    }

    /// Queries one node. Takes a single RPC if the node provides a report.
    async fn get_member_status(
        &self,
        group: &GroupId,
        peer: PeerId,
        deadline: MonoTime,
    ) -> MemberStatus {
        let remaining = || deadline.since(self.env.clock.now());
        let error = match self.query(REPORT_RPC, group, &peer, remaining()).await {
            Ok(report) => return MemberStatus::from_report(peer, report),
            Err(error) => error,
        };
        // A node that provides no report may still serve `GetLeader` and `GetPeers`.
        let leader = if error.is(RaftError::EHOSTDOWN) || remaining().is_zero() {
            Err(error.clone())
        } else {
            self.request_leader(group, &peer, remaining()).await
        };
        let mut member = MemberStatus::without_report(peer, leader, error);
        if member.is_leader() {
            let only_alive = false;
            let members = self.request_members(group, &member.peer, only_alive, remaining()).await;
            member.members = members.ok();
        }
        member
    }
}

/// Returns the first node that is reported as leader and also considers itself the leader. If
/// `members` belong to several groups with the same name, their order decides which group's leader
/// is returned.
pub(super) fn confirmed_leader(members: &[MemberStatus]) -> Option<&MemberStatus> {
    let mut claimed_leaders = members.iter().filter_map(|member| member.leader.as_ref().ok());
    claimed_leaders
        .find_map(|peer| members.iter().find(|member| member.peer == *peer && member.is_leader()))
}

/// Returns the voters, then the learners.
pub(super) fn all_members(conf: &Configuration) -> impl Iterator<Item = &PeerId> {
    conf.peers().iter().chain(conf.learners())
}

/// Returns a sort key that orders peers as in `conf`, with non-members last.
pub(super) fn position_in_conf(conf: &Configuration, peer: &PeerId) -> usize {
    all_members(conf).position(|member| member == peer).unwrap_or(usize::MAX)
}
