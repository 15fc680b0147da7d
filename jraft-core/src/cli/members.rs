//! Asks all members of a group what they know, at the same time.

use std::collections::BTreeSet;
#[cfg(feature = "http")]
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};

use super::leader::PATIENCE;
use super::service::CliService;
use super::together::Together;
use crate::node_status::NodeStatus;
use crate::report::NodeReport;

/// What a node says to a tool.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The node.
    pub peer: PeerId,
    /// The leader that it knows, or why it names none: see [`CliService::leader_known_to`].
    pub leader: Result<PeerId, Status>,
    /// What it says of itself. Nodes of SOFAJRaft cannot.
    pub status: Option<NodeStatus>,
    /// All that it knows of how it is. Nodes of SOFAJRaft, and older ones of this library, cannot tell.
    pub report: Option<Box<NodeReport>>,
    /// The members of the group, if it leads.
    pub members: Option<Configuration>,
    /// The `EACCES` error, if the caller's certificate may not read the status. The node's health
    /// is then unknown.
    pub denied: Option<Status>,
}

/// What the answer of a node tells of its place in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState<'a> {
    /// It leads.
    Leads,
    /// It has this leader.
    Follows(&'a PeerId),
    /// It belongs to the group, and knows no leader.
    KnowsNoLeader,
    /// There is no node of this group. The text may name others.
    NoNode(&'a str),
    /// It has not answered, and why.
    Silent(&'a str),
    /// It does not tell, and why.
    Refuses(&'a str),
}

impl MemberStatus {
    /// What the node is to the group.
    pub fn standing(&self) -> MemberState<'_> {
        match &self.leader {
            Ok(leader) if *leader == self.peer => MemberState::Leads,
            Ok(leader) => MemberState::Follows(leader),
            Err(why) => match why.error() {
                RaftError::EHOSTDOWN | RaftError::ETIMEDOUT => MemberState::Silent(why.message()),
                RaftError::ENOENT => MemberState::NoNode(why.message()),
                RaftError::EAGAIN => MemberState::KnowsNoLeader,
                _ => MemberState::Refuses(why.message()),
            },
        }
    }

    /// Whether it says that it leads.
    pub fn leads(&self) -> bool {
        self.leader.as_ref() == Ok(&self.peer)
    }

    /// Whether it belongs to another group of this name than `leader`.
    pub(super) fn conflicts_with(&self, leader: &Self) -> bool {
        let known = self.status.as_ref().zip(leader.status.as_ref());
        self.leader != leader.leader
            && known.is_some_and(|(ours, theirs)| ours.cluster_id.conflicts_with(theirs.cluster_id))
    }
}

impl CliService {
    /// Asks the nodes of `conf`, the leaders that they name, and the members that those have. Nodes without a leader name the members that they
    /// know: perhaps the group has moved on without them. Takes 2 s at most, also if some of them hang. There is an answer for each node; its
    /// `leader` says if none came.
    pub async fn get_member_statuses(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Vec<MemberStatus> {
        let end = self.env.clock.now() + PATIENCE;
        let mut asked = Together::new();
        let mut known = BTreeSet::new();
        let mut answers = Vec::new();
        let mut named: Vec<PeerId> = members_of(conf).cloned().collect();
        loop {
            for peer in named.drain(..) {
                if known.insert(peer.clone()) {
                    asked.add(self.ask_member(group, peer, end));
                }
            }
            let Some(answer) = asked.next().await else { return answers };
            let members = answer.members.iter().flat_map(members_of);
            named.extend(answer.leader.iter().chain(members).cloned());
            let status = answer.status.iter().filter(|_| answer.leader.is_err());
            named.extend(status.flat_map(|status| members_of(&status.conf)).cloned());
            answers.push(answer);
        }
    }

    /// Asks these nodes, and no others.
    #[cfg(feature = "http")]
    pub(crate) async fn get_statuses_of(
        &self,
        group: &GroupId,
        peers: Vec<PeerId>,
        within: Duration,
    ) -> Vec<MemberStatus> {
        let end = self.env.clock.now() + within;
        let mut asked = Together::new();
        peers.into_iter().for_each(|peer| asked.add(self.ask_member(group, peer, end)));
        let mut answers = Vec::new();
        while let Some(answer) = asked.next().await {
            answers.push(answer);
        }
        answers
    }

    async fn ask_member(&self, group: &GroupId, peer: PeerId, end: MonoTime) -> MemberStatus {
        let left = || end.since(self.env.clock.now());
        let (leader, status, report) = tokio::join!(
            self.ask_for_leader(group, &peer, left()),
            self.ask_for_status(group, &peer, left()),
            self.ask_for_report(group, &peer, left())
        );
        let report = report.ok().map(Box::new);
        let denied = status.as_ref().err().filter(|why| why.is(RaftError::EACCES)).cloned();
        let mut answer =
            MemberStatus { peer, leader, status: status.ok(), report, members: None, denied };
        if answer.leads() {
            let members = self.ask_for_members(group, &answer.peer, false, left()).await;
            answer.members = members.ok();
        }
        answer
    }
}

pub(super) fn members_of(conf: &Configuration) -> impl Iterator<Item = &PeerId> {
    conf.peers().iter().chain(conf.learners())
}
